"""What all of the metadata store stands on: opening it, ids, types as the client knows them, and carrying units out."""

from __future__ import annotations

import asyncio
import getpass
import os
import random
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Final, TypeVar

import msgspec

from replica.client import AsyncStore, Compare, Get, KeyValue, Put, Range, Unchanged
from replica.client.errors import (
    Compacted,
    Conflict,
    Indefinite,
    NotCommitted,
    Overloaded,
    Unavailable,
    Unsupported,
)
from replica.client.ranges import FEW_KEYS, PAGE_KEYS
from replica.kv.operations import Added, Got, Ranged, Transacted, Transaction, prefix_end
from replica.metadata.arguments import as_int, as_text, storable_text
from replica.metadata.errors import (
    NeedsTotalOrder,
    StaleRevision,
    UnknownProperty,
    WrongLayout,
)
from replica.metadata.model import (
    SERIAL_BITS,
    Artifact,
    AuditRecord,
    Context,
    Execution,
    now_ms,
)
from replica.metadata.storage.codec import encode
from replica.metadata.storage.keys import FIRST_LAYOUT, LAYOUT, Keys, trailing_id
from replica.metadata.storage.transaction import TransactionBuilder

R = TypeVar("R")

ATTEMPTS: Final = 64
"""How often a unit is built anew before a `Conflict` is let through."""

RESENDS: Final = 4
"""How often a transaction whose answer was lost is sent again before that is let through."""

PAUSE_FIRST_S: Final = 0.001
PAUSE_MAX_S: Final = 0.1

BLOCK_SERIALS: Final = 256
"""Serial numbers taken at once. What a client does not use of a block is never used."""

SERIAL_MAX: Final = (1 << SERIAL_BITS) - 1

FETCHES_MAX: Final = 256
"""Reads that one query has on their way at once."""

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
        """See that there is a store under the prefix, laid out as this package has it. Other calls do it themselves.

        Raises:
            NeedsTotalOrder: the cluster's protocol orders keys one by one.
            WrongLayout: another version of this package has laid it out.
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
                    # That nothing was written there since can be asked only where revisions are those of the whole
                    # store; elsewhere all of this is refused, and nothing written.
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
        """Raises `WrongLayout` unless it is as this package has it, or had it."""
        found = None if item is None else item.value
        if item is None or found not in {b"%d" % each for each in range(FIRST_LAYOUT, LAYOUT + 1)}:
            raise WrongLayout(
                f"the keys under {self.keys.prefix!r} have layout {found!r}, this package writes {LAYOUT}"
            )
        self.layout_revision = item.mod_revision

    async def upgrade_layout(self) -> None:
        """Have the store in the present layout. Programs of releases that do not know it are refused from then on."""
        key, present = self.keys.layout, b"%d" % LAYOUT
        while True:
            item = await self.get_key(key)
            self.check_layout(item)
            if item is None or item.value == present:
                return
            unchanged = Compare(key, "mod", "=", item.mod_revision)
            upgrade = Transaction((unchanged,), (Put(key, present),), ())
            await self.execute(upgrade)

    async def revision(self) -> int:
        """The newest revision: what is read at it shows every change that was acknowledged before."""
        await self.open()
        got = await self.fetch(Get(self.keys.layout))
        return got.revision

    async def at(self, revision: int | None) -> int:
        """The revision to read at: the one given, or the newest."""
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
        """One read. Raises `StaleRevision`."""
        try:
            got = await self.store.read(operation)
        except Compacted as error:
            raise _stale(error) from None
        assert isinstance(got, Got)
        self.observe(got.revision)
        return got

    async def fetch_all(self, keys: Sequence[bytes], revision: int) -> list[KeyValue | None]:
        """Many reads at one revision, `FETCHES_MAX` on their way at once."""
        found: list[KeyValue | None] = []
        for begin in range(0, len(keys), FETCHES_MAX):
            some = keys[begin : begin + FETCHES_MAX]
            try:
                # The store's own futures: a task for each would cost more than the read.
                got = await asyncio.gather(*[self.store.read(Get(key, revision)) for key in some])
            except Compacted as error:
                raise _stale(error) from None
            for each in got:
                assert isinstance(each, Got)
                found.append(each.item)
                self.observe(each.revision)
        return found

    async def fetch_prefixes(self, prefixes: Sequence[bytes], revision: int) -> list[list[KeyValue]]:
        """What lies behind each of many prefixes at one revision, where that is not much."""
        found: list[list[KeyValue]] = []
        for begin in range(0, len(prefixes), FETCHES_MAX):
            some = [(each, prefix_end(each)) for each in prefixes[begin : begin + FETCHES_MAX]]
            try:
                got = await asyncio.gather(
                    *[self.store.read(Range(first, last, FEW_KEYS, revision=revision)) for first, last in some]
                )
            except Compacted as error:
                raise _stale(error) from None
            for page, (_, last) in zip(got, some, strict=True):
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
        """An interval at one revision, page by page; only what was written after another revision, if that is given."""
        left, right = first, last
        while True:
            operation = Range(left, right, page, reverse, keys_only, revision=revision, changed_since=changed_since)
            try:
                found = await self.store.read(operation)
            except Compacted as error:
                raise _stale(error) from None
            items: list[KeyValue] = list(found.items)  # type: ignore[union-attr]
            if items:
                yield items
            if not found.more or not items:  # type: ignore[union-attr]
                return
            if reverse:
                right = items[-1].key
            else:
                left = items[-1].key + b"\x00"

    async def scan_prefix(
        self, prefix: bytes, revision: int, *, keys_only: bool = False
    ) -> AsyncIterator[list[KeyValue]]:
        """All keys with a prefix at one revision, page by page."""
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
        """A number that no client of this store has had before."""
        if not self._serials:
            await self.open()
            async with self._serials_lock:
                if not self._serials:
                    # If the answer is lost the block is, too: nobody minds.
                    added = await self.retry(lambda: self.store.add(self.keys.serials, BLOCK_SERIALS))
                    assert isinstance(added, Added)
                    self._serials = range(added.value - BLOCK_SERIALS + 1, added.value + 1)
        number, self._serials = self._serials[0], self._serials[1:]
        assert number <= SERIAL_MAX, "a store has at most 2**40 objects"
        return number

    async def transact(
        self, action: str, build: Callable[[TransactionBuilder], Awaitable[R]], *, reading: bool = False
    ) -> R:
        """Build a unit and commit it, anew as long as somebody else is quicker; what ``build`` returned comes back.

        Raises:
            Conflict: it was overtaken `ATTEMPTS` times. Nothing was changed.
            MaybeCommitted: the answer was lost `RESENDS` times.
        """
        await self.open()
        marker = self.keys.audit_record(self._newest_revision, await self.serial())
        results: dict[int, R] = {}
        """By attempt."""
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
                # Others may have declared it since this object saw the type.
                continue
            except NotCommitted:
                # An attempt whose answer was lost may have been the one: then there is nothing to complain about.
                if attempt and (done := await self._committed_attempt(marker)) in results:
                    return results[done]
                raise
            results[attempt] = result
            if txn.empty:
                return result
            record = AuditRecord(
                action=action, actor=self.actor, objects=tuple(txn.touched), time_ms=now_ms(), attempt=attempt
            )
            answer = await self.execute(txn.build(marker, encode(record)))
            assert isinstance(answer, Transacted)
            self.observe(answer.revision)
            if answer.succeeded:
                return self._with_revision(result, answer.revision)
            (got,) = answer.results
            assert isinstance(got, Got)
            if got.item is not None:
                done = _records.decode(got.item.value).attempt
                return self._with_revision(results[done], got.item.mod_revision)
            if attempt > 0:
                await asyncio.sleep(pause_s * (0.5 + self._random.random()))
                pause_s = min(2 * pause_s, PAUSE_MAX_S)
        raise Conflict(f"{action} was overtaken by others {ATTEMPTS} times")

    async def _committed_attempt(self, marker: bytes) -> int | None:
        item = await self.get_key(marker)
        return None if item is None else _records.decode(item.value).attempt

    def _with_revision(self, result: R, revision: int) -> R:
        """Objects that a unit has written learn the revision at which it took effect."""
        if isinstance(result, Artifact | Execution | Context) and result.revision == 0:
            return msgspec.structs.replace(result, revision=revision, created=result.created or revision)
        return result

    async def execute(self, operation: Put | Transaction) -> object:
        """Execute an idempotent operation, with `retry`."""
        return await self.retry(lambda: self.store.execute(operation))

    async def retry(self, send: Callable[[], Awaitable[R]]) -> R:
        """Send something that takes effect at most once however often it is sent; again where nobody answered."""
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


def _stale(error: Compacted) -> StaleRevision:
    return StaleRevision(error.reason, error.revision)
