"""The leader's proposal pipeline, shared by MultiPaxos and Raft: in-flight slots, epoch end and commit notices.

Commands go out in the step in which they arrive, within a window of undecided slots. When the window is full they
queue, and when the queue is full they are rejected.

To end an epoch, the leader proposes a *seal* (final entry) after everything it has queued, and no command after it. A
later leader that inherits the seal completes it. Slots after it may have been accepted, even by a quorum, but delivery
is in order and stops at the seal, so they never take effect. A replica that reaches the seal reports it and stops; the
protocol driver takes a snapshot and starts the next epoch. A replica that misses the decision sees its peers' higher
epoch and fetches that snapshot.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from replica.consensus.interface import (
    Command,
    Message,
    Reason,
    Reconfigure,
    Reject,
    RejectRequest,
    ReplicaId,
    Send,
    Ticket,
)
from replica.consensus.links import LARGE_BYTES
from replica.consensus.options import LogOptions
from replica.consensus.slots.delivery import DeliveredLog
from replica.consensus.slots.values import decode_batch, encode_batch, encode_seal, is_seal
from replica.consensus.step import StepState

from .batching import CommandQueue

COMMIT_TIMER: Final = "commit"


class UnsyncedProposals:
    """The proposals that are not durable at the leader yet. Its followers may have decided them without it."""

    def __init__(self, state: StepState) -> None:
        self._state = state
        self._sizes: deque[tuple[Ticket, int]] = deque()
        self._bytes = 0

    def add(self, size: int) -> None:
        """Record a proposal of this step."""
        self._sizes.append((self._state.next_ticket, size))
        self._bytes += size

    def is_full(self) -> bool:
        """Return True if further commands must wait for the disk."""
        while self._sizes and self._sizes[0][0] <= self._state.durable:
            self._bytes -= self._sizes.popleft()[1]
        return self._bytes > self._state.disk.proposal_bytes_max


class Pipeline:
    """The work that a leader has accepted but not yet decided. Empty at any other replica."""

    def __init__(self, state: StepState, options: LogOptions) -> None:
        self._state = state
        self.queue = CommandQueue(state, options)
        self.seal_request: Reconfigure | None = None
        self.in_flight: deque[tuple[int, int]] = deque()
        """(slot, value size) of the proposals beyond the decided prefix, ascending."""
        self.in_flight_bytes = 0
        self.unsynced: UnsyncedProposals | None = None
        """Set where commands also arrive in peers' messages, which the driver cannot hold back for a slow disk."""
        self._inherited: dict[tuple[int, int, int], tuple[int, Command]] = {}
        """The undecided large commands of earlier leaders with their slots, by session, sequence number and count."""

    @property
    def idle(self) -> bool:
        """True if nothing is queued or undecided."""
        return not (self.queue or self.in_flight or self.seal_request)

    def inherit(self, values: Iterable[tuple[int, bytes]]) -> None:
        """Note the undecided slots that a new leader takes over. Their clients are about to retry them here."""
        for slot, value in values:
            if len(value) >= LARGE_BYTES and not is_seal(value):
                for command in decode_batch(value).commands:
                    if command.session and len(command.payload) >= LARGE_BYTES:
                        self._inherited[command.session, command.sequence, command.count] = (slot, command)

    def _without_inherited(self, commands: tuple[Command, ...]) -> tuple[Command, ...]:
        """Drop the retries of inherited commands, whose delivery will answer them."""
        return tuple(each for each in commands if (each.session, each.sequence, each.count) not in self._inherited)

    def take(self, has_capacity: Callable[[], bool]) -> Iterator[tuple[bytes, tuple[Command, ...] | None]]:
        """Yield the values to propose, with their commands, while there is capacity. A seal comes last, with None."""
        while self.queue and has_capacity() and not (self.unsynced and self.unsynced.is_full()):
            commands = self.queue.take()
            if self._inherited and not (commands := self._without_inherited(commands)):
                continue
            yield encode_batch(commands), commands
        if self.seal_request is not None and not self.queue and has_capacity():
            yield encode_seal(self.seal_request.configuration), None

    def add(self, slot: int, size: int) -> None:
        """Record a proposal of `size` bytes."""
        self.in_flight.append((slot, size))
        self.in_flight_bytes += size
        if self.unsynced is not None:
            self.unsynced.add(size)

    def retire(self, decided: int) -> None:
        """Drop the proposals up to slot `decided`."""
        in_flight = self.in_flight
        while in_flight and in_flight[0][0] <= decided:
            self.in_flight_bytes -= in_flight.popleft()[1]
        if self._inherited:
            self._inherited = {identity: each for identity, each in self._inherited.items() if each[0] > decided}

    def abandon(self, hint: ReplicaId | None, *, seal_proposed: bool) -> None:
        """Empty the pipeline on losing leadership, rejecting queued commands and the seal request."""
        for _, command in self._inherited.values():  # a dropped retry may be waiting for it
            self._state.effects.rejections.append(Reject(command, Reason.LOST, False, hint))
        self.queue.refuse(Reason.NOT_LEADER, hint)
        if self.seal_request is not None:
            reason = Reason.LOST if seal_proposed else Reason.NOT_LEADER
            rejection = RejectRequest(self.seal_request.token, reason, not seal_proposed, hint)
            self._state.effects.refused_reads.append(rejection)
        self.seal_request = None
        self._inherited = {}
        self.in_flight.clear()
        self.in_flight_bytes = 0

    def check(self, *, leads: bool) -> None:
        """Assert the invariants of the pipeline."""
        self.queue.check()
        assert len(dict(self.in_flight)) == len(self.in_flight), "a slot is in flight twice"
        assert self.in_flight_bytes == sum(size for _, size in self.in_flight)
        assert leads or not (self.in_flight or self.queue), "proposals at a replica that does not lead"


class CommitNotifier:
    """Broadcasts the commit index if no proposal has piggybacked it within `commit_delay_s`."""

    def __init__(
        self, state: StepState, options: LogOptions, log: DeliveredLog[Any], message: Callable[[int], Message]
    ) -> None:
        self._state = state
        self._delay_s = options.commit_delay_s
        self._log = log
        self._message = message
        self.sent = 0
        """The highest commit index sent to all followers."""
        self._sent_early = 0
        self.armed = False

    def schedule(self) -> None:
        """Arrange for new decisions to be announced."""
        if self._log.decided <= self.sent:
            return
        if self._log.sealed is not None or not self._delay_s:
            self.announce()  # after a seal this replica falls silent, so it cannot wait
        elif not self.armed:
            self.armed = True
            self._state.timer(COMMIT_TIMER, self._state.now + self._delay_s)

    def announce_early(self, followers: tuple[ReplicaId, ...]) -> None:
        """Send `followers` the commit index that the others will receive after the delay."""
        if self._log.decided > max(self.sent, self._sent_early):
            self._sent_early = self._log.decided
            if followers:
                self._state.effects.sends.append(Send(followers, self._message(self._sent_early)))

    def announce(self) -> None:
        """Broadcast the commit index now, if it has advanced."""
        self.armed = False
        if self._log.decided > self.sent:
            self.sent = self._log.decided
            self._state.broadcast(self._message(self.sent))

    def cancel(self) -> None:
        """Cancel a scheduled announcement."""
        self.armed = False
        self._state.timer(COMMIT_TIMER, None)
