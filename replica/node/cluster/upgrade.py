"""Finalizes a rolling upgrade: spreads the operator's holds, and locks out earlier releases once nothing prevents it.

`replica.node.peers.features` states the rules. Members exchange their `UpgradeState` outside the consensus
protocol, so this works for every protocol, and puts nothing into the log that the previous release could not apply.

A replica locks out only after a *fresh* exchange with every member: a remembered handshake may be from a canary that
has been downgraded since. So once a hold is durable on one member, no later round succeeds anywhere. A round that was
already under way still may. Placing a hold therefore ends with an exchange too, in which each member either stores the
hold before its lockout or reports the lockout. Either way the cluster's level stays, unless all have locked out.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable
from functools import partial
from typing import Final

import msgspec

from replica.consensus.interface import ReplicaId
from replica.kv.features import LEVEL_2, SUPPORTED_LEVEL
from replica.node.engine import Engine
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.storage.errors import StorageError
from replica.storage.upgrade import Holds, advertised_level, lock_out_below, merge_holds
from replica.transport import Unanswered
from replica.wire import typed as wire

from .links import PeerLinks

RETRY_S: Final = 1.0
"""Interval between rounds while an upgrade is unfinished. A round that has nothing to tell sends nothing."""

EXCHANGE_TIMEOUT_S: Final = 5.0


class UpgradeState(msgspec.Struct, frozen=True, kw_only=True, tag="upgrade state"):
    """What a member tells another about its upgrade, as a request and as the reply."""

    replica: ReplicaId
    disk: str
    epoch: int
    reconfiguring: bool
    """A member may be about to join, whose release the others do not know."""
    release_level: int
    advertised_level: int
    holds: Holds


_states: Final = msgspec.msgpack.Decoder(UpgradeState)
_MALFORMED: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


class Upgrader:
    """One replica's part in an upgrade."""

    def __init__(self, engine: Engine, disk: ReplicaStorage, links: PeerLinks) -> None:
        self._engine = engine
        self._features = engine.features
        self._disk = disk
        self._links = links
        self._holds = Holds()
        self._told: dict[ReplicaId, tuple[int, Holds]] = {}
        """The advertised level and the holds that each peer has confirmed."""
        self._writing = asyncio.Lock()

    async def run(self) -> None:
        """Run rounds until cancelled."""
        changed, problem = self._links.levels_changed, ""
        while True:
            changed.clear()
            try:
                await self.run_round()
                problem = ""
            except (OSError, StorageError) as error:
                if problem != str(error):
                    self._engine.log.warning("cannot store the state of the upgrade; retrying", problem=str(error))
                problem = str(error)
            unfinished = problem or self._features.level < SUPPORTED_LEVEL or self._uninformed()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RETRY_S if unfinished else None):
                    await changed.wait()

    async def run_round(self) -> None:
        """Lock out earlier releases if that is due, and update the peers. Raises `OSError`, `StorageError`."""
        features = self._features
        await self._store(Holds())  # the operator may have changed the directory
        level = features.reported_level if features.reported_level > features.own else await self._agreed_level()
        if level > features.own:
            await self._store(Holds(), lock_out=level)
        await self._exchange(self._uninformed())

    async def _agreed_level(self) -> int:
        """Return the level that every member's release supports right now, or 0 if there is none to move to."""
        features, peers = self._features, self._peers()
        limit = min(features.held or SUPPORTED_LEVEL, SUPPORTED_LEVEL, *map(self._release_of, peers))
        if not self._engine.running or limit <= features.own:
            return 0
        before = self._state()
        replies = await self._exchange(peers)
        states = [before, self._state(), *replies.values()]
        if len(replies) < len(peers) or any(state.reconfiguring or state.epoch != before.epoch for state in states):
            return 0
        return min(state.release_level for state in states)

    # ------------------------------------------------------------------------------------------------ the operator

    async def hold(self) -> wire.HoldFeatureLevelReply:
        """Hold the cluster at its level. Raises `OSError`, `StorageError`."""
        level = max(self._features.reported_level, LEVEL_2)  # opening the directory has locked out level 1
        return await self._spread(Holds.at(level), level)

    async def release(self) -> wire.HoldFeatureLevelReply:
        """Release the holds of all reachable members. Raises `OSError`, `StorageError`."""
        await self._store(Holds())
        await self._exchange(self._peers())
        return await self._spread(Holds(released=self._holds.active), 0)

    async def _spread(self, change: Holds, level: int) -> wire.HoldFeatureLevelReply:
        await self._store(change)
        states = await self._exchange(self._peers()) | {self._engine.config.replica: self._state()}
        return wire.HoldFeatureLevelReply(
            level=self._holds.level,
            stored=sorted(states),
            unreachable=sorted(set(self._peers()) - states.keys()),
            too_late=sorted(member for member, state in states.items() if 0 < level < state.advertised_level),
        )

    # ---------------------------------------------------------------------------------------------------- exchange

    async def handle_request(self, state: UpgradeState) -> bytes:
        """Adopt a peer's state, and return this replica's, encoded. Raises `Unanswered`."""
        try:
            await self._adopt(state.replica, state)
        except (OSError, StorageError) as error:
            raise Unanswered(f"cannot store the hold: {error}") from error
        return msgspec.msgpack.encode(self._state())

    async def _exchange(self, peers: Iterable[ReplicaId]) -> dict[ReplicaId, UpgradeState]:
        """Exchange states with those of ``peers`` that have sent a handshake, and return the replies."""
        asked = [peer for peer in peers if self._release_of(peer)]
        return {reply.replica: reply for reply in await asyncio.gather(*map(self._ask, asked)) if reply is not None}

    async def _ask(self, peer: ReplicaId) -> UpgradeState | None:
        state, transport = self._state(), self._links.transport
        if (link := transport.peers().get(peer)) is None or not link.heard:
            return None  # its handshake may be that of another release
        try:
            reply = _states.decode(
                await transport.ask(peer, msgspec.msgpack.encode(state), timeout_s=EXCHANGE_TIMEOUT_S)
            )
            await self._adopt(peer, reply)
        except (Unanswered, *_MALFORMED) as error:
            self._engine.log.debug("no upgrade state", peer=peer, problem=str(error))
            return None
        self._told[peer] = state.advertised_level, state.holds
        return reply

    async def _adopt(self, peer: ReplicaId, state: UpgradeState) -> None:
        if not self._release_of(peer) or self._links.handshakes[peer].disk != state.disk:
            raise Unanswered(f"replica {peer} has sent no handshake from this release and disk")
        await self._store(state.holds)
        self._features.observe(peer, epoch=state.epoch, supported=state.advertised_level, cluster_level=0)

    def _state(self) -> UpgradeState:
        engine = self._engine
        return UpgradeState(
            replica=engine.config.replica,
            disk=self._disk.storage.identity.disk,
            epoch=engine.driver.epoch,
            reconfiguring=engine.learners.expects_any or engine.driver.sealed is not None,
            release_level=SUPPORTED_LEVEL,
            advertised_level=self._features.own,
            holds=self._holds,
        )

    def _peers(self) -> list[ReplicaId]:
        members = self._engine.driver.configuration.replicas if self._engine.started else ()
        return [member for member in members if member != self._engine.config.replica]

    def _release_of(self, peer: ReplicaId) -> int:
        """Return the level of the release in the peer's last handshake, or 0 if there was none since the start."""
        return self._features.releases.get(peer, 0)

    def _uninformed(self) -> list[ReplicaId]:
        """Return the peers that may lack this replica's holds, or a level that its handshake did not have."""
        current, initial = (self._features.own, self._holds), (self._links.initial_level, Holds())
        return [peer for peer in self._peers() if self._told.get(peer, initial) != current]

    # ------------------------------------------------------------------------------------------------------ storage

    async def _store(self, holds: Holds, *, lock_out: int = 0) -> None:
        """Merge ``holds`` into the directory, lock out the releases below a level, and publish what is durable."""
        async with self._writing:
            write = partial(self._write, holds, lock_out, self._features.reported_level)
            writing = asyncio.get_running_loop().run_in_executor(None, write)
            try:
                self._publish(await asyncio.shield(writing))
            finally:
                await asyncio.wait([writing])  # a stopping replica must keep the directory's lock until then

    def _write(self, holds: Holds, lock_out: int, cluster_level: int) -> Holds:
        directory = self._disk.storage.directory
        merged = merge_holds(directory.path, holds, cluster_level)
        if lock_out:
            lock_out_below(directory, lock_out, cluster_level)
        return merged

    def _publish(self, holds: Holds) -> None:
        engine, features = self._engine, self._features
        if holds.level != features.held:
            engine.log.info("feature level held" if holds.level else "feature level released", held=holds.level)
        if holds != self._holds:
            self._links.levels_changed.set()
        self._holds, features.held = holds, holds.level
        if (level := advertised_level(self._disk.storage.identity)) > features.own:
            engine.log.info("earlier releases locked out", advertised=level)
            self._links.transport.advertise(level)
            features.advertise(level)
            if engine.started:
                engine.spawn(engine.duties.replicate_feature_level())
