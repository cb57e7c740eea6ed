"""The end of the claims of copies that are gone."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from synod.metadata.backend import Backend
from synod.metadata.maintenance.space.collector import Policy
from synod.metadata.maintenance.space.reports import Deletion
from synod.metadata.storage.claims import ClaimDirectory


async def drop_claims(backend: Backend, policy: Policy, roots: Collection[str], report: Deletion) -> None:
    """Remove the claims of `Policy.gone` from roots, if the caller is a maintainer."""
    identity = backend.files.identity
    await identity.read()
    if report.dry_run or not identity.has_original or not await backend.db.pins.is_maintainer():
        return
    for root in roots:
        directory = ClaimDirectory(root, identity.original, policy.storage_options)
        try:
            dropped = await asyncio.to_thread(directory.remove, set(policy.gone) - {identity.id})
        except Exception as error:  # noqa: BLE001 - a file system's driver may raise anything
            report.errors.append(f"the claims in {root} were not dropped: {error}")
        else:
            report.dropped_claims = sorted({*report.dropped_claims, *dropped})
