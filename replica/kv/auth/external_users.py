"""The users of an identity provider, whose roles expire unless a sign-in renews them.

The accepting replica has verified the ID token, and has put the time into the operation, so applying it needs neither
the provider nor a clock. Replicas refuse an expired user's tokens by their own clocks, like any expired token. The next
sign-in of any user then removes those roles and tokens from the state, so that no renewal revives them.

From feature level 6, each sign-in sets the user's state, by the first row that applies:

    sign-in                  state      roles                         tokens        expiry
    of a blocked person      blocked    none                          end for good  unchanged
    without a groups claim   suspended  unchanged, and of no effect   are denied    unchanged
    that leaves no role      active     none                          end for good  extended
    any other                active     the groups', less removals    work          extended
"""

from __future__ import annotations

from itertools import chain, count
from typing import Final

from replica.kv import operations as kv
from replica.kv.evaluation import OperationFailed
from replica.kv.operations import AuthFailure

from .people import address_in_name, is_same_person, restriction_of
from .records import EXTERNAL_PREFIX, ROOT, ExternalUser, Person, Profile, Restriction, User, UserState
from .state import AuthState

USED_TOKENS_MAX: Final = 16
"""Sign-ins of one user whose ID tokens have the same time of issue."""


def find_user(state: AuthState, issuer: str, subject: str) -> ExternalUser | None:
    """Return the user that a provider identifies by ``subject``."""
    users = state.external_users.records()
    return next((user for user in users if user.subject == subject and user.issuer == issuer), None)


def renew_user(state: AuthState, request: kv.AddExternalLogin | kv.WithProfile, known: ExternalUser | None) -> str:
    """Create or update a user by a sign-in, and return its name. Raises `OperationFailed`."""
    sign_in = request.operation if isinstance(request, kv.WithProfile) else request
    person = signing_in(state, request, known)
    restriction = restriction_of(person, state.restrictions.records())
    mapped = {role for role in sign_in.roles if role in state.roles and role != ROOT}
    roles = tuple(sorted(mapped.difference(restriction.removed_roles)))
    user_state = _state_after(request, restriction)
    if known is None and (user_state == "blocked" or _is_blocked_by_name(state, person)):
        raise OperationFailed(AuthFailure.BLOCKED, "an administrator has blocked this person")
    if known is None and not (roles and user_state == "active"):
        raise OperationFailed(AuthFailure.ROLE_NOT_GRANTED, "none of the user's groups maps to an existing role")
    used = _used_tokens(sign_in, known)
    name = _unused_name(state, person) if known is None else known.name

    end_users(state, {user.name for user in state.external_users.records() if user.expires_at <= sign_in.now})
    expires_at = sign_in.roles_expire_at
    if known is not None and user_state != "active":
        expires_at = known.expires_at  # only a sign-in with groups extends the roles and tokens
    if user_state == "suspended":
        state.remove_logins_of({name})  # its sessions could not sign out, and must not come back
        roles = tuple(role for role in state.users[name].roles if role not in restriction.removed_roles)
    elif user_state == "blocked" or not roles:
        end_users(state, {name})
        roles = ()
    record = ExternalUser(name, sign_in.issuer, sign_in.subject, expires_at, sign_in.issued_at, used)
    state.external_users.put(name, record)
    state.users.put(name, User(name, roles=roles))
    # Below level 6 none of these holds, so replicas of earlier releases write the same records.
    if isinstance(request, kv.WithProfile) or name in state.profiles or user_state != "active":
        state.profiles.put(name, Profile(person.address, user_state))
    return name


def signing_in(state: AuthState, request: kv.AddExternalLogin | kv.WithProfile, known: ExternalUser | None) -> Person:
    """Return the person of a sign-in, with the name that a new user would like to have."""
    sign_in = request.operation if isinstance(request, kv.WithProfile) else request
    name = EXTERNAL_PREFIX + sign_in.name if known is None else known.name
    if isinstance(request, kv.WithProfile) and request.address:
        address = request.address
    elif known is not None and name in state.profiles:
        address = state.profiles[name].address
    elif isinstance(request, kv.WithProfile):
        address = ""
    else:  # from a replica that has yet to learn of level 6: see `AuthState.person_of`
        address = address_in_name(name)
    return Person(name, sign_in.issuer, sign_in.subject, address)


def _state_after(request: kv.AddExternalLogin | kv.WithProfile, restriction: Restriction) -> UserState:
    if restriction.blocked:
        return "blocked"
    if isinstance(request, kv.WithProfile) and not request.has_groups_claim:
        return "suspended"
    return "active"


def _is_blocked_by_name(state: AuthState, person: Person) -> bool:
    """Return True if a person has no verified address, and is named after one that was blocked while it had no user.

    Such a block knows no subject, as after a user's deletion. Without this, it would have no effect with a provider
    that gives the address only as a name.
    """
    address = "" if person.address else address_in_name(person.name)
    unidentified = Person(address, address=address)
    return any(each.blocked and each.person == unidentified for each in state.restrictions.records())


def _used_tokens(sign_in: kv.AddExternalLogin, known: ExternalUser | None) -> tuple[str, ...]:
    """Refuse a replay, which would undo a sign-out, and an older ID token, which would bring back former groups."""
    if known is None or sign_in.issued_at > known.issued_at:
        return (sign_in.token_id,)
    used = known.used_tokens
    if sign_in.issued_at < known.issued_at or sign_in.token_id in used or len(used) >= USED_TOKENS_MAX:
        raise OperationFailed(AuthFailure.TOKEN_REVOKED, "this ID token, or a later one, was used already")
    return (*used, sign_in.token_id)


def _unused_name(state: AuthState, person: Person) -> str:
    """A deleted user's name is not free while it names another person's restriction, which is lifted by that name."""
    reserved = {each.person.name for each in state.restrictions.records() if not is_same_person(each.person, person)}
    candidates = chain([person.name], (f"{person.name}~{number}" for number in count(2)))
    return next(name for name in candidates if name not in state.users and name not in reserved)


def end_users(state: AuthState, names: set[str]) -> None:
    """Remove these users' roles and tokens. The users stay, so that their names keep their meaning in audit logs."""
    for name in sorted(names):
        if state.users[name].roles:
            state.users.put(name, User(name))
    state.revoke_tokens_of(names)
    state.remove_logins_of(names)
