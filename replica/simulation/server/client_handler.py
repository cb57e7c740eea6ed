"""Client request handling in a simulated replica: sessions, proposals, reads and replies."""

from __future__ import annotations

from typing import Any, Final

from replica.consensus.frontiers import covers
from replica.consensus.interface import Answer, Command, Frontier, ReadRequested, Reason, Reject, RejectRead
from replica.kv.objects.session_ids import SessionIdGenerator
from replica.simulation.environment import frames
from replica.simulation.environment.network import Endpoint
from replica.simulation.environment.world import TraceCode
from replica.simulation.server.admission import Admission
from replica.simulation.server.component import Component
from replica.simulation.server.host import Host
from replica.simulation.server.process_interface import ProcessInterface
from replica.simulation.server.state import Reply

INBOX_COMMANDS_MAX: Final = 512
"""Commands that may wait for the next iteration. Further ones are rejected definitely (backpressure)."""


class ClientHandler(Component):
    """Tracks the client requests of one process."""

    def __init__(self, process: ProcessInterface, host: Host, admission: Admission) -> None:
        super().__init__(process, host)
        self._admission = admission
        self.commands: list[Command] = []
        self._sessions: dict[int, Endpoint] = {}
        self._openings: dict[bytes, Endpoint] = {}
        self.tokens = 0
        self._reads: dict[int, tuple[Endpoint, frames.Read]] = {}
        self.granted: list[tuple[Frontier, int]] = []
        self._mint = (
            None if self.host.state.newest_session is None else SessionIdGenerator(self.replica, self.incarnation)
        )

    def receive(self, sender: Endpoint, frame: Any) -> None:
        """Handle a client's frame."""
        state = self.host.state
        if isinstance(frame, frames.Batch):
            self._sessions[frame.session] = sender
            for command in state.commands(frame):
                self._propose(command, b"", sender)
        elif isinstance(frame, frames.OpenSession):
            if self._mint is not None and (self.process.driver is None or not self._admission.is_recognised):
                # Another disk of this replica, or a later state of this one, may have issued the same session ids.
                self.process.send(sender, frames.Rejection(0, 0, 1, Reason.NOT_LEADER, True, None, frame.nonce))
                return
            if self._mint is not None:
                self.process.send(sender, frames.SessionOpened(frame.nonce, self._new_session_id(self._mint)))
                return
            self._openings[frame.nonce] = sender
            self._propose(Command(state.opening(frame.nonce)), frame.nonce, sender)
        elif frame.stale:
            self.process.send(sender, frames.ReadResults(frame.id, state.read(frame.operations)))
        elif self.process.driver is None:
            self.process.send(sender, frames.ReadRejection(frame.id, Reason.NOT_LEADER, None))
        else:
            self.tokens += 1
            self._reads[self.tokens] = (sender, frame)
            self.process.inbox.append(ReadRequested(self.tokens, state.footprint(frame.operations), by_lease=True))
            self.process.schedule_iteration()

    def _new_session_id(self, mint: SessionIdGenerator) -> int:
        mint.observe(self.host.state.newest_session or 0)
        session = mint.next_id()
        self.host.oracle.minted(session)
        return session

    def _propose(self, command: Command, nonce: bytes, sender: Endpoint) -> None:
        if self.process.driver is None or len(self.commands) >= INBOX_COMMANDS_MAX:
            reason = Reason.NOT_LEADER if self.process.driver is None else Reason.OVERLOADED
            self.process.send(
                sender,
                frames.Rejection(command.session, command.sequence, command.count, reason, True, None, nonce),
            )
            return
        self.commands.append(command)
        self.process.schedule_iteration()

    def refuse_commands(self, reason: str) -> None:
        """Definitely reject the commands that were not proposed yet."""
        commands, self.commands = self.commands, []
        for command in commands:
            self.reject(Reject(command, reason, True))

    def forget_reads(self) -> None:
        """Reject pending reads at the end of an epoch, so that clients retry."""
        reads, self._reads = self._reads, {}
        self.granted.clear()
        for sender, read in reads.values():
            self.process.send(sender, frames.ReadRejection(read.id, Reason.SEALED, None))

    def reject(self, reject: Reject) -> None:
        """Forward the protocol's rejection of a command to its client."""
        command = reject.command
        nonce = b""
        if command.session == 0:
            nonce = self.host.state.nonce(command.payload)
            endpoint = self._openings.pop(nonce, None)
        else:
            endpoint = self._sessions.get(command.session)
        if endpoint is not None:
            self.process.send(
                endpoint,
                frames.Rejection(
                    command.session,
                    command.sequence,
                    command.count,
                    reject.reason,
                    reject.definite,
                    reject.hint,
                    nonce,
                ),
            )

    def answer(self, answer: Reply) -> None:
        """Send a command's results to its client."""
        if answer.nonce:
            endpoint = self._openings.pop(answer.nonce, None)
            if endpoint is not None:
                self.process.send(endpoint, frames.SessionOpened(answer.nonce, answer.opened))
            return
        endpoint = self._sessions.get(answer.session)
        if endpoint is not None:
            self.host.boundary("before an answer")
            self.process.send(
                endpoint, frames.Results(answer.session, answer.first_sequence, answer.count, answer.results)
            )

    def answer_register(self, answered: Answer) -> None:
        """Forward a result that a register protocol computed itself."""
        command = answered.command
        self.host.oracle.answered(self.replica, command)
        self.trace.note(self.world.now, TraceCode.REPLY, self.replica, answered.results)
        self.answer(Reply(command.session, command.sequence, command.count, answered.results))

    def serve_reads(self) -> None:
        """Answer the reads whose frontier the state has reached."""
        applied = self.host.state.applied
        ready = [token for frontier, token in self.granted if covers(applied, frontier)]
        if not ready:
            self.world.count("reads that waited for the state")
            return
        self.granted = [(frontier, token) for frontier, token in self.granted if not covers(applied, frontier)]
        for token in ready:
            waiting = self._reads.pop(token, None)
            if waiting is not None:
                sender, read = waiting
                self.host.boundary("before an answer")
                self.process.send(sender, frames.ReadResults(read.id, self.host.state.read(read.operations)))

    def refuse_read(self, refused: RejectRead) -> None:
        """Forward the protocol's rejection of a read to its client."""
        waiting = self._reads.pop(refused.token, None)
        if waiting is not None:
            sender, read = waiting
            self.process.send(sender, frames.ReadRejection(read.id, refused.reason, refused.hint))
