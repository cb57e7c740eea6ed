"""Renaming and retirement of an asset, with its versions and aliases.

The names of versions and aliases contain the asset's name, and there may be more of them than fit one transaction. The
first transaction renames the asset and writes a marker; the following ones rename the rest, and the last removes the
marker. If the process dies, the next rename or `AsyncMetadata.reap` finishes. A *retired* asset is renamed
``NAME~deleted-ID`` and its versions are purged, which frees its name and preserves lineage. The history of its aliases
and stages is deleted.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from itertools import accumulate
from typing import Final

import msgspec

from replica.client import KeyValue
from replica.client.ranges import successor
from replica.kv.operations import prefix_end
from synod.metadata.assets.aliases import AliasStore
from synod.metadata.assets.promotion_log import PromotionLog
from synod.metadata.assets.references import LATEST
from synod.metadata.assets.versions import PURGED_WITH_MODEL, AssetStore
from synod.metadata.model import ARCHIVED, PURGED, Asset, now_ms
from synod.metadata.model.errors import AlreadyExists
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import trailing_id
from synod.metadata.storage.pin_records import AssetRename
from synod.metadata.storage.transaction import TransactionBuilder

RETIRED: Final = re.compile(r"~deleted-[0-9]+\Z")
"""Matches the end of a retired asset's name."""

ALIASES_PER_STEP: Final = 16
VERSIONS_PER_STEP: Final = 8
"""Twice as many fit a transaction that changes no aliases and no pins. A purge takes up to 13 operations."""

STEP_BYTES_MAX: Final = 1 << 20
"""Of the records of a step's versions. Its transaction has each twice, since it keeps the past state."""


def retired_name(asset: Asset) -> str:
    """Return the name to which an asset is renamed to delete it."""
    return f"{asset.name[:200]}~deleted-{asset.id}"


def restored_name(name: str, asset: Asset) -> str:
    """Return the name under which a deleted asset comes back if another one has its own."""
    return f"{name[:200]}~restored-{asset.id}"


class _Progress(msgspec.Struct, frozen=True):
    """The value of a marker."""

    old_name: str
    after: bytes = b""
    """The key of the last version that has been renamed."""


class AssetRenamer:
    """Renames and retires assets."""

    def __init__(self, db: Database, assets: AssetStore, aliases: AliasStore, log: PromotionLog) -> None:
        self._db, self._keys = db, db.keys
        self._assets = assets
        self._aliases = aliases
        self._log = log

    async def rename(self, txn: TransactionBuilder, asset: Asset, name: str) -> Asset:
        """Add a rename to a transaction that has read the asset. Call `finish` before and after the transaction.

        Raises:
            AlreadyExists: another asset has that name.
        """
        keys = self._keys
        await txn.require_absent(keys.asset_name(name), lambda _: AlreadyExists(f"an asset is called {name!r}"))
        txn.registry_changes.append(AssetRename(asset, None if RETIRED.search(name) else name))
        renamed = msgspec.structs.replace(asset, name=name, revision=0)
        txn.delete(keys.asset_name(asset.name))
        txn.put(keys.name_release(asset.name), b"%d" % now_ms())
        self._aliases.write_stamp(txn, f"{asset.name}@{LATEST}", None)
        txn.put(keys.asset_name(name), b"%d" % asset.id)
        txn.put(keys.asset(asset.id), encode(renamed))
        if await txn.get(keys.renaming(asset.id)) is not None:
            raise AlreadyExists(f"{asset.name!r} is still being renamed by another client")
        await self._step(txn, renamed, _Progress(asset.name))
        return renamed

    async def finish(self) -> None:
        """Finish all renames that are under way, or that dead processes left incomplete."""
        for item in await self._db.read_prefix(self._keys.renamings, await self._db.revision()):
            identity = trailing_id(item.key)

            async def build(txn: TransactionBuilder, identity: int = identity) -> bool:
                marker, stored = await txn.get(self._keys.renaming(identity)), await txn.get(self._keys.asset(identity))
                if marker is None or stored is None:
                    return False
                asset = msgspec.msgpack.decode(stored.value, type=Asset)
                await self._step(txn, asset, msgspec.msgpack.decode(marker.value, type=_Progress))
                return True

            while await self._db.transact("rename asset", build, prefetch=[item.key, self._keys.asset(identity)]):
                pass

    async def _step(self, txn: TransactionBuilder, asset: Asset, progress: _Progress) -> None:
        """Rename the next aliases and versions, and write or remove the marker."""
        retired = RETIRED.search(asset.name) is not None
        aliases = list((await self._aliases.aliases_of(asset.id, progress.old_name, txn.revision)).items())
        # Writing its key would not remove an alias that only a pin has, so the rename would never end.
        await txn.prefetch(self._keys.alias(f"{progress.old_name}@{word}") for word, _ in aliases)
        aliases = [pair for pair in aliases if txn.cached(self._keys.alias(f"{progress.old_name}@{pair[0]}"))]
        for word, _ in aliases[:ALIASES_PER_STEP]:
            new_alias = None if retired else f"{asset.name}@{word}"
            await self._aliases.write_rename(txn, asset.id, f"{progress.old_name}@{word}", new_alias)
        # A version can be purged only once its aliases are gone.
        done = False
        if not (retired and aliases):
            prefix = self._keys.version_list(asset.id)
            first = successor(progress.after) if progress.after else prefix
            count = VERSIONS_PER_STEP if aliases or txn.registry_changes else 2 * VERSIONS_PER_STEP
            pages = self._db.scan(first, prefix_end(prefix), txn.revision, page=count)
            listed = await anext(pages, None)
            if page := await self._fit(txn, listed or []):
                await self._rename_versions(txn, asset, [int(item.value) for item in page], purge=retired)
                progress = msgspec.structs.replace(progress, after=page[-1].key)
            done = len(aliases) <= ALIASES_PER_STEP and (not page or int(page[-1].value) == asset.last_id)
        if done and (not retired or await self._log.write_deletion(txn, asset.id)):
            txn.delete(self._keys.renaming(asset.id))
        else:
            txn.put(self._keys.renaming(asset.id), encode(progress))

    async def _fit(self, txn: TransactionBuilder, entries: list[KeyValue]) -> list[KeyValue]:
        """Read the versions of some entries of a version list, and return the first entries that fit a step."""
        keys = [self._keys.object(int(entry.value)) for entry in entries]
        await txn.prefetch(keys)
        totals = list(accumulate(len(item.value) if item else 0 for item in map(txn.cached, keys)))
        return entries[: max(bisect_right(totals, STEP_BYTES_MAX), 1)]

    async def _rename_versions(self, txn: TransactionBuilder, asset: Asset, ids: list[int], *, purge: bool) -> None:
        versions = [await self._assets.read_artifact(txn, identity) for identity in ids]
        ending = [each.id for each in versions if purge and each.state != PURGED]
        references = await self._assets.references_of_all(txn, ending)
        for before in versions:
            name = f"{asset.name}@{before.version}"
            if before.id not in references:
                await self._assets.rewrite(txn, before, name=name)
            elif references[before.id]:
                await self._assets.rewrite(txn, before, name=name, state=ARCHIVED)
            else:
                await self._assets.write_purge(txn, before, PURGED_WITH_MODEL, name=name)
