"""Loading: very many objects and edges, as many to a transaction as it takes, with little memory.

`Load` has the methods of the store that create things, and answers at once with ids that are already certain; what it
was told is held until it fills a transaction, and some transactions are on their way at once. Each is a unit like any
other, so every promise holds after each of them: what differs is only that objects share one.

An edge may join what was told before it, acknowledged or not: a transaction waits for those that it builds upon.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from types import TracebackType
from typing import Any, Final, Self

import msgspec

from replica.metadata.arguments import as_text
from replica.metadata.backend import BackendOwner
from replica.metadata.delegation import delegate, facade
from replica.metadata.errors import UnitTooLarge, UnknownProperty
from replica.metadata.model import AnyObject, EdgeKind, Kind
from replica.metadata.objects.puts import Puts
from replica.metadata.objects.writer import LINEAGE, new_object
from replica.metadata.storage.codec import encode_object
from replica.metadata.storage.transaction import OPERATIONS_MAX, TransactionBuilder

IN_FLIGHT: Final = 8
"""Transactions on their way at once."""

BYTES_MAX: Final = 512 << 10
"""Content of objects in one transaction, unless a single one is larger."""

_FIXED_OPERATIONS: Final = 4
"""The layout, the audit record, its absence, and the question for it."""


class _PendingWrite(msgspec.Struct, frozen=True):
    """One thing to do, and what it adds to a transaction."""

    build: Callable[[TransactionBuilder], Awaitable[None]]
    conditions: frozenset[tuple[str, int | str]]
    writes: int
    size: int
    creates: int
    """The id of what comes to be; 0 for an edge."""
    requires: tuple[int, ...]
    """Ids that must be there."""
    claims: tuple[bytes, ...] = ()
    """Keys that must not be there."""


_Puts = Puts[int, int, int]


@facade
class Load:
    """Things on their way into the store; made by `AsyncMetadata.load`, for one task at a time.

    Each call is all or nothing, and calls take effect in their order where one builds on another. An error of one
    refuses those that share its transaction, is raised by a later call or at the end of the block, and ends the load;
    what was acknowledged before stays, and `acknowledged` counts it.
    """

    def __init__(self, store: BackendOwner) -> None:
        backend = store.backend
        self._db, self._keys = backend.db, backend.db.keys
        self._types = backend.types
        self._writer = backend.writer
        self._puts = _Puts(self._put_object, self._put_edge)
        self._batch: list[_PendingWrite] = []
        self._conditions: set[tuple[str, int | str]] = set()
        self._operations = _FIXED_OPERATIONS
        self._size = 0
        self._creators: dict[int, asyncio.Task[None]] = {}
        """For each object that is not acknowledged yet, the transaction that brings it."""
        self._in_flight: set[asyncio.Task[None]] = set()
        self._error: BaseException | None = None
        self.acknowledged = 0
        """Calls that have taken effect for certain."""

    put_artifact = delegate("_puts", _Puts.put_artifact)
    put_execution = delegate("_puts", _Puts.put_execution)
    put_context = delegate("_puts", _Puts.put_context)
    put_input = delegate("_puts", _Puts.put_input)
    put_output = delegate("_puts", _Puts.put_output)
    attribute = delegate("_puts", _Puts.attribute)
    associate = delegate("_puts", _Puts.associate)

    async def flush(self) -> None:
        """Send what is held, and wait until everything is acknowledged."""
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
        """Leave the block: everything is acknowledged; after an error, what is held is not sent any more."""
        if error is None and self._error is None:
            await self.flush()
            return
        self._batch = []
        # What is on its way may take effect whether or not anybody waits, so its end is waited for.
        await asyncio.gather(*self._in_flight, return_exceptions=True)
        self._in_flight = set()
        if error is None:
            self._raise_error()

    async def _put_object(
        self, make: Any, kind: Kind, type_name: str, places: Sequence[tuple[EdgeKind, int]], **fields: Any
    ) -> int:
        typedef = await self._types.type_in(TransactionBuilder(self._db, reading=False), kind, type_name)
        serial = await self._db.serial()
        try:
            created: AnyObject = new_object(make, typedef, serial, **fields)
        except UnknownProperty:
            # Others may have declared it since this object saw the type.
            typedef = await self._types.learn_type(kind, type_name)
            created = new_object(make, typedef, serial, **fields)
        for _, place in places:
            await self._types.expect_kind(place, "context")

        async def build(txn: TransactionBuilder) -> None:
            # The type may have gained an index since.
            now = await self._types.type_in(txn, kind, type_name)
            await self._writer.create(txn, now, created)
            for edge, place in places:
                await self._writer.link(txn, edge, created.id, place)

        conditions: set[tuple[str, int | str]] = {("type", typedef.number), *(("object", place) for _, place in places)}
        names: list[tuple[str, int | str]] = []
        claims: list[bytes] = []
        if created.name is not None:
            claims.append(self._keys.name_entry(typedef, created.name, created.id))
            names.append(("name", claims[-1].hex()))
        if created.external_id is not None:
            names.append(("external", created.external_id))
            claims.append(self._keys.external(created.external_id))
        await self._add(
            _PendingWrite(
                build=build,
                conditions=frozenset(conditions.union(names)),
                writes=1 + len(names) + len(typedef.index) + len(typedef.building) + 2 * len(places),
                size=len(encode_object(created)),
                creates=created.id,
                requires=tuple(place for _, place in places),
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

        conditions: list[tuple[str, int | str]] = [("object", source), ("object", target)]
        conditions += [("tomb", each) for each, of in zip((source, target), kinds, strict=True) if of == "artifact"]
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
            # What joins it within the same transaction needs no condition.
            self._conditions |= {("object", item.creates), ("tomb", item.creates)}
        self._operations += more
        self._size += item.size

    async def _send(self) -> None:
        """Put what is held on its way."""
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
            # A type has gained an index since they were counted.
            await self._commit(items[: len(items) // 2])
            await self._commit(items[len(items) // 2 :])
            return
        self.acknowledged += len(items)
        for item in items:
            self._creators.pop(item.creates, None)

    async def _wait_for_one(self) -> None:
        """Wait until a transaction has ended."""
        done, self._in_flight = await asyncio.wait(self._in_flight, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            error = asyncio.CancelledError() if task.cancelled() else task.exception()
            if error is not None and self._error is None:
                self._error = error

    def _raise_error(self) -> None:
        if self._error is not None:
            raise self._error
