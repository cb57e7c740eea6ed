"""How a copy of a store claims the files that it has inherited; see `synod.metadata.storage.claims`.

The first client that opens a copy finds the roots that hold those files, and records them in the copy. Every client
that opens it then writes the claim into those that it reaches itself. A root behind a console is left to that console.
A client that cannot write a claim tries again until it is closed, and meanwhile promises to keep no file.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final
from weakref import WeakMethod

import msgspec
from msgspec.structs import replace

from replica.client import Compare, KeyValue, Put
from replica.client.errors import Closed, PermissionDenied, StorageFull, SynodError
from replica.client.transport.background import spawn_background
from replica.files.scratch_files import is_in_scratch_directory
from replica.system.platforms import native_path
from synod.metadata.model import now_ms
from synod.metadata.model.errors import WrongState
from synod.metadata.objects.file_registry import Registration
from synod.metadata.storage.addresses import ROOT_VARIABLE, root_uri
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.file_paths import STORES, is_pinned, parse_path, pinned_root, to_location
from synod.metadata.storage.identity import StoreIdentity

FORMAT: Final = 1

RETRY_S: Final = 30.0

_LOCAL_ROOTS: Final = ("/", "memory:")
"""The roots whose names mean something only on one machine, or in one process."""


class Inheritance(msgspec.Struct, frozen=True, kw_only=True):
    """What a copy has recorded about its inherited files. A further copy has another id, and records its own."""

    format: int = FORMAT
    store: str
    time_ms: int
    """When it was first opened."""
    roots: list[str]
    """As `FilePath.root`."""
    claimed: list[str] = []
    """The object stores among them that have the claim, and so need no request. Directories are always checked."""
    revision: int = 0
    """At which it was first opened. Other stores may have the runs that were created until then."""


class _Outcome(msgspec.Struct):
    """The roots that an attempt has left without a claim."""

    errors: dict[str, str] = {}
    empty: list[str] = []
    unreached: list[str] = []


class Claimant:
    """Makes the claims of one store, if it is a copy."""

    def __init__(self, db: Database, identity: StoreIdentity) -> None:
        self._db, self._identity = db, identity
        self.served_root = ""
        """Set by a console: the URI of its root, which it reaches directly."""
        self.inheritance: Inheritance | None = None
        """Known once a copy is open."""
        self._retrying: asyncio.Task[None] | None = None

    async def claim_at_open(self, seed: KeyValue) -> None:
        """The `Database.on_open` of a store. It raises nothing, since it may be part of a logging call."""
        self._identity.learn(seed.value)
        if await self._needs_retry():
            retry = _retry(WeakMethod(self._needs_retry))
            self._retrying = spawn_background(asyncio.get_running_loop(), retry, "claim inherited files")

    async def _needs_retry(self) -> bool:
        """Make an attempt, and return True if a later one may claim more."""
        try:
            outcome = await self._claim()
        except SynodError as error:
            return not isinstance(error, Closed)
        return bool(outcome.errors or outcome.empty)

    async def renew(self, roots: Collection[str], storage_options: Mapping[str, Any] | None) -> list[str]:
        """Find the inherited files again, and claim them, also in the ``roots`` of a collection. Returns the errors.

        The store's identity must have been read.
        """
        return list((await self._describe(await self._claim(roots, storage_options, is_renewal=True))).values())

    async def find_unclaimed(self) -> dict[str, str]:
        """Try to claim, and return a fault for each root that still lacks the claim."""
        await self._db.open_nearby()
        return await self._describe(await self._claim())

    async def require_claim(self, action: str) -> None:
        """Raise `WrongState` if another store may remove this one's files from its artifact root."""
        if (faults := await self.find_unclaimed()) and (fault := faults.get(await self._own_root())):
            raise WrongState(f"cannot {action}: {fault}. Nothing was changed")

    async def _describe(self, outcome: _Outcome) -> dict[str, str]:
        """Return the faults by root. A local root that neither this process nor a console has is another machine's."""
        reasons = dict(outcome.errors)
        for root in outcome.unreached:
            advice = f"run `synod md gc --artifacts {root}` on this store, where you can write there"
            if await self._is_served(root):
                if reason := await self._ask_console(root):
                    reasons[root] = f"{reason}. Start a console of this store, or {advice}"
            elif not root.startswith(_LOCAL_ROOTS):
                reasons[root] = advice
        for root in await self._find_adopted(reasons) if reasons else ():
            del reasons[root]
        return {
            root: f"this copy of a store has not claimed its files in {root}, so its original may remove them: {why}"
            for root, why in reasons.items()
        }

    async def _find_adopted(self, roots: Collection[str]) -> list[str]:
        """Return the roots in which this store has adopted every store that could remove its files."""
        from synod.metadata.objects.adoptions import Adoptions

        if self._identity.original not in (adopted := await Adoptions(self._db, self._identity).read()):
            return []
        writers = await self._find_writers()
        # A root that no record names is this process's path to one of the others.
        return [root for root in roots if adopted >= writers.get(root, set[str]().union(*writers.values()))]

    async def _ask_console(self, root: str) -> str:
        """Return why a served root is not known to have the claim. The store's own console writes it when asked."""
        from synod.filestore.errors import ContentError
        from synod.metadata.storage.claims import ClaimDirectory

        options = (await self._db.artifact_root.locate()).options
        try:
            claims = await asyncio.to_thread(ClaimDirectory(root, self._identity.original, options).read)
        except (ContentError, OSError) as error:
            return str(error)
        return "" if any(claim.store == self._identity.id for claim in claims) else "no console has written the claim"

    def _must_claim(self) -> bool:
        """Return False for an original, and for the temporary store from which a backup is read or rehearsed."""
        identity = self._identity
        if identity.id == identity.original or not identity.has_original:
            return False
        return not is_in_scratch_directory(identity.directory)

    async def _claim(
        self, named: Collection[str] = (), options: Mapping[str, Any] | None = None, *, is_renewal: bool = False
    ) -> _Outcome:
        outcome = _Outcome()
        if not self._must_claim():
            return outcome
        (item,) = await self._db.fetch_nearby([self._db.keys.inheritance])
        record = (stored := self._decode(item)) or self.inheritance
        if record is None or is_renewal:
            first = Inheritance(store=self._identity.id, time_ms=now_ms(), roots=[], revision=self._db.newest_revision)
            record = replace(record or first, roots=sorted(await self._find_writers()))
        self.inheritance, claimed = record, set(record.claimed)
        for root in await self._with_own_root(record.roots):
            try:
                if not await self._reaches(root, named):
                    outcome.unreached += {root} - claimed
                elif is_renewal or root not in claimed:
                    if not await asyncio.to_thread(self._write, root, options, record.time_ms):
                        outcome.empty.append(root)
                    elif not root.startswith("/"):
                        claimed.add(root)
            except Exception as error:  # noqa: BLE001 - a file system's driver may raise anything
                outcome.errors[root] = str(error)
        if (record := replace(record, claimed=sorted(claimed))) != stored:
            await self._store(record, item)
        return outcome

    def _decode(self, item: KeyValue | None) -> Inheritance | None:
        with suppress(msgspec.MsgspecError):
            record = item and msgspec.msgpack.decode(item.value, type=Inheritance)
            if record and (record.format, record.store) == (FORMAT, self._identity.id):
                return record
        return None

    async def _store(self, record: Inheritance, earlier: KeyValue | None) -> None:
        """Record it if this client can. That only spares later clients the search."""
        db, key = self._db, self._db.keys.inheritance
        conditions = [
            Compare(db.keys.layout, "mod", "=", db.layout_revision),
            Compare(key, "mod", "=", earlier.mod_revision if earlier else 0),
        ]
        with suppress(PermissionDenied, StorageFull):
            await db.store.transaction(conditions, [Put(key, encode(record))])

    async def _find_writers(self) -> dict[str, set[str]]:
        """Return the roots of the files that this store has not written itself, with the stores known to have."""
        db, keys, revision = self._db, self._db.keys, self._db.newest_revision
        roots: dict[str, set[str]] = {}
        async for page in db.scan_prefix(keys.registrations, revision):
            for item in page:
                with suppress(msgspec.MsgspecError):  # any writer can put nonsense there
                    registration = msgspec.msgpack.decode(item.value, type=Registration)
                    if registration.store != self._identity.id and (path := parse_path(registration.uri)):
                        roots.setdefault(path.root, set()).add(registration.store or self._identity.original)
        if traces := await db.get_key(keys.trace_root, revision):
            roots.setdefault(to_location(traces.value.decode(errors="replace")), set())
        with suppress(PermissionDenied):
            uris = [record.artifact.uri for record in await db.pins.all_records(revision)]
            for uri in filter(is_pinned, uris):
                roots.setdefault(to_location(pinned_root(uri)), set())
        return roots

    async def _own_root(self) -> str:
        record = await self._db.artifact_root.recorded(refresh=False)
        return to_location(
            self.served_root or root_uri(os.environ.get(ROOT_VARIABLE) or (record.root if record else ""))
        )

    async def _with_own_root(self, roots: list[str]) -> list[str]:
        """Add this process's directory if it lacks one of the roots: readers then look for the files in its own."""
        own = await self._own_root()
        directories = [native_path(root) for root in roots if root.startswith("/")]
        is_missing = not await asyncio.to_thread(all, map(os.path.isdir, directories))
        return [*roots, own] if is_missing and own.startswith("/") and own not in roots else roots

    async def _is_served(self, root: str) -> bool:
        record = await self._db.artifact_root.recorded(refresh=False)
        return record is not None and bool(record.consoles) and root == to_location(record.root)

    async def _reaches(self, root: str, named: Collection[str]) -> bool:
        """Return True if this process may write a claim into a root. A record alone sends it to no server."""
        is_served = await self._is_served(root)
        is_own, is_named = root == await self._own_root(), bool(self.served_root or os.environ.get(ROOT_VARIABLE))
        if not root.startswith("/"):
            return (is_own and is_named) or (not is_served and (is_own or root in named))
        return await asyncio.to_thread(
            _is_usable, native_path(root), is_root=is_own or root in named, is_served=is_served and not self.served_root
        )

    def _write(self, root: str, options: Mapping[str, Any] | None, time_ms: int) -> bool:
        from synod.metadata.storage.claims import ClaimDirectory

        identity = self._identity
        where = f"{socket.gethostname()}:{identity.directory}" if identity.directory else self._db.store.cluster
        # The same directory may have held an earlier copy, whose claim covers less. A cluster's name tells its backup.
        since_ms = time_ms if identity.directory else 0
        return ClaimDirectory(root, identity.original, options).add(identity.id, time_ms, where, since_ms=since_ms)


async def _retry(attempt: WeakMethod[Callable[[], Awaitable[bool]]]) -> None:
    """Repeat an attempt while it returns True, and its client is in use."""
    while True:
        await asyncio.sleep(RETRY_S)
        if (needs_retry := attempt()) is None or not await needs_retry():
            return
        del needs_retry


def _is_usable(path: str, *, is_root: bool, is_served: bool) -> bool:
    """Return True if a directory here is a root. A console could not remove another user's claim from its own."""
    if not os.path.isdir(path if is_root else os.path.join(path, STORES)):
        return False
    return not (is_served and hasattr(os, "geteuid")) or os.stat(path).st_uid == os.geteuid()
