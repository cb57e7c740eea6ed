"""What ``synod token`` does to the tokens in a cluster's replicated state. The functions raise `SynodError`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from msgspec.structs import replace

from replica.client import Auth, AuthChangeFailed, InvalidArgument
from replica.kv.auth.records import Token
from replica.kv.operations import AuthFailure
from synod.cli import encoding
from synod.cli.roster import Roster, read_details


def set_token(cluster: Auth, name: str, fields: dict[str, Any], *, adding: bool, roles: Iterable[str] = ()) -> None:
    """Create the token ``name`` with the fields of a file entry, or change these fields of it.

    A new token has the explicit ``roles``. A rotated one has those that its predecessor has now.
    """
    named = [token for token in cluster.describe().tokens if token.name == name]
    if adding and named:
        raise AuthChangeFailed(f"the token {name!r} exists already: use --rotate or --update", AuthFailure.TOKEN_EXISTS)
    if not (adding or named):
        raise AuthChangeFailed(f"the cluster has no token {name!r}", AuthFailure.TOKEN_UNKNOWN)
    for token in filter(_may_be_own, named):
        cluster.import_token(token)  # changes nothing, and is refused for a token that its user has created
    if len(named) > 1 and "sha256" in fields:
        raise AuthChangeFailed(f"{len(named)} tokens are named {name!r}: use --revoke", AuthFailure.TOKEN_EXISTS)
    for previous in named or [Token(name, fields["sha256"])]:
        token = _with_fields(previous, fields)
        if token.digest != previous.digest and token.user == previous.user:
            roles = _explicit_roles(cluster, previous)
        cluster.import_token(token, roles=roles)
        if token.digest != previous.digest:
            cluster.revoke_digest(previous.digest)


def _explicit_roles(cluster: Auth, token: Token) -> list[str]:
    held = {role for user in cluster.describe().users if user.name == token.user for role in user.roles}
    return [role for role in read_details(cluster).token_roles.get(token.digest, ()) if role in held]


def _may_be_own(token: Token) -> bool:
    return bool(token.user) and token.name.startswith(f"{token.user}/")


def _with_fields(token: Token, fields: dict[str, Any]) -> Token:
    if "user" in fields:
        token = replace(token, user=fields["user"], role="read", prefixes=())
    if "role" in fields:
        token = replace(token, user="", role=fields["role"])
    if "prefixes" in fields:
        if token.user:
            raise InvalidArgument(f"the token has the rights of the user {token.user!r}, so --prefix needs --role")
        token = replace(token, prefixes=tuple(prefix.encode() for prefix in fields["prefixes"]))
    if "expires" in fields:
        token = replace(token, expires_at=fields["expires"].timestamp())
    return replace(token, digest=fields.get("sha256", token.digest))


def import_tokens(cluster: Auth, tokens: Iterable[Token]) -> Iterator[dict[str, Any]]:
    """Copy a file's tokens into the cluster, and yield the outcome of each. The cluster's own records prevail."""
    records = cluster.describe()
    skipped = {token.digest: "skipped: it is in the cluster already" for token in records.tokens}
    skipped |= dict.fromkeys(records.revoked, "skipped: it was revoked")
    for token in tokens:
        if token.digest not in skipped:
            cluster.import_token(token)
        yield {"name": token.name, "outcome": skipped.get(token.digest, "imported")}


def list_tokens(cluster: Auth) -> list[dict[str, Any]]:
    """Describe the cluster's tokens, and those that only the answering replica's file has."""
    roster = Roster(cluster)
    records, roles = roster.records, roster.details.token_roles
    imported, revoked = {token.digest for token in records.tokens}, set(records.revoked)
    rows = [describe_token(token, "cluster", roles.get(token.digest, ())) for token in records.tokens] + [
        describe_token(token, "file, revoked" if token.digest in revoked else "file")
        for token in cluster.file_tokens()
        if token.digest not in imported
    ]
    for row in rows:
        if (state := roster.state_of(row.get("user", ""))) != "active":
            row.setdefault("state", state)
    return rows


def describe_token(token: Token, source: str, roles: tuple[str, ...] = ()) -> dict[str, Any]:
    """Return a token's settings for display."""
    settings = encoding.describe_token(token, with_role=_may_be_own(token), roles=roles)
    return {"name": token.name, "source": source} | settings
