"""Bulk loading: batches many object and edge creations into each transaction, in bounded memory.

`Load` has the ``put_*`` methods of the store, and returns final ids at once. It buffers calls until they fill a
transaction, and keeps several transactions in flight. Each is an ordinary transaction, so all invariants hold after
each commit.

An edge may refer to an object that is not committed yet: its transaction waits for the one that creates the object.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from types import TracebackType
from typing import Any, Final, Self, TypeAlias

import msgspec

from synod.metadata.backend import BackendOwner
from synod.metadata.model import AnyObject, EdgeKind, Kind
from synod.metadata.model.arguments import as_text
from synod.metadata.model.delegation import delegate, facade
from synod.metadata.model.errors import UnitTooLarge, UnknownProperty
from synod.metadata.objects.puts import Puts
from synod.metadata.objects.writer import LINEAGE, new_object
from synod.metadata.storage.codec import encode_object
from synod.metadata.storage.transaction import OPERATIONS_MAX, TransactionBuilder

IN_FLIGHT: Final = 8
"""Maximum number of transactions in flight."""

BYTES_MAX: Final = 512 << 10
"""Encoded size of the objects in one transaction, unless a single object is larger."""

_FIXED_OPERATIONS: Final = 4
"""The layout condition, and the audit record's write, condition and failure read."""

_Condition: TypeAlias = tuple[str, int] | bytes
"""What a condition tests: a type, an object or its tombstone by number, or a claimed key."""


class _PendingWrite(msgspec.Struct, frozen=True):
    """A buffered call, and what it adds to a transaction."""

    build: Callable[[TransactionBuilder], Awaitable[None]]
    conditions: frozenset[_Condition]
    writes: int
    size: int
    creates: int
    """The id of the new object; 0 for an edge."""
    requires: tuple[int, ...]
    """Ids that must exist."""
    claims: tuple[bytes, ...] = ()
    """Keys that must not exist."""


_Puts = Puts[int, int, int]


@facade
class Load:
    """A bulk load, created by `AsyncMetadata.load`. For one task at a time.

    Each call is atomic, and commits after the calls that it depends on. An error rejects all calls in the same
    transaction and ends the load; a later call or the end of the block raises it. Earlier commits stay, and
    `acknowledged` counts them.
    """

    def __init__(self, store: BackendOwner) -> None:
        backend = self.backend = store.backend
        self._db, self._keys = backend.db, backend.db.keys
        self._types = backend.types
        self._writer = backend.writer
        self._puts = _Puts(self._put_object, self._put_edge)
        self._batch: list[_PendingWrite] = []
        self._conditions: set[_Condition] = set()
        self._operations = _FIXED_OPERATIONS
        self._size = 0
        self._creators: dict[int, asyncio.Task[None]] = {}
        """The transaction that creates each uncommitted object."""
        self._in_flight: set[asyncio.Task[None]] = set()
        self._error: BaseException | None = None
        self.acknowledged = 0
        """The number of calls known to be committed."""

    put_artifact = delegate("_puts", _Puts.put_artifact, ref_lists=["contexts"])
    put_execution = delegate("_puts", _Puts.put_execution, ref_lists=["contexts"])
    put_context = delegate("_puts", _Puts.put_context, ref_lists=["parents"])
    put_input = delegate("_puts", _Puts.put_input, refs=["execution", "artifact"])
    put_output = delegate("_puts", _Puts.put_output, refs=["execution", "artifact"])
    attribute = delegate("_puts", _Puts.attribute, refs=["artifact", "context"])
    associate = delegate("_puts", _Puts.associate, refs=["execution", "context"])

    async def flush(self) -> None:
        """Send the buffered calls and wait until everything is committed."""
        await self._send()
        while self._in_flight:
            await self._wait_for_one()
        self._raise_error()

    async def __aenter__(self) -> Self:
        await self._db.open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.finish(error)

    async def finish(self, error: BaseException | None) -> None:
        """End the load as leaving its block does: flush, or after an error discard the buffered calls."""
        if error is None and self._error is None:
            await self.flush()
            return
        self._batch = []
        # Transactions in flight may commit in any case, so wait for their outcome.
        await asyncio.gather(*self._in_flight, return_exceptions=True)
        self._in_flight = set()
        if error is None:
            self._raise_error()

    async def _put_object(
        self, make: Any, kind: Kind, type_name: str, links: Sequence[tuple[EdgeKind, int]], **fields: Any
    ) -> int:
        typedef = await self._types.type_in(TransactionBuilder(self._db, reading=False), kind, type_name)
        serial = await self._db.serial()
        try:
            created: AnyObject = new_object(make, typedef, serial, **fields)
        except UnknownProperty:
            # The cached type may be stale.
            typedef = await self._types.learn_type(kind, type_name)
            created = new_object(make, typedef, serial, **fields)
        for _, context in links:
            await self._types.expect_kind(context, "context")

        async def build(txn: TransactionBuilder) -> None:
            # The type may have gained an index since.
            now = await self._types.type_in(txn, kind, type_name)
            await self._writer.create(txn, now, created)
            for edge, context in links:
                await self._writer.link(txn, edge, created.id, context)

        claims = [] if created.name is None else [self._keys.name_entry(typedef, created.name, created.id)]
        if created.external_id is not None:
            claims.append(self._keys.external(created.external_id))
        await self._add(
            _PendingWrite(
                build=build,
                conditions=frozenset({("type", typedef.number), *(("object", each) for _, each in links), *claims}),
                writes=1 + len(claims) + len(typedef.index) + len(typedef.building) + 2 * len(links),
                size=len(encode_object(created)),
                creates=created.id,
                requires=tuple(context for _, context in links),
                claims=tuple(claims),
            )
        )
        return created.id

    async def _put_edge(self, kind: EdgeKind, source: int, target: int, role: str, kinds: tuple[Kind, Kind]) -> None:
        as_text("a role", role)
        await self._types.expect_kind(source, kinds[0])
        await self._types.expect_kind(target, kinds[1])

        async def build(txn: TransactionBuilder) -> None:
            await self._writer.link(txn, kind, source, target, role)
            txn.touched |= {source: None, target: None}

        conditions: list[_Condition] = [("object", source), ("object", target)]
        conditions += [
            ("tombstone", each) for each, end in zip((source, target), kinds, strict=True) if end == "artifact"
        ]
        await self._add(
            _PendingWrite(
                build=build,
                conditions=frozenset(conditions if kind in LINEAGE else conditions[:2]),
                writes=2,
                size=2 * len(role),
                creates=0,
                requires=(source, target),
            )
        )

    async def _add(self, item: _PendingWrite) -> None:
        self._raise_error()
        more = len(item.conditions - self._conditions) + item.writes
        if self._batch and (self._operations + more > OPERATIONS_MAX or self._size + item.size > BYTES_MAX):
            await self._send()
            more = len(item.conditions) + item.writes
        self._batch.append(item)
        self._conditions |= item.conditions
        if item.creates:
            # An edge to it in the same transaction needs no condition.
            self._conditions |= {("object", item.creates), ("tombstone", item.creates)}
        self._operations += more
        self._size += item.size

    async def _send(self) -> None:
        """Start a transaction for the buffered calls."""
        if not self._batch:
            return
        while len(self._in_flight) >= IN_FLIGHT:
            await self._wait_for_one()
        self._raise_error()
        items, self._batch = self._batch, []
        self._conditions, self._operations, self._size = set(), _FIXED_OPERATIONS, 0
        own = [item.creates for item in items if item.creates]
        before = {self._creators[each] for item in items for each in item.requires if each in self._creators}
        task = asyncio.create_task(self._commit_after(items, before))
        self._in_flight.add(task)
        for each in own:
            self._creators[each] = task

    async def _commit_after(self, items: list[_PendingWrite], before: set[asyncio.Task[None]]) -> None:
        for task in before:
            await asyncio.shield(task)
        await self._commit(items)

    async def _commit(self, items: list[_PendingWrite]) -> None:
        keys = self._keys

        async def build(txn: TransactionBuilder) -> None:
            if txn.reading:
                own = {item.creates for item in items}
                requires = dict.fromkeys(each for item in items for each in item.requires if each not in own)
                await txn.prefetch(key for each in requires for key in (keys.object(each), keys.tombstone(each)))
                await txn.prefetch(key for item in items for key in item.claims)
            for item in items:
                await item.build(txn)

        try:
            await self._db.transact("load", build)
        except UnitTooLarge:
            if len(items) == 1:
                raise
            # A type has gained an index since the operations were counted.
            await self._commit(items[: len(items) // 2])
            await self._commit(items[len(items) // 2 :])
            return
        self.acknowledged += len(items)
        for item in items:
            self._creators.pop(item.creates, None)

    async def _wait_for_one(self) -> None:
        done, self._in_flight = await asyncio.wait(self._in_flight, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            error = asyncio.CancelledError() if task.cancelled() else task.exception()
            if error is not None and self._error is None:
                self._error = error

    def _raise_error(self) -> None:
        if self._error is not None:
            raise self._error
