"""etcd's service `KV`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from replica.client.errors import Compacted, ConditionFailed, LeaseUnknown, SynodError
from replica.client.session.connection import Waiter
from replica.gateways.store import Store
from replica.kv import operations as kv
from replica.node.clients.access import Grant
from replica.rpc import RpcError
from replica.wire.etcd import rpc_pb2 as pb

from . import errors, transactions
from .access import check
from .alarms import Alarms
from .headers import Headers
from .ranges import Interval, interval_of, item, meant, read, revision_of, wanted
from .reading import tell
from .services import Method, Quick
from .transactions import Leaves, Writes

__all__ = ["KeyValues"]

SERVICE: Final = "etcdserverpb.KV"

REQUEST_BYTES_MAX: Final = 5 << 19
"""The largest request that changes something, 2.5 MiB: the largest value with its keys and conditions."""


class KeyValues:
    """Keys: read, written, deleted, compared."""

    def __init__(self, store: Store, headers: Headers, alarms: Alarms) -> None:
        self._alarms = alarms
        self._store = store
        self._headers = headers

    async def range(self, request: pb.RangeRequest, grant: Grant | None) -> pb.RangeResponse:
        """Read keys."""
        if not request.key:
            raise errors.EMPTY_KEY.error()
        if grant is not None:
            check(grant, _touched(pb.TxnRequest(success=[pb.RequestOp(request_range=request)])))
        await (self._store.follow_told() if request.serializable else self._store.catch_up())
        history = self._store.history
        interval = interval_of(request.key, request.range_end)
        if interval.single or interval.empty:
            response = read(history, request)
            response.header.CopyFrom(self._headers.at(history.revision))
            return response
        while True:
            try:
                return await self._search(request, interval)
            except Compacted:
                if request.revision > 0:
                    raise

    async def _search(self, request: pb.RangeRequest, interval: Interval) -> pb.RangeResponse:
        """Read an interval, which may be long. Raises `Compacted` when a compaction overtakes that."""
        history = self._store.history
        now, revision = history.revision, revision_of(history, request.revision)
        most = 0 if request.count_only else wanted(request)
        found: list[kv.KeyValue] = []
        count = 0
        async for piece in self._store.interval(*interval, revision):
            count += len(piece)
            if not (request.count_only or (most and len(found) > most)):
                found += piece
        response = pb.RangeResponse(header=self._headers.at(now), count=count)
        await tell(request, found, response)
        return response

    async def put(self, request: pb.PutRequest, grant: Grant | None) -> pb.PutResponse:
        """Write a key."""
        operation = _operation_of(request, grant)
        self._alarms.check_room()
        return self._written(await (self._keep(request) if operation is None else self._store.write(operation)))

    def _begin_put(self, request: pb.PutRequest, grant: Grant | None, waiter: Waiter, alone: bool) -> bool:
        """Write a key, if nothing has to be known for it."""
        operation = _operation_of(request, grant)
        self._alarms.check_room()
        if operation is not None:
            self._store.put_for(waiter, operation, alone=alone)
        return operation is not None

    def _encode_written(self, written: kv.Written) -> bytes:
        if written.previous is None:
            return self._headers.alone(written.revision)
        return self._written(written).SerializeToString()

    def _written(self, written: kv.Written) -> pb.PutResponse:
        response = pb.PutResponse(header=self._headers.at(written.revision))
        if written.previous is not None:
            response.prev_kv.CopyFrom(item(written.previous))
        return response

    async def _keep(self, request: pb.PutRequest) -> kv.Written:
        """Write a key that keeps something of what it was."""
        if await self._unknown([request]):
            raise errors.LEASE_NOT_FOUND.error()
        while True:
            await self._store.catch_up()
            history = self._store.history
            found = history.latest(request.key)
            put = transactions.kept(history, request, history.revision)
            assert found is not None
            try:
                written: kv.Written = await self._store.write(
                    kv.Put(put.key, put.value, put.lease, found.mod_revision, request.prev_kv)
                )
            except ConditionFailed:
                continue  # somebody else got through
            return written

    async def delete(self, request: pb.DeleteRangeRequest, grant: Grant | None) -> pb.DeleteRangeResponse:
        """Delete keys."""
        if not request.key:
            raise errors.EMPTY_KEY.error()
        interval = interval_of(request.key, request.range_end)
        if interval.single and not interval.empty:
            if grant is not None:
                check(grant, [kv.Delete(request.key)])
            gone = await self._store.write(kv.Delete(request.key, None, request.prev_kv))
            response = pb.DeleteRangeResponse(header=self._headers.at(gone.revision), deleted=gone.count)
            response.prev_kvs.extend(map(item, gone.previous))
            return response
        done = await self.transact(pb.TxnRequest(success=[pb.RequestOp(request_delete_range=request)]), grant)
        response = done.responses[0].response_delete_range
        response.header.CopyFrom(done.header)
        return response

    async def transact(self, request: pb.TxnRequest, grant: Grant | None) -> pb.TxnResponse:
        """Compare, and then do one thing or the other."""
        transactions.check_transaction(request)
        _check_size(request)
        if grant is not None:
            check(grant, _touched(request))
        if not _writes(request):
            return await self._look(request)
        if any(isinstance(leaf, pb.PutRequest) for leaf in _all_leaves(request)):
            self._alarms.check_room()
        if transactions.is_plain(request):
            done: kv.Transacted = await self._store.write(transactions.plain(request))
            return await self._respond(request, [done.succeeded], done)
        while True:
            await self._store.catch_up()
            history = self._store.history
            revision = history.revision
            try:
                path = await transactions.choose(self._store, request, revision)
                unknown = await self._unknown(transactions.leaves_of(request, iter(path)))
                if revision < history.compacted:
                    continue
                writes = transactions.chosen(history, request, path, revision, unknown)
                if not writes.operations:
                    return await self._answer(request, path, revision, changed=False)
            except Compacted:
                if revision < history.compacted:
                    continue  # what it was chosen by is gone
                raise
            carried_out = await self._carry_out(writes)
            if carried_out is not None:
                return await self._respond(request, path, carried_out)

    async def _unknown(self, leaves: Iterable[transactions.Leaf]) -> set[int]:
        """The leases of puts that there are not. Leases take no revisions, so only the leader can tell."""
        unknown = set()
        for lease in {leaf.lease for leaf in leaves if isinstance(leaf, pb.PutRequest)} - {0}:
            try:
                await self._store.read(kv.DescribeLease(lease))
            except LeaseUnknown:
                unknown.add(lease)
        return unknown

    async def _carry_out(self, writes: Writes) -> kv.Transacted | None:
        """Do what was chosen; None when that has become void."""
        try:
            done: kv.Transacted = await self._store.write(kv.Transaction(writes.guards, writes.operations))
        except Compacted:
            return None
        return done if done.succeeded else None

    async def _look(self, request: pb.TxnRequest) -> pb.TxnResponse:
        """A transaction that changes nothing, whatever the comparisons say."""
        reads = [leaf for leaf in _all_leaves(request) if isinstance(leaf, pb.RangeRequest)]
        if not reads or not all(each.serializable for each in reads):
            await self._store.catch_up()
        else:
            await self._store.follow_told()
        history = self._store.history
        while True:
            revision = history.revision
            try:
                path = await transactions.choose(self._store, request, revision)
                transactions.check_reads(history, request, path)
                return await self._answer(request, path, revision, changed=False)
            except Compacted:
                if revision >= history.compacted:
                    raise

    async def _respond(self, request: pb.TxnRequest, path: list[bool], done: kv.Transacted) -> pb.TxnResponse:
        """Tell of what has been done."""
        changed = any(
            isinstance(result, kv.Written) or (isinstance(result, kv.Deleted) and result.count)
            for result in done.results
        )
        try:
            if any(_needs_history(leaf) for leaf in transactions.leaves_of(request, iter(path))):
                await self._store.applied(done.revision)
            return await self._answer(request, path, done.revision, changed=changed)
        except (SynodError, RpcError):
            if not changed:
                raise
            # It has taken effect, and no error that says otherwise may reach the client.
            raise errors.TIMED_OUT.error() from None

    async def _answer(
        self, request: pb.TxnRequest, path: list[bool], revision: int, *, changed: bool
    ) -> pb.TxnResponse:
        leaves = list(transactions.leaves_of(request, iter(path)))
        told = Leaves(self._store, leaves, revision, changed=changed)
        response = await transactions.respond(request, iter(path), told)
        response.header.CopyFrom(self._headers.at(revision))
        return response

    async def compact(self, request: pb.CompactionRequest, grant: Grant | None) -> pb.CompactionResponse:
        """Forget what was before a revision."""
        if grant is not None:
            check(grant, [kv.Compact(0)])
        await self._store.catch_up()
        history = self._store.history
        revision = meant(request.revision)
        if revision > history.revision:
            raise errors.FUTURE_REVISION.error()
        if revision < 0 or (history.compacted and revision <= history.compacted):
            raise errors.COMPACTED.error()
        done = await self._store.write(kv.Compact(revision))
        await self._store.follow()
        return pb.CompactionResponse(header=self._headers.at(done.revision))

    def methods(self) -> list[Method]:
        """The service."""
        return [
            Method(
                service=SERVICE,
                name=name,
                request=request,
                answer=answer,
                quick=quick,
                writes=name != "Range",
                json=f"/kv/{path}",
            )
            for name, request, answer, quick, path in (
                ("Range", pb.RangeRequest, self.range, None, "range"),
                ("Put", pb.PutRequest, self.put, Quick(self._begin_put, self._encode_written), "put"),
                ("DeleteRange", pb.DeleteRangeRequest, self.delete, None, "deleterange"),
                ("Txn", pb.TxnRequest, self.transact, None, "txn"),
                ("Compact", pb.CompactionRequest, self.compact, None, "compaction"),
            )
        ]


def _operation_of(request: pb.PutRequest, grant: Grant | None) -> kv.Put | None:
    """What a put is to the store; None if that hangs on what the key holds. Raises `RpcError`."""
    transactions.check_put(request)
    if grant is not None:
        check(grant, [kv.Put(request.key, b"")])
    if request.ignore_value or request.ignore_lease:
        return None
    return kv.Put(request.key, request.value, request.lease, None, request.prev_kv)


def _check_size(request: Any) -> None:
    if request.ByteSize() > REQUEST_BYTES_MAX:
        raise errors.TOO_LARGE.error()


def _needs_history(leaf: transactions.Leaf) -> bool:
    """Does the answer to an operation say more than the revision?"""
    return not isinstance(leaf, pb.PutRequest) or leaf.prev_kv


def _all_leaves(request: pb.TxnRequest) -> Iterator[transactions.Leaf]:
    """The operations of all branches."""
    for operation in (*request.success, *request.failure):
        if operation.HasField("request_txn"):
            yield from _all_leaves(operation.request_txn)
        else:
            yield getattr(operation, operation.WhichOneof("request") or "")


def _writes(request: pb.TxnRequest) -> bool:
    """May the transaction change something?"""
    return any(not isinstance(leaf, pb.RangeRequest) for leaf in _all_leaves(request))


def _touched(request: pb.TxnRequest) -> Iterator[Any]:
    """Operations that need the same permissions."""
    for compare in request.compare:
        yield kv.Range(*interval_of(compare.key, compare.range_end).bounds())
    for operation in (*request.success, *request.failure):
        if operation.HasField("request_txn"):
            yield from _touched(operation.request_txn)
            continue
        leaf = getattr(operation, operation.WhichOneof("request") or "")
        if isinstance(leaf, pb.RangeRequest):
            yield kv.Range(*interval_of(leaf.key, leaf.range_end).bounds())
        elif isinstance(leaf, pb.PutRequest):
            yield kv.Put(leaf.key, b"")
        else:
            yield kv.DeleteRange(*interval_of(leaf.key, leaf.range_end).bounds())
