"""The removal of a team. Every step is idempotent, so an interrupted removal is finished by repeating it.

A tombstone outside the team's keys is written first and last. Until it is finished, and the history before it is
compacted, it keeps the name from being used again: the roles of a new team could read earlier revisions. Compaction
takes every team's history, so it is the administrator's choice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final, NamedTuple

from replica.access.teams import team_keys, team_prefix
from replica.client import AsyncStore
from replica.client.artifact_roots import RootRecord
from replica.client.errors import Compacted, QuotaExceeded, Unsupported
from replica.client.ranges import successor
from replica.kv.operations import Put, ReclaimingTransaction, Result
from synod.metadata.maintenance.teams.files import DirectFiles, FileUsage, ServedFiles, locate_files
from synod.metadata.maintenance.teams.grants import Grants, find_grants, revoke_grants
from synod.metadata.maintenance.teams.usage import owned_prefixes, scan_keys
from synod.metadata.model.errors import NotFound, WrongState
from synod.metadata.storage.artifact_root import RootLocator
from synod.metadata.storage.database import Database
from synod.metadata.storage.discovery import find_prefixes
from synod.metadata.storage.file_paths import parse_path, to_location
from synod.metadata.storage.identity import StoreIdentity
from synod.metadata.storage.keys import Keys

TOMBSTONES: Final = ".synod-removed-teams/"
_BEGUN: Final = b"begun"
_FINISHED: Final = b"finished"


class NameNotFree(WrongState):
    """A new team could read what a removed team of its name has left."""

    advice = "no team was added"


class RemovalPlan(NamedTuple):
    """What a team has."""

    team: str
    grants: Grants
    keys: int
    files: dict[DirectFiles | ServedFiles, FileUsage]
    unknown: list[str]
    """The directories among those files that a team of this name in another cluster may need."""
    other_stores: list[str]
    """The prefixes of further metadata stores among its keys. Their files are in other directories, and remain."""


async def plan_removal(store: AsyncStore, team: str, roots: Sequence[str] = ()) -> RemovalPlan:
    """Read what a team has. Raises `NotFound`, and `ContentError` or `OSError` if its files cannot be reached."""
    grants = await _read_grants(store, team)
    keys = await _count_keys(store, team)
    files = {each: await asyncio.to_thread(each.measure) for each in await locate_files(store, team, roots)}
    has_files = any(usage.files for usage in files.values())
    tombstone = await store.get(TOMBSTONES + team)
    if not (grants.roles or keys or has_files or tombstone):
        raise NotFound(f"there is no team '{team}'")
    unknown = []
    if tombstone is None or tombstone.value != _BEGUN:  # else they were confirmed, and their records may be gone
        unknown = await _find_unknown(store, team, list(files))
    stores = await find_prefixes(store, within=team_keys(team).encode())
    return RemovalPlan(team, grants, keys, files, unknown, [each for each in stores if each != team_prefix(team)])


async def _find_unknown(store: AsyncStore, team: str, places: Sequence[DirectFiles | ServedFiles]) -> list[str]:
    """Return the directories that neither have the id of the team's store nor are recorded in it.

    That includes the directory of the claims, if a copy of the store has made one.
    """
    db = Database(store, prefix=team_prefix(team))
    identity = StoreIdentity(db)
    store_id = await identity.peek()
    listings = {place.root: await asyncio.to_thread(place.list_groups, store_id) for place in places}
    recorded = set[bytes]()
    if store_id == identity.original:  # a restored copy has inherited the records of the original's files
        async for page in scan_keys(store, [db.keys.registrations, db.keys.releases], keys_only=True):
            recorded.update(db.keys.file_group(item.key) for item in page)
    unknown = []
    for root, directories in listings.items():
        for directory in directories:
            path = parse_path(f"/{directory}")
            if path is None or path.group not in recorded:
                unknown.append(root + directory)
    return unknown


async def remove_team(store: AsyncStore, plan: RemovalPlan) -> int:
    """Delete a team, with what it has gained since the plan. Returns the revision from which history lacks it."""
    team, prefix = plan.team, team_prefix(plan.team)
    await _put_tombstone(store, team, _BEGUN)
    await revoke_grants(store.auth, await _read_grants(store, team))
    await store.delete(Keys(prefix).layout)  # fences open clients, and hides the rest from backups and gc
    await _delete_keys(store, team)
    for files in plan.files:
        await asyncio.to_thread(files.remove)
    await _delete_keys(store, team)  # a console that serves only this store initializes it when it is called
    locator = RootLocator(store, prefix)
    if await locator.recorded():
        await locator.record(RootRecord())
    for quota in await _find_quotas(store, team):
        await store.remove_quota(quota)
    return await _put_tombstone(store, team, _FINISHED)


async def _put_tombstone(store: AsyncStore, team: str, state: bytes) -> int:
    """Write the state of a removal, even if the whole store's quota is full. Returns the revision."""
    put = Put((TOMBSTONES + team).encode(), state)
    try:
        result: Result = await store.execute(put)
    except QuotaExceeded:
        result = await store.execute(ReclaimingTransaction((), (put,), (), is_permanent=True))
    return result.revision


async def _find_quotas(store: AsyncStore, team: str) -> list[bytes]:
    """Return the prefixes among a team's keys that have a quota."""
    try:
        quotas = await store.quotas()
    except Unsupported:  # by the last release
        return []
    return [quota.prefix for quota in quotas if quota.prefix.startswith(team_keys(team).encode())]


async def unfinished_removals(store: AsyncStore) -> list[str]:
    """Return the teams whose removal has begun and not finished."""
    items = store.range(TOMBSTONES)
    return [item.key.decode().removeprefix(TOMBSTONES) async for item in items if item.value == _BEGUN]


async def release_names(store: AsyncStore, teams: Sequence[str], record: RootRecord | None) -> None:
    """Delete the tombstones of teams that are about to be added, with the artifact root ``record`` if it is given.

    Raises `NameNotFree`, and as `plan_removal`.
    """
    revisions = {}
    for team in teams:
        tombstone = await store.get(TOMBSTONES + team)
        if tombstone is None:
            continue
        if tombstone.value != _FINISHED or await _count_keys(store, team):
            raise NameNotFree(f"the team '{team}' is only partly removed: run `synod team remove {team}` again")
        await _require_no_files(store, team, record)
        await _require_compacted(store, team, tombstone.mod_revision)
        revisions[tombstone.key] = tombstone.mod_revision
    for key, revision in revisions.items():
        await store.delete(key, if_revision=revision)


async def _require_no_files(store: AsyncStore, team: str, record: RootRecord | None) -> None:
    """An upload may have ended after the removal, or the new root may be an earlier one."""
    for files in await locate_files(store, team, record=record):
        if (await asyncio.to_thread(files.measure)).files:
            raise NameNotFree(
                f"the removed team '{team}' has files in {files.root}: run `synod team remove {team}` again, if "
                f"necessary with --artifacts {to_location(files.root)}"
            )


async def _require_compacted(store: AsyncStore, team: str, revision: int) -> None:
    try:
        await store.get(TOMBSTONES + team, revision=revision - 1)
    except Compacted:
        return
    raise NameNotFree(
        f"a new team '{team}' could read the history of the removed one. Wait until that is compacted (see `synod "
        f"retention`), or run `synod compact {revision}`, which discards the earlier revisions of all keys"
    )


async def _read_grants(store: AsyncStore, team: str) -> Grants:
    return find_grants(team, await store.auth.describe(), await store.auth.file_tokens())


async def _count_keys(store: AsyncStore, team: str) -> int:
    return sum([len(page) async for page in scan_keys(store, owned_prefixes(team), keys_only=True)])


async def _delete_keys(store: AsyncStore, team: str) -> None:
    async for page in scan_keys(store, owned_prefixes(team), keys_only=True):
        await store.delete_range(first=page[0].key, last=successor(page[-1].key))
