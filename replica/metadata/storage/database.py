"""Access to the keys of one metadata store: layout check, reads at a revision, id allocation and transactions."""

from __future__ import annotations

import asyncio
import getpass
import os
import random
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, TypeVar

import msgspec

from replica.client import AsyncStore, Compare, Get, KeyValue, Put, Range, Unchanged
from replica.client.errors import Compacted, Conflict, Indefinite, NotCommitted, Overloaded, Unavailable, Unsupported
from replica.client.ranges import FEW_KEYS, PAGE_KEYS
from replica.kv.operations import Added, Got, Ranged, Transacted, Transaction, prefix_end
from replica.metadata.arguments import as_int, as_text, storable_text
from replica.metadata.errors import NeedsTotalOrder, StaleRevision, UnknownProperty, WrongLayout
from replica.metadata.model import SERIAL_BITS, Artifact, AuditRecord, Context, Execution, now_ms
from replica.metadata.storage.codec import encode
from replica.metadata.storage.keys import FIRST_LAYOUT, LAYOUT, Keys, trailing_id
from replica.metadata.storage.transaction import TransactionBuilder

R = TypeVar("R")

ATTEMPTS: Final = 64
"""Attempts at a transaction before `Conflict` is raised."""

RESENDS: Final = 4
"""Sends of an unanswered request before its error is raised."""

PAUSE_FIRST_S: Final = 0.001
PAUSE_MAX_S: Final = 0.1

BLOCK_SERIALS: Final = 256
"""Serial numbers allocated at once. Those that a client does not use are wasted."""

SERIAL_MAX: Final = (1 << SERIAL_BITS) - 1

FETCHES_MAX: Final = 256
"""Maximum number of concurrent reads of one query."""

PREFIX: Final = "md/"

_records = msgspec.msgpack.Decoder(AuditRecord)


class Database:
    """The key range of one metadata store. All other components read and write through it."""

    def __init__(self, store: AsyncStore, *, prefix: str = PREFIX, actor: str | None = None) -> None:
        self.store = store
        self.keys = Keys(prefix)
        self.actor = as_text("an actor", actor) if actor is not None else _default_actor()
        self.layout_revision = 0
        """The revision of the layout key, which every write compares; 0 until the store is open."""
        self._newest_revision = 0
        self._open_lock = asyncio.Lock()
        self._serials = range(0)
        self._serials_lock = asyncio.Lock()
        self._random = random.Random()

    async def open(self) -> None:
        """Initialize the store if the prefix is empty, and check its layout. Raises `NeedsTotalOrder`,
        `WrongLayout`.
        """
        if not self.layout_revision:
            async with self._open_lock:
                await self._initialize()

    async def _initialize(self) -> None:
        if not self.layout_revision:
            key = self.keys.layout
            try:
                got = await self.store.read(Get(key))
                if isinstance(got, Got) and got.item is None:
                    # Only a protocol with store-wide revisions supports `Unchanged`. Any other rejects the whole
                    # transaction, so nothing is written.
                    unwritten = Unchanged(key, key + b"\x00", got.revision)
                    begin = Transaction(
                        (unwritten, Compare(key, "exists", "=", 0)),
                        (Put(key, b"%d" % LAYOUT), Put(self.keys.summarised, b"")),
                        (Get(key),),
                    )
                    await self.execute(begin)
                    got = await self.store.read(Get(key))
            except Unsupported as error:
                raise NeedsTotalOrder(f"this cluster cannot hold a metadata store: {error.reason}") from None
            assert isinstance(got, Got)
            self.observe(got.revision)
            self.check_layout(got.item)

    def check_layout(self, item: KeyValue | None) -> None:
        """Record the layout key's revision. Raises `WrongLayout` if this release does not support the layout."""
        found = None if item is None else item.value
        if item is None or found not in {b"%d" % each for each in range(FIRST_LAYOUT, LAYOUT + 1)}:
            raise WrongLayout(
                f"the keys under {self.keys.prefix!r} have layout {found!r}, this package writes {LAYOUT}"
            )
        self.layout_revision = item.mod_revision

    async def upgrade_layout(self) -> None:
        """Upgrade the store to the current layout, which locks out the releases that do not support it."""
        key, current = self.keys.layout, b"%d" % LAYOUT
        while True:
            item = await self.get_key(key)
            self.check_layout(item)
            if item is None or item.value == current:
                return
            unchanged = Compare(key, "mod", "=", item.mod_revision)
            upgrade = Transaction((unchanged,), (Put(key, current),), ())
            await self.execute(upgrade)

    async def revision(self) -> int:
        """Return the newest revision. A read at it sees every write that was acknowledged before this call."""
        await self.open()
        got = await self.fetch(Get(self.keys.layout))
        return got.revision

    async def at(self, revision: int | None) -> int:
        """Validate a revision to read at; for None, return the newest."""
        if revision is None:
            return await self.revision()
        revision = as_int(revision, "a revision", least=1)
        await self.open()
        return revision

    def observe(self, revision: int) -> None:
        """Note a revision seen in a response. Audit records are keyed by the newest one."""
        self._newest_revision = max(self._newest_revision, revision)

    async def get_key(self, key: bytes, revision: int = 0) -> KeyValue | None:
        """Read one key, by default at the newest revision."""
        return (await self.fetch(Get(key, revision))).item

    async def fetch(self, operation: Get) -> Got:
        """Perform one read. Raises `StaleRevision`."""
        with _compacted_as_stale():
            got = await self.store.read(operation)
        assert isinstance(got, Got)
        self.observe(got.revision)
        return got

    async def fetch_all(self, keys: Sequence[bytes], revision: int) -> list[KeyValue | None]:
        """Read many keys concurrently at one revision."""
        found: list[KeyValue | None] = []
        for begin in range(0, len(keys), FETCHES_MAX):
            batch = keys[begin : begin + FETCHES_MAX]
            # Gather the client's futures directly: a task for each would cost more than the read.
            with _compacted_as_stale():
                got = await asyncio.gather(*[self.store.read(Get(key, revision)) for key in batch])
            for each in got:
                assert isinstance(each, Got)
                found.append(each.item)
                self.observe(each.revision)
        return found

    async def fetch_prefixes(self, prefixes: Sequence[bytes], revision: int) -> list[list[KeyValue]]:
        """Read the items under each of many prefixes at one revision. Meant for prefixes with few keys."""
        found: list[list[KeyValue]] = []
        for begin in range(0, len(prefixes), FETCHES_MAX):
            batch = [(each, prefix_end(each)) for each in prefixes[begin : begin + FETCHES_MAX]]
            ranges = [Range(first, last, FEW_KEYS, revision=revision) for first, last in batch]
            with _compacted_as_stale():
                got = await asyncio.gather(*map(self.store.read, ranges))
            for page, (_, last) in zip(got, batch, strict=True):
                assert isinstance(page, Ranged)
                items = list(page.items)
                if page.more and items:
                    async for more in self.scan(items[-1].key + b"\x00", last, revision):
                        items += more
                found.append(items)
        return found

    async def scan(
        self,
        first: bytes,
        last: bytes,
        revision: int,
        *,
        keys_only: bool = False,
        reverse: bool = False,
        page: int = PAGE_KEYS,
        changed_since: int = 0,
    ) -> AsyncIterator[list[KeyValue]]:
        """Yield the pages of a key range at one revision; with ``changed_since``, only the keys written after it."""
        left, right = first, last
        while True:
            operation = Range(left, right, page, reverse, keys_only, revision=revision, changed_since=changed_since)
            with _compacted_as_stale():
                found = await self.store.read(operation)
            assert isinstance(found, Ranged)
            if items := list(found.items):
                yield items
            if not found.more or not items:
                return
            if reverse:
                right = items[-1].key
            else:
                left = items[-1].key + b"\x00"

    async def scan_prefix(
        self, prefix: bytes, revision: int, *, keys_only: bool = False
    ) -> AsyncIterator[list[KeyValue]]:
        """Yield the pages of all keys with a prefix at one revision."""
        async for page in self.scan(prefix, prefix_end(prefix), revision, keys_only=keys_only):
            yield page

    async def read_prefix(self, prefix: bytes, revision: int) -> list[KeyValue]:
        """Return all items with a prefix."""
        return [item async for page in self.scan_prefix(prefix, revision) for item in page]

    async def read_ids(self, prefix: bytes, revision: int) -> list[int]:
        """Return the ids at the end of all keys with a prefix."""
        pages = self.scan_prefix(prefix, revision, keys_only=True)
        return [trailing_id(item.key) async for page in pages for item in page]

    async def serial(self) -> int:
        """Allocate a serial number that is unique in this store."""
        if not self._serials:
            await self.open()
            async with self._serials_lock:
                if not self._serials:
                    # A lost response only wastes a block.
                    added = await self.retry(lambda: self.store.add(self.keys.serials, BLOCK_SERIALS))
                    assert isinstance(added, Added)
                    self._serials = range(added.value - BLOCK_SERIALS + 1, added.value + 1)
        number, self._serials = self._serials[0], self._serials[1:]
        assert number <= SERIAL_MAX, "a store has at most 2**40 objects"
        return number

    async def transact(
        self, action: str, build: Callable[[TransactionBuilder], Awaitable[R]], *, reading: bool = False
    ) -> R:
        """Build a transaction and commit it, rebuilding it after each conflict. Returns the result of ``build``.

        Raises:
            Conflict: all `ATTEMPTS` attempts conflicted with other writers. Nothing was changed.
            MaybeCommitted: the response was lost `RESENDS` times.
        """
        await self.open()
        marker = self.keys.audit_record(self._newest_revision, await self.serial())
        results: dict[int, R] = {}  # by attempt
        pause_s = PAUSE_FIRST_S
        for attempt in range(ATTEMPTS):
            txn = TransactionBuilder(self, reading=reading or attempt > 0)
            if txn.reading:
                self.check_layout(await txn.peek(self.keys.layout))
            txn.require_unchanged(self.keys.layout, self.layout_revision)
            try:
                result = await build(txn)
            except UnknownProperty:
                if txn.reading:
                    raise
                # The cached type may be stale.
                continue
            except NotCommitted:
                # An earlier attempt may have committed although its response was lost.
                if attempt and (done := await self._committed_attempt(marker)) in results:
                    return results[done]
                raise
            results[attempt] = result
            if txn.empty:
                return result
            record = AuditRecord(
                action=action, actor=self.actor, objects=tuple(txn.touched), time_ms=now_ms(), attempt=attempt
            )
            response = await self.execute(txn.build(marker, encode(record)))
            assert isinstance(response, Transacted)
            self.observe(response.revision)
            if response.succeeded:
                return self._with_revision(result, response.revision)
            (got,) = response.results
            assert isinstance(got, Got)
            if got.item is not None:
                done = _records.decode(got.item.value).attempt
                return self._with_revision(results[done], got.item.mod_revision)
            if attempt > 0:
                await asyncio.sleep(pause_s * (0.5 + self._random.random()))
                pause_s = min(2 * pause_s, PAUSE_MAX_S)
        raise Conflict(f"{action} conflicted with other writers {ATTEMPTS} times")

    async def _committed_attempt(self, marker: bytes) -> int | None:
        item = await self.get_key(marker)
        return None if item is None else _records.decode(item.value).attempt

    def _with_revision(self, result: R, revision: int) -> R:
        """Fill in the commit revision of an object that the transaction wrote."""
        if isinstance(result, Artifact | Execution | Context) and result.revision == 0:
            return msgspec.structs.replace(result, revision=revision, created=result.created or revision)
        return result

    async def execute(self, operation: Put | Transaction) -> object:
        """Execute an idempotent operation, with `retry`."""
        return await self.retry(lambda: self.store.execute(operation))

    async def retry(self, send: Callable[[], Awaitable[R]]) -> R:
        """Send an idempotent request, and resend it if the cluster does not answer."""
        resends = 0
        while True:
            try:
                return await send()
            except (Indefinite, Unavailable, Overloaded):
                resends += 1
                if resends >= RESENDS:
                    raise
                await asyncio.sleep(PAUSE_MAX_S * self._random.random())


def _default_actor() -> str:
    try:
        name = getpass.getuser()
    except (OSError, KeyError, ImportError):
        name = str(os.getuid())
    return storable_text(f"{name}@{socket.gethostname()}")


@contextmanager
def _compacted_as_stale() -> Iterator[None]:
    try:
        yield
    except Compacted as error:
        raise StaleRevision(error.reason, error.revision) from None
