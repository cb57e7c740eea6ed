"""Tracks which consensus protocols each member has installed, as advertised in the peer handshake."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, cached_property

from replica.consensus.interface import ReplicaId
from replica.consensus.registry import available, find_protocol


class InstalledProtocols:
    """One replica's knowledge of its own and its peers' protocols. It is stored, to cover members that are down."""

    def __init__(self, replica: ReplicaId, configured: str, on_change: Callable[[], None]) -> None:
        """``configured`` is the protocol in the configuration file. ``on_change`` is called if `advertised` changes."""
        self._replica = replica
        self._configured = configured
        self._on_change = on_change
        self.find = cache(find_protocol)
        """Looks a protocol up once: scanning the entry points takes 10 ms, which a switch would add to its pause."""
        self.advertised: dict[ReplicaId, tuple[str, ...]] = {}
        """The protocols that each peer advertised last."""

    @cached_property
    def own(self) -> tuple[str, ...]:
        """This replica's protocols. One in a file counts only if the operator has configured it here."""
        return tuple(sorted({*available(), self._configured}))

    def observe(self, peer: ReplicaId, protocols: Sequence[str]) -> None:
        """Record what a member advertised in its handshake."""
        if self.advertised.get(peer) != tuple(protocols):
            self.advertised[peer] = tuple(protocols)
            self._on_change()

    def learn(self, advertised: Mapping[ReplicaId, Sequence[str]]) -> None:
        """Adopt what another member remembers of the peers that have never connected to this replica."""
        for peer, protocols in advertised.items():
            if peer != self._replica and peer not in self.advertised:
                self.observe(peer, protocols)

    def retain(self, members: Iterable[ReplicaId]) -> None:
        """Forget former members."""
        self.advertised = {peer: self.advertised[peer] for peer in members if peer in self.advertised}

    def of(self, member: ReplicaId) -> tuple[str, ...] | None:
        """Return a member's protocols, or None if it has never connected."""
        return self.own if member == self._replica else self.advertised.get(member)

    def refusal(self, name: str, members: Iterable[ReplicaId]) -> str:
        """Return why not all ``members`` are known to have the protocol ``name``; empty if they are."""
        problems = []
        for member in members:
            protocols = self.of(member)
            if protocols is None:
                problems.append(f"replica {member} has not connected yet, so its protocols are unknown: start it")
            elif name not in protocols:
                problems.append(f"replica {member} lacks protocol {name!r}: install it there and restart the replica")
        return "; ".join(problems)
