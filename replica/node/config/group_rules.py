"""The entries of ``security.oidc.groups``, which map an identity provider's groups to roles."""

from __future__ import annotations

from typing import Final

from replica.access.teams import is_team_name, member_roles
from replica.kv.auth.records import ROOT

WILDCARD: Final = "{team}"

_MEMBERSHIPS: Final = {"reader": "read", "writer": "write", "maintainer": "maintain"}


class GroupRule:
    """``GROUP=TEAM:reader``, ``:writer`` or ``:maintainer``; or ``GROUP=ROLE``."""

    def __init__(self, text: str) -> None:
        """Raises `ValueError`."""
        group, _, target = text.rpartition("=")  # the name of an LDAP group has equals signs
        self._group = group.strip()
        self._target, colon, self._membership = target.strip().partition(":")
        if not (self._group and self._target) or (colon and self._membership not in _MEMBERSHIPS):
            raise ValueError(f"{text!r} is neither GROUP=TEAM:{'|'.join(_MEMBERSHIPS)} nor GROUP=ROLE")
        self.has_wildcard = WILDCARD in text
        if self.has_wildcard:
            if not (colon and self._group.count(WILDCARD) == 1 and self._target == WILDCARD):
                raise ValueError(f"{text!r} must have {WILDCARD} once in the group, and as the team")
        elif colon and not is_team_name(self._target):
            raise ValueError(f"{self._target!r} is not a team's name")
        elif not colon and self._target == ROOT:
            raise ValueError(f"{text!r}: single sign-on never grants the role {ROOT}")

    def roles_of(self, group: str) -> tuple[str, ...]:
        """Return the roles that this rule gives to the members of a group."""
        if not self._membership:
            return (self._target,) if group == self._group else ()
        before, wildcard, after = self._group.partition(WILDCARD)
        team = group.removeprefix(before).removesuffix(after) if wildcard else self._target
        if not is_team_name(team) or self._group.replace(WILDCARD, team) != group:
            return ()
        return member_roles(team, _MEMBERSHIPS[self._membership])
