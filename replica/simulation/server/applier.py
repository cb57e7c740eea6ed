"""Applies decisions to the state of a simulated replica, under the eyes of the oracle."""

from __future__ import annotations

from collections.abc import Iterator

from replica.consensus.frontiers import reach
from replica.consensus.interface import Answer, Deliver, Install, Reject, Sealed, SnapshotWish
from replica.simulation.environment.world import TraceCode
from replica.simulation.oracles.base import format_commands
from replica.simulation.server.client_handler import ClientHandler
from replica.simulation.server.component import Component
from replica.simulation.server.host import Host
from replica.simulation.server.process_interface import ProcessInterface
from replica.simulation.server.snapshots import SnapshotManager
from replica.simulation.server.state import Reply, TotalOrderState
from replica.simulation.server.state_transfer import StateTransfer


class Applier(Component):
    """The simulator's `replica.driver.apply_queue.ApplyTarget`."""

    def __init__(
        self,
        process: ProcessInterface,
        host: Host,
        clients: ClientHandler,
        snapshots: SnapshotManager,
        transfers: StateTransfer,
    ) -> None:
        super().__init__(process, host)
        self._clients = clients
        self._snapshots = snapshots
        self._transfers = transfers
        self._replies: list[Reply] = []
        self._since_commit = 0
        self._advanced = False
        """A position has been applied in this slice."""

    def begin_position(self, deliver: Deliver) -> Iterator[int]:
        """Forward a position to the learners, and return the steps that apply it."""
        self._announce(deliver)
        self._transfers.learners.delivered((deliver,))
        state = self.host.state
        assert isinstance(state, TotalOrderState)
        return state.apply_steps(deliver, self._replies)

    def end_position(self, deliver: Deliver) -> int:
        """Check the state after a position, and reply to its clients."""
        host = self.host
        self._since_commit += 1
        self._advanced = True
        if not deliver.object:
            self._commit_state_when_due()
        host.oracle.applied(self.replica, host.state)
        host.boundary("after a delivery is applied")
        self._reply()
        return 0

    def end_slice(self, cost: int) -> None:
        """Reply to the completed commands of a partly applied position, and take a snapshot if one is due."""
        state, driver = self.host.state, self.process.driver
        assert driver is not None
        if isinstance(state, TotalOrderState) and state.machine.applying:
            self.world.count("slices that ended inside a position")
            if state.machine.history.writing:
                self.world.count("slices that ended inside a write")
            self._reply()
        self._transfers.send_updates()
        advanced, self._advanced = self._advanced, False
        if advanced and reach(state.applied) - reach(driver.manifest.frontier) >= self.profile.snapshot_every:
            self._snapshots.take()

    def apply_objects(self, deliveries: list[Deliver]) -> None:
        """Apply one step's per-object positions. The state commits them atomically."""
        for deliver in deliveries:
            self._announce(deliver)
            self._replies += self.host.state.apply(deliver)
            self.end_position(deliver)
        self._commit_state_when_due()

    def _announce(self, deliver: Deliver) -> None:
        host = self.host
        host.boundary("before a delivery is applied")
        place = f"{deliver.object}:{deliver.position}" if deliver.object else f"{deliver.position}"
        if self.trace.readable:
            self.trace.log(
                self.world.now, host.name, f"   applies {place}: {format_commands(deliver.commands)}", "apply"
            )
        self.trace.note(self.world.now, TraceCode.APPLY, self.replica, place.encode())
        host.oracle.delivered(self.replica, deliver, host.state)

    def _reply(self) -> None:
        for reply in self._replies:
            self._clients.send_reply(reply)
        self._replies.clear()

    def _commit_state_when_due(self) -> None:
        if self._since_commit >= self.profile.state_commit_every and not self.process.freeze_commits:
            self._since_commit = 0
            self.host.boundary("before the state is committed")
            self.host.state.commit()

    def install(self, installs: list[Install]) -> None:
        """Replace objects with the images that peers have exported."""
        host = self.host
        for install in installs:
            host.boundary("before a delivery is applied")
            self.trace.note(self.world.now, TraceCode.INSTALL, self.replica, install.object.encode() + install.image)
            if self.trace.readable:
                self.trace.log(
                    self.world.now, host.name, f"   installs {install.object!r} at {install.position}", "apply"
                )
            if host.state.install(install):
                host.oracle.installed(self.replica, install, host.state)
            host.boundary("after a delivery is applied")

    def deliver_answers(self, answers: list[Answer]) -> None:
        """Forward results that a register protocol computed itself."""
        for answer in answers:
            command = answer.command
            self.host.oracle.answered(self.replica, command)
            self.trace.note(self.world.now, TraceCode.REPLY, self.replica, answer.results)
            self._clients.send_reply(Reply(command.session, command.sequence, command.count, answer.results))

    def reject(self, refused: Reject) -> None:
        """Forward the protocol's rejection of a command to its client."""
        self._clients.reject(refused)

    def on_snapshot_request(self, request: SnapshotWish) -> None:
        """Fetch the snapshot that the protocol needs."""
        self._snapshots.request(request)

    def on_sealed(self, sealed: Sealed) -> None:
        """Take the snapshot that starts the next epoch."""
        driver, snapshots = self.process.driver, self._snapshots
        assert driver is not None
        self._transfers.learners.sealed(sealed)
        self.host.oracle.sealed(self.replica, sealed)
        self.process.freeze_commits = True
        snapshots.staging = True
        self.world.after(
            self.profile.snapshot_s,
            self.process.enter,
            snapshots.stage_local,
            driver.manifest_after_seal(""),
            snapshots.image(sealed.frontier),
            "sealed",
        )
