"""Claims, by which a copy of a store keeps the others from removing the files that it has inherited.

A store and its copies share nothing but the artifact root, so a claim is a file there. It is never changed, and is
named ``stores/ORIGINAL-claims/COPY-TIME.json``. ``ORIGINAL`` is the id that the store had first, so a claim binds the
original and all its other copies, and no unrelated store in the same root.

A claim covers the files that were written before it. Later ones are removed as usual, so the checkpoints of the
original's next trainings do not pile up. Everything here that reaches a root blocks, and raises `ContentError` and
`OSError`: a listing that fails does not show that there is no claim.
"""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from replica.files.atomic_files import flush_directory, write_atomically
from synod.filestore.errors import AccessDenied, ContentError, NoData, Unavailable
from synod.filestore.remote import stat, write_bytes
from synod.filestore.sources import Source
from synod.metadata.storage.file_paths import STORE_ID, STORES
from synod.metadata.storage.file_storage import StoredDirectory
from synod.metadata.storage.identity import StoreIdentity

FORMAT: Final = 1

_NAME: Final = re.compile(rf"(?P<store>{STORE_ID.pattern})-(?P<time_ms>[0-9]{{1,18}})\.json")
_PATH: Final = re.compile(rf"{STORES}/{STORE_ID.pattern}-claims/{_NAME.pattern}")


class _Content(msgspec.Struct, frozen=True):
    format: int
    where: str = ""


class Claim(NamedTuple):
    """The claim of the copy with the id ``store`` in one root."""

    store: str
    time_ms: int
    """When the copy was first opened, by its client's clock."""
    stored_ms: int
    """When the claim was written, by the storage's clock."""
    where: str
    """The copy's cluster, or its host and directory."""

    def covers(self, stored_ms: int, recorded_ms: int | None = None) -> bool:
        """Return True unless a file is newer by the storage's time, and by that of its record if it has one.

        Neither is enough alone: the clocks of two clients differ, and moving a root gives its files new times.
        """
        return stored_ms <= max(self.stored_ms, self.time_ms) or (
            recorded_ms is not None and recorded_ms <= self.time_ms
        )


class ClaimDirectory:
    """The claims on the files of the store ``original`` and of its copies, in one root."""

    def __init__(self, root: str, original: str, storage_options: Mapping[str, Any] | None) -> None:
        self._root = Source(root.removesuffix("/") or root, storage_options, literal=True)
        self._directory = StoredDirectory(root, f"{STORES}/{original}-claims", storage_options)

    def read(self) -> list[Claim]:
        """Return all claims."""
        try:
            return [
                Claim(match["store"], int(match["time_ms"]), file.time_ms, self._read_where(name))
                for name, file in sorted(self._directory.files(confirm=True).items())
                if (match := _NAME.fullmatch(name))
            ]
        except (NoData, Unavailable) as error:  # a listed claim that cannot be read may still exist
            raise Unavailable(f"cannot tell whether a copy of this store needs the files: {error}") from None

    def _read_where(self, name: str) -> str:
        file = self._directory.source.child(name)
        try:
            content = msgspec.json.decode(b"".join(file.stream()), type=_Content)
        except msgspec.MsgspecError as error:
            raise ContentError(f"the claim {file.uri} is damaged ({error}): delete it if its copy is gone") from None
        if content.format != FORMAT:
            raise ContentError(f"the claim {file.uri} has format {content.format}: upgrade Synod to remove files here")
        return content.where

    def add(self, store: str, time_ms: int, where: str, *, since_ms: int) -> bool:
        """Write a copy's claim, unless it has one from ``since_ms`` or later. Return False if the root is empty.

        That may be a volume which is not mounted. A claim in it would keep backups from noticing.
        """
        matches = map(_NAME.fullmatch, self._directory.files())
        if any(match and match["store"] == store and int(match["time_ms"]) >= since_ms for match in matches):
            return True
        if self._is_root_empty():
            return False
        self._write(f"{store}-{time_ms}.json", msgspec.json.encode(_Content(FORMAT, where)))
        return True

    def _is_root_empty(self) -> bool:
        if self._root.path is not None:
            with os.scandir(self._root.path) as entries:
                return next(entries, None) is None
        try:
            with suppress(AccessDenied):  # a team may read only its own directories
                stat(self._root)
        except NoData:
            return True
        return False

    def _write(self, name: str, content: bytes) -> None:
        file = self._directory.source.child(name)
        if file.path is None:
            write_bytes(file, content)
            return
        os.makedirs(directory := os.path.dirname(file.path), exist_ok=True)
        write_atomically(file.path, content)
        stores = os.path.dirname(directory)
        for parent in (stores, os.path.dirname(stores)):
            flush_directory(parent)

    def remove(self, stores: Collection[str]) -> set[str]:
        """Remove the claims of these copies, and return the ids of those that had one."""
        matches = map(_NAME.fullmatch, self._directory.files(confirm=True))
        found = {match[0]: match["store"] for match in matches if match and match["store"] in stores}
        self._directory.remove(found)
        return set(found.values())


class ClaimReader:
    """The claims of the other copies of a store, as they are when one operation first needs those of a root.

    Args:
        identity: it must have been read before the first call.
        ignored: the ids of copies that are gone.
    """

    def __init__(
        self, identity: StoreIdentity, storage_options: Mapping[str, Any] | None, ignored: Collection[str] = ()
    ) -> None:
        self._identity, self._options, self._ignored = identity, storage_options, ignored
        self._claims: dict[str, list[Claim]] = {}
        self._lock = threading.Lock()

    @property
    def claimed_roots(self) -> list[str]:
        """The roots that were read, and have any claim."""
        return [root for root, claims in self._claims.items() if claims]

    def read(self, root: str) -> list[Claim]:
        """Return the claims in a root, which is given as `FilePath.root`."""
        return [claim for claim in self._read_all(root) if claim.store not in {self._identity.id, *self._ignored}]

    def read_own(self, root: str) -> list[Claim]:
        """Return this store's own claims, which cover what it has inherited."""
        return [claim for claim in self._read_all(root) if claim.store == self._identity.id]

    def covering(self, root: str, stored_ms: int, recorded_ms: int | None = None) -> list[Claim]:
        """Return the claims that cover a file."""
        return [claim for claim in self.read(root) if claim.covers(stored_ms, recorded_ms)]

    def _read_all(self, root: str) -> list[Claim]:
        if not self._identity.has_original:
            return []  # the store has written no file under an id
        with self._lock:
            if root not in self._claims:
                self._claims[root] = ClaimDirectory(root, self._identity.original, self._options).read()
            return self._claims[root]


def is_claim(path: str) -> bool:
    """Return True if a path in a root is that of a claim."""
    return _PATH.fullmatch(path) is not None
