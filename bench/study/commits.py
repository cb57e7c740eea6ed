"""EPaxos, watched: how long commands that are decided wait until they have been executed.

The study's framework answers a write once it is committed. Here an answer carries the result, so it waits for
everything that the command depends on. This is EPaxos unchanged, which counts beside its own counters, by the region of
the replica that leads them, its clients' operations and the microseconds that these have waited so.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from replica.consensus.epaxos import PROTOCOL as EPAXOS
from replica.consensus.epaxos.messages import Commit
from replica.consensus.interface import Context, Effects, Event, Frontier, Message, Protocol, Status

__all__ = ["PROTOCOL", "waited_ms"]


class InstrumentedEPaxos(Protocol):
    """One replica of EPaxos."""

    def __init__(self, context: Context, options: Any) -> None:
        self._inner = EPAXOS.create(context, options)
        self._replica = context.replica
        member = context.configuration.member(context.replica)
        self._region = member.region if member is not None else ""
        self._committed: dict[int, float] = {}
        """When, by the numbers of the own instances that have not been executed yet."""
        self._counters: Counter[str] = Counter()

    def start(self, now: float) -> Effects:
        """See the base."""
        return self._watched(self._inner.start(now), now)

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """See the base."""
        return self._watched(self._inner.step(now, events), now)

    def _watched(self, effects: Effects, now: float) -> Effects:
        for send in effects.sends:
            message = send.message
            if isinstance(message, Commit) and message.space == self._replica:
                self._committed.setdefault(message.number, now)
        for delivery in effects.deliveries:
            if delivery.object == str(self._replica):
                since = self._committed.pop(delivery.position, now)
                count = sum(command.count for command in delivery.commands)
                self._counters[f"answered_{self._region}"] += count
                self._counters[f"waited_us_{self._region}"] += round(1e6 * count * (now - since))
        return effects

    def status(self) -> Status:
        """See the base."""
        status = self._inner.status()
        return replace(status, counters={**status.counters, **self._counters})

    def snapshot_mark(self, frontier: Frontier) -> bytes:
        """See the base."""
        return self._inner.snapshot_mark(frontier)

    @property
    def patient(self) -> bool:
        """See the base."""
        return self._inner.patient

    def can_wait(self, message: Message) -> bool:
        """See the base."""
        return self._inner.can_wait(message)

    def check(self) -> None:
        """See the base."""
        self._inner.check()


def waited_ms(counters: Mapping[str, int], region: str) -> float | None:
    """How long an operation of a region's clients waited on average; None where nobody watched."""
    answered = counters.get(f"answered_{region}", 0)
    return counters.get(f"waited_us_{region}", 0) / answered / 1e3 if answered else None


PROTOCOL: Final = replace(EPAXOS, create=InstrumentedEPaxos)
