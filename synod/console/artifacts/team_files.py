"""The file API's calls on all files of a team, for an administrator who does not reach the artifact root."""

from __future__ import annotations

import asyncio

from starlette.requests import Request

from replica.access.teams import is_team_name, team_prefix
from replica.client.errors import PermissionDenied
from replica.kv.auth.records import ALL_KEYS
from replica.kv.operations import prefix_end
from synod.console.auth.rights import request_rights
from synod.metadata.backend import Backend
from synod.metadata.maintenance.teams.files import DirectFiles
from synod.metadata.maintenance.teams.removal import unfinished_removals
from synod.metadata.model.errors import InvalidValue


async def measure_team(root: str, _backend: Backend, request: Request, _path: str) -> object:
    """Return the number and size of a team's files, or their groups, to a caller who may read its store."""
    team, rights = _named_team(request), await request_rights()
    first = team_prefix(team).encode()
    if not rights.readable.covers(first, prefix_end(first)):
        raise PermissionDenied(f"{rights.subject} may not read the store of the team '{team}'")
    files, params = DirectFiles(root, team_prefix(team)), request.query_params
    if params.get("list") == "groups":
        return {"groups": await asyncio.to_thread(files.list_groups, params.get("store", ""))}
    return (await asyncio.to_thread(files.measure))._asdict()


async def remove_team_files(root: str, backend: Backend, request: Request, _path: str) -> None:
    """Delete the files of a team whose removal has begun."""
    team, rights = _named_team(request), await request_rights()
    if not (rights.admin and rights.writable == ALL_KEYS):
        raise PermissionDenied(f"{rights.subject} is no administrator of all keys, and may not remove a team's files")
    files = DirectFiles(root, team_prefix(team))
    if team in await unfinished_removals(backend.db.store):
        await asyncio.to_thread(files.remove)
    elif (await asyncio.to_thread(files.measure)).files:
        raise InvalidValue(f"the team '{team}' keeps its files: run `synod team remove {team}`")


def _named_team(request: Request) -> str:
    team = request.query_params.get("team", "")
    if not is_team_name(team):
        raise InvalidValue(f"{team!r} is not the name of a team")
    return team
