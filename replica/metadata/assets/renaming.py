"""Renaming and retirement of an asset, with its versions and aliases.

The names of versions and aliases contain the asset's name, and there may be more of them than fit one transaction. The
first transaction renames the asset and writes a marker; the following ones rename the rest, and the last removes the
marker. If the process dies, the next rename or `AsyncMetadata.reap` finishes. A *retired* asset is renamed
``NAME~deleted-ID`` and its versions are purged, which frees its name and preserves lineage.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from replica.client.ranges import successor
from replica.kv.operations import prefix_end
from replica.metadata.assets.versions import AssetStore
from replica.metadata.errors import AlreadyExists
from replica.metadata.model import ARCHIVED, PURGED, Artifact, Asset, now_ms
from replica.metadata.objects.types import TypeCatalog
from replica.metadata.objects.writer import ObjectWriter
from replica.metadata.storage.codec import decode_object, encode
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import trailing_id
from replica.metadata.storage.transaction import TransactionBuilder

RETIRED: Final = re.compile(r"~deleted-[0-9]+\Z")
"""Matches the end of a retired asset's name."""

ALIASES_PER_STEP: Final = 16
VERSIONS_PER_STEP: Final = 8


class _Progress(msgspec.Struct, frozen=True):
    """The value of a marker."""

    old_name: str
    after: bytes = b""
    """The key of the last version that has been renamed."""


class AssetRenamer:
    """Renames and retires assets."""

    def __init__(self, db: Database, types: TypeCatalog, writer: ObjectWriter, assets: AssetStore) -> None:
        self._db, self._keys = db, db.keys
        self._types = types
        self._writer = writer
        self._assets = assets

    async def rename(self, txn: TransactionBuilder, asset: Asset, name: str) -> Asset:
        """Add a rename to a transaction that has read the asset. Call `finish` before and after the transaction.

        Raises:
            AlreadyExists: another asset has that name.
        """
        keys = self._keys
        await txn.require_absent(keys.asset_name(name), lambda _: AlreadyExists(f"an asset is called {name!r}"))
        renamed = msgspec.structs.replace(asset, name=name, revision=0)
        txn.delete(keys.asset_name(asset.name))
        txn.put(keys.asset_name(name), b"%d" % asset.id)
        txn.put(keys.asset(asset.id), encode(renamed))
        if await txn.get(keys.renaming(asset.id)) is not None:
            raise AlreadyExists(f"{asset.name!r} is still being renamed by another client")
        await self._step(txn, renamed, _Progress(asset.name))
        return renamed

    async def retire(self, txn: TransactionBuilder, asset: Asset) -> Asset:
        """Like `rename`, but free the name, remove the aliases and purge the versions that nothing refers to."""
        return await self.rename(txn, asset, f"{asset.name[:200]}~deleted-{asset.id}")

    async def finish(self) -> None:
        """Finish all renames that are under way, or that dead processes left incomplete."""
        for item in await self._db.read_prefix(self._keys.renamings, await self._db.revision()):

            async def build(txn: TransactionBuilder, identity: int = trailing_id(item.key)) -> bool:
                marker, stored = await txn.get(self._keys.renaming(identity)), await txn.get(self._keys.asset(identity))
                if marker is None or stored is None:
                    return False
                asset = msgspec.msgpack.decode(stored.value, type=Asset)
                await self._step(txn, asset, msgspec.msgpack.decode(marker.value, type=_Progress))
                return True

            while await self._db.transact("rename asset", build, reading=True):
                pass

    async def _step(self, txn: TransactionBuilder, asset: Asset, progress: _Progress) -> None:
        """Rename the next aliases and versions, and write or remove the marker."""
        retired = RETIRED.search(asset.name) is not None
        aliases = list((await self._assets.aliases_of(asset.id, progress.old_name, txn.revision)).items())
        for word, target in aliases[:ALIASES_PER_STEP]:
            await self._assets.write_alias(txn, f"{progress.old_name}@{word}", None)
            if not retired:
                await self._assets.write_alias(txn, f"{asset.name}@{word}", target)
        # A version can be purged only once its aliases are gone.
        done = False
        if not (retired and aliases):
            prefix = self._keys.version_list(asset.id)
            first = successor(progress.after) if progress.after else prefix
            pages = self._db.scan(first, prefix_end(prefix), txn.revision, page=VERSIONS_PER_STEP)
            page = await anext(pages, None) or []
            await txn.prefetch(self._keys.object(int(item.value)) for item in page)
            for item in page:
                await self._rename_version(txn, asset, int(item.value), purge=retired)
                progress = msgspec.structs.replace(progress, after=item.key)
            done = len(aliases) <= ALIASES_PER_STEP and (not page or int(page[-1].value) == asset.last_id)
        if done:
            txn.delete(self._keys.renaming(asset.id))
        else:
            txn.put(self._keys.renaming(asset.id), encode(progress))

    async def _rename_version(self, txn: TransactionBuilder, asset: Asset, identity: int, *, purge: bool) -> None:
        item = await txn.get(self._keys.object(identity))
        assert item is not None
        before = decode_object(item)
        assert isinstance(before, Artifact)
        typedef = await self._types.type_in(txn, "artifact", before.type)
        name = f"{asset.name}@{before.version}"
        after = msgspec.structs.replace(before, name=name, update_time_ms=now_ms(), revision=0)
        if before.name != name:
            txn.delete(self._keys.name(typedef.number, before.name or ""))
            await self._writer.claim_name(txn, typedef, name, identity)
        if purge and before.state != PURGED:
            if await self._assets.references(txn, identity):
                after = msgspec.structs.replace(after, state=ARCHIVED)
            else:
                after = msgspec.structs.replace(after, state=PURGED, uri="", properties={}, custom={})
                txn.put(self._keys.tombstone(identity))
        self._writer.write(txn, typedef, before, after)
