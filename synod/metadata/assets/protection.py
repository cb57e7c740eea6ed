"""The store's setting that *freezes* versions: it keeps MLflow's clients from changing their files."""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from replica.client.auth import ALL_KEYS, PROTECTED_PREFIX
from synod.metadata.model import MODEL_TYPE
from synod.metadata.model.errors import InvalidValue
from synod.metadata.objects.claimant import Claimant
from synod.metadata.objects.file_registry import reference_of
from synod.metadata.objects.types import TypeCatalog
from synod.metadata.storage.batching import batched
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.database import Database
from synod.metadata.storage.pin_records import ProtectionPolicy, encode_policy
from synod.metadata.storage.transaction import TransactionBuilder

BATCH_VERSIONS: Final = 32


class VersionProtection:
    """Reads and changes the setting."""

    def __init__(self, db: Database, types: TypeCatalog, claimant: Claimant) -> None:
        self._db, self._keys, self._types, self._claimant = db, db.keys, types, claimant

    async def freeze_versions(self, enabled: bool | None = True) -> bool:
        """Make consoles refuse, or allow again, the uploads and deletions that would change the files of a version.

        By default they are allowed, as on MLflow. Returns the setting; with None, it is only read.

        Raises:
            Protected: the store has maintainers, one of them or an administrator has enabled it, and this is a writer.
        """
        db, key = self._db, self._keys.protection
        if enabled is None:
            return await self.is_enabled()
        if not isinstance(enabled, bool):
            raise InvalidValue(f"the protection of versions is True or False, not {enabled!r}")
        if enabled:
            await self._claimant.require_claim("freeze versions")

        async def build(txn: TransactionBuilder) -> None:
            await self._write_policy(txn, enabled=enabled)
            if enabled:
                txn.put(key)
            else:
                txn.delete(key)

        _, revision = await db.commit("protect versions" if enabled else "unprotect versions", build)
        if enabled:
            await self._index_earlier_versions(revision)
        return enabled

    async def is_enabled(self, at: int | None = None) -> bool:
        """Return the setting."""
        (item,), revision = await self._db.pins.snapshot([self._keys.protection], at)
        policy = await self._db.pins.policy(revision)
        return item is not None or (policy is not None and policy.protects_versions)

    async def _write_policy(self, txn: TransactionBuilder, *, enabled: bool) -> None:
        """Keep a maintainer's setting where writers cannot change it."""
        pins = self._db.pins
        policy = await pins.policy_for_update(txn) or ProtectionPolicy()
        if policy.protects_versions == enabled:
            return
        if not enabled:
            await pins.require_maintainer("lift the protection of versions that a maintainer has enabled")
        elif not (self._db.user and await pins.is_maintainer() and (policy.rules or await self._has_maintainers())):
            return
        txn.put(pins.keys.policy, encode_policy(replace(policy, protects_versions=enabled)))

    async def _has_maintainers(self) -> bool:
        """Return True if the protected keys were granted by name. Otherwise writers keep the rights of 0.5.0."""
        auth = self._db.store.auth
        rights = (await auth.whoami()).rights
        starts = [first for first, _ in rights.writable.intervals]
        if rights.admin and rights.writable == ALL_KEYS:
            starts = [permission.key for role in (await auth.describe()).roles for permission in role.permissions]
        return any(key.startswith(PROTECTED_PREFIX) and self._db.pins.keys.prefix.startswith(key) for key in starts)

    async def _index_earlier_versions(self, revision: int) -> None:
        """Write the references of the versions from before layout 3. An upload finds versions by those."""
        typedef = await self._types.find_type("artifact", MODEL_TYPE, revision)
        if typedef is None:
            return
        async for page in self._db.scan(*self._keys.objects_of(typedef.number), revision):
            earlier = (item.key for item in page if item.create_revision <= self._db.layout_revision)
            for keys in batched(earlier, BATCH_VERSIONS):
                await self._db.transact(None, partial(self._write_references, keys), prefetch=keys)

    async def _write_references(self, keys: list[bytes], txn: TransactionBuilder) -> None:
        for key in keys:
            if (item := await txn.get(key)) and (reference := reference_of(version := decode_object(item))):
                txn.put(self._keys.reference(reference.group, version.id), reference.path.encode())
