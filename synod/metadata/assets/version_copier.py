"""Makes the record and the copy of a version that is about to be pinned."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from synod.metadata.assets.copy_jobs import CopyJob, FinishedCopy
from synod.metadata.model import DETAILS_PROPERTY, RESERVED, Artifact, now_ms
from synod.metadata.model.errors import WrongState
from synod.metadata.objects.file_registry import MANIFEST
from synod.metadata.objects.tags import decode_tags
from synod.metadata.storage.addresses import to_address
from synod.metadata.storage.artifact_root import RootAccess
from synod.metadata.storage.codec import encode, encode_object
from synod.metadata.storage.database import Database
from synod.metadata.storage.file_paths import pinned_root
from synod.metadata.storage.pin_records import CONTENT_TAGS, PROMPT_SOURCES, CopyRecord, PinnedVersion, fingerprint
from synod.metadata.storage.transaction import AttemptOutdated, TransactionBuilder


class VersionCopier:
    """Gives the transactions of one store the copies of versions."""

    def __init__(self, db: Database, find_mounting_run: Callable[[Artifact, int], Awaitable[object]]) -> None:
        self._db, self._keys, self._find_mounting_run = db, db.pins.keys, find_mounting_run
        self.locate: Callable[[str], Awaitable[RootAccess]] = self._locate
        """Returns the root for the copy of a URI. A console replaces it, to confine its caller."""

    async def write_copy(self, txn: TransactionBuilder, version: Artifact) -> PinnedVersion:
        """Copy a version's content, and return its record for the transaction to write. Raises `WrongState`."""
        if version.type == RESERVED + "package":
            raise _cannot_pin(version, "the parts of a package are not its own files")
        if await self._find_mounting_run(version, txn.revision):
            raise _cannot_pin(version, "an earlier release registered it without a list of its files")
        every_tag = decode_tags(await txn.get_prefix(self._db.keys.tags_of(version.id)))
        tags = {name: text for name, text in sorted(every_tag.items()) if name in CONTENT_TAGS}
        original = fingerprint(version)
        if not version.uri:
            if _has_mlflow_source(version):
                raise _cannot_pin(version, "only MLflow's client can resolve its source")
            digest = f"sha256:{hashlib.sha256(encode(tags)).hexdigest()}" if tags else version.digest
            return PinnedVersion(stored=encode_object(version), digest=digest, original=original, tags=tags)
        name, revision, files = await self.copy_files(txn, version)
        txn.require_unchanged(self._keys.copy(name), revision)
        txn.put(self._keys.copy(name), encode(CopyRecord("pinned", now_ms(), version.id)))
        copied = replace(
            version,
            uri=to_address(files.uri, [pinned_root(files.uri)]),
            digest=files.digest,
            custom=version.custom | {MANIFEST: files.manifest},
        )
        return PinnedVersion(stored=encode_object(copied), digest=files.digest, original=original, copy=name, tags=tags)

    async def copy_files(self, txn: TransactionBuilder, version: Artifact) -> FinishedCopy:
        """Return a copy of a version's files that nothing has pinned yet. Raises `WrongState`.

        If there is none, this waits for the version's job, and then has the transaction built again.
        """
        from synod.filestore.errors import ContentError

        job, arrival = CopyJob(self._db, version), txn.arrival
        if copy := await job.find(txn.revision, arrival.revision):
            return copy
        if txn.stale:  # a replica that lags gives no arrival, and may not know that the version is pinned
            raise AttemptOutdated
        if not arrival.revision:
            arrival.revision, arrival.time_ms, arrival.version = txn.revision + 1, now_ms(), version.id
        try:
            await job.run(await self.locate(version.uri), txn.revision, arrival.revision)
        except (ContentError, OSError) as error:
            raise _cannot_pin(version, str(error)) from error
        raise AttemptOutdated

    async def _locate(self, _uri: str) -> RootAccess:
        locator = self._db.artifact_root
        access, record = await locator.locate(write=True), await locator.recorded()
        return access if record is None else access._replace(root=record.root)


def _has_mlflow_source(version: Artifact) -> bool:
    """Return True if a version names a location from which MLflow's client would download."""
    details = version.custom.get(DETAILS_PROPERTY)
    if not isinstance(details, dict):
        return False
    return any(details.get(field, "") not in ("", *PROMPT_SOURCES) for field in ("source", "storage_location"))


def _cannot_pin(version: Artifact, reason: str) -> WrongState:
    error = WrongState(f"{version.name} cannot be pinned: {reason}")
    error.advice = "check the artifact root and repeat it, or log the files again as a new version"
    return error
