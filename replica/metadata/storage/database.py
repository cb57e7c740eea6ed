"""What all of the metadata store stands on: opening it, ids, types as the client knows them, and carrying units out."""

from __future__ import annotations

import asyncio
import getpass
import os
import random
import socket
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Final, TypeVar

import msgspec

from replica.client import AsyncStore, Compare, Get, KeyValue, Put, Unchanged
from replica.client.errors import (
    Conflict,
    Indefinite,
    NotCommitted,
    Overloaded,
    Unavailable,
    Unsupported,
)
from replica.kv.operations import Added, Got, Transacted, Transaction
from replica.metadata.arguments import as_int, as_text, one_of, storable_text
from replica.metadata.errors import (
    InvalidValue,
    NeedsTotalOrder,
    NotFound,
    UnitTooLarge,
    UnknownProperty,
    UnknownType,
    WrongLayout,
)
from replica.metadata.model import (
    KINDS,
    OBJECT_BYTES_MAX,
    SERIAL_BITS,
    AnyObject,
    Artifact,
    AuditRecord,
    Context,
    Execution,
    Kind,
    TypeDef,
)
from replica.metadata.query.creation_order import CreationOrder
from replica.metadata.query.index_cache import IndexCache
from replica.metadata.reading import Reading
from replica.metadata.storage.keys import FIRST_LAYOUT, LAYOUT, Keys, type_number
from replica.metadata.storage.transaction import TransactionBuilder

R = TypeVar("R")
Ref = Artifact | Execution | Context | int
"""How an object is named in a call: by itself or by its id."""

ATTEMPTS: Final = 64
"""How often a unit is built anew before a `Conflict` is let through."""

RESENDS: Final = 4
"""How often a transaction whose answer was lost is sent again before that is let through."""

PAUSE_FIRST_S: Final = 0.001
PAUSE_MAX_S: Final = 0.1

BLOCK_SERIALS: Final = 256
"""Serial numbers taken at once. What a client does not use of a block is never used."""

SERIAL_MAX: Final = (1 << SERIAL_BITS) - 1

PREFIX: Final = "md/"

_objects: msgspec.msgpack.Decoder[AnyObject] = msgspec.msgpack.Decoder(AnyObject)
_types = msgspec.msgpack.Decoder(TypeDef)
_records = msgspec.msgpack.Decoder(AuditRecord)
_encoder = msgspec.msgpack.Encoder()


def encode(value: Any) -> bytes:
    """As it is stored."""
    return _encoder.encode(value)


def decode_object(item: KeyValue) -> AnyObject:
    """The object in a key, with its revisions."""
    found = _objects.decode(item.value)
    if isinstance(found, Artifact) and found.asset:
        # Nobody declares the properties of versions: they are kept with the free ones, and known under both names.
        found = msgspec.structs.replace(found, properties=found.custom)
    return msgspec.structs.replace(found, created=item.create_revision, revision=item.mod_revision)


def encode_object(found: AnyObject) -> bytes:
    """An object without its revisions, which the store keeps. Raises `UnitTooLarge`."""
    if isinstance(found, Artifact) and found.asset:
        found = msgspec.structs.replace(found, properties={})
    content = encode(msgspec.structs.replace(found, created=0, revision=0))
    if len(content) > OBJECT_BYTES_MAX:
        raise UnitTooLarge(f"{found.label} has {len(content)} bytes of metadata; an object has {OBJECT_BYTES_MAX}")
    return content


def decode_type(item: KeyValue) -> TypeDef:
    """The type in a key, with its revision."""
    return msgspec.structs.replace(_types.decode(item.value), revision=item.mod_revision)


def now_ms() -> int:
    """For people to read; nothing is ordered by it."""
    return time.time_ns() // 1_000_000


def id_of(ref: Ref) -> int:
    """The id that a call names. Raises `InvalidValue`."""
    identity = ref if isinstance(ref, int) or hasattr(ref, "__index__") else getattr(ref, "id", None)
    try:
        return as_int(identity, "an id", least=1)
    except InvalidValue:
        raise InvalidValue(f"an object or its id is needed, not a value of type {type(ref).__name__}") from None


class Core(Reading):
    """The parts that the faces of the store share; `AsyncMetadata` is all of them together."""

    def __init__(self, store: AsyncStore, *, prefix: str = PREFIX, actor: str | None = None) -> None:
        super().__init__(store)
        self.keys = Keys(prefix)
        self.actor = as_text("an actor", actor) if actor is not None else _default_actor()
        self._layout_revision = 0
        self._summarised = 0
        """The revision from which on every point of a metric is in a summary; 0 while that is not known."""
        self._opening: asyncio.Lock | None = None
        self._serials: range = range(0)
        self._taking: asyncio.Lock | None = None
        self._types: dict[tuple[str, str], TypeDef] = {}
        self._learned = False
        self._creations: dict[int, CreationOrder] = {}
        """By the number of the type."""
        self.columns = IndexCache()
        """Of the numbers in indexes; several clients may share them, so that all of these keep no more than one."""
        self._client = object()
        self._random = random.Random()

    # ------------------------------------------------------------------------------------------------------- opening

    async def open(self) -> None:
        """See that there is a store under the prefix, laid out as this package has it. Other calls do it themselves.

        Raises:
            NeedsTotalOrder: the cluster's protocol orders keys one by one.
            WrongLayout: another version of this package has laid it out.
        """
        if self._layout_revision:
            return
        if self._opening is None:
            self._opening = asyncio.Lock()
        async with self._opening:
            await self._lay_out()

    async def _lay_out(self) -> None:
        if not self._layout_revision:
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
                    await self._patiently(lambda: self.store.execute(begin))
                    got = await self.store.read(Get(key))
            except Unsupported as error:
                raise NeedsTotalOrder(f"this cluster cannot hold a metadata store: {error.reason}") from None
            assert isinstance(got, Got)
            self._see(got.revision)
            self._laid_out(got.item)

    def _laid_out(self, item: KeyValue | None) -> None:
        """Raises `WrongLayout` unless it is as this package has it, or had it."""
        found = None if item is None else item.value
        if item is None or found not in {b"%d" % each for each in range(FIRST_LAYOUT, LAYOUT + 1)}:
            raise WrongLayout(
                f"the keys under {self.keys.prefix!r} have layout {found!r}, this package writes {LAYOUT}"
            )
        self._layout_revision = item.mod_revision

    async def raise_layout(self) -> None:
        """Have the store in the present layout. Programs of releases that do not know it are refused from then on."""
        key, present = self.keys.layout, b"%d" % LAYOUT
        while True:
            item = (await self.fetch(Get(key))).item
            self._laid_out(item)
            if item is None or item.value == present:
                return
            unchanged = Compare(key, "mod", "=", item.mod_revision)
            raised = Transaction((unchanged,), (Put(key, present),), ())
            await self._patiently(lambda sent=raised: self.store.execute(sent))  # type: ignore[misc]

    # ------------------------------------------------------------------------------------------------------- reading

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

    # ----------------------------------------------------------------------------------------------------------- ids

    async def serial(self) -> int:
        """A number that no client of this store has had before."""
        if not self._serials:
            await self.open()
            if self._taking is None:
                self._taking = asyncio.Lock()
            async with self._taking:
                if not self._serials:
                    # If the answer is lost the block is, too: nobody minds.
                    added = await self._patiently(lambda: self.store.add(self.keys.serials, BLOCK_SERIALS))
                    assert isinstance(added, Added)
                    self._serials = range(added.value - BLOCK_SERIALS + 1, added.value + 1)
        number, self._serials = self._serials[0], self._serials[1:]
        assert number <= SERIAL_MAX, "a store has at most 2**40 objects"
        return number

    # --------------------------------------------------------------------------------------------------------- types

    async def type_in(self, unit: TransactionBuilder, kind: Kind, name: str) -> TypeDef:
        """A type, for a unit that takes effect only while the type is as it is now. Raises `UnknownType`."""
        key = self.keys.type(kind, name)
        known = self._types.get((kind, name))
        if known is None or unit.reading:
            item = await unit.look(key)
            if item is None:
                raise UnknownType(f"no {kind} type is called {name!r}")
            known = self._remember(decode_type(item))
        unit.unchanged(key, known.revision)
        return known

    def known_type(self, kind: Kind, name: str) -> TypeDef | None:
        """A type as this object last saw it; None if it never has. Properties may have been added since."""
        return self._types.get((kind, name))

    async def learn_type(self, kind: Kind, name: str) -> TypeDef:
        """A type as it is now. Raises `UnknownType`."""
        return self._remember(await self.type_at(await self.revision(), name, kind))

    async def learn_types(self) -> None:
        """See all types once, so that what is given later can be checked without asking."""
        if not self._learned:
            for each in await self.types_at(await self.revision()):
                self._remember(each)
            self._learned = True

    def _remember(self, found: TypeDef) -> TypeDef:
        self._types[found.kind, found.name] = found
        return found

    async def types_at(self, revision: int, kind: Kind | None = None) -> list[TypeDef]:
        """All types at a revision."""
        prefix = self.keys.types + (one_of(kind, "a kind", KINDS)[:1].encode() if kind is not None else b"")
        return [decode_type(item) async for page in self.scan_prefix(prefix, revision) for item in page]

    async def type_at(self, revision: int, name: str, kind: Kind | None = None) -> TypeDef:
        """A type by its name. Raises `UnknownType`.

        Types of different kinds may share a name. Without ``kind`` it is the one that was defined first, so that nobody
        changes what another's calls mean by defining a type.
        """
        kinds: tuple[Kind, ...] = (kind,) if kind is not None else KINDS
        items = await self.fetch_all([self.keys.type(each, name) for each in kinds], revision)
        return await self._only_type(items, revision, name, kind)

    async def type_now(self, name: str, kind: Kind | None = None) -> tuple[TypeDef, int]:
        """A type by its name and a revision as new as this call, in one round trip. Raises as `type_at`."""
        await self.open()
        kinds: tuple[Kind, ...] = (kind,) if kind is not None else KINDS
        found = await asyncio.gather(*(self.fetch(Get(self.keys.type(each, name))) for each in kinds))
        revision = min(each.revision for each in found)
        items = [each.item for each in found]
        if any(item is not None and item.mod_revision > revision for item in items):
            return await self.type_at(revision, name, kind), revision
        return await self._only_type(items, revision, name, kind), revision

    async def _only_type(
        self, items: Sequence[KeyValue | None], revision: int, name: str, kind: Kind | None
    ) -> TypeDef:
        found = [decode_type(item) for item in items if item is not None]
        if not found:
            names = ", ".join(sorted(each.name for each in await self.types_at(revision, kind)))
            raise UnknownType(f"no {kind or 'such'} type is called {name!r} (there are: {names or 'none'})")
        return min(found, key=lambda each: each.number)

    # ------------------------------------------------------------------------------------------------- carrying out

    async def carry_out(
        self, action: str, build: Callable[[TransactionBuilder], Awaitable[R]], *, reading: bool = False
    ) -> R:
        """Build a unit and commit it, anew as long as somebody else is quicker; what ``build`` returned comes back.

        Raises:
            Conflict: it was overtaken `ATTEMPTS` times. Nothing was changed.
            MaybeCommitted: the answer was lost `RESENDS` times.
        """
        await self.open()
        marker = self.keys.record(self._seen, await self.serial())
        results: dict[int, R] = {}
        """By attempt."""
        pause_s = PAUSE_FIRST_S
        for attempt in range(ATTEMPTS):
            unit = TransactionBuilder(self, reading=reading or attempt > 0)
            if unit.reading:
                self._laid_out(await unit.look(self.keys.layout))
            unit.unchanged(self.keys.layout, self._layout_revision)
            try:
                result = await build(unit)
            except UnknownProperty:
                if unit.reading:
                    raise
                # Others may have declared it since this object saw the type.
                continue
            except NotCommitted:
                # An attempt whose answer was lost may have been the one: then there is nothing to complain about.
                if attempt and (done := await self._done(marker)) in results:
                    return results[done]
                raise
            results[attempt] = result
            if unit.empty:
                return result
            record = AuditRecord(
                action=action, actor=self.actor, objects=tuple(unit.touched), time_ms=now_ms(), attempt=attempt
            )
            operation = unit.operation(marker, encode(record))
            answer = await self._patiently(lambda sent=operation: self.store.execute(sent))  # type: ignore[misc]
            assert isinstance(answer, Transacted)
            self._see(answer.revision)
            if answer.succeeded:
                return self._stamped(result, answer.revision)
            (got,) = answer.results
            assert isinstance(got, Got)
            if got.item is not None:
                done = _records.decode(got.item.value).attempt
                return self._stamped(results[done], got.item.mod_revision)
            if attempt > 0:
                await asyncio.sleep(pause_s * (0.5 + self._random.random()))
                pause_s = min(2 * pause_s, PAUSE_MAX_S)
        raise Conflict(f"{action} was overtaken by others {ATTEMPTS} times")

    async def _done(self, marker: bytes) -> int | None:
        got = await self.fetch(Get(marker))
        return None if got.item is None else _records.decode(got.item.value).attempt

    def _stamped(self, result: R, revision: int) -> R:
        """Objects that a unit has written learn the revision at which it took effect."""
        if isinstance(result, Artifact | Execution | Context) and result.revision == 0:
            return msgspec.structs.replace(result, revision=revision, created=result.created or revision)
        return result

    async def _patiently(self, send: Callable[[], Awaitable[R]]) -> R:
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

    # ------------------------------------------------------------------------------------------------------- objects

    async def objects_at(self, ids: Iterable[int], revision: int) -> list[AnyObject | None]:
        """Objects by id at a revision, executions with the state that they are known to have."""
        items = await self.fetch_all([self.keys.object(each) for each in ids], revision)
        return await self.revived([None if item is None else decode_object(item) for item in items], revision)

    async def revived(self, found: Sequence[AnyObject | None], revision: int) -> list[AnyObject | None]:
        """Executions that say they are running, and are not, because their lease has ended, have failed."""
        running = [each for each in found if isinstance(each, Execution) and each.state == "RUNNING"]
        if not running:
            return list(found)
        living = await self.fetch_all([self.keys.run(each.id)[1] for each in running], revision)
        dead = {each.id for each, item in zip(running, living, strict=True) if item is None}
        return [
            msgspec.structs.replace(each, state="FAILED", error=LEASE_ENDED)
            if isinstance(each, Execution) and each.id in dead
            else each
            for each in found
        ]

    async def get(self, ref: Ref, *, at: int | None = None) -> AnyObject:
        """An object by its id, as it is now or was at a revision. Raises `NotFound`."""
        identity = id_of(ref)
        revision = await self.at(at)
        (found,) = await self.objects_at([identity], revision)
        if found is None:
            raise NotFound(f"there is no object {identity} at revision {revision}")
        return found

    async def type_named(self, number: int, revision: int) -> TypeDef:
        """The type with a number. Raises `UnknownType`."""
        for found in self._types.values():
            if found.number == number:
                return found
        for found in await self.types_at(revision):
            self._remember(found)
        for found in self._types.values():
            if found.number == number:
                return found
        raise UnknownType(f"there is no type {number}")


LEASE_ENDED: Final = "its lease ended while it was running"
"""The error of an execution whose program died."""


def missing_object(identity: int) -> Callable[[], NotCommitted]:
    """For `Unit.present`."""
    return lambda: NotFound(f"there is no object {identity}")


def number_of(ref: Ref) -> int:
    """The number of an object's type."""
    return type_number(id_of(ref))


def _default_actor() -> str:
    try:
        name = getpass.getuser()
    except (OSError, KeyError, ImportError):
        name = str(os.getuid())
    return storable_text(f"{name}@{socket.gethostname()}")
