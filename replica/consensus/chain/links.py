"""Whom a replica reaches, and by which way.

A link counts when both ends hear each other. Where it does not, a message takes a *detour* over somebody who reaches
both ends. So two replicas that the master's leader reaches always reach each other, in whatever order they stand.
"""

from __future__ import annotations

from msgspec.structs import replace

from replica.consensus.interface import ReplicaId, Send
from replica.consensus.step import StepState

from .messages import Detour, DetourPayload, Heartbeat


class Links:
    """What one replica knows of its own links and of those of its neighbours."""

    def __init__(self, core: StepState, suspicion_s: float) -> None:
        self._core = core
        self._suspicion_s = suspicion_s
        self._heard_at: dict[ReplicaId, float] = {}
        self._heeded_at: dict[ReplicaId, float] = {}
        """When each of the others last said that it hears this replica."""
        self._reaches: dict[ReplicaId, tuple[ReplicaId, ...]] = {}
        """The neighbours of each of the others, as it has named them last."""
        self._neighbours = core.others
        self._detours: dict[ReplicaId, ReplicaId] = {}
        """For those who are no neighbours, a neighbour of both."""

    def start(self) -> None:
        """Everybody is given the time to be heard."""
        core = self._core
        self._heard_at, self._heeded_at = dict.fromkeys(core.others, core.now), dict.fromkeys(core.others, core.now)

    def heard(self, sender: ReplicaId) -> None:
        """A message has come over the link."""
        self._heard_at[sender] = self._core.now

    def on_alive(self, sender: ReplicaId, message: Heartbeat) -> None:
        """What somebody says of its links."""
        self._reaches[sender] = message.hears if message.reaches is None else message.reaches
        if self._core.replica in message.hears:
            self._heeded_at[sender] = self._core.now

    def review(self, number: int, decided: int) -> Heartbeat:
        """With each heartbeat: judge the links anew. The sign of life that tells of them."""
        core = self._core
        oldest, recent = core.now - self._suspicion_s, core.now - self._suspicion_s / 2
        near = tuple(each for each in core.others if min(self._heard_at[each], self._heeded_at[each]) >= oldest)
        self._neighbours = near
        self._detours = {
            far: over for far in core.others if far not in near for over in near if far in self._reaches.get(over, ())
        }
        return Heartbeat(number, decided, tuple(each for each in core.others if self._heard_at[each] > recent), near)

    def around(self, center: ReplicaId | None) -> tuple[ReplicaId, ...]:
        """``center`` and its neighbours, if this replica is among them; else nobody."""
        if center == self._core.replica:
            return (center, *self._neighbours)
        if center in self._neighbours:
            return (center, *self._reaches.get(center, ()))
        return ()

    def reaches(self, other: ReplicaId) -> bool:
        """Is there a way to it, straight or not?"""
        return other in self._neighbours or other in self._detours

    def divert(self) -> None:
        """The turn ends: what it sends over a broken link takes its detour."""
        if not self._detours:
            return
        core = self._core
        sends: list[Send] = []
        for send in core.effects.sends:
            if not isinstance(send.message, DetourPayload):
                sends.append(send)
                continue
            if straight := tuple(to for to in send.to if to not in self._detours):
                sends.append(replace(send, to=straight))
            sends.extend(
                Send((self._detours[to],), Detour(core.replica, to, send.message), send.after)
                for to in send.to
                if to in self._detours
            )
        core.effects.sends = sends
