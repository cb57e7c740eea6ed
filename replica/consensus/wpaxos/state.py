"""State shared by the components of a WPaxos replica, with the outbox that batches their messages.

A step concerns many objects. Its items for the same recipients are sent together when it ends, split by size and count.
Messages that a peer relies on (promises and votes) wait for all the step's writes. Proposals and decisions do not
depend on this replica's disk and are sent at once.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final, TypeAlias

from replica.consensus.ballots import no_ballot
from replica.consensus.interface import NO_TICKET, Context, Effects, Message, ReplicaId, Send, Ticket
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

from .messages import Accepted, Nack, Offer, Prepare, Promised, Redirect
from .options import WPaxosOptions

TICK_TIMER: Final = "tick"

ITEMS_MAX: Final = 1024
"""Items in one message."""

GATED: Final = (Prepare, Promised, Accepted, Nack, Redirect, Offer)
"""Messages that report state that must be durable before they are sent."""

LAST: Final[dict[object, int]] = {Promised: 1, Prepare: 2}
"""The sort order of the messages that are sent after all others."""

Kind: TypeAlias = Callable[[Any], Message]


class WPaxosState(StepState):
    """Shared state. Components read it freely, and write, send and set timers only through its methods."""

    def __init__(self, context: Context, options: WPaxosOptions, quorums: Quorums, zones: dict[ReplicaId, str]) -> None:
        super().__init__(context)
        self.options = options
        self.quorums = quorums
        self.zones = zones
        self.zone = zones[context.replica]
        self.rank = context.configuration.replicas.index(context.replica)
        self.serving = False
        """True if this replica may promise, vote and own: it is admitted, complete and not frozen."""
        self.unowned = no_ballot(self.epoch)
        """The ballot of an object that has never been claimed."""
        self.counters: Counter[str] = Counter()
        self._outbox: dict[tuple[tuple[ReplicaId, ...], Kind], tuple[list[Any], list[int]]] = {}
        """By recipients and kind: the items, and the bytes of values in each."""

    @property
    def vote_ticket(self) -> Ticket:
        """The ticket that must be durable before the votes cast so far count."""
        return self.written

    def post(self, to: ReplicaId, kind: Kind, item: Any, size: int = 0) -> None:
        """Queue ``item``, which carries ``size`` bytes of values, for one peer."""
        self.post_many((to,), kind, (item,), (size,))

    def post_many(self, to: tuple[ReplicaId, ...], kind: Kind, items: Sequence[Any], sizes: Sequence[int] = ()) -> None:
        """Queue items for several peers. Without ``sizes`` they carry no values."""
        if not (to and items):
            return
        queued = self._outbox.get((to, kind))
        if queued is None:
            queued = self._outbox[to, kind] = ([], [])
        queued[0].extend(items)
        queued[1].extend(sizes or [0] * len(items))

    def finish(self) -> Effects:
        """Flush the outbox and return the step's effects."""
        if not self._outbox:
            return super().finish()
        outbox, self._outbox = self._outbox, {}
        # A vote cast before a promise in the same step is sent before it.
        for (to, kind), (items, sizes) in sorted(outbox.items(), key=lambda group: LAST.get(group[0][1], 0)):
            after = self.vote_ticket if kind is Accepted else self.written if kind in GATED else NO_TICKET
            start = total = 0
            if len(items) > ITEMS_MAX or sum(sizes) > self.options.chunk_bytes_max:
                for end, size in enumerate(sizes):
                    if end > start and (total + size > self.options.chunk_bytes_max or end - start >= ITEMS_MAX):
                        self.effects.sends.append(Send(to, kind(tuple(items[start:end])), after))
                        start, total = end, 0
                    total += size
            self.effects.sends.append(Send(to, kind(tuple(items[start:])), after))
        return super().finish()
