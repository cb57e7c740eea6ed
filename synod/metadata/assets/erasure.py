"""The purge that a user requests. It erases an artifact's content from all its states, and not only the latest.

The saved profiles, diffs and findings of a version hold cells of its data, so they are purged with it. Every purged
artifact keeps its past states, but without their URIs and properties. The reports go first, so an interrupted purge
can be repeated. Repeating a finished one erases the history that a release up to 0.11.0 has left.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final, NamedTuple

import msgspec

from synod.datasets.interfaces import ANNOTATION, is_report
from synod.metadata.assets.versions import AssetStore
from synod.metadata.model import ARCHIVED, DRAFT, PURGED, Artifact
from synod.metadata.model.errors import WrongState, referenced
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.past_states import erase_past_states
from synod.metadata.storage.transaction import TransactionBuilder

CONCURRENCY: Final = 16


class Purged(NamedTuple):
    """An artifact around its purge."""

    before: Artifact
    after: Artifact


class Eraser:
    """Purges the records of artifacts. The caller removes their files."""

    def __init__(self, db: Database, assets: AssetStore) -> None:
        self._db, self._keys, self._assets = db, db.keys, assets
        self.reports: list[Artifact] = []
        """The reports that it has purged, as they were before."""
        self.earlier: list[Artifact] = []
        """The artifact and those of its reports that were purged already. Their files may still be there."""

    async def purge(self, identity: int) -> Purged:
        """Purge an artifact and its reports. Raises `WrongState` and `Referenced` before it changes anything."""
        done: set[int] = set()
        while True:
            build = partial(self._write_unless_reported, identity, done)
            result, revision = await self._db.commit("purge", build, prefetch=[self._keys.object(identity)])
            if isinstance(result, Purged):
                self.earlier += [result.before] if result.before.state == PURGED else []
                return Purged(
                    result.before, msgspec.structs.replace(result.after, revision=result.after.revision or revision)
                )
            for report in result:
                write = partial(self._write_report, report.id)
                before = await self._db.transact("purge", write, prefetch=[self._keys.object(report.id)])
                (self.earlier if before.state == PURGED else self.reports).append(before)
                done.add(report.id)

    async def _write_unless_reported(
        self, identity: int, done: set[int], txn: TransactionBuilder
    ) -> Purged | list[Artifact]:
        """Add the purge to a transaction, or else return the reports that must go first, newest first."""
        before = await self._assets.read_artifact(txn, identity)
        if before.state not in {ARCHIVED, DRAFT, PURGED}:
            raise WrongState(f"{before.label} is {before.state}; archive it first")
        dependants, users, records = await asyncio.gather(
            self._read_dependants(identity, done, txn.revision),
            self._assets.references(txn, identity),
            self._list_past_states(identity, txn.revision),
        )
        # A purged annotation no longer says whether it was a report, and its history may.
        reports = [each for each in dependants if each.type == ANNOTATION and (is_report(each) or each.state == PURGED)]
        going = {each.label for each in reports}
        if by := [each for each in users if each not in going]:
            raise referenced(before.label, by)
        if not reports:
            return Purged(before, await self._write(txn, before, records))
        for begin in range(0, len(reports), CONCURRENCY):
            batch = reports[begin : begin + CONCURRENCY]
            await asyncio.gather(*(self._require_unused(each, before, going, txn.revision) for each in batch))
        return reports

    async def _require_unused(self, report: Artifact, version: Artifact, going: set[str], revision: int) -> None:
        reader = TransactionBuilder(self._db, reading=True, revision=revision)
        if by := [each for each in await self._assets.references(reader, report.id) if each not in going]:
            raise referenced(f"{report.label}, which holds values of {version.label},", by)

    async def _write_report(self, identity: int, txn: TransactionBuilder) -> Artifact:
        before = await self._assets.read_artifact(txn, identity)
        if by := await self._assets.references(txn, identity):
            raise referenced(before.label, by)
        await self._write(txn, before, await self._list_past_states(identity, txn.revision))
        return before

    async def _write(self, txn: TransactionBuilder, before: Artifact, records: list[bytes]) -> Artifact:
        await erase_past_states(txn, before.id, records)
        return before if before.state == PURGED else await self._assets.write_purge(txn, before)

    async def _read_dependants(self, identity: int, done: set[int], revision: int) -> list[Artifact]:
        ids = await self._db.read_ids(self._keys.edges_of(identity, EdgeCode.DEPENDENTS), revision)
        return await self._assets.artifacts(sorted(set(ids) - done, reverse=True), revision)

    async def _list_past_states(self, identity: int, revision: int) -> list[bytes]:
        records = await self._db.read_prefix(self._keys.past_states_of(identity), revision, keys_only=True)
        return [each.key for each in records]
