"""The roles and tokens that give access to a team, and would give it to the next team of that name."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from replica.access.teams import maintainer_role, team_roles
from replica.client.auth import ALL_KEYS, AsyncAuth, AuthRecords, KeyRanges, Permission, Token
from replica.kv.operations import prefix_end
from synod.metadata.maintenance.teams.usage import owned_prefixes


class Grants(msgspec.Struct, kw_only=True):
    """What the removal of a team changes in access control."""

    roles: list[str] = []
    members: list[str] = []
    permissions: list[tuple[str, Permission]] = []
    """Those of other roles that lie within the team's keys."""
    revoked_tokens: list[Token] = []
    narrowed_tokens: list[Token] = []
    """Without the team's prefixes."""
    remaining: list[str] = []
    """The roles and tokens that keep access to the team's keys, other than those with access to all keys."""


def find_grants(team: str, records: AuthRecords, file_tokens: Sequence[Token]) -> Grants:
    """Decide what to revoke."""
    grants, prefixes = Grants(), owned_prefixes(team)
    owned = _ranges_of(prefixes)
    for role in records.roles:
        inside = [each for each in role.permissions if owned.covers(*each.interval)]
        if inside and role.name in {*team_roles(team), maintainer_role(team)}:
            grants.roles.append(role.name)
            continue
        grants.permissions += [(role.name, each) for each in inside]
        wider = KeyRanges.union(each.interval for each in role.permissions if each not in inside)
        if wider != ALL_KEYS and wider.intersection(owned).bounds:
            grants.remaining.append(f"role {role.name}")
    grants.members = [user.name for user in records.users if {*user.roles} & {*grants.roles}]
    replicated = {token.digest for token in records.tokens}.union(records.revoked)
    for token in (*records.tokens, *(each for each in file_tokens if each.digest not in replicated)):
        kept = tuple(prefix for prefix in token.prefixes if not prefix.startswith(prefixes))
        if token.prefixes and not kept:
            grants.revoked_tokens.append(token)
            continue
        if token.user:  # it has at most its user's rights
            continue
        if token.digest not in replicated:
            kept = token.prefixes
        elif kept != token.prefixes:
            grants.narrowed_tokens.append(replace(token, prefixes=kept))
        if _ranges_of(kept).intersection(owned).bounds:
            grants.remaining.append(f"token {token.name}")
    return grants


async def revoke_grants(auth: AsyncAuth, grants: Grants) -> None:
    """Apply the changes."""
    for role in grants.roles:
        await auth.delete_role(role)
    for role, permission in grants.permissions:
        if permission.end:
            await auth.revoke_permission(role, first=permission.key, last=permission.end)
        else:
            await auth.revoke_permission(role, permission.key)
    for token in grants.revoked_tokens:
        await auth.revoke_digest(token.digest)
    for token in grants.narrowed_tokens:
        await auth.import_token(token)


def _ranges_of(prefixes: Sequence[bytes]) -> KeyRanges:
    return KeyRanges.union((prefix, prefix_end(prefix)) for prefix in prefixes)
