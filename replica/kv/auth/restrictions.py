"""Applies an administrator's blocks and removals of roles, which no sign-in undoes.

A `Restriction` belongs to a person (`replica.kv.auth.people`), and not to a user, so it outlasts the user's deletion.
Each change here also brings the person's users in line, so that authorization needs to read only a user's own records.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256

import msgspec
from msgspec.structs import replace

from replica.kv.evaluation import OperationFailed
from replica.kv.operations import AuthFailure

from .external_users import end_users
from .people import find_person, is_same_person, restriction_of
from .records import EXTERNAL_PREFIX, Person, Profile, Restriction
from .state import AuthState


def set_blocked(state: AuthState, wanted: str, *, blocked: bool) -> None:
    """Block a person and end its roles and tokens for good, or admit it again. Raises `OperationFailed`."""
    changed = _restrictions_to_change(state, wanted)
    for restriction in changed:
        _save(state, replace(restriction, blocked=blocked))
    _enforce(state, [each.person for each in changed])


def set_roles_removed(state: AuthState, wanted: str, roles: Iterable[str], *, removed: bool) -> None:
    """Keep roles from a person, or let its next sign-in give them again. Raises `OperationFailed`."""
    changed = _restrictions_to_change(state, wanted)
    for restriction in changed:
        before = set(restriction.removed_roles)
        after = before.union(roles) if removed else before.difference(roles)
        _save(state, replace(restriction, removed_roles=tuple(sorted(after))))
    _enforce(state, [each.person for each in changed])


def _restrictions_to_change(state: AuthState, wanted: str) -> list[Restriction]:
    """Return the stored restriction, or an empty one, for everything that is known of a person."""
    if wanted in state.users and not wanted.startswith(EXTERNAL_PREFIX):
        message = f"'{wanted}' is a local user, and this is for single sign-on: delete the user, or revoke its roles"
        raise OperationFailed(AuthFailure.USER_UNKNOWN, message)
    found = find_person(wanted, state.people(), state.restrictions.records())
    if not found:
        raise OperationFailed(
            AuthFailure.USER_UNKNOWN, f"'{wanted}' is neither a user of single sign-on nor an address"
        )
    return [state.restrictions.get(_key_of(person), Restriction(person)) for person in found]


def _key_of(person: Person) -> str:
    return sha256(msgspec.msgpack.encode(person)).hexdigest()[:32]


def _save(state: AuthState, restriction: Restriction) -> None:
    key = _key_of(restriction.person)
    if restriction.blocked or restriction.removed_roles:
        state.restrictions.put(key, restriction)
    else:
        state.restrictions.delete(key)


def _enforce(state: AuthState, changed: list[Person]) -> None:
    """Give the users of these people the state and the roles that the restrictions leave them."""
    newly_blocked = set()
    for person in state.people():
        if not any(is_same_person(person, other) for other in changed):
            continue
        restriction = restriction_of(person, state.restrictions.records())
        user, was_blocked = state.users[person.name], state.state_of(person.name) == "blocked"
        if restriction.blocked != was_blocked:
            state.profiles.put(person.name, Profile(person.address, "blocked" if restriction.blocked else "active"))
        if restriction.blocked and not was_blocked:
            newly_blocked.add(person.name)
        kept = tuple(role for role in user.roles if role not in restriction.removed_roles)
        if kept != user.roles:
            state.users.put(user.name, replace(user, roles=kept))
    end_users(state, newly_blocked)
