"""Client request handling in a simulated replica: sessions, proposals and replies."""

from __future__ import annotations

from typing import Any

from replica.consensus.interface import Command, Reason, Reject
from replica.kv.objects.session_ids import SessionIdGenerator
from replica.simulation.environment import frames
from replica.simulation.environment.network import Endpoint
from replica.simulation.server.component import Component
from replica.simulation.server.host import Host
from replica.simulation.server.links import PeerLinks
from replica.simulation.server.process_interface import ProcessInterface
from replica.simulation.server.read_handler import PendingRead, ReadHandler
from replica.simulation.server.state import Reply


class ClientHandler(Component):
    """Tracks the client requests of one process."""

    def __init__(self, process: ProcessInterface, host: Host, links: PeerLinks, reads: ReadHandler) -> None:
        super().__init__(process, host)
        self._links = links
        self.reads = reads
        self.in_flight: set[tuple[int, int]] = set()
        """Session and sequence number of the commands that were proposed here and not answered yet."""
        self._sessions: dict[int, Endpoint] = {}
        self._openings: dict[bytes, Endpoint] = {}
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
            if self._mint is not None and (self.process.driver is None or not self._links.is_recognised):
                # Another disk of this replica, or a later state of this one, may have issued the same session ids.
                self.process.send(sender, frames.Rejection(0, 0, 1, Reason.NOT_LEADER, True, None, frame.nonce))
                return
            if self._mint is not None:
                self.process.send(sender, frames.SessionOpened(frame.nonce, self._new_session_id(self._mint)))
                return
            self._openings[frame.nonce] = sender
            self._propose(Command(state.opening(frame.nonce)), frame.nonce, sender)
        elif frame.stale:
            self.reads.answer(PendingRead(sender, frame))
        elif self.process.driver is None:
            self.process.send(sender, frames.ReadRejection(frame.id, Reason.NOT_LEADER, None))
        else:
            # Where the protocol has leases, most reads use them.
            by_lease = "lease" in self.process.driver.capabilities.reads and frame.id % 4 != 0
            self.process.request_read(sender, frame, by_lease=by_lease)

    def refuse(self, sender: Endpoint, frame: frames.ClientFrame) -> None:
        """Reject a client's frame definitely, so that the client tries another replica."""
        send, reason = self.process.send, Reason.OVERLOADED
        if isinstance(frame, frames.Batch):
            send(sender, frames.Rejection(frame.session, frame.first_sequence, frame.count, reason, True, None))
        elif isinstance(frame, frames.OpenSession):
            send(sender, frames.Rejection(0, 0, 1, reason, True, None, frame.nonce))
        else:
            send(sender, frames.ReadRejection(frame.id, reason, None))

    def _new_session_id(self, mint: SessionIdGenerator) -> int:
        mint.observe(self.host.state.newest_session or 0)
        session = mint.next_id()
        self.host.oracle.minted(session)
        return session

    def _propose(self, command: Command, nonce: bytes, sender: Endpoint) -> None:
        if not self.process.propose(command):
            reason = Reason.NOT_LEADER if self.process.driver is None else Reason.OVERLOADED
            self.process.send(
                sender,
                frames.Rejection(command.session, command.sequence, command.count, reason, True, None, nonce),
            )
        elif command.session:
            self.in_flight.add((command.session, command.sequence))

    def reject(self, reject: Reject) -> None:
        """Forward the protocol's rejection of a command to its client."""
        command = reject.command
        self.in_flight.discard((command.session, command.sequence))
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

    def send_reply(self, answer: Reply) -> None:
        """Send a command's results to its client."""
        if answer.nonce:
            endpoint = self._openings.pop(answer.nonce, None)
            if endpoint is not None:
                self.process.send(endpoint, frames.SessionOpened(answer.nonce, answer.opened))
            return
        self.in_flight.discard((answer.session, answer.first_sequence))
        endpoint = self._sessions.get(answer.session)
        if endpoint is not None:
            self.host.boundary("before an answer")
            self.process.send(
                endpoint, frames.Results(answer.session, answer.first_sequence, answer.count, answer.results)
            )
