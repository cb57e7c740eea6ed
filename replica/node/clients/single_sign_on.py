"""`Admin.LoginOidc`: exchanges an OpenID Connect ID token for a login (`replica.kv.auth.external_users`)."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, TypeVar

from replica.access.passwords import hash_token
from replica.access.teams import maintainer_role, team_of_role, team_roles
from replica.client.errors import (
    AuthChangeFailed,
    InvalidArgument,
    PermissionDenied,
    SynodError,
    Unauthenticated,
    Unavailable,
    Unsupported,
)
from replica.kv import operations as kv
from replica.kv.auth.external_users import find_user, signing_in
from replica.kv.auth.people import restriction_of
from replica.kv.auth.records import SYSTEM_PRINCIPAL, Person
from replica.kv.auth.state import AuthState
from replica.kv.batches import MalformedOperation, check_operation
from replica.kv.features import LEVEL_5, LEVEL_6
from replica.node.config.fields import OidcConfig
from replica.node.config.group_rules import GroupRule
from replica.node.peers.features import FeatureGate
from replica.rpc import RpcError, Status
from replica.wire import typed as wire

from .access_control import AccessControl
from .oidc_claims import (
    Claims,
    UserinfoDenied,
    merge_userinfo,
    read_address,
    read_groups,
    read_name,
    read_unverified_address,
)

T = TypeVar("T")

ID_TOKEN_CHARACTERS_MAX: Final = 100_000

WAITING_MAX: Final = 64
"""Sign-ins that wait for their verification or for userinfo. Anonymous clients can send them."""

USERINFO_THREADS_MAX: Final = 16
"""Each sign-in may ask for userinfo, and must not wait for the answers of the others."""

_STATUSES: Final[dict[type[SynodError], Status]] = {
    InvalidArgument: Status.INVALID_ARGUMENT,
    PermissionDenied: Status.PERMISSION_DENIED,
    Unauthenticated: Status.UNAUTHENTICATED,
    Unsupported: Status.FAILED_PRECONDITION,
}


class SingleSignOn:
    """The sign-ins at one replica. Nothing else in the replica contacts the provider."""

    def __init__(self, config: OidcConfig, access: AccessControl, features: FeatureGate) -> None:
        self._config = config
        self._access = access
        self._features = features
        self._rules = [GroupRule(text) for text in config.groups]
        self._waiting = 0
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="oidc")  # a slow provider must hold up no other work
        self._userinfo_threads = ThreadPoolExecutor(USERINFO_THREADS_MAX, thread_name_prefix="userinfo")
        if config.issuer:
            from .id_tokens import IdTokenVerifier

            self._verifier = IdTokenVerifier(config)

    def close(self) -> None:
        """Stop the threads."""
        for threads in (self._thread, self._userinfo_threads):
            threads.shutdown(wait=False, cancel_futures=True)

    async def login(self, request: wire.LoginOidcRequest, caller: str) -> None:
        """Register the request's login token. ``caller`` names the client in the audit log. Raises `RpcError`."""
        try:
            await self._require_support()
            await self._sign_in(request)
        except SynodError as error:
            self._access.audit_log.record_denial(caller, "LoginOidc", error.reason)
            raise RpcError(_STATUSES.get(type(error), Status.UNAVAILABLE), error.reason) from None

    async def _require_support(self) -> None:
        if not self._config.issuer:
            raise Unsupported("single sign-on is off: set security.oidc.issuer on the replicas")
        if problem := self._features.refusal(LEVEL_5, "single sign-on"):
            raise Unsupported(problem)
        if not self._access.required:
            await self._access.catch_up()
        if not (self._access.required and self._access.replicated):
            raise Unsupported("single sign-on needs a cluster with users: run `synod auth enable`")

    async def _sign_in(self, request: wire.LoginOidcRequest) -> None:
        config = self._config
        _check_request(request)
        claims = await self._ask_provider(self._thread, self._verifier.verify, request.id_token, request.nonce)
        searched, userinfo = "the ID token", None
        if claims.get(config.groups_claim) is None and request.access_token:
            fetch = self._verifier.fetch_userinfo
            try:
                userinfo = await self._ask_provider(self._userinfo_threads, fetch, claims, request.access_token)
            except UserinfoDenied:
                if not await self._denial_suspends(claims["sub"]):
                    raise
                searched = "the ID token, and denied access to userinfo"
            if userinfo is not None:
                claims, searched = merge_userinfo(claims, userinfo), "the ID token or in userinfo"
        groups = read_groups(claims, config.groups_claim, config.groups_field)
        await self._access.try_catch_up()  # a team may be new
        # The state knows only verified addresses, so the restrictions of an unverified one are applied here.
        claimed = restriction_of(
            Person("", address=read_unverified_address(claims)), self._state.restrictions.records()
        )
        if claimed.blocked:
            groups = []  # a sign-in without roles ends the user's tokens
        operation = self._to_operation(
            request, claims, groups, claimed.removed_roles, from_userinfo=userinfo is not None
        )
        await self._commit(operation)
        if claimed.blocked:
            raise PermissionDenied("an administrator has blocked this person")
        if request.digest not in self._state.logins:
            missing_claim = f"the provider sent no claim {config.groups_claim!r} in {searched}"
            raise PermissionDenied(self._explain_refusal(operation, missing_claim if groups is None else ""))

    async def _denial_suspends(self, subject: str) -> bool:
        """Return True if a denial of userinfo counts as a sign-in without groups.

        Some providers omit an empty claim and never serve userinfo, so the ID token is all that they say. But if this
        user's groups last came from userinfo, the denial is an outage. Below level 6 the tokens would end for good.
        """
        await self._access.try_catch_up()
        known = find_user(self._state, self._config.issuer, subject)
        if known is None or self._features.level < LEVEL_6:
            return False
        return known.name not in self._state.groups_from_userinfo

    async def _ask_provider(self, threads: ThreadPoolExecutor, function: Callable[..., T], *arguments: Any) -> T:
        if self._waiting >= WAITING_MAX:
            raise Unavailable(f"{WAITING_MAX} sign-ins are waiting at this replica: try again")
        self._waiting += 1
        answer = asyncio.wrap_future(threads.submit(function, *arguments))
        answer.add_done_callback(self._release)
        return await asyncio.shield(answer)  # a cancelled call stays in the threads' queue, so it still counts

    def _release(self, answer: asyncio.Future[Any]) -> None:
        self._waiting -= 1
        if not answer.cancelled():
            answer.exception()  # its caller may be gone

    def _to_operation(
        self,
        request: wire.LoginOidcRequest,
        claims: Claims,
        groups: list[str] | None,
        removed_roles: tuple[str, ...],
        *,
        from_userinfo: bool,
    ) -> kv.AddExternalLogin | kv.WithProfile:
        config, now = self._config, time.time()
        sign_in = kv.AddExternalLogin(
            digest=request.digest,
            expires_at=now + min(request.ttl_s, config.roles_ttl_s),
            issuer=config.issuer,
            subject=claims["sub"],
            name=read_name(claims, config.name_claim),
            roles=tuple(role for role in self._roles_of(groups or []) if role not in removed_roles),
            roles_expire_at=now + config.roles_ttl_s,
            token_id=hash_token(request.id_token.rpartition(".")[0])[:16],  # a signature has several valid forms
            issued_at=float(claims["iat"]),
            now=now,
        )
        try:
            check_operation(sign_in)
        except (MalformedOperation, UnicodeEncodeError) as error:
            raise Unauthenticated(f"the ID token's claims cannot be recorded: {error}") from None
        if self._features.level < LEVEL_6:
            return sign_in
        return kv.WithProfile(
            sign_in, read_address(claims), has_groups_claim=groups is not None, from_userinfo=from_userinfo
        )

    def _roles_of(self, groups: list[str]) -> tuple[str, ...]:
        """People may be able to name groups, so a wildcard gives no role that is only named like a team's."""
        state = self._state
        roles: set[str] = set()
        for rule in self._rules:
            named = (role for group in groups for role in rule.roles_of(group))
            roles.update(role for role in named if not rule.has_wildcard or _is_team_role(state, role))
        return tuple(sorted(roles))

    async def _commit(self, operation: kv.AddExternalLogin | kv.WithProfile) -> None:
        """Apply a sign-in. One that admits no person may still change the state, so that is read afterwards."""
        assert self._access.cluster is not None
        try:
            await self._access.cluster.apply(kv.OnBehalf(SYSTEM_PRINCIPAL, operation))
        except AuthChangeFailed as error:
            if error.code == kv.AuthFailure.TOKEN_REVOKED:
                raise Unauthenticated(f"{error.reason}: sign in again") from None
            if error.code != kv.AuthFailure.ROLE_NOT_GRANTED:
                raise PermissionDenied(error.reason) from None

    def _explain_refusal(self, request: kv.AddExternalLogin | kv.WithProfile, missing_claim: str) -> str:
        """Return why a sign-in got no login, and what became of the person's tokens."""
        state, sign_in = self._state, request.operation if isinstance(request, kv.WithProfile) else request
        known = find_user(state, sign_in.issuer, sign_in.subject)
        restriction = restriction_of(signing_in(state, request, known), state.restrictions.records())
        if restriction.blocked:
            return "an administrator has blocked this person"
        if missing_claim and known is None:
            return f"{missing_claim}: ask an administrator"
        if missing_claim and isinstance(request, kv.WithProfile):
            return (
                f"{missing_claim}. The roles and tokens of {sign_in.name} are suspended until a sign-in with groups: "
                "try again later, or ask an administrator"
            )
        if missing_claim:
            return f"{missing_claim}. The tokens of {sign_in.name} have ended; feature level 6 would only suspend them"
        if removed := sorted(set(restriction.removed_roles).intersection(sign_in.roles)):
            return f"an administrator has removed {', '.join(removed)} from {sign_in.name}, who has no other role"
        return (
            f"{sign_in.name} is in no group that security.oidc.groups maps to an existing team or role (by the claim "
            f"{self._config.groups_claim!r}): ask an administrator"
        )

    @property
    def _state(self) -> AuthState:
        assert self._access.state is not None  # `_require_support` has checked it
        return self._access.state


def _check_request(request: wire.LoginOidcRequest) -> None:
    if not (request.nonce and request.ttl_s > 0 and re.fullmatch("[0-9a-f]{64}", request.digest)):
        raise InvalidArgument("a sign-in needs a nonce, and the login token's digest and lifetime")
    if max(len(request.id_token), len(request.access_token)) > ID_TOKEN_CHARACTERS_MAX:
        raise Unauthenticated(f"the ID token or the access token has more than {ID_TOKEN_CHARACTERS_MAX} characters")
    if not (request.access_token.isascii() and request.access_token.isprintable()):  # it goes into a header
        raise InvalidArgument("an access token is printable ASCII text")


def _is_team_role(state: AuthState, role: str) -> bool:
    team = role.rpartition("-")[0]
    if role == maintainer_role(team) and role not in state.explicit_roles:
        return False
    return any(team_of_role(state.roles[name]) for name in team_roles(team) if name in state.roles)
