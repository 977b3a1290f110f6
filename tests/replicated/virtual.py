"""Members in virtual time, each with its own version of a class."""

from itertools import count

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.raft.ready import Timing
from hraftd.replicated.classes import Application
from hraftd.replicated.runtime.service import ReplicatedService
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from hraftd.testing.testbed.checks.monitor import Monitor
from hraftd.testing.testbed.clock import World
from hraftd.testing.testbed.machines import SimulatedCluster
from hraftd.testing.testbed.trace import Transcript

CALL_SECONDS = 1.5


class VirtualMembers:
    """
    A cluster without random faults, whose members a test restarts and upgrades.

    :ivar stopped: by member, why it has stopped by itself since its latest start.
    """

    def __init__(
        self, cls, names="abc", trailing=10240, tuning=DEFAULT_TUNING, markers=None
    ):
        """:param markers: a directory for the members' marker files."""
        self._markers = markers
        self.stopped, self.services = {}, {}
        self._classes = dict.fromkeys(names, cls)
        self._sessions = count(1)
        self._world = world = World()
        transcript = Transcript(world)
        self._monitor = Monitor(transcript)
        world.happened = lambda process: self._monitor.poll(process.name)
        policy = SnapshotPolicy(trailing_entries=trailing)
        self._cluster = SimulatedCluster(
            world, self._monitor, transcript, "0", Timing(), policy, 4096, tuning=tuning
        )
        self._cluster.on_start = self._started
        self._cluster.found([*names])
        self.machines = self._cluster.machines
        for machine in self.machines.values():
            machine.start()
        self.until(lambda: all(map(self._has_settled, names)))

    def _started(self, machine):
        name, running = machine.server_id, machine.running
        self.stopped.pop(name, None)

        def failed(reason):
            self.stopped[name] = reason
            self._world.after(0, None, machine.kill)

        if data_dir := self._markers and self._markers / name:
            data_dir.mkdir(exist_ok=True)
        self.services[name] = service = ReplicatedService(
            Application(self._classes[name]),
            running.server,
            running.gateway,
            running.clock,
            session=next(self._sessions),
            timeout=CALL_SECONDS,
            on_failure=failed,
            data_dir=data_dir,
        )
        running.gateway.application.attach(service, None)
        service.startService()

    def _has_settled(self, name):
        return name in self.stopped or self.services[name]._sender._has_announced

    @property
    def now(self):
        return self._world.now

    def run(self, seconds):
        self._world.run_until(self._world.now + seconds)
        if self._monitor.violation is not None:
            raise self._monitor.violation

    def until(self, condition):
        deadline = self._world.now + 30
        while not condition():
            assert self._world.now < deadline, f"timed out; stopped: {self.stopped}"
            self.run(0.02)

    def _await(self, deferred):
        results = []
        deferred.addBoth(results.append)
        self.until(lambda: results)

    def kill(self, name):
        self.machines[name].kill()

    def pause(self, name):
        self._world.pause(self.machines[name].running.process)

    def resume(self, name):
        self._world.resume(self.machines[name].running.process)

    def isolate(self, name):
        for other in self.machines.keys() - {name}:
            self.block(name, other)
            self.block(other, name)

    def block(self, sender, receiver):
        self._cluster.network.block(sender, receiver)

    def heal(self):
        self._cluster.network.heal()

    def stop(self, name):
        """Stop a member cleanly, so that it saves a checkpoint."""
        self._await(self.services[name].prepare_to_stop())
        self.kill(name)

    def restart(self, name, cls):
        """Kill a member, and start it with a class."""
        self.kill(name)
        self._classes[name] = cls
        self.machines[name].start()
        self.until(lambda: self._has_settled(name))
        self.run(0.1)

    def restart_all(self, cls):
        """Kill all members, and start them together with a class."""
        for name, machine in self.machines.items():
            machine.kill()
            self._classes[name] = cls
        for machine in self.machines.values():
            machine.start()
        self.until(lambda: all(map(self._has_settled, self.machines)))

    def add(self, name, cls):
        """Start a new member with an empty disk."""
        machine = self._cluster.add(name)
        self._classes[name] = cls
        machine.start()
        self._await(self._cluster.leader().server.add_server(machine.member))
        self.until(lambda: self._has_settled(name))

    def snapshot(self, name):
        self._await(self.machines[name].server.take_snapshot())

    def lead(self, name):
        def leads():
            if (leader := self._cluster.leader()) and leader.server_id != name:
                self._await(leader.server.transfer_leadership(name))
            return self.machines[name].server.leads

        self.until(leads)

    def until_checkpoint(self):
        """Wait until the running members have reported on all calls so far."""
        self.run(0.1)
        self.until(
            lambda: (
                not any(
                    self.services[machine.server_id].replica.checkpointer.bytes_since
                    for machine in self._cluster.running
                )
            )
        )
        self.run(0.2)

    def call(self, name, command, *args, **kwargs):
        service, outcomes = self.services[name], []
        application = service.replica.application
        method = getattr(application.cls, command)
        invocation = application.encode_call(method, args, kwargs)
        service.call(invocation, lambda *outcome: outcomes.append(outcome))
        self.until(lambda: outcomes)
        result, error = outcomes[0]
        if error is not None:
            raise error
        return result

    def state(self, name):
        self.run(0.1)
        return self.services[name].current_state()

    def warnings(self, name):
        return "\n".join(self.services[name].problems())
