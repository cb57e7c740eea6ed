"""Reads a person's groups, name and address from the claims of an OpenID provider.

A missing groups claim is not an empty list of groups, and neither is a claim that cannot be read. Only the empty list
says that a person belongs nowhere, so only it may end tokens for good.
"""

from __future__ import annotations

from typing import Any, TypeAlias

from replica.client.errors import PermissionDenied, Unavailable
from replica.kv.auth.records import ADDRESS_CHARACTERS_MAX, EXTERNAL_NAME_CHARACTERS_MAX

Claims: TypeAlias = dict[str, Any]


class UserinfoDenied(Unavailable):
    """The provider answered a request for userinfo with status 401 or 403."""


def merge_userinfo(claims: Claims, userinfo: Claims) -> Claims:
    """Return an ID token's claims, with those of userinfo that it lacks."""
    return userinfo | {name: value for name, value in claims.items() if value is not None}


def read_groups(claims: Claims, claim: str, field: str) -> list[str] | None:
    """Return the groups, or None without the claim. Raises `PermissionDenied` if they exist and cannot be read.

    Providers give a list or a single group, and each group as text or as an object with the ``field``. Some give one
    object that has a member for each group, as in ``{"vision": {...}}``.
    """
    if claims.get(claim) is None:
        _refuse_overage(claims, claim)
        return None
    value = _verified_claim(claims, claim)
    if value is None:
        return []
    if isinstance(value, dict) and all(isinstance(member, dict) for member in value.values()):
        return list(value)
    entries = value if isinstance(value, list) else [value]
    names = (entry.get(field) if isinstance(entry, dict) else entry for entry in entries)
    groups = [str(name) for name in names if type(name) in (str, int)]
    if entries and not groups:
        fields = sorted({name for entry in entries if isinstance(entry, dict) for name in entry})
        advice = f"set security.oidc.groups_field to one of {fields}" if fields else "check security.oidc.groups_claim"
        raise PermissionDenied(
            f"the claim {claim!r} holds neither names of groups nor objects with the field {field!r}. Nothing was "
            f"changed: an administrator must {advice[:300]}"
        )
    return groups


def _refuse_overage(claims: Claims, claim: str) -> None:
    distributed = claims.get("_claim_names")
    if isinstance(distributed, dict) and claim in distributed:
        raise PermissionDenied(
            f"the provider left the claim {claim!r} out of the ID token, as it does for too many groups. Nothing was "
            "changed: ask its administrator to send only this application's groups"
        )


def read_name(claims: Claims, claim: str) -> str:
    """Return a readable name. It identifies no user, but an unverified address could mislead readers of audit logs."""
    for candidate in (claim, "preferred_username", "sub"):
        name = _verified_claim(claims, candidate)
        if isinstance(name, str) and name and name.isprintable():
            return name[:EXTERNAL_NAME_CHARACTERS_MAX]
    return "user"


def read_address(claims: Claims) -> str:
    """Return the verified e-mail address in lowercase, or an empty string."""
    return _to_address(_verified_claim(claims, "email"))


def read_unverified_address(claims: Claims) -> str:
    """Like `read_address`, for one that the provider marks as unverified. It may deny rights, but never give any."""
    return "" if read_address(claims) else _to_address(claims.get("email"))


def _to_address(address: object) -> str:
    if isinstance(address, str) and "@" in address and address.isprintable():
        return address.lower()[:ADDRESS_CHARACTERS_MAX]
    return ""


def _verified_claim(claims: Claims, claim: str) -> Any:
    """Return a claim, or None for an address that the provider marks as unverified. Many providers mark none."""
    if claim == "email" and claims.get("email_verified") in (False, "false"):
        return None
    return claims.get(claim)
