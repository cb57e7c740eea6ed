"""The files that a store may share with its original or its copies, for changes outside `FileCollector`."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from typing import Any

from synod.metadata.backend import Backend
from synod.metadata.objects.adoptions import Adoptions
from synod.metadata.storage.claims import Claim, ClaimReader
from synod.metadata.storage.file_storage import StoredDirectory


class SharedFiles:
    """What one operation must leave alone in a root, which is given as `FilePath.root`.

    Args:
        ignored: the ids of copies that are gone.
        adopted: the stores whose files count as this store's; by default those that it has adopted.
    """

    def __init__(
        self,
        backend: Backend,
        root: str,
        storage_options: Mapping[str, Any] | None = None,
        *,
        ignored: Collection[str] = (),
        adopted: Collection[str] | None = None,
    ) -> None:
        self._backend, self._identity = backend, backend.files.identity
        self._root, self._options, self._adopted = root, storage_options, adopted
        self._reader = ClaimReader(self._identity, storage_options, ignored)

    async def read_claims(self) -> list[Claim]:
        """Return the claims of other copies. Until a copy adopts its original, its own stand for what that needs."""
        await self._identity.read()
        claims = await asyncio.to_thread(self._reader.read, self._root)
        own = self._reader.read_own(self._root) or self._unwritten_claims()
        return claims + own if own and not await self._has_adopted_original() else claims

    async def _has_adopted_original(self) -> bool:
        if self._adopted is None:
            self._adopted = await Adoptions(self._backend.db, self._backend.files.identity).read()
        return self._identity.original in self._adopted

    async def explain_inherited(self) -> str:
        """Return which store may write to the directories of this copy's inherited runs; empty if there is none."""
        if not await self._has_adopted_original():
            return self._describe_original()
        return next(map(self._describe, await self.read_claims()), "")

    def _unwritten_claims(self) -> list[Claim]:
        """Return the claim that this store has yet to write, if any. The original needs its files meanwhile too."""
        record = self._backend.claimant.inheritance
        return [Claim(record.store, record.time_ms, 0, "")] if record and self._root in record.roots else []

    async def explain(self, path: str, recorded_ms: int | None = None) -> str:
        """Return which store may need a file at or below a path, and what to do; empty if there is none."""
        if not (claims := await self.read_claims()):
            return ""
        files = await asyncio.to_thread(StoredDirectory(self._root, path, self._options).files, confirm=True)
        covering = (claim for claim in claims for file in files.values() if claim.covers(file.time_ms, recorded_ms))
        return next(map(self._describe, covering), "")

    def _describe_original(self) -> str:
        advice = f"If that is gone, run `synod md gc --adopt {self._identity.original}`"
        return f"the store of which this one is a copy may need it. {advice}"

    def _describe(self, claim: Claim) -> str:
        """Return which store a claim stands for, and what to do if that is gone."""
        if claim.store == self._identity.id:
            return self._describe_original()
        advice = f"If that is gone, run `synod md gc --drop-claim {claim.store}`"
        return f"a copy of this store ({claim.where}) may need it. {advice}"
