"""Authenticates a replica's clients against its token file and the replicated auth state (`replica.kv.auth`).

Authentication is required if the replica has a token file or the cluster has enabled it. Otherwise credentials are
ignored, and a client's grant is None. A replica with TLS then serves only its own machine, unless it is configured
to be open (`replica.node.config.exposure`).

A grant reflects the applied state, which may lag. That never lets a revoked client through, because writes are
authorized when they are applied, and linearizable reads after their read barrier. Nor does it turn a valid client
away: the replica catches up with the leader before it rejects a credential.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final, Protocol

from msgspec.structs import replace

from replica.access.passwords import hash_token, new_token, parse_password_token, password_token
from replica.client.errors import SynodError, Unauthenticated, Unavailable
from replica.kv import operations as kv
from replica.kv.auth.records import FULL_RIGHTS, AuthRecords, Principal, Proof, User
from replica.kv.auth.rights import denial, has_full_access
from replica.kv.auth.state import ANONYMOUS, REVOKED, AuthState, decode_principal
from replica.kv.features import LEVEL_3, LEVEL_5
from replica.kv.history import History
from replica.kv.machine import StateMachine
from replica.kv.memory import MemoryStore
from replica.node.availability import Availability, Condition
from replica.node.config.exposure import ALLOW_ANONYMOUS
from replica.node.peers.features import FeatureGate
from replica.rpc.link import SocketAddress
from replica.text.addresses import host_of, is_loopback

from .access import SYSTEM_GRANT, AccessDenied, Credentials, Grant, Tokens, token_names
from .audit import AuditLog
from .password_checks import PasswordChecker

LOGIN_TTL_S: Final = 12 * 3600.0

GRANTS_MAX: Final = 16_384
"""Credentials whose grants are cached."""

CUT_OFF: Final = "this replica is out of contact with its cluster, so it cannot verify the client's rights"

CHANGE_PENDING: Final = "authentication was enabled or disabled, and not all replicas have applied that yet"

WRONG_LOGIN: Final = "the user name or the password is wrong"

OWN_MACHINE_ONLY: Final = (
    "authentication is not enabled, so this replica serves only its own machine: run `synod auth enable` on any "
    f"replica's machine, or start the replicas with {ALLOW_ANONYMOUS} = true"
)

WOULD_LOCK_OUT: Final = (
    "authentication stays enabled, because without it the replicas would refuse your machine: disable it on the "
    f"leader's machine, or first restart the replicas with {ALLOW_ANONYMOUS} = true"
)


class Cluster(Protocol):
    """See `replica.node.cluster.auth_client.AuthClient`."""

    async def catch_up(self) -> None: ...

    async def apply(self, operation: kv.AnyOperation) -> None: ...


class AccessControl:
    """The access control of one replica, for all its APIs. Used on the event loop's thread."""

    def __init__(
        self,
        tokens: Tokens | None,
        features: FeatureGate,
        availability: Availability,
        audit_log: AuditLog,
        wall: Callable[[], float] = time.time,
        *,
        awaits_authentication: bool = False,
    ) -> None:
        self._awaits_authentication = awaits_authentication
        self.tokens = tokens
        self.audit_log = audit_log
        self.passwords = PasswordChecker()
        self.cluster: Cluster | None = None
        self._features = features
        self._availability = availability
        self._wall = wall
        self._grants: dict[tuple[str, str], Grant] = {}
        self.load_state(None)

    def load_state(self, machine: StateMachine | None) -> None:
        """Use this state machine from now on; None if the protocol has no total order."""
        self.state: AuthState | None = None if machine is None else machine.auth
        self._auth = self.state or AuthState(MemoryStore())
        self._history: History | None = None if machine is None else machine.history

    @property
    def enabled(self) -> bool:
        """Whether the cluster has enabled authentication, as of the applied state."""
        return self._auth.enabled

    @property
    def required(self) -> bool:
        """Whether clients must authenticate."""
        return self._auth.enabled or self.tokens is not None

    @property
    def own_machine_only(self) -> bool:
        """Whether the clients of other machines are refused, as of the applied state."""
        return self._awaits_authentication and not self._auth.enabled

    def is_remote(self, peer: str, local: SocketAddress | None) -> bool:
        """Return True if a connection is from another machine, and so is served only while authentication is enabled.

        A connection to one of the machine's own addresses comes from that same address, or from loopback.
        """
        if not self._awaits_authentication:
            return False
        address = peer.partition(":")[2]  # after gRPC's "ipv4:" or "ipv6:"
        return not (is_loopback(address) or (local is not None and host_of(address) == local[0]))

    @property
    def undecidable(self) -> str:
        """Why the replica cannot know whether clients must authenticate: it waits to join. Empty if it knows."""
        return "" if self.required else self._availability.message(Condition.JOINING)

    @property
    def replicated(self) -> bool:
        """Whether commands can name a principal. If not, the accepting replica authorizes them."""
        return self.state is not None and self._features.level >= LEVEL_3

    @property
    def cut_off(self) -> bool:
        """Whether the replica may have missed a revocation for so long that it must end its clients' streams.

        A cluster that has only ever had token files keeps serving stale reads: each replica's own file revokes there.
        """
        return self._auth.changes > 0 and Condition.ISOLATED in self._availability

    @property
    def cut_off_reason(self) -> str:
        """The message for clients while `cut_off`. A paused replica also counts as cut off after a while."""
        return self._availability.reason or CUT_OFF

    # ------------------------------------------------------------------------------------------------- authentication

    def identify(self, token: str, certificate: str = "") -> Grant | None:
        """Authenticate a token, or else a certificate's common name, by the applied state. Raises `AccessDenied`."""
        if not self.required:
            return None
        credential = (token, certificate)
        grant = self._grants.get(credential)
        if grant is None or not self.is_current(grant):
            if not (token or certificate in self._auth.users):
                unknown = f", and its certificate names no user: {certificate!r}" if certificate else ""
                raise AccessDenied(ANONYMOUS + unknown, known=False, reason_code=kv.ReasonCode.ANONYMOUS)
            principal = (
                Principal(Proof.TOKEN, hash_token(token)) if token else Principal(Proof.CERTIFICATE, certificate)
            )
            if len(self._grants) >= GRANTS_MAX:
                self._grants.clear()
            grant = self._grants[credential] = self.grant_of(principal)
        return grant

    def identify_client(self, client: Credentials) -> Grant | None:
        """Like `identify`, and also for a client whose stream a member forwards."""
        if client.remote and not self.required:
            raise AccessDenied(OWN_MACHINE_ONLY, known=False)
        if not client.forwarded:
            return self.identify(client.token, client.certificate)
        if (client.principal is not None) != self.required:
            raise AccessDenied("the request cannot be forwarded: only some replicas require tokens", known=False)
        return None if client.principal is None else self.grant_of(client.principal)

    async def authenticate(self, token: str, certificate: str = "", peer: str = "") -> Grant | None:
        """Like `identify`, but also verify a `password_token`, catch up before a denial, and audit it.

        Raises `AccessDenied`, `LoginShed`, or `Unavailable` if the replica cannot catch up with an unknown credential.
        """
        return await self.authenticate_client(Credentials(token, certificate, peer))

    async def authenticate_client(self, client: Credentials) -> Grant | None:
        """See `authenticate`. A denial becomes `Unavailable` if the forwarding member disagrees about `enabled`."""
        with suppress(AccessDenied):
            return await self._verify(client)
        current = await self.try_catch_up()
        try:
            return await self._verify(client)
        except AccessDenied as denied:
            self.audit_log.record_denial(client.describe(), "Authenticate", str(denied))
            if client.remote and self.undecidable:
                raise Unavailable(self.undecidable) from None
            if not current and self._auth.changes:
                raise Unavailable(f"{denied}, as far as this replica knows: it cannot reach a quorum") from None
            if client.forwarder_auth_enabled not in {None, self.enabled}:
                raise Unavailable(CHANGE_PENDING) from None
            raise

    async def _verify(self, client: Credentials) -> Grant | None:
        if not self.required or (login := parse_password_token(client.token)) is None:
            return self.identify_client(client)
        name, password = login
        with suppress(AccessDenied):  # clients that have only a name and a password can use a token that way
            if (grant := self.identify(password)) is not None and grant.name == name:
                return grant
        user = self._auth.users.get(name) or User(name)
        if not await self.passwords.verify(name, password, user.password_hash, client.host):
            raise AccessDenied(WRONG_LOGIN, known=False)
        grant = self.refresh(self.grant_of(Principal(Proof.PASSWORD, name, user.password_revision)))
        return grant or self.identify_client(client)  # authentication was disabled while the password was hashed

    async def login(self, name: str, password: str, peer: str = "", ttl_s: float = LOGIN_TTL_S) -> str:
        """Verify a password, and return a token that is valid on every replica. Raises `AccessDenied`, `SynodError`."""
        grant = await self.authenticate(password_token(name, password), "", peer)
        if grant is None:
            raise AccessDenied("authentication is not enabled", known=False)
        if grant.digest:
            return password
        assert self.cluster is not None
        token = new_token()
        try:
            await self.cluster.apply(self.on_behalf(grant, kv.AddLogin(hash_token(token), self._wall() + ttl_s)))
        except Unauthenticated:  # the password was changed meanwhile
            raise AccessDenied(WRONG_LOGIN, known=False) from None
        return token

    async def hash_password(self, password: str) -> str:
        """Hash a new password, off the event loop."""
        return await self.passwords.hash(password)

    async def catch_up(self) -> None:
        """Wait until every auth change that has returned anywhere is applied here. Raises `SynodError`."""
        if self.cluster is not None and self.replicated:
            await self.cluster.catch_up()

    async def try_catch_up(self) -> bool:
        """Run `catch_up`, and return whether it succeeded."""
        try:
            await self.catch_up()
        except SynodError:
            return False
        return True

    def grant_of(self, principal: Principal) -> Grant:
        """Return the grant of a principal whose proof was verified. Raises `AccessDenied`."""
        auth, name, expires_at, entry = self._auth, principal.name, None, None
        digest = principal.name if principal.proof is Proof.TOKEN else ""
        token_name = ""
        if digest:
            token = auth.tokens.get(digest)
            if token is None and self.tokens is not None and (entry := self.tokens.find(digest)) is not None:
                token = entry.to_token()
            principal = Principal(Proof.TOKEN, digest, file_token=None if entry is None else token)
            if token is not None:
                name, token_name, expires_at = token.name, token.name, token.expires_at
            elif (login := auth.logins.get(digest)) is not None:
                name, expires_at = login.user, login.expires_at
            elif (own := auth.own_tokens.get(digest)) is not None:
                name, token_name, expires_at = own.user, own.name, auth.expiry_of(digest)
        encoded = principal.encode()
        if isinstance(rights := auth.resolve(encoded), str):
            reason_code = kv.ReasonCode.ANONYMOUS if rights is ANONYMOUS else kv.ReasonCode.OTHER
            raise AccessDenied(rights, known=False, reason_code=reason_code)
        if (external := auth.external_users.get(rights.user)) is not None:
            if external.expires_at <= self._wall():
                message = f"the roles of the user '{rights.user}' have expired: sign in again, and create a new token"
                raise AccessDenied(message, known=False)
            if expires_at is None or external.expires_at < expires_at:
                expires_at = external.expires_at
        grant = Grant(
            name=name,
            role=rights.level,
            expires_at=expires_at,
            digest=digest,
            rights=rights,
            principal=encoded,
            file_entry=entry,
            token=token_name,
        )
        grant.check_expiry(self._wall())
        return grant

    def outlive_login(self, grant: Grant) -> Grant:
        """Bind a login token's grant to the password behind it, unless it has explicit roles. Raises `AccessDenied`."""
        auth = self._auth
        login = auth.logins.get(grant.digest)
        if login is None or login.user in auth.external_users or login.digest in auth.login_roles:
            return grant
        lasting = self.grant_of(Principal(Proof.LOGIN, login.user, login.password_revision))
        return replace(lasting, login=grant.principal)

    def resume_grant(self, principal: bytes, login: bytes) -> Grant | None:
        """Return the grant of a stream that another replica has admitted, or None if that does not hold here."""
        if self.required and (decoded := decode_principal(principal)) is not None:
            with suppress(AccessDenied):
                return self.refresh(replace(self.grant_of(decoded), login=login))
        return None

    def is_current(self, grant: Grant) -> bool:
        """Return True if a grant needs no `refresh`."""
        return (
            self._auth.resolved.get(grant.principal) is grant.rights
            and (grant.expires_at is None or grant.expires_at > self._wall())
            and (grant.file_entry is None or self.tokens is None or self.tokens.find(grant.digest) is grant.file_entry)
            and not (grant.login and self._auth.resolve(grant.login) is REVOKED)
        )

    def refresh(self, grant: Grant | None) -> Grant | None:
        """Return a client's grant as of the applied state. Raises `AccessDenied` if it is no longer authenticated."""
        if grant is SYSTEM_GRANT:
            return grant
        if not self.required:
            return None
        if grant is not None and self.is_current(grant):
            return grant
        if grant is None or (principal := decode_principal(grant.principal)) is None:
            raise AccessDenied(ANONYMOUS, known=False, reason_code=kv.ReasonCode.ANONYMOUS)
        if self.tokens is not None and grant.file_entry is not None and grant.digest not in self._auth.tokens:
            self.tokens.check(grant.file_entry)
        if grant.login and self._auth.resolve(grant.login) is REVOKED:
            raise AccessDenied(REVOKED, known=False)
        return replace(self.grant_of(principal), login=grant.login)

    # -------------------------------------------------------------------------------------------------- authorization

    def check(self, grant: Grant | None, operations: Iterable[Any]) -> None:
        """Authorize operations by the applied state, and audit a denial. Raises `AccessDenied`."""
        try:
            current = self.refresh(grant)
        except AccessDenied as denied:
            self.audit(grant, denied, "Authenticate")
            raise
        if current is not None and (reason := self.denial(current, operations)):
            raise AccessDenied(reason)

    def denial(self, grant: Grant, operations: Iterable[Any], *, leases: bool = True) -> str:
        """Return why a current grant does not allow the operations; empty if it does.

        Without ``leases``, the keys of leases are not checked.
        """
        history = self._history if leases else None
        may_list = False  # this check may visit many leases, so a batch gets one
        for operation in operations:
            if has_full_access(grant.rights, (operation,)) or (may_list and type(operation) is kv.ListLeases):
                continue
            if reason := denial(grant.rights, operation, history, strict_leases=self._auth.strict_leases):
                self.audit_log.record_denial(grant.label, type(operation).__name__, reason, **grant.names)
                return reason
            may_list = may_list or type(operation) is kv.ListLeases
        return ""

    def on_behalf(self, grant: Grant | None, operation: Any) -> Any:
        """Return a gateway's write in the form in which it is authorized as its client's. May raise `AccessDenied`."""
        if grant is None:
            return operation
        if self.replicated:
            return kv.OnBehalf(self._for_all_replicas(grant), operation)
        self.check(grant, (operation,))
        return operation

    def _for_all_replicas(self, grant: Grant) -> bytes:
        """Return a grant's principal. Below level 5 no role is explicit, and `Proof.LOGIN` is sent as the password."""
        if self._features.level >= LEVEL_5 or grant.digest:
            return grant.principal
        principal = decode_principal(grant.principal)
        if principal is None or principal.proof is not Proof.LOGIN:
            return grant.principal
        return Principal(Proof.PASSWORD, principal.name, principal.password_revision).encode()

    def audit(self, grant: Grant | None, denied: AccessDenied, action: str = "Request") -> None:
        """Log a denial."""
        if grant is None:
            self.audit_log.record_denial("anonymous", action, str(denied))
        else:
            self.audit_log.record_denial(grant.label, action, str(denied), **grant.names)

    def describe(self, encoded_principal: bytes) -> tuple[str, dict[str, str]]:
        """Name a command's principal for the audit log, and return its `token_names` too."""
        principal = decode_principal(encoded_principal)
        if principal is None or not principal.name:
            return "the replica" if encoded_principal == SYSTEM_GRANT.principal else "anonymous", {}
        if principal.proof is not Proof.TOKEN:
            return f"user {principal.name}", {}
        if (token := self._auth.tokens.get(principal.name) or principal.file_token) is not None:
            return f"token {token.name}", token_names(token.user, token.name)
        if (own := self._auth.own_tokens.get(principal.name)) is not None:
            return f"token {own.user}/{own.name}", token_names(own.user, own.name)
        login = self._auth.logins.get(principal.name)
        return f"token {principal.name[:12]}" if login is None else f"user {login.user}", {}

    def answer(self, grant: Grant | None, query: kv.ReadOperation) -> kv.AnyResult:
        """Answer an authorized `WhoAmI` or `ListFileTokens`."""
        revision = 0 if self._history is None else self._history.revision
        if isinstance(query, kv.ListFileTokens):
            entries = () if self.tokens is None else self.tokens.grants
            return kv.AuthDescribed(revision, AuthRecords(tokens=tuple(entry.to_token() for entry in entries)))
        level = 0 if self._history is None else self._history.feature_level
        if grant is None:
            return kv.Identity(revision, FULL_RIGHTS, feature_level=level)
        return kv.Identity(
            revision, grant.rights, grant.name, grant.user, required=True, token=grant.token, feature_level=level
        )
