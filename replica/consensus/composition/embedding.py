"""One protocol inside another: several objects of a finished protocol that share a replica's disk, links and timers.

Shared by the protocols that are made of others: groups of keys that each have a log (kpaxos), a master that is itself
replicated. A *part* is a whole protocol object. It believes that it is alone: its records, tickets, timers and messages
are kept apart from those of the other parts by its number.

What the part may rely on is what `replica.consensus.interface` promises. Each part is stepped at most once in a turn,
so that it always reads what it has written. All parts of a turn write under the host's one ticket, so many small logs
cost one sync.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator

from msgspec.structs import replace

from replica.consensus.interface import (
    NO_TICKET,
    Context,
    Discard,
    Effects,
    Event,
    Message,
    Persisted,
    Protocol,
    Put,
    Record,
    Send,
    Stable,
    Status,
    Ticket,
    TimerFired,
)
from replica.consensus.step import StepState

PREFIX_BYTES = 2
PARTS_MAX = 1 << 16
"""Parts of one replica."""


class PartStable:
    """The records of one part: those of the host whose keys begin with its number."""

    def __init__(self, stable: Stable, prefix: bytes) -> None:
        self._stable = stable
        self._prefix = prefix

    def get(self, table: str, key: bytes) -> Record | None:
        """See `Stable`."""
        return self._stable.get(table, self._prefix + key)

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        """See `Stable`."""
        for key, record in self._stable.scan(table, self._prefix + first, self._prefix + last):
            yield key[PREFIX_BYTES:], record


def stable_of(stable: Stable, number: int) -> PartStable:
    """The records of the part of that number, for its host to look at."""
    return PartStable(stable, number.to_bytes(PREFIX_BYTES, "big"))


class EmbeddedProtocol:
    """A protocol object within the turns of a host."""

    def __init__(
        self,
        core: StepState,
        number: int,
        create: Callable[[Context], Protocol],
        context: Context,
        wrap: Callable[[int, Message], Message],
    ) -> None:
        """``wrap`` makes a message of the host from one of the part; ``context`` is the part's own, but for
        `stable`."""
        assert 0 <= number < PARTS_MAX
        self._state = core
        self._prefix = number.to_bytes(PREFIX_BYTES, "big")
        self._timer_prefix = f"{number}."
        self._wrap = wrap
        self._tickets: deque[tuple[Ticket, Ticket]] = deque()
        """(the host's, the part's) of what is not durable yet, ascending."""
        self.number = number
        self.protocol = create(replace(context, stable=PartStable(context.stable, self._prefix)))
        self.events: list[Event] = []
        """What the part will hear of in this turn."""
        self._status: Status | None = None
        self._checked = False
        """Both hold until the part's next turn, for nothing else changes it."""

    def start(self) -> Effects:
        """Start the part, in a turn of the host. Raises `CorruptRecord`."""
        self._status, self._checked = None, False
        return self._carry(self.protocol.start(self._state.now))

    def status(self) -> Status:
        """The part's own view."""
        if self._status is None:
            self._status = self.protocol.status()
        return self._status

    def check(self) -> None:
        """Assert the part's invariants."""
        if not self._checked:
            self.protocol.check()
            self._checked = True

    def persisted(self, ticket: Ticket) -> None:
        """The host's tickets up to this one are durable."""
        while self._tickets and self._tickets[0][0] <= ticket:
            self.events.append(Persisted(self._tickets.popleft()[1]))

    def timer_fired(self, name: str) -> bool:
        """A timer of the host's has fired: is it this part's?"""
        if not name.startswith(self._timer_prefix):
            return False
        self.events.append(TimerFired(name.removeprefix(self._timer_prefix)))
        return True

    def step(self) -> Effects | None:
        """The part's turn, if it has heard of anything. What it asks of disk, network and timers is seen to; the rest
        of the effects is the host's business."""
        if not self.events:
            return None
        events, self.events = self.events, []
        self._status, self._checked = None, False
        return self._carry(self.protocol.step(self._state.now, events))

    def _carry(self, effects: Effects) -> Effects:
        core = self._state
        for persist in effects.persists:
            for write in persist.writes:
                if isinstance(write, Put):
                    core.writes.append(replace(write, key=self._prefix + write.key))
                else:
                    core.writes.append(Discard(write.table, self._prefix + write.first, self._prefix + write.last))
            self._tickets.append((core.next_ticket, persist.ticket))
        for send in effects.sends:
            after = self._host_ticket(send.after) if send.after else NO_TICKET
            core.effects.sends.append(Send(send.to, self._wrap(self.number, send.message), after))
        for name, at in effects.timers.items():
            core.timer(self._timer_prefix + name, at)
        return effects

    def _host_ticket(self, after: Ticket) -> Ticket:
        """What a message waits for, in the host's tickets. What is not under way any more is durable."""
        return next((host for host, own in self._tickets if own >= after), NO_TICKET)
