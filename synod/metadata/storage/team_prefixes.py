"""Recognizes a prefix that was meant to select a team's metadata store, but would create an empty one."""

from __future__ import annotations

from contextlib import suppress

from replica.access.teams import ROOT_PREFIX, is_team_name, team_prefix
from replica.client import AsyncStore
from replica.client.errors import PermissionDenied, Unsupported
from replica.client.teams import teams_of
from synod.metadata.storage.keys import Keys


def intended_team(prefix: str) -> str:
    """Return the team that a prefix may stand for, or an empty string."""
    name = prefix.removeprefix(ROOT_PREFIX).removesuffix("/").removesuffix("/md")
    return name if prefix != "md/" and is_team_name(name) else ""


async def find_mistake(store: AsyncStore, prefix: str) -> tuple[str, str] | None:
    """For a prefix without a store, return the problem and the advice if it is a team's name or a misspelled team."""
    if not (name := intended_team(prefix)):
        return None
    meant = team_prefix(name)
    with suppress(PermissionDenied, Unsupported):
        if prefix != meant:
            if await has_store(store, meant):
                advice = f'pass --team {name}, --prefix {meant} or prefix="{meant}", or set SYNOD_PREFIX={name}'
                return f"there is no metadata store under {prefix!r}", f"For the team '{name}', {advice}"
        elif (await store.auth.whoami()).rights.admin and (teams := await teams_of(store)) and name not in teams:
            return f"there is no team '{name}'", f"Choose one of {', '.join(teams)}, or run `synod team add {name}`"
    return None


async def has_store(store: AsyncStore, prefix: str) -> bool:
    """Return True if a prefix has a metadata store that the client may read. Creates none."""
    try:
        return await store.get(Keys(prefix).layout) is not None
    except PermissionDenied:
        return False
