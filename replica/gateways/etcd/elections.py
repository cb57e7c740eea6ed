"""etcd's `Election` service: the oldest candidate leads until it resigns or its lease expires."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Final

from replica.client.errors import Compacted
from replica.gateways.store import Store
from replica.kv import operations as kv
from replica.node.clients.access import Grant
from replica.rpc import RpcError, Status
from replica.wire.etcd import election_pb2 as pb

from .alarms import Alarms
from .forwarding.relays import ObserveRelay
from .headers import Headers
from .queue_view import QueueView, range_of
from .ranges import from_etcd_revision, to_etcd_kv, to_etcd_revision
from .services import Method
from .wait_queues import WaitQueues

SERVICE: Final = "v3electionpb.Election"


class ElectionService:
    """The `Election` service. Each election name has a wait queue."""

    def __init__(self, store: Store, headers: Headers, queues: WaitQueues, alarms: Alarms) -> None:
        self._store = store
        self._headers = headers
        self._queues = queues
        self._alarms = alarms

    async def campaign(self, request: pb.CampaignRequest, grant: Grant | None) -> pb.CampaignResponse:
        """Wait until the caller is elected."""
        entry = await self._queues.acquire(request.name, request.lease, request.value, grant)
        leader = pb.LeaderKey(name=request.name, key=entry.key, rev=to_etcd_revision(entry.created), lease=entry.lease)
        return pb.CampaignResponse(header=self._headers.now(), leader=leader)

    async def proclaim(self, request: pb.ProclaimRequest, grant: Grant | None) -> pb.ProclaimResponse:
        """Update the leader's value without a new election."""
        leader = _leader_of(request)
        self._alarms.check_space()
        done = await self._as_leader(leader, kv.Put(leader.key, request.value, max(0, leader.lease)), grant)
        if not done.succeeded:
            raise RpcError(Status.UNKNOWN, "election: not leader")
        return pb.ProclaimResponse(header=self._headers.at(done.revision))

    async def resign(self, request: pb.ResignRequest, grant: Grant | None) -> pb.ResignResponse:
        """Give up leadership. Does nothing if the caller no longer leads."""
        done = await self._as_leader(_leader_of(request), kv.Delete(request.leader.key), grant)
        return pb.ResignResponse(header=self._headers.at(done.revision))

    async def _as_leader(self, leader: pb.LeaderKey, operation: kv.Simple, grant: Grant | None) -> kv.Transacted:
        """Execute the operation if the leader key still belongs to the same campaign."""
        transaction = kv.Transaction(
            (kv.Compare(leader.key, "create", "=", from_etcd_revision(leader.rev)),), (operation,)
        )
        done: kv.Transacted = await self._store.write(transaction, grant)
        return done

    async def leader(self, request: pb.LeaderRequest, grant: Grant | None) -> pb.LeaderResponse:
        """Return the current leader's key."""
        found = (await self._read_queue(request.name, grant)).first()
        if found is None:
            raise RpcError(Status.UNKNOWN, "election: no leader")
        return pb.LeaderResponse(header=self._headers.now(), kv=to_etcd_kv(found))

    async def observe(self, request: pb.LeaderRequest, grant: Grant | None) -> AsyncIterator[pb.LeaderResponse]:
        """Stream every value of every leader, from the current one on. Raises `Compacted` rather than skip one."""
        if (last := ObserveRelay.last_response(request)) is None:
            view, reported = await self._read_queue(request.name, grant), None
        else:
            view = await self._resume_queue(request.name, last, grant)
            reported = view.first()
        async with aclosing(view.follow()) as changes:
            while True:
                self._store.authorizer.check(grant, [range_of(request.name)])
                found = view.first()
                if found is not None and found != reported:
                    reported = found
                    yield pb.LeaderResponse(header=self._headers.at(view.revision), kv=to_etcd_kv(found))
                await anext(changes)

    async def _read_queue(self, name: bytes, grant: Grant | None) -> QueueView:
        await self._store.authorize_read(grant, [range_of(name)])
        view = QueueView(self._store, name)
        await view.load()
        return view

    async def _resume_queue(self, name: bytes, last: pb.LeaderResponse, grant: Grant | None) -> QueueView:
        """Read the queue as of an observer's last response, or of a compaction up to which its leader was the same."""
        await self._store.authorize_read(grant, [range_of(name)])
        view, history = QueueView(self._store, name), self._store.history
        await view.load(min(max(from_etcd_revision(last.header.revision), history.compacted), history.revision))
        found = view.first()
        if found is None or to_etcd_revision(found.mod_revision) != last.kv.mod_revision:
            raise Compacted("the election's next value was compacted", history.compacted)
        return view

    def methods(self) -> list[Method]:
        """Return the service's methods."""
        return [
            Method(SERVICE, "Campaign", pb.CampaignRequest, self.campaign, "/election/campaign", writes=True),
            Method(SERVICE, "Proclaim", pb.ProclaimRequest, self.proclaim, "/election/proclaim", writes=True),
            Method(SERVICE, "Leader", pb.LeaderRequest, self.leader, "/election/leader"),
            Method(SERVICE, "Resign", pb.ResignRequest, self.resign, "/election/resign", writes=True),
            Method(
                SERVICE,
                "Observe",
                pb.LeaderRequest,
                self.observe,
                "/election/observe",
                streams=True,
                relay=ObserveRelay,
            ),
        ]


def _leader_of(request: pb.ProclaimRequest | pb.ResignRequest) -> pb.LeaderKey:
    if not request.HasField("leader"):
        raise RpcError(Status.UNKNOWN, '"leader" field must be provided')
    return request.leader
