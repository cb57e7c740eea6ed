"""Planted bugs of PigPaxos, as overrides for tests to catch."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import NO_TICKET, ProtocolSpec, Send
from replica.consensus.multipaxos.messages import Accepted
from replica.consensus.planting import bug, with_bugs

from .messages import Votes
from .protocol import PigPaxos
from .specification import PROTOCOL

BUGS: Final[dict[str, str]] = {
    "a relay votes before its sync": "a relay counts itself among the voters while its vote can still be lost",
    "a relay answers for its whole group": "the leader decides with votes that were never cast",
}
"""The effect of each bug, by name."""


def planted(*names: str) -> ProtocolSpec:
    """Return the protocol with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(PROTOCOL, PigPaxos, BUGS, names)


@bug("a relay votes before its sync")
class EarlyRelayVote(PigPaxos):
    def _add_own_vote(self, accepted: Accepted, ticket: int, sends: list[Send]) -> None:
        super()._add_own_vote(accepted, NO_TICKET, sends)


@bug("a relay answers for its whole group")
class ForgedVotes(PigPaxos):
    def _report(self, aggregated: Iterable[Votes], sends: list[Send]) -> None:
        for votes in aggregated:
            group = next((group for group in self._groups if votes.voters[0] in group), ())
            super()._report([replace(votes, voters=tuple(sorted({*group, *votes.voters})))], sends)
