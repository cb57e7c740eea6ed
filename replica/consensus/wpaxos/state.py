"""What the concerns of one replica share, beside what every protocol's turn has.

A turn speaks of many objects. What it has to say to the same replicas is gathered and leaves together when the turn
ends, cut by bytes and by number. Whatever a peer may count on (a promise, a vote) waits for everything that the turn
has written; proposals and news of decisions count on nothing of this replica's disk and leave at once.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final, TypeAlias

from replica.consensus.ballots import no_ballot
from replica.consensus.interface import NO_TICKET, Context, Effects, Message, ReplicaId, Send, Ticket
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

from .messages import (
    Accept,
    Accepted,
    Decided,
    Fetch,
    FetchReply,
    Forward,
    Nack,
    Offer,
    Prepare,
    Promised,
    Redirect,
    Relay,
)
from .options import WPaxosOptions

TICK_TIMER: Final = "tick"

ITEMS_MAX: Final = 1024
"""Items in one message."""

GATED: Final = (Prepare, Promised, Accepted, Nack, Redirect, Offer)
"""Messages that tell of something that the sender must not forget."""

LAST: Final[dict[type[Message], int]] = {Promised: 1, Prepare: 2}
"""What goes out behind everything else."""

Kind: TypeAlias = type[
    Prepare | Promised | Accept | Accepted | Nack | Decided | Forward | Redirect | Offer | Fetch | FetchReply | Relay
]


class WPaxosState(StepState):
    """Shared state. The concerns read it freely; the methods are the only way to write, send or set a timer."""

    def __init__(
        self,
        context: Context,
        options: WPaxosOptions,
        quorums: Quorums,
        zones: dict[ReplicaId, str],
        bugs: frozenset[str],
    ) -> None:
        super().__init__(context)
        self.options = options
        self.quorums = quorums
        self.zones = zones
        self.zone = zones[context.replica]
        self.rank = context.configuration.replicas.index(context.replica)
        self.bugs = bugs
        self.serving = False
        """May this replica promise, vote and own? Not before its disk is on record, nor without what it should have
        inherited, nor once its epoch ends."""
        self.unowned = no_ballot(self.epoch)
        """The ballot of an object that nobody has claimed."""
        self.counters: Counter[str] = Counter()
        """What happened how often since the start."""
        self._outbox: dict[tuple[tuple[ReplicaId, ...], Kind], tuple[list[Any], list[int]]] = {}
        """By recipients and kind: the items, and the bytes of values in each."""

    @property
    def vote_ticket(self) -> Ticket:
        """From when on the votes that were given so far count."""
        return NO_TICKET if "vote before its sync" in self.bugs else self.written

    def post(self, to: ReplicaId, kind: Kind, item: Any, size: int = 0) -> None:
        """Have ``item``, which carries ``size`` bytes of values, said to one other member."""
        self.post_many((to,), kind, (item,), (size,))

    def post_all(self, kind: Kind, item: Any, size: int = 0) -> None:
        """The same to every other member."""
        self.post_many(self.others, kind, (item,), (size,))

    def post_some(self, to: tuple[ReplicaId, ...], kind: Kind, item: Any, size: int = 0) -> None:
        """The same to these other members, if any."""
        self.post_many(to, kind, (item,), (size,))

    def post_many(self, to: tuple[ReplicaId, ...], kind: Kind, items: Sequence[Any], sizes: Sequence[int] = ()) -> None:
        """The same of several items, if any; without ``sizes`` they carry no values."""
        if not (to and items):
            return
        gathered = self._outbox.get((to, kind))
        if gathered is None:
            gathered = self._outbox[to, kind] = ([], [])
        gathered[0].extend(items)
        gathered[1].extend(sizes or [0] * len(items))

    def finish(self) -> Effects:
        """The turn ends: what it asks for."""
        if not self._outbox:
            return super().finish()
        outbox, self._outbox = self._outbox, {}
        # A vote that was given before a promise of the same turn goes out before it.
        for (to, kind), (items, sizes) in sorted(outbox.items(), key=lambda group: LAST.get(group[0][1], 0)):
            after = self.vote_ticket if kind is Accepted else self.written if kind in GATED else NO_TICKET
            build: Callable[[Any], Message] = kind
            start = total = 0
            if len(items) > ITEMS_MAX or sum(sizes) > self.options.chunk_bytes_max:
                for end, size in enumerate(sizes):
                    if end > start and (total + size > self.options.chunk_bytes_max or end - start >= ITEMS_MAX):
                        self.effects.sends.append(Send(to, build(tuple(items[start:end])), after))
                        start, total = end, 0
                    total += size
            self.effects.sends.append(Send(to, build(tuple(items[start:])), after))
        return super().finish()
