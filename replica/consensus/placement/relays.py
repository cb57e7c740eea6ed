"""The hierarchy of a log that one region decides alone: its decisions reach other regions through their leaders.

With `f_z = 0`, only the votes of a log's own region count. So its leader sends proposals and commits only there
(`LocalLog`). It sends each decided value once to every other region, whose leader passes it on (`Relays`).

Relaying affects only latency. Nothing but decided values is relayed, and heartbeats and elections still involve every
replica. One that misses a decision, because its relay failed or a message was lost, sees the gap in the next heartbeat
and fetches the value from the log's leader. Below `RELAY_LEVEL` a member may not know `Relay`, so proposals go to all.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from math import inf

from msgspec.structs import replace

from replica.consensus.interface import Context, Effects, ReplicaId, Send
from replica.consensus.logs.messages import LogMessage
from replica.consensus.multipaxos.catchup import CATCH_UP_SLOTS_MAX
from replica.consensus.multipaxos.messages import Accept, Commit, Decided
from replica.consensus.multipaxos.options import MultiPaxosOptions
from replica.consensus.multipaxos.protocol import MultiPaxos
from replica.consensus.planting import plant
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

from .messages import RELAY_LEVEL, Relay


class LocalLog(MultiPaxos):
    """A MultiPaxos log that only ``voters`` decide. Its leader gives new decisions to ``publish``, for the others."""

    def __init__(
        self,
        context: Context,
        options: MultiPaxosOptions,
        *,
        quorums: Quorums,
        voters: Collection[ReplicaId],
        publish: Callable[[Decided], None],
        bugs: frozenset[str],
    ) -> None:
        super().__init__(context, options, bugs=bugs, quorums=quorums)
        self._voters = frozenset(voters)
        self._publish = publish
        self._published = 0
        plant(self, bugs, __package__)

    def _end_step(self) -> Effects:
        if not self._state.leads or self._state.feature_level() < RELAY_LEVEL:
            return super()._end_step()
        self._log.advance_decided()
        self._publish_decisions()  # before their delivery drops the values from memory
        effects = super()._end_step()
        effects.sends = [send for send in map(self._narrow, effects.sends) if send.to]
        return effects

    def _publish_decisions(self) -> None:
        log = self._log
        first = max(self._published, log.delivered) + 1
        while values := self._values_from(first):
            self._published = first + len(values) - 1
            self._publish(Decided(first, values, self._published, log.floor))
            first = self._published + 1

    def _values_from(self, first: int) -> tuple[bytes, ...]:
        """Return the decided values from slot ``first`` on that fit into one message."""
        return self._log.decided_values(first, self._state.options.chunk_bytes_max, CATCH_UP_SLOTS_MAX)

    def _narrow(self, send: Send) -> Send:
        if not isinstance(send.message, Accept | Commit):
            return send
        return replace(send, to=tuple(peer for peer in send.to if peer in self._voters))


class Relays:
    """Sends the decisions of the logs that this replica leads to other regions, and passes on those that it gets."""

    def __init__(
        self,
        state: StepState,
        regions: Mapping[int, Sequence[ReplicaId]],
        leader_of: Callable[[int], ReplicaId | None],
        silence_s: float,
    ) -> None:
        """``regions`` has each region's members by its log. A peer that is silent for ``silence_s`` is no relay."""
        self._state = state
        self._regions = regions
        self._leader_of = leader_of
        self._silence_s = silence_s
        own = next(members for members in regions.values() if state.replica in members)
        self._neighbours = tuple(member for member in own if member != state.replica)
        self._answered_at: dict[ReplicaId, float] = {}

    def answered(self, peer: ReplicaId) -> None:
        """Record a reply to a heartbeat, which shows that the link to ``peer`` works in both directions."""
        self._answered_at[peer] = self._state.now

    def publish(self, log: int, voters: Collection[ReplicaId], decided: Decided) -> None:
        """Send decisions to every region but that of the ``voters``: through a relay, or else to each member."""
        state = self._state
        relays: list[ReplicaId] = []
        direct: list[ReplicaId] = []
        for region, members in self._regions.items():
            if members[0] in voters:
                continue
            relay = self._choose_relay(region, members)
            if relay is None:
                direct += (member for member in members if member != state.replica)
            else:
                relays.append(relay)
        if relays:
            state.effects.sends.append(Send(tuple(relays), Relay(log, decided)))
        if direct:
            state.effects.sends.append(Send(tuple(direct), LogMessage(log, decided)))

    def _choose_relay(self, region: int, members: Sequence[ReplicaId]) -> ReplicaId | None:
        """Return the region's leader if it answers, or else any member that does. None if a relay saves nothing."""
        if len(members) == 1 or self._state.replica in members:
            return None
        since = self._state.now - self._silence_s
        answering = [member for member in members if self._answered_at.get(member, -inf) > since]
        leader = self._leader_of(region)
        if leader in answering:
            return leader
        return answering[0] if answering else None

    def pass_on(self, message: LogMessage) -> None:
        """Send relayed decisions to the rest of this region. They are facts, so they need not wait for the disk."""
        if self._neighbours:
            self._state.effects.sends.append(Send(self._neighbours, message))
