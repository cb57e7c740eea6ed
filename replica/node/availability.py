"""Tracks the conditions that keep a replica from serving clients, such as shutdown, corruption or low disk space."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum

import msgspec

from replica.storage.disk.space import SpaceGuard
from replica.wire import typed as wire


class Condition(Enum):
    """A reason for not serving, with its default message. The first one that holds is reported."""

    STOPPING = "the replica is shutting down"
    FAILED = "the replica has failed"
    DAMAGED = "the replica's state is damaged"
    JOINING = "the replica waits to be made a member of the cluster"
    LOW_DISK = "the replica is paused for low disk space"
    STALLED_DISK = "the replica has stepped down because its disk is stalled: use another"
    RECOVERING = "the cluster was recovered without its majority, and its new history has not started yet"
    DRAINED = "the replica is drained: use another"
    ISOLATED = "the replica is out of contact with the cluster"
    """Not ready for a while, apart from a drain. Stale reads are still served."""


class SpaceRefusal(msgspec.Struct, frozen=True):
    """A replica's messages for the writes that it refuses for lack of space. None means that it accepts them."""

    replica: int
    adding: str | None = None
    removing: str | None = None


class Availability:
    """The conditions that currently hold for a replica."""

    def __init__(self) -> None:
        self._messages: dict[Condition, str] = {}
        self.reason = ""
        """The message for clients while the replica is unavailable; empty while it is available."""
        self.fault = ""
        """Like ``reason``, but empty while the replica is only drained or stopping. Its state is then still current,
        so it serves the clients that it cannot redirect: those of a gateway.
        """
        self.in_contact = False
        """Whether the last health check found no fault, and a leader or a quorum within reach."""
        self.is_last_resort = False
        """This replica is drained, but no other member serves clients. So it does not turn them away."""
        self.serving_peer: int | None = None
        """While this replica is drained: the member that it last found to serve clients."""
        self.on_set: Callable[[], None] = lambda: None
        """Called when a condition begins."""
        self.space: SpaceGuard | None = None
        """Tracks free space, once a data directory is open."""
        self.quorum_has_space = False
        """The other members can continue without this one, so its lack of space is no reason to refuse writes."""
        self.quorum_may_have_space = False
        """The other members have yet to be asked. Until then a gateway retries a refused write for its client."""
        self.leader_refusal: SpaceRefusal | None = None
        """What the leader refuses, if this replica forwards writes to it."""
        self.set(Condition.JOINING)

    def __contains__(self, condition: Condition) -> bool:
        return condition in self._messages

    def message(self, condition: Condition) -> str:
        """Return the message of ``condition``; empty if it does not hold."""
        return self._messages.get(condition, "")

    def set(self, condition: Condition, message: str = "") -> None:
        """Record that ``condition`` holds, optionally with a more specific message."""
        begins = condition not in self._messages
        self._messages[condition] = message or condition.value
        self._update()
        if begins:
            self.on_set()

    def clear(self, condition: Condition) -> None:
        """Record that ``condition`` does not hold."""
        if self._messages.pop(condition, None) is not None:
            self._update()

    def _update(self) -> None:
        blocking = [each for each in Condition if each in self._messages and each is not Condition.ISOLATED]
        self.reason = next(map(self.message, blocking), "")
        self.fault = "" if set(blocking) <= {Condition.DRAINED, Condition.STOPPING} else self.reason

    @property
    def watch_problem(self) -> str:
        """Why a watch would not receive new events here; empty if it would."""
        return self.fault or self.message(Condition.ISOLATED)

    @property
    def replicating(self) -> bool:
        """Whether the replica takes part in consensus. A drained one does."""
        return self._messages.keys() <= {Condition.DRAINED, Condition.ISOLATED}

    def write_problem(self, *, gateway: bool = False) -> str:
        """Return the condition that keeps a write from being proposed here; empty if none does.

        A drain does not, since it may leave no other leader. A stop lets a ``gateway`` finish its calls.
        """
        return self.fault or ("" if gateway else self.message(Condition.STOPPING))

    def refusal(self, *, removing: bool = False, gateway: bool = False) -> tuple[wire.Code, str] | None:
        """Return the error for a write, or None if it may be proposed. ``removing``: the write only frees space."""
        if self.reason and (problem := self.write_problem(gateway=gateway)):
            return wire.Code.UNAVAILABLE, problem
        full = self.nearly_full(removing=removing)
        if full is not None and not self.quorum_has_space:
            return wire.Code.OVERLOADED if gateway and self.quorum_may_have_space else wire.Code.STORAGE_FULL, full
        leader = self.leader_refusal
        if leader is None:
            return None
        full = leader.removing if removing else leader.adding
        return None if full is None else (wire.Code.STORAGE_FULL, f"replica {leader.replica}, the leader: {full}")

    def nearly_full(self, *, removing: bool = False) -> str | None:
        """Return a message if there is too little free space for a write, else None."""
        return None if self.space is None else self.space.nearly_full(removing=removing)
