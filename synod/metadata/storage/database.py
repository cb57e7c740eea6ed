"""Access to the keys of one metadata store: layout check, reads at a revision, id allocation and transactions."""

from __future__ import annotations

import asyncio
import getpass
import os
import random
import secrets
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final, Generic, TypeVar

import msgspec

from replica.access.teams import PREFIX_VARIABLE, environment_prefix, team_of_prefix
from replica.client import AsyncStore, Compare, Get, KeyValue, Put, Range, Unchanged
from replica.client.errors import (
    Compacted,
    Conflict,
    Indefinite,
    MaybeCommitted,
    NotCommitted,
    Overloaded,
    PermissionDenied,
    QuotaExceeded,
    StorageFull,
    Unavailable,
    Unsupported,
)
from replica.client.ranges import FEW_KEYS, PAGE_KEYS, require_filtered
from replica.client.session.bulk import bulk_writes
from replica.kv.operations import (
    Add,
    Added,
    DeleteRange,
    Got,
    Identity,
    Ranged,
    ReclaimingTransaction,
    Transacted,
    Transaction,
    WhoAmI,
    prefix_end,
)
from synod.metadata.model import Artifact, AuditRecord, Context, Execution, now_ms
from synod.metadata.model.arguments import as_int, as_text, storable_text
from synod.metadata.model.errors import InvalidValue, NeedsTotalOrder, TeamRemoved, UnknownProperty, WrongLayout, logger
from synod.metadata.storage.artifact_root import RootLocator
from synod.metadata.storage.audit_records import IMPORT_ACTION, IS_IMPORTING, StoredAuditRecord
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.caches import StoreCaches
from synod.metadata.storage.codec import encode
from synod.metadata.storage.keys import FIRST_LAYOUT, LAYOUT, NONCE_BIT, Keys, trailing_id
from synod.metadata.storage.known_reads import KnownReads
from synod.metadata.storage.past_states import record_past_states
from synod.metadata.storage.pins import PinReader
from synod.metadata.storage.reads import FETCHES_MAX, compacted_as_stale, read_keys, read_snapshot
from synod.metadata.storage.serials import SerialAllocator
from synod.metadata.storage.team_prefixes import find_mistake
from synod.metadata.storage.transaction import OPERATIONS_MAX, Arrival, AttemptOutdated, TransactionBuilder

R = TypeVar("R")

ATTEMPTS: Final = 64
"""Attempts at a transaction before `Conflict` is raised."""

RESENDS: Final = 4
"""Sends of an unanswered request before its error is raised."""

KNOWN_REVISIONS_MAX: Final = 64
"""`KnownReads` that are older are not used."""

PAUSE_FIRST_S: Final = 0.001
PAUSE_MAX_S: Final = 0.1


class _DefaultPrefix(str):
    """Tells the default of an argument from the same text, which the environment must not override."""

    __slots__ = ()


PREFIX: Final[str] = _DefaultPrefix("md/")
"""The default of every ``prefix`` argument. ``SYNOD_PREFIX`` replaces it."""


def select_prefix(prefix: str) -> str:
    """Return the prefix that an argument selects."""
    return environment_prefix() if isinstance(prefix, _DefaultPrefix) else prefix


_records = msgspec.msgpack.Decoder(AuditRecord)

_building: Final[ContextVar[TransactionBuilder | None]] = ContextVar("building", default=None)
"""The transaction that this task is building. What any component reads at its revision joins its read set."""

DELETION_RETRIES: Final = 8
"""Repetitions of a deletion that a nearly full disk rejects."""

_MARKING: Final = 1
_FREEING: Final = 2

_reclaiming: Final = ContextVar("reclaiming", default=0)


@contextmanager
def reclaiming(*, when: bool = True, is_permanent: bool = False) -> Iterator[None]:
    """Mark this task's writes as part of a deletion, which may use a full disk's reserve and a full quota's allowance.

    Only a deletion that ``is_permanent``, and so frees space, gets the whole allowance.
    """
    outer = _reclaiming.get()
    _reclaiming.set(max(outer, _FREEING if is_permanent else _MARKING) if when else outer)
    try:
        yield
    finally:
        _reclaiming.set(outer)


_migrating: Final = ContextVar("migrating", default=False)


@contextmanager
def migrating() -> Iterator[None]:
    """Mark this task's reads and writes as the migration's own, even if a transaction that it builds has started it."""
    outer, txn = _migrating.get(), _building.get()
    _migrating.set(True)
    _building.set(None)
    try:
        yield
    finally:
        _migrating.set(outer)
        _building.set(txn)


class Database:
    """The key range of one metadata store. All other components read and write through it."""

    def __init__(self, store: AsyncStore, *, prefix: str = PREFIX, actor: str | None = None) -> None:
        self.store = store
        prefix = select_prefix(prefix)
        self.keys = Keys(prefix)
        self.artifact_root = RootLocator(store, prefix)
        self.actor = as_text("an actor", actor) if actor is not None else _default_actor()
        self.uploads_spool = False
        """A spooled run has trained already, so it gets the store that it names, even under a mistaken prefix."""
        options = store.options
        self.is_anonymous = not (options.token or options.user or options.tls_certificate)
        """The replicas allow such a client either everything or nothing."""
        self.user: str | None = "" if self.is_anonymous else None
        """The authenticated user, for the audit log; None until the first audited write has asked a replica."""
        self.token = ""
        """The name of that user's token, if it has used one."""
        self.pins = PinReader(self, is_anonymous=self.is_anonymous)
        self.guard_registry: Callable[[TransactionBuilder], Awaitable[None]] | None = None
        """Called for each transaction with `TransactionBuilder.registry_changes`, once it is built."""
        self.run_migration: Callable[[], Awaitable[object]] | None = None
        """Converts what is left of an old layout. Without it, a write to a store of an old layout is refused."""
        self.on_open: Callable[[KeyValue], Awaitable[None]] | None = None
        """Called once the store is open, with the seed of its id if it has one. That is read with the layout."""
        self.layout = 0
        """The layout version as last read; 0 until the store is open. Another client may have migrated it since."""
        self.has_original_layout = False
        """The store was created with the current layout, so it has nothing to migrate."""
        self.layout_revision = 0
        """The revision of the layout key, which every write compares; 0 until the store is open."""
        self.newest_revision = 0
        """The newest revision seen in a response, so at least that of the last `transact`."""
        self.unanswered = 0
        """Requests that got no result, and so may have committed."""
        self.caches = StoreCaches()
        """A console replaces it with one that its connections share."""
        self._team = team_of_prefix(prefix)
        self._created = 0
        """The revision that created the layout key; 0 until the store is open."""
        self._migrated = "", 0
        """The cluster and the layout's revision for which the migration is known to be complete."""
        self._migration_lock = asyncio.Lock()
        self._was_full = False
        self._open_lock = asyncio.Lock()
        self._serials = SerialAllocator(lambda count: self.store.add(self.keys.serials, count))
        self._random = random.Random()

    @property
    def incarnation(self) -> str:
        """The scope of ids and of what is cached by them, or empty if it is not known yet.

        It changes with a restore, and when a team is removed and added again.
        """
        if not self._team:
            return self.store.cluster
        return f"{self.store.cluster}@{self._created}" if self._created else ""

    def cache(self, name: str, create: Callable[[], R]) -> R:
        """Return one of `caches`. Do not keep it."""
        return self.caches.get(self.incarnation, name, create)

    async def open(self) -> None:
        """Initialize the store if the prefix is empty, and check its layout. Raises `NeedsTotalOrder`,
        `WrongLayout`.
        """
        if not self.layout_revision:
            async with self._open_lock:
                await self._initialize()

    async def open_nearby(self) -> None:
        """Like `open`, without a consensus round if the store exists. For writes, which compare the layout."""
        if not self.layout_revision:
            with suppress(Unsupported, WrongLayout), self._advising_team():  # `open` confirms these
                layout, seed = await self.fetch_nearby([self.keys.layout, self.keys.store_seed])
                self.check_layout(layout)
                await self._report_open(seed)
            await self.open()

    async def _report_open(self, seed: KeyValue | None) -> None:
        on_open, self.on_open = self.on_open, None
        if on_open is not None and seed is not None:
            await on_open(seed)

    async def _initialize(self) -> None:
        if not self.layout_revision:
            key = self.keys.layout
            try:
                with self._advising_team():
                    layout, seed = await read_keys(self.store.read, [key, self.keys.store_seed], 0)
                got: object = layout
                is_new = layout.item is None
                if is_new and (mistake := await find_mistake(self.store, self.keys.prefix.decode())):
                    if not self.uploads_spool:
                        raise InvalidValue("{}. {}".format(*mistake))
                    logger.warning("%s, so one is created for the spooled run. %s", *mistake)
                while isinstance(got, Got) and got.item is None:
                    # Only a protocol with store-wide revisions supports `Unchanged`. Any other rejects the whole
                    # transaction, so nothing is written.
                    unwritten = Unchanged(key, key + b"\x00", got.revision)
                    begin = Transaction(
                        (unwritten, Compare(key, "exists", "=", 0)),
                        (Put(key, b"%d" % LAYOUT), Put(self.keys.summarised, b"")),
                        (Get(key),),
                    )
                    try:
                        with suppress(Compacted):  # the next read gives a newer revision
                            await self.execute(begin)
                    except PermissionDenied as error:
                        raise PermissionDenied(
                            f"there is no metadata store under {self.keys.prefix.decode()!r} yet. Check the prefix, or "
                            f"open it once with write access, which creates it: {error.reason}"
                        ) from None
                    got = await self.store.read(Get(key))
            except Unsupported as error:
                raise NeedsTotalOrder(f"this cluster cannot hold a metadata store: {error.reason}") from None
            assert isinstance(got, Got)
            self.observe(got.revision)
            self.check_layout(got.item)
            await self._report_open(seed.item)

    @contextmanager
    def _advising_team(self) -> Iterator[None]:
        """Tell a client that may not read the store how to select another, unless it has selected a team's."""
        try:
            yield
        except PermissionDenied as error:
            if not team_of_prefix(self.keys.prefix.decode()):
                error.advice = f"{PermissionDenied.advice}, or select your team's store with {PREFIX_VARIABLE}=TEAM"
            raise

    def check_layout(self, item: KeyValue | None) -> None:
        """Record the layout key's revision. Raises `WrongLayout` if this release does not support the layout."""
        self._require_same_team(item)
        found = None if item is None else item.value
        if item is None or found not in {b"%d" % each for each in range(FIRST_LAYOUT, LAYOUT + 1)}:
            raise WrongLayout(
                f"the keys under {self.keys.prefix!r} have layout {found!r}, this package writes {LAYOUT}"
            )
        self.layout, self.layout_revision = int(item.value), item.mod_revision
        self._created, self.has_original_layout = item.create_revision, self.layout == LAYOUT and item.version == 1

    def _require_same_team(self, layout: KeyValue | None) -> None:
        if self._team and self._created and (layout is None or layout.create_revision != self._created):
            raise TeamRemoved(f"the team '{self._team}' was removed after this client had opened its store")

    @property
    def _may_need_migration(self) -> bool:
        """A restore can bring back an old layout, or a migration that was under way."""
        is_known = self.has_original_layout or self._migrated == (self.store.cluster, self.layout_revision)
        return bool(self.layout_revision) and not is_known and not _migrating.get()

    async def migrate(self) -> None:
        """Complete the migration to the current layout. Raises `WrongLayout`."""
        await self.open()
        async with self._migration_lock:
            if not self._may_need_migration:
                return
            if self.run_migration is not None:
                await self.run_migration()
                self._migrated = self.store.cluster, self.layout_revision
            elif self.layout < LAYOUT:
                raise WrongLayout(f"the keys under {self.keys.prefix!r} have an old layout: run `synod md upgrade`")

    async def revision(self) -> int:
        """Return the newest revision. A read at it sees every write that was acknowledged before this call."""
        return (await self.pins.snapshot([]))[1]

    async def snapshot(self, keys: Sequence[bytes], at: int | None = None) -> tuple[list[KeyValue | None], int]:
        """Read keys at a revision, by default the newest, and return that too. One round chooses it and reads."""
        if at is not None:
            revision = await self.at(at)
            return await self.fetch_all(keys, revision), revision
        if not self.layout_revision:
            async with self._open_lock:
                if not self.layout_revision:
                    await self._initialize()  # its read is linearizable, and began during this call
                    return await self.snapshot(keys, self.newest_revision)
        wanted = list(keys)
        if self._team and self.keys.layout not in wanted:
            wanted.append(self.keys.layout)
        items, revision = await read_snapshot(self.store, wanted, nearby=False)
        self.observe(revision)
        if self._team:
            self._require_same_team(items[wanted.index(self.keys.layout)])
        return items[: len(keys)], revision

    async def nearby_revision(self) -> int:
        """Return a revision that is at least the nearest replica's and this client's, but may not be the newest."""
        await self.open_nearby()
        await self.fetch_nearby([self.keys.layout])
        return self.newest_revision

    async def fetch_nearby(self, keys: Sequence[bytes]) -> list[KeyValue | None]:
        """Read keys from the nearest replica. They may be stale, but include everything that this client has seen."""
        results = await read_keys(self.store.read_nearby, keys, 0)
        for got in results:
            self.observe(got.revision)
        return [got.item for got in results]

    async def at(self, revision: int | None) -> int:
        """Validate a revision to read at; for None, return the newest."""
        if revision is None:
            return await self.revision()
        revision = as_int(revision, "a revision", least=1)
        await self.open()
        return revision

    def assume_absent(self, key: bytes, revision: int) -> bool:
        """Return True if a stale attempt is being built at this revision, which now requires that a key is absent."""
        txn = _building.get()
        if txn is None or not txn.stale or txn.revision != revision:
            return False
        txn.require_unchanged(key, 0)
        return True

    def is_building_at(self, revision: int) -> bool:
        """Return True if a read at this revision joins the read set of a transaction."""
        return _building_at(revision) is not None

    def observe(self, revision: int) -> None:
        """Note a revision seen in a response. Audit records are keyed by the newest one."""
        self.newest_revision = max(self.newest_revision, revision)

    def has_read(self, key: bytes, revision: int) -> bool:
        """Return True if `get_key` needs no message, because the transaction that is being built has read the key."""
        return bool((txn := _building_at(revision)) and txn.peek_cached([key]))

    async def get_key(self, key: bytes, revision: int = 0) -> KeyValue | None:
        """Read one key, by default at the newest revision."""
        if (txn := _building_at(revision)) and (cached := txn.peek_cached([key])):
            return cached[0]
        return (await self.fetch(Get(key, revision))).item

    async def fetch(self, operation: Get) -> Got:
        """Perform one read. Raises `StaleRevision`."""
        with compacted_as_stale():
            got = await self.store.read(operation)
        assert isinstance(got, Got)
        self.observe(got.revision)
        if txn := _building_at(operation.revision):
            txn.read_set.add_key(operation.key, got.item)
        return got

    async def fetch_all(self, keys: Sequence[bytes], revision: int) -> list[KeyValue | None]:
        """Read many keys concurrently at one revision."""
        if (txn := _building_at(revision)) and (cached := txn.peek_cached(keys)):
            return cached
        results = await read_keys(self.store.read, keys, revision)
        for key, got in zip(keys, results, strict=True):
            self.observe(got.revision)
            if txn:
                txn.read_set.add_key(key, got.item)
        return [got.item for got in results]

    async def fetch_pages(self, ranges: Sequence[Range]) -> list[Ranged]:
        """Read the first page of each range concurrently."""
        with compacted_as_stale():
            results = await asyncio.gather(*map(self.store.read, ranges))
        pages = []
        for operation, page in zip(ranges, results, strict=True):
            assert isinstance(page, Ranged)
            pages.append(page)
            if txn := _building_at(operation.revision):
                txn.read_set.add_page(operation, page)
        return pages

    async def fetch_prefixes(self, prefixes: Sequence[bytes], revision: int) -> list[list[KeyValue]]:
        """Read the items under each of many prefixes at one revision. Meant for prefixes with few keys."""
        if (txn := _building_at(revision)) and (cached := txn.peek_cached_prefixes(prefixes)):
            return cached
        found: list[list[KeyValue]] = []
        for begin in range(0, len(prefixes), FETCHES_MAX):
            batch = prefixes[begin : begin + FETCHES_MAX]
            pages = await self.fetch_pages(
                [Range(each, prefix_end(each), FEW_KEYS, revision=revision) for each in batch]
            )
            groups = [list(page.items) for page in pages]
            unfinished = [index for index, page in enumerate(pages) if page.more and page.items]
            spans = [(groups[index][-1].key + b"\x00", prefix_end(batch[index])) for index in unfinished]
            rests = await map_concurrently(lambda span: self.read_range(*span, revision), spans)
            for index, rest in zip(unfinished, rests, strict=True):
                groups[index] += rest
            found += groups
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
            (found,) = await self.fetch_pages([operation])
            require_filtered(operation, found.items)
            if items := list(found.items):
                yield items
            if not found.more or not items:
                return
            if reverse:
                right = items[-1].key
            else:
                left = items[-1].key + b"\x00"

    def scan_prefix(self, prefix: bytes, revision: int, *, keys_only: bool = False) -> AsyncIterator[list[KeyValue]]:
        """Yield the pages of all keys with a prefix at one revision."""
        return self.scan(prefix, prefix_end(prefix), revision, keys_only=keys_only)

    async def read_range(self, first: bytes, last: bytes, revision: int, **options: Any) -> list[KeyValue]:
        """Return all items of a `scan`."""
        return [item async for page in self.scan(first, last, revision, **options) for item in page]

    async def read_prefix(self, prefix: bytes, revision: int, *, keys_only: bool = False) -> list[KeyValue]:
        """Return all items with a prefix."""
        return await self.read_range(prefix, prefix_end(prefix), revision, keys_only=keys_only)

    async def read_ids(self, prefix: bytes, revision: int) -> list[int]:
        """Return the ids at the end of all keys with a prefix."""
        pages = self.scan_prefix(prefix, revision, keys_only=True)
        return [trailing_id(item.key) async for page in pages for item in page]

    async def serial(self) -> int:
        """Allocate a serial number that is unique in this store."""
        await self.open_nearby()
        return await self.retry(self._serials.allocate)

    async def reserve_serials(self) -> None:
        """Fetch the first block of serial numbers, for a caller that has another round to overlap it with."""
        await self.open_nearby()
        await self.retry(self._serials.reserve)

    async def transact(
        self,
        action: str | None,
        build: Callable[[TransactionBuilder], Awaitable[R]],
        *,
        reading: bool = False,
        prefetch: Sequence[bytes] = (),
        known: KnownReads | None = None,
    ) -> R:
        """Build a transaction and commit it, rebuilding it after each conflict. Returns the result of ``build``.

        Without a conflict this takes one consensus round, also if ``build`` raises or writes nothing.

        Args:
            action: for the audit record. With None there is no record, so the writes themselves must be idempotent.
            reading: the first attempt is not blind, and has a revision when ``build`` is called.
            prefetch: keys that ``build`` will read, to fetch with the first request. Implies ``reading``.
            known: the first attempt starts from these, unless they are old. If one has changed, that costs a round.

        Raises:
            Conflict: all `ATTEMPTS` attempts conflicted with other writers. Nothing was changed.
            MaybeCommitted: a response was lost, and no resend has shown whether the transaction committed.
        """
        return self._with_revision(*await self.commit(action, build, reading=reading, prefetch=prefetch, known=known))

    async def _read_user(self) -> str:
        """Ask the nearest replica, which takes no consensus round. Those of release 0.3 cannot tell."""
        with suppress(Unsupported):
            identity = await self.store.read(WhoAmI(), consistency="stale")
            assert isinstance(identity, Identity)
            self.token = token_name(identity)
            self.pins.note_identity(identity)
            return user_name(identity)
        return ""

    async def commit(
        self,
        action: str | None,
        build: Callable[[TransactionBuilder], Awaitable[R]],
        *,
        reading: bool = False,
        prefetch: Sequence[bytes] = (),
        known: KnownReads | None = None,
    ) -> tuple[R, int]:
        """Like `transact`, and also return the revision of the commit, or at which there was nothing to write."""
        await self.open_nearby()
        if self.user is None and action is not None:
            self.user = await self._read_user()
        call = _Call(self, action, build, prefetch)
        txn = TransactionBuilder(self, reading=reading or bool(prefetch), stale=True)
        if known is not None and self._is_recent(known):
            txn.start_from(known)
        pause_s = PAUSE_FIRST_S
        for attempt in range(ATTEMPTS):
            if (outcome := await call.attempt(txn, attempt)) is not None:
                return outcome
            if attempt > 0:
                await asyncio.sleep(pause_s * (0.5 + self._random.random()))
                pause_s = min(2 * pause_s, PAUSE_MAX_S)
            # The revision of a failed transaction is as good as a linearizable read's, but outdated after a pause.
            txn = TransactionBuilder(self, reading=True, revision=0 if attempt else call.failed_at)
        raise Conflict(f"{action or 'a write'} conflicted with other writers {ATTEMPTS} times")

    def _is_recent(self, known: KnownReads) -> bool:
        layout = known.keys.get(self.keys.layout)
        is_same_layout = layout is not None and layout.mod_revision == self.layout_revision
        return is_same_layout and self.newest_revision - known.revision <= KNOWN_REVISIONS_MAX

    def _with_revision(self, result: R, revision: int) -> R:
        """Fill in the commit revision of an object that the transaction wrote."""
        if isinstance(result, Artifact | Execution | Context) and result.revision == 0:
            return msgspec.structs.replace(result, revision=revision, created=result.created or revision)
        return result

    async def execute(self, operation: Put | Transaction) -> object:
        """Execute an idempotent operation, with `retry`. It does not time out behind this client's own upload.

        A store of an old layout is migrated first. A transaction that was built before that then fails its comparison
        of the layout, and is built again.
        """
        return await self._send(self._execute, operation)

    async def execute_once(self, operation: Put | Transaction) -> object:
        """Like `execute`, for an operation that must not be sent again."""
        return await self._send(self.store.execute, operation)

    async def _send(
        self, send: Callable[[Put | Transaction], Awaitable[object]], operation: Put | Transaction
    ) -> object:
        if self._may_need_migration:
            await self.migrate()
        with bulk_writes():
            return await send(operation)

    async def _execute(self, operation: Put | Transaction) -> object:
        if not _reclaiming.get():
            return await self.retry(lambda: self.store.execute(operation))
        txn = operation if isinstance(operation, Transaction) else Transaction((), (operation,), ())
        try:
            return await self._execute_on_full_disk(operation, txn)
        except QuotaExceeded:  # only now is the cluster known to support this operation
            deletion = ReclaimingTransaction(txn.conditions, txn.then, txn.otherwise, _reclaiming.get() == _FREEING)
        return await self.retry(lambda: self.store.execute(deletion))

    async def _execute_on_full_disk(self, operation: Put | Transaction, txn: Transaction) -> object:
        """Execute a step of a deletion, which is also given as ``txn``, even if the disk is nearly full."""
        if len(txn.conditions) + len(txn.then) + len(txn.otherwise) >= OPERATIONS_MAX:
            return await self.retry(lambda: self.store.execute(operation))
        if not self._was_full:
            if (result := await self._execute_unless_disk_is_full(operation)) is not None:
                return result
            self._was_full = True
        # Replicas count a transaction that deletes a range as a deletion. This range holds no key.
        marker = DeleteRange(self.keys.layout + b"\x00", self.keys.layout + b"\x00\x00")
        deletion = Transaction(txn.conditions, (*txn.then, marker), txn.otherwise)
        for _ in range(DELETION_RETRIES):  # a batch is rejected as a whole, and may hold another task's write
            if (result := await self._execute_unless_disk_is_full(deletion)) is not None:
                return result
        return await self.retry(lambda: self.store.execute(deletion))

    async def _execute_unless_disk_is_full(self, operation: Put | Transaction) -> object | None:
        try:
            result: object = await self.retry(lambda: self.store.execute(operation))
        except QuotaExceeded:
            raise
        except StorageFull:
            return None
        return result

    async def retry(self, send: Callable[[], Awaitable[R]]) -> R:
        """Send an idempotent request, and resend it if the cluster does not answer.

        After a lost response, a rejected resend raises the first error, because the first send may have committed.
        """
        resends = 0
        lost: Indefinite | None = None
        while True:
            try:
                return await send()
            except Compacted:  # the next attempt of `commit` finds the outcome
                raise
            except (Indefinite, NotCommitted) as error:
                if isinstance(error, Indefinite):
                    self.unanswered += 1
                    lost = error
                resends += 1
                if resends >= RESENDS or not isinstance(error, Indefinite | Unavailable | Overloaded):
                    if lost is None or lost is error:
                        raise
                    raise lost from error
                await asyncio.sleep(PAUSE_MAX_S * self._random.random())


class _Call(Generic[R]):
    """The attempts of one `Database.commit`, of which at most one takes effect."""

    def __init__(
        self,
        db: Database,
        action: str | None,
        build: Callable[[TransactionBuilder], Awaitable[R]],
        prefetch: Sequence[bytes],
    ) -> None:
        self._db, self._action, self._build, self._prefetch = db, action, build, prefetch
        self._marker: bytes | None = None
        self._arrival = Arrival()
        self._results: dict[int, R] = {}  # by attempt
        self._unanswered_before = db.unanswered
        self.failed_at = 0
        """The revision at which a condition last failed."""

    async def attempt(self, txn: TransactionBuilder, number: int) -> tuple[R, int] | None:
        """Make one attempt. Returns the call's result and revision, or None if it needs another."""
        try:
            result = self._results[number] = await self._prepare(txn)
            operation = None if txn.empty else txn.build(self._audit_key(txn), self._record(txn, number))
        except Exception as error:
            if _may_be_outdated(error, txn):
                return None
            if (outcome := await self._earlier_outcome()) is not None:
                return outcome
            raise
        if operation is None:
            return None if txn.stale else await self._earlier_outcome() or (result, txn.revision)
        try:
            response = await self._db.execute(operation)
        except Compacted:  # a range can no longer be compared
            return None
        assert isinstance(response, Transacted)
        self._db.observe(response.revision)
        if response.succeeded:
            self._db.pins.note_commit(txn, response.revision)
            for warning in txn.warnings:
                logger.warning("%s", warning)
            if txn.on_commit:
                txn.on_commit(operation, response.revision)
            if txn.sum_listeners:
                _report_sums(txn, operation, response)
            return result, response.revision
        self.failed_at = response.revision
        return self._outcome(next((got.item for got in response.results if isinstance(got, Got)), None))

    async def _prepare(self, txn: TransactionBuilder) -> R:
        db, txn.action, txn.arrival = self._db, self._action or "", self._arrival
        if txn.reading:
            await txn.prefetch((db.keys.layout, *self._prefetch))
            db.observe(txn.revision)
            db.check_layout(await txn.peek(db.keys.layout))
        txn.require_unchanged(db.keys.layout, db.layout_revision)
        outer = _building.get()
        _building.set(txn)
        try:
            result = await self._build(txn)
            if txn.registry_changes and db.guard_registry is not None:
                await db.guard_registry(txn)
            await record_past_states(db.keys, txn)
            return result
        finally:
            _building.set(outer)

    def _audit_key(self, txn: TransactionBuilder) -> bytes | None:
        """Return the key of the audit record. It is chosen after the first reads, so that it sorts near its commit."""
        if self._marker is None and self._action is not None:
            nonce = NONCE_BIT | secrets.randbelow(NONCE_BIT)  # unlike a serial number, it never needs a round
            self._marker = self._db.keys.audit_record(max(self._db.newest_revision, txn.revision), nonce)
        return self._marker

    def _record(self, txn: TransactionBuilder, attempt: int) -> bytes:
        changed: dict[str, Any] = {"objects": tuple(txn.touched), "promoted": tuple(txn.promoted)}
        return encode(
            StoredAuditRecord(
                action=txn.action,
                actor=self._db.actor,
                user=self._db.user or "",
                token=self._db.token,
                time_ms=now_ms(),
                attempt=attempt,
                is_import=IS_IMPORTING.get() and txn.action != IMPORT_ACTION,
                unchanged_tags=txn.unchanged_tags,
                unchanged_aliases=txn.unchanged_aliases,
                is_run_inferred=txn.is_run_inferred,
                **changed,
            )
        )

    async def _earlier_outcome(self) -> tuple[R, int] | None:
        """Check with a linearizable read whether an attempt whose response was lost has committed."""
        if self._db.unanswered == self._unanswered_before or self._marker is None:
            return None
        try:
            return self._outcome(await self._db.get_key(self._marker))
        except NotCommitted as error:
            raise MaybeCommitted(f"a response was lost, and the outcome cannot be read: {error.reason}") from error

    def _outcome(self, record: KeyValue | None) -> tuple[R, int] | None:
        return None if record is None else (self._results[_records.decode(record.value).attempt], record.mod_revision)


def _report_sums(txn: TransactionBuilder, operation: Transaction, response: Transacted) -> None:
    for write, result in zip(operation.then, response.results, strict=False):  # `execute` may append an operation
        if isinstance(write, Add) and isinstance(result, Added) and write.key in txn.sum_listeners:
            txn.sum_listeners[write.key](result.value)


def _may_be_outdated(error: Exception, txn: TransactionBuilder) -> bool:
    """Return True if building the transaction from newer data might not raise the error."""
    if isinstance(error, AttemptOutdated):
        return True
    if isinstance(error, Compacted):
        return txn.stale or txn.revision < error.revision
    if not txn.stale or isinstance(error, Unavailable | Overloaded | Indefinite):
        return False
    # A blind attempt checks values against cached types, which can only have gained properties.
    return bool(txn.revision) or isinstance(error, UnknownProperty) or not isinstance(error, InvalidValue)


def _building_at(revision: int) -> TransactionBuilder | None:
    """Return the transaction that a read at this revision belongs to, if any."""
    txn = _building.get()
    return txn if txn is not None and revision and revision == txn.revision else None


def token_name(identity: Identity) -> str:
    """Return the name of a client's token for the audit log, unless `user_name` gives it."""
    return storable_text(identity.token) if identity.user else ""


def user_name(identity: Identity) -> str:
    """Return a client's name in the audit log: its user, or ``token:NAME`` for a token without one."""
    return storable_text(identity.user or (identity.name and f"token:{identity.name}"))


def _default_actor() -> str:
    try:
        name = getpass.getuser()
    except (OSError, KeyError, ImportError):
        name = str(os.getuid()) if hasattr(os, "getuid") else "unknown"
    return storable_text(f"{name}@{socket.gethostname()}")
