"""etcd's `Election` service: the oldest candidate leads until it resigns or its lease expires."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing
from functools import partial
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
from .wait_queues import QueueEntry, WaitQueues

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
        return self._to_response(request, entry)

    def _to_response(self, request: pb.CampaignRequest, entry: QueueEntry) -> pb.CampaignResponse:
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
        """Stream every value of every leader, from the current one on. Raises `Compacted` rather than skip one.

        A relay may ask for its position whenever that advances without a new value. Such a response has no key.
        """
        if (last := ObserveRelay.last_response(request)) is None:
            view, reported = await self._read_queue(request.name, grant), None
        else:
            view = await self._resume_queue(request.name, last, grant)
            reported = view.first()
        wants_positions, found = ObserveRelay.wants_positions(request), view.first()
        async with aclosing(view.follow(progress=wants_positions)) as changes:
            while True:
                self._store.authorizer.check(grant, [range_of(request.name)])
                if found is not None and found != reported:
                    reported = found
                    yield pb.LeaderResponse(header=self._headers.at(view.revision), kv=to_etcd_kv(found))
                elif wants_positions:
                    position = pb.LeaderResponse(header=self._headers.at(view.revision))
                    position.kv.mod_revision = _value_revision(found)
                    yield position
                if await anext(changes):
                    found = view.first()

    async def _read_queue(self, name: bytes, grant: Grant | None) -> QueueView:
        await self._store.authorize_read(grant, [range_of(name)])
        view = QueueView(self._store, name)
        await view.load()
        return view

    async def _resume_queue(self, name: bytes, last: pb.LeaderResponse, grant: Grant | None) -> QueueView:
        """Read the queue as of an observer's last response, or later if its leader was the same until then."""
        await self._store.authorize_read(grant, [range_of(name)])
        view, history = QueueView(self._store, name), self._store.history
        revision = max(0, from_etcd_revision(last.header.revision))
        await view.load(min(max(revision, history.gc_floor), history.revision))
        found = view.first()
        # Two vacancies look alike, although there may have been leaders in between.
        if _value_revision(found) != last.kv.mod_revision or (found is None and view.revision != revision):
            raise Compacted("the election's next value was compacted", history.compacted)
        return view

    def methods(self) -> list[Method]:
        """Return the service's methods."""
        waiting = partial(Method, writes=True, continuation=self._queues.continuation(self._to_response))
        return [
            waiting(SERVICE, "Campaign", pb.CampaignRequest, self.campaign, "/election/campaign"),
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


def _value_revision(leader: kv.KeyValue | None) -> int:
    return 0 if leader is None else to_etcd_revision(leader.mod_revision)


def _leader_of(request: pb.ProclaimRequest | pb.ResignRequest) -> pb.LeaderKey:
    if not request.HasField("leader"):
        raise RpcError(Status.UNKNOWN, '"leader" field must be provided')
    return request.leader
