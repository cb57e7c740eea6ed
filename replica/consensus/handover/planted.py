"""Planted bugs of state handover: faulty overrides that the tests must catch. No option enables them."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Message, ReplicaId
from replica.consensus.planting import bug

from .messages import DecreePrepare
from .transfer import StateHandover

BUGS: Final[dict[str, str]] = {
    "copied before it is frozen": "writes acknowledged during the copy are missing in the next epoch",
    "gathered from too few": "the next epoch lacks writes that only other replicas hold",
}
"""The consequence of each bug, by name."""


@bug("copied before it is frozen")
class _EarlyCopy(StateHandover):
    def on_message(self, sender: ReplicaId, message: Message) -> None:
        if isinstance(message, DecreePrepare):
            self._data.copy(sender, frozen=False)
        super().on_message(sender, message)

    def _request_copy(self, source: ReplicaId, *, frozen: bool) -> None:
        super()._request_copy(source, frozen=False)

    def _copied_from(self, *, frozen: bool) -> set[ReplicaId]:
        return super()._copied_from(frozen=False)


@bug("gathered from too few")
class _NoQuorum(StateHandover):
    def _has_copied_quorum(self) -> bool:
        return bool(self._copied_from(frozen=True))
