"""A store and a watcher that record what happens to them."""

from attrs import define, field

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import RequireVersion, Timestamped
from hraftd.node.kv.store import KeyValueStore


class Store(KeyValueStore):
    index = 0

    def run(self, command, now: int = 0) -> int:
        """Apply a command, and return the number of its pauses."""
        self.index += 1
        is_timed = not isinstance(command, RequireVersion)
        encoded = encode_command(Timestamped(now, command) if is_timed else command)
        steps = self.apply_in_steps(self.index, encoded)
        if steps is None:
            self.apply(self.index, encoded)
            return 0
        pauses = 0
        for _ in steps:
            # A node does both between any two steps.
            _ = self.next_due, self.free_garbage()
            pauses += 1
        return pauses

    def values(self) -> dict[str, str]:
        return {key: found.value for key, found in self.page("", None, 9999).items}

    def removed_by(self, command, now: int = 0) -> list[str]:
        position = self.history.end
        self.run(command, now)
        changes, _ = self.history.read(position, "", 0, 9999, 1 << 20)
        return [key for (_, key, record, _), _ in changes if record is None]


@define(eq=False)
class Watcher:
    positions: list[int] = field(factory=list)

    def changed_at(self, position: int) -> None:
        self.positions.append(position)
