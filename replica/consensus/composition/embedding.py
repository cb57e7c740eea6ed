"""Embedding of protocol instances in a host protocol, sharing the replica's disk, connections and timers.

Used for per-group logs (KPaxos) and for a replicated master (chain replication). Each embedded instance, or *part*, is
a complete protocol that runs under the contract of `replica.consensus.interface`. Its number namespaces its records,
tickets, timers and messages.

A part is stepped at most once per host step, so that it always reads its own writes. All parts' writes join the host's
one write group, so many small logs cost one sync.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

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
"""Maximum number of embedded protocols in one replica."""


class PrefixedStable:
    """A `Stable` view of the host's records whose keys start with one part's number."""

    def __init__(self, stable: Stable, prefix: bytes) -> None:
        self._stable = stable
        self._prefix = prefix

    def get(self, table: str, key: bytes) -> Record | None:
        return self._stable.get(table, self._prefix + key)

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        for key, record in self._stable.scan(table, self._prefix + first, self._prefix + last):
            yield key[PREFIX_BYTES:], record


def stable_of(stable: Stable, number: int) -> PrefixedStable:
    """Return a view of the records of part `number`."""
    return PrefixedStable(stable, number.to_bytes(PREFIX_BYTES, "big"))


class EmbeddedProtocol:
    """A protocol instance that runs inside the steps of a host protocol."""

    def __init__(
        self,
        state: StepState,
        number: int,
        create: Callable[[Context], Protocol],
        context: Context,
        wrap: Callable[[int, Any], Message],
    ) -> None:
        """`wrap` converts the part's messages to the host's. `context.stable` is replaced with a prefixed view."""
        assert 0 <= number < PARTS_MAX
        self._state = state
        self._prefix = number.to_bytes(PREFIX_BYTES, "big")
        self._timer_prefix = f"{number}."
        self._wrap = wrap
        self._tickets: deque[tuple[Ticket, Ticket]] = deque()
        """(host ticket, part ticket) of the writes that are not durable yet, ascending."""
        self.number = number
        self.protocol = create(replace(context, stable=PrefixedStable(context.stable, self._prefix)))
        self.events: list[Event] = []
        """The events for the part's next step."""
        self._status: Status | None = None
        self._checked = False
        """Cached, like `_status`, until the part's next step: nothing else changes it."""

    def start(self) -> Effects:
        """Start the part during a step of the host. Raises `CorruptRecord`."""
        self._status, self._checked = None, False
        return self._translate(self.protocol.start(self._state.now))

    def status(self) -> Status:
        """Return the part's status."""
        if self._status is None:
            self._status = self.protocol.status()
        return self._status

    def check(self) -> None:
        """Assert the part's invariants."""
        if not self._checked:
            self.protocol.check()
            self._checked = True

    def persisted(self, ticket: Ticket) -> None:
        """Queue `Persisted` for the part's writes up to the host's `ticket`."""
        while self._tickets and self._tickets[0][0] <= ticket:
            self.events.append(Persisted(self._tickets.popleft()[1]))

    def timer_fired(self, name: str) -> bool:
        """Queue the host's timer and return True if it belongs to this part."""
        if not name.startswith(self._timer_prefix):
            return False
        self.events.append(TimerFired(name.removeprefix(self._timer_prefix)))
        return True

    def step(self) -> Effects | None:
        """Step the part if it has events, and return its effects.

        Writes, sends and timers have already been passed to the host, which must handle the other effects.
        """
        if not self.events:
            return None
        events, self.events = self.events, []
        self._status, self._checked = None, False
        return self._translate(self.protocol.step(self._state.now, events))

    def _translate(self, effects: Effects) -> Effects:
        state = self._state
        for persist in effects.persists:
            for write in persist.writes:
                if isinstance(write, Put):
                    state.writes.append(replace(write, key=self._prefix + write.key))
                else:
                    state.writes.append(Discard(write.table, self._prefix + write.first, self._prefix + write.last))
            self._tickets.append((state.next_ticket, persist.ticket))
        for send in effects.sends:
            after = self._host_ticket(send.after) if send.after else NO_TICKET
            state.effects.sends.append(Send(send.to, self._wrap(self.number, send.message), after))
        for name, at in effects.timers.items():
            state.timer(self._timer_prefix + name, at)
        for notice in effects.notices:
            state.effects.notices += (replace(notice, facts={**notice.facts, "log": self.number}),)
        return effects

    def _host_ticket(self, after: Ticket) -> Ticket:
        """Return the host ticket that covers the part's ticket `after`, or `NO_TICKET` if that is durable."""
        return next((host for host, own in self._tickets if own >= after), NO_TICKET)
