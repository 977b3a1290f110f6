"""Makes an undo log forget, as it does when it is full."""

from hraftd.node.kv.store import KeyValueStore


def forget_previous_values(store: KeyValueStore, index: int | None = None) -> None:
    """Drop what every entry has replaced, or only the entry at an index."""
    undo = store.undo
    if index is None:
        while undo._recent:
            undo._drop_oldest()
    else:
        undo.etcd_complete_after = index
        del undo._entries[index]
