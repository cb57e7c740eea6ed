"""The key-value operations, their results and limits, shared by the client, the node and the state machine.

Operations and results are MessagePack arrays that begin with an integer tag (``array_like`` msgspec structs), so any
language can encode them and Python needs one C call per batch. Fields may only be appended, with defaults. This module
depends only on msgspec and `replica.kv.auth.records`.

Keys are non-empty byte strings of at most `KEY_BYTES_MAX`. Ranges are half-open, ``[first, last)``, and an empty
``last`` means the end. Revisions count from 1: each operation that changes something takes the next one, and all
changes of a transaction share it. Keys that begin with ``SYSTEM_PREFIX`` are reserved.
"""

from __future__ import annotations

import operator
import re
from typing import Annotated, Final, Literal, TypeAlias, cast

import msgspec
from msgspec import Meta

from .auth.records import (
    ADDRESS_CHARACTERS_MAX,
    EXTERNAL_NAME_CHARACTERS_MAX,
    AuthRecords,
    ExternalUser,
    Name,
    PasswordHash,
    Permission,
    Person,
    Restriction,
    Rights,
    RoleNames,
    Token,
    TokenDigest,
    TokenPrefixes,
    UnixTime,
    UserState,
)

KEY_BYTES_MAX: Final = 4096
"""A key's limit, in bytes. It is lower until the cluster has feature level 2 (`replica.kv.features`)."""

BOUND_BYTES_MAX: Final = KEY_BYTES_MAX + 1
"""The limit of an end of an interval: the longest key's successor is that key and a zero byte."""

VALUE_BYTES_MAX: Final = 2 << 20
"""A value's limit, in bytes. It is lower until the cluster has feature level 2."""

TRANSACTION_OPERATIONS_MAX: Final = 256
"""Conditions plus operations of both branches in one transaction."""

NESTED_PARTS_MAX: Final = 1024
"""Conditions, writes, reads and nested forks in one `NestedTransaction`."""

COMPARED_KEYS_MAX: Final = 10_000
"""Keys that the state machine compares for one `NestedTransaction`. Every 4 KiB of their values count as a key too."""

BATCH_OPERATIONS_MAX: Final = 1024
"""Operations in one batch."""

BATCH_BYTES_MAX: Final = 2 << 20
"""The encoded size of one batch. A single operation may exceed it, up to `OPERATION_BYTES_MAX`."""

OPERATION_BYTES_MAX: Final = 3 << 20
"""One encoded operation, in bytes."""

DELETE_RANGE_KEYS_MAX: Final = 100_000
"""Keys that one `DeleteRange` may remove; more are refused, so that one operation cannot stall a replica."""

DELETE_IN_PIECES: Final = "nothing was changed, delete it in pieces"
"""The end of the message for a `DeleteRange` that is too large."""

KEYED_RANGE_RECORDS_MAX: Final = 16_384
"""Keys, deleted ones included, that a range may examine under a protocol that orders by key. Such a protocol has no
revision to read at, so its ranges cannot be sliced."""

RANGE_TOO_WIDE: Final = (
    f"under this protocol a request examines at most {KEYED_RANGE_RECORDS_MAX} keys, deleted ones included; "
    "nothing was changed, read a narrower interval or in pages"
)

SESSION_WINDOW: Final = 4096
"""Sequence numbers that a session may have in flight, counted from the first unacknowledged one."""

LEASES_MAX: Final = 100_000
"""Leases that exist at once; more are refused."""

LEASE_KEYS_MAX: Final = 10_000
"""Keys attached to one lease. The limit keeps a revocation from stalling a replica."""

LEASE_TTL_MS_MAX: Final = 10 * 365 * 24 * 3600 * 1000
"""The longest time to live of a lease, in milliseconds."""

HOLD_LEASES: Final = range(0x486F6C64 << 32, 0x486F6C65 << 32)
"""A lease with one of these IDs is a *hold*: it defers automatic compaction. The state machine treats it like any."""

LEASES_LISTED_MAX: Final = 10_000
"""Leases in one result of `ListLeases`."""

QUOTAS_MAX: Final = 1000
"""Quotas that exist at once; more are refused."""

QUOTA_PREFIX_BYTES_MAX: Final = 250
"""The limit of a quota's prefix, in bytes."""

RESULT_BYTES_MAX: Final = 3 << 20
"""Bytes of keys and values in one result. A range stops there and sets ``more``."""

SYSTEM_PREFIX: Final = b"\x00synod/"
"""Keys reserved for the system."""

NO_SPACE_ALARM_KEY: Final = SYSTEM_PREFIX + b"etcd/nospace"
"""Holds the member ids with etcd's manual `NOSPACE` alarm, as a MessagePack list. 0 means all members."""


REVISION_MAX: Final = (1 << 63) - 1
"""The largest revision, lease and session id that an operation may name."""

IMPORT_REVISION_MAX: Final = REVISION_MAX // 4
"""The largest revision that an import may bring or skip to."""

IMPORT_ITEMS_MAX: Final = 512
"""Keys or leases that one import operation adds or removes."""

NUMBER_MAX: Final = (1 << 63) - 1
"""Counters are 64-bit integers, from ``-NUMBER_MAX - 1`` on."""

INTEGER: Final = re.compile(rb"-?[0-9]{1,20}", re.ASCII)
"""The format of a stored counter."""

Key: TypeAlias = Annotated[bytes, Meta(min_length=1, max_length=KEY_BYTES_MAX)]
Bound: TypeAlias = Annotated[bytes, Meta(max_length=BOUND_BYTES_MAX)]
"""An end of an interval; empty is the beginning or the end of all keys."""
Value: TypeAlias = Annotated[bytes, Meta(max_length=VALUE_BYTES_MAX)]
Number: TypeAlias = Annotated[int, Meta(ge=0, le=REVISION_MAX)]
Milliseconds: TypeAlias = Annotated[int, Meta(ge=1, le=LEASE_TTL_MS_MAX)]
Delta: TypeAlias = Annotated[int, Meta(ge=-REVISION_MAX, le=REVISION_MAX)]
# The limits in these annotations are checked where an operation is decoded (in C), not where it is constructed.


class Operation(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Base of the operations."""


class Put(Operation, frozen=True, gc=False, tag=1):
    """Set ``key``. With ``if_revision``, only if its modification revision is that (0: the key must not exist).

    With ``lease``, the key is attached to that lease, which must exist. Without, it is detached from any lease.
    """

    key: Key
    value: Value
    lease: Number = 0
    if_revision: Number | None = None
    previous: bool = False


class Get(Operation, frozen=True, gc=False, tag=2):
    """Read ``key``, at ``revision`` if that is not 0."""

    key: Key
    revision: Number = 0


class Range(Operation, frozen=True, gc=False, tag=3):
    """Read a range of keys in order. ``limit`` 0 means no limit; a truncated result has ``more`` set.

    System keys are skipped unless ``first`` is one. ``changed_since`` selects the keys written after that revision, and
    is fast if the revision is recent.
    """

    first: Bound
    last: Bound
    limit: Number = 0
    reverse: bool = False
    keys_only: bool = False
    count_only: bool = False
    revision: Number = 0
    changed_since: Number = 0


class Delete(Operation, frozen=True, gc=False, tag=4):
    """Remove ``key``, with the same condition as `Put`."""

    key: Key
    if_revision: Number | None = None
    previous: bool = False


class DeleteRange(Operation, frozen=True, gc=False, tag=5):
    """Remove every key in a range, at most `DELETE_RANGE_KEYS_MAX`. System keys are skipped."""

    first: Bound
    last: Bound
    previous: bool = False


class Add(Operation, frozen=True, gc=False, tag=6):
    """Add ``delta`` to the decimal integer stored at ``key`` (absent counts as 0); evaluated where it is applied.

    A stored value that is no integer, and a sum beyond 64 bits, fail with ``not a number``.
    """

    key: Key
    delta: Delta


class Compare(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=1):
    """A condition that compares ``target`` of ``key`` with ``operand`` by ``relation``.

    Targets: ``value`` (bytes), ``version``, ``create``, ``mod`` (integers; 0 for an absent key), ``exists`` (1 or 0).
    Relations: ``=``, ``!=``, ``<``, ``>``. An absent key has no value: comparing it fails, except with ``!=``.
    """

    key: Key
    target: Literal["value", "version", "create", "mod", "exists"]
    relation: Literal["=", "!=", "<", ">"]
    operand: bytes | int

    def __post_init__(self) -> None:
        expected = bytes if self.target == "value" else int
        if self.operand.__class__ is expected:
            return
        if expected is int and hasattr(self.operand, "__index__"):
            msgspec.structs.force_setattr(self, "operand", operator.index(self.operand))
        elif expected is bytes and isinstance(cast("object", self.operand), str):
            msgspec.structs.force_setattr(self, "operand", cast("str", self.operand).encode())
        elif not isinstance(self.operand, expected):
            raise ValueError(f"compare of {self.target!r} needs an operand of type {expected.__name__}")


class Unchanged(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=2):
    """Nothing in ``[first, last)`` was written or deleted after ``revision``: a recorded range has no phantoms.

    Fails with ``compacted`` when ``revision`` is below the compacted one: deletions may have been forgotten.
    """

    first: Bound
    last: Bound
    revision: Number


Condition: TypeAlias = Compare | Unchanged

Simple: TypeAlias = Put | Get | Range | Delete | DeleteRange | Add


class Transaction(Operation, frozen=True, gc=False, tag=7):
    """If all ``conditions`` hold, run ``then``, else ``otherwise``; atomically and at one revision.

    Each operation sees the writes of earlier ones in its branch. If one fails, nothing is changed and the whole
    transaction returns `Failed`.
    """

    conditions: tuple[Condition, ...]
    then: tuple[Simple, ...]
    otherwise: tuple[Simple, ...] = ()

    def __post_init__(self) -> None:
        size = len(self.conditions) + len(self.then) + len(self.otherwise)
        if size > TRANSACTION_OPERATIONS_MAX:
            raise ValueError(f"a transaction has at most {TRANSACTION_OPERATIONS_MAX} parts, this one has {size}")


class ReclaimingTransaction(Transaction, frozen=True, gc=False, tag=75):
    """A transaction that is a step in deleting metadata, and so may use a quota's allowance (`replica.kv.quotas`)."""

    is_permanent: bool = False
    """Its deletion frees space. One that only marks objects gets half the allowance, so that it cannot use it up."""


class CompareAll(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Like `Compare`, for every key in ``[first, last)``, or with ``last`` None for the key ``first``.

    If there is no such key, an absent one is compared, whose value satisfies no relation. System keys count as absent.
    """

    first: Bound
    last: Bound | None
    target: Literal["value", "version", "create", "mod", "exists", "lease"]
    relation: Literal["=", "!=", "<", ">"]
    operand: bytes | int

    def __post_init__(self) -> None:
        if (self.target == "value") != isinstance(self.operand, bytes):
            raise ValueError("a value is compared with bytes, and any other target with an integer")
        if self.last is None and not 0 < len(self.first) <= KEY_BYTES_MAX:
            raise ValueError(f"a key has 1 to {KEY_BYTES_MAX} bytes")

    @property
    def interval(self) -> tuple[bytes, bytes]:
        """The compared keys, as a range."""
        return self.first, self.first + b"\x00" if self.last is None else self.last


class Update(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=26):
    """A put in a `NestedTransaction` that keeps what is None. The key must exist when the transaction begins."""

    key: Key
    value: Value | None
    lease: Number | None

    def to_put(self, found: KeyValue) -> Put:
        """Return the equivalent put, given the key's item."""
        value = found.value if self.value is None else self.value
        return Put(self.key, value, found.lease if self.lease is None else self.lease)


class Fork(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The conditions of one transaction. Unless it is the first, it lies in a branch of the earlier fork ``parent``."""

    parent: Number
    on_success: bool
    conditions: tuple[CompareAll, ...]


class Block(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Consecutive writes in one branch of a fork, and the revisions that its reads need to be readable."""

    fork: Number
    on_success: bool
    writes: tuple[Put | Update | Delete | DeleteRange, ...]
    read_revisions: tuple[int, ...] = ()


class NestedTransaction(Operation, frozen=True, gc=False, tag=19):
    """A transaction of etcd's kind: all comparisons see the state before it, and the chosen blocks then run in order.

    The tree is stored as two lists, so that decoding it cannot depend on a replica's recursion limit. It fails with
    ``condition`` for an `Update` of a missing key. It is ``invalid``, with `ReasonCode.RANGE_TOO_WIDE`, if it compares
    more than `COMPARED_KEYS_MAX` keys, or if its batch keeps values of more than `OPERATION_BYTES_MAX`.
    """

    forks: Annotated[tuple[Fork, ...], Meta(min_length=1)]
    blocks: Annotated[tuple[Block, ...], Meta(max_length=NESTED_PARTS_MAX)]

    def __post_init__(self) -> None:
        size = len(self.forks) - 1
        for index, fork in enumerate(self.forks):
            size += len(fork.conditions)
            if 0 < index <= fork.parent:
                raise ValueError("a fork must follow its parent")
        for block in self.blocks:
            size += len(block.writes) + len(block.read_revisions)
            if block.fork >= len(self.forks):
                raise ValueError("a block names no fork")
        if size > NESTED_PARTS_MAX:
            raise ValueError(f"a nested transaction has at most {NESTED_PARTS_MAX} parts, this one has {size}")

    def accesses(self) -> list[Simple]:
        """Return operations that read and write the same keys as all its branches: for permissions and footprints."""
        found: list[Simple] = [Range(*each.interval) for fork in self.forks for each in fork.conditions]
        found += [
            Put(write.key, b"", write.lease or 0, previous=True) if isinstance(write, Update) else write
            for block in self.blocks
            for write in block.writes
        ]
        return found


class Compact(Operation, frozen=True, gc=False, tag=8):
    """Discard the versions superseded at or before ``revision``. Idempotent."""

    revision: Number


class OpenSession(Operation, frozen=True, gc=False, tag=9):
    """Register a new session; ``nonce`` pairs the request with its result and identifies nothing."""

    nonce: Annotated[bytes, Meta(min_length=1, max_length=64)]


class CloseSession(Operation, frozen=True, gc=False, tag=10):
    """Remove the session."""

    session: Number


class BeginAnew(Operation, frozen=True, gc=False, tag=16):
    """Restart the history of ``cluster`` ``gap`` revisions later (`replica.kv.history_origin`).

    For the system only. Idempotent for each cluster.
    """

    cluster: str
    gap: Number
    extra_ids: Number = 0
    """Session and lease IDs to skip besides those that ``gap`` implies."""


class RaiseFeatureLevel(Operation, frozen=True, gc=False, tag=17):
    """Record that all members support ``level`` (`replica.kv.features`). For the system only; never lowers it."""

    level: Number


class LeaseOperationBase(Operation, frozen=True, gc=False):
    """Base of the operations on leases."""


class GrantLease(LeaseOperationBase, frozen=True, gc=False, tag=11):
    """Create a lease that expires ``ttl_ms`` after its last renewal, with the ID ``lease`` (0: the store chooses).

    Leases take no revision. The state machine has no clock: the leader measures the time and proposes the revocation.
    """

    ttl_ms: Milliseconds
    lease: Number = 0
    key_bound: bool = False
    """The lease also ends when its last key leaves it. Below feature level 7 this is ignored."""


class KeepAlive(LeaseOperationBase, frozen=True, gc=False, tag=12):
    """Renew a lease: restart its TTL and give it a new ``renewal`` number."""

    lease: Number
    grant: Number = 0
    """The ``renewal`` number of the grant that is meant, or 0 for any. A later lease with the same ID then counts as
    unknown. This is ignored for a lease that was granted below feature level 8, which does not record its grant.
    """


class RevokeLease(LeaseOperationBase, frozen=True, gc=False, tag=13):
    """End a lease and delete its keys, all at one revision.

    With ``if_renewal``, only if that is still its last renewal. The leader expires leases this way.
    """

    lease: Number
    if_renewal: Number | None = None
    grant: Number = 0
    """As for `KeepAlive`. Where it is not ignored, it takes the place of ``if_renewal``."""


class ReleaseClaim(LeaseOperationBase, frozen=True, gc=False, tag=18):
    """Give up one claim on the key that was created at ``create_revision``, and delete the key with its last claim.

    It is not idempotent. `replica.kv.claims` defines claims.
    """

    key: Key
    create_revision: Number


class DescribeLease(LeaseOperationBase, frozen=True, gc=False, tag=14):
    """Read a lease and, with ``names``, its keys."""

    lease: Number
    names: bool = False


class ListLeases(LeaseOperationBase, frozen=True, gc=False, tag=15):
    """List up to ``limit`` leases with IDs greater than ``after`` (0: as many as fit one result)."""

    after: Number = 0
    limit: Number = 0


class QuotaOperationBase(Operation, frozen=True, gc=False):
    """Base of the operations on quotas (`replica.kv.quotas`) and usage. They take no revision."""


QuotaPrefix: TypeAlias = Annotated[bytes, Meta(max_length=QUOTA_PREFIX_BYTES_MAX)]
"""Empty for the whole store."""


class SetQuota(QuotaOperationBase, frozen=True, gc=False, tag=70):
    """Limit the bytes of the live keys and values under ``prefix``, or change that limit."""

    prefix: QuotaPrefix
    limit_bytes: Number


class RemoveQuota(QuotaOperationBase, frozen=True, gc=False, tag=71):
    """Remove the quota of exactly this prefix, if there is one."""

    prefix: QuotaPrefix


class CountQuota(QuotaOperationBase, frozen=True, gc=False, tag=72):
    """Count the next page of keys for a quota that is not in force yet. The leader proposes it."""


class ListQuotas(QuotaOperationBase, frozen=True, gc=False, tag=73):
    """Read the quotas whose prefixes lie within ``[first, last)``."""

    first: Bound
    last: Bound


class MeasureUsage(QuotaOperationBase, frozen=True, gc=False, tag=74):
    """Read a page of the usage of ``[first, last)``, grouped by up to ``depth`` slashes after ``start`` bytes."""

    first: Bound
    last: Bound
    start: Annotated[int, Meta(ge=0, le=KEY_BYTES_MAX)] = 0
    depth: Annotated[int, Meta(ge=0, le=KEY_BYTES_MAX)] = 0
    resume: Annotated[bytes, Meta(max_length=3 * KEY_BYTES_MAX)] = b""
    """From the previous page's result."""


QuotaRead: TypeAlias = ListQuotas | MeasureUsage

QuotaOperation: TypeAlias = SetQuota | RemoveQuota | CountQuota | QuotaRead


class ImportOperationBase(Operation, frozen=True, gc=False):
    """Base of the operations of an import (`replica.kv.importer`). They need the admin role."""


ImportSource: TypeAlias = Annotated[bytes, Meta(min_length=1, max_length=64)]
"""Identifies what is imported, so that only the same data resumes an import."""


class BeginImport(ImportOperationBase, frozen=True, gc=False, tag=20):
    """Start to import ``source`` as of its ``revision`` into an empty store, or rejoin that import."""

    source: ImportSource
    revision: Annotated[int, Meta(ge=0, le=IMPORT_REVISION_MAX)]


class ImportLeases(ImportOperationBase, frozen=True, gc=False, tag=21):
    """Create or renew leases, each given as its id and time to live."""

    source: ImportSource
    leases: Annotated[tuple[tuple[Number, Milliseconds], ...], Meta(max_length=IMPORT_ITEMS_MAX)]


class ImportKeys(ImportOperationBase, frozen=True, gc=False, tag=22):
    """Add the keys that follow the first ``position`` keys of the source, in ascending order."""

    source: ImportSource
    position: Number
    items: Annotated[tuple[KeyValue, ...], Meta(max_length=IMPORT_ITEMS_MAX)]


class FinishImport(ImportOperationBase, frozen=True, gc=False, tag=23):
    """End an import that has ``keys`` keys, and continue ``gap`` + 1 revisions later."""

    source: ImportSource
    keys: Number
    gap: Number = 0


class AbortImport(ImportOperationBase, frozen=True, gc=False, tag=24):
    """Remove a batch of what an unfinished import has added. To be repeated until the phase is ``none``."""


class DescribeImport(ImportOperationBase, frozen=True, gc=False, tag=25):
    """Return the status of the last import."""


ImportOperation: TypeAlias = BeginImport | ImportLeases | ImportKeys | FinishImport | AbortImport | DescribeImport


class AuthOperationBase(Operation, frozen=True, gc=False):
    """Base of the operations of access control (`replica.kv.auth`). They take no revision."""


class EnableAuth(AuthOperationBase, frozen=True, gc=False, tag=30):
    """Deny anonymous clients. The user ``root`` must have the role ``root``."""


class DisableAuth(AuthOperationBase, frozen=True, gc=False, tag=31):
    """Admit anonymous clients, and end all login tokens."""


class AddUser(AuthOperationBase, frozen=True, gc=False, tag=32):
    """Create a user without roles."""

    name: Name
    password_hash: PasswordHash = ""


class DeleteUser(AuthOperationBase, frozen=True, gc=False, tag=33):
    """Remove a user, and revoke its tokens."""

    name: str


class SetPassword(AuthOperationBase, frozen=True, gc=False, tag=34):
    """Replace or remove a user's password, which ends its login tokens."""

    name: str
    password_hash: PasswordHash


class GrantRole(AuthOperationBase, frozen=True, gc=False, tag=35):
    """Give a user a role."""

    user: str
    role: str


class RevokeRole(AuthOperationBase, frozen=True, gc=False, tag=36):
    """Take a role from a user. From feature level 6, it is a `SetRolesRemoved` for an identity provider's user."""

    user: str
    role: str


class AddRole(AuthOperationBase, frozen=True, gc=False, tag=37):
    """Create a role without permissions."""

    name: Name


class DeleteRole(AuthOperationBase, frozen=True, gc=False, tag=38):
    """Remove a role, also from its users."""

    name: str


class GrantPermission(AuthOperationBase, frozen=True, gc=False, tag=39):
    """Add a permission to a role, in place of any for the same range."""

    role: str
    permission: Permission


class RevokePermission(AuthOperationBase, frozen=True, gc=False, tag=40):
    """Remove a role's permission for exactly this range."""

    role: str
    key: bytes
    end: bytes = b""


class AddToken(AuthOperationBase, frozen=True, gc=False, tag=41):
    """Register a named token, or update the one with its digest. Tokens may share a name, as during a rotation."""

    token: Token


class RevokeToken(AuthOperationBase, frozen=True, gc=False, tag=42):
    """Revoke a token for good, whether the cluster or a token file defines it."""

    digest: TokenDigest


class AddLogin(AuthOperationBase, frozen=True, gc=False, tag=43):
    """Register a login token for the caller, which must have presented its password."""

    digest: TokenDigest
    expires_at: UnixTime


class GetAuthStatus(AuthOperationBase, frozen=True, gc=False, tag=44):
    """Read whether authentication is enabled."""


class DescribeAuth(AuthOperationBase, frozen=True, gc=False, tag=45):
    """Read all users, roles and named tokens; with ``secrets``, the password hashes too."""

    secrets: bool = False


class WhoAmI(AuthOperationBase, frozen=True, gc=False, tag=46):
    """Read the caller's identity and rights. The replica answers it, if it is alone in its batch."""


class ListFileTokens(AuthOperationBase, frozen=True, gc=False, tag=47):
    """Read the tokens in the replica's file. The replica answers it, if it is alone in its batch."""


class OnBehalf(Operation, frozen=True, gc=False, tag=48):
    """An operation that is authorized as that of an encoded ``principal``. Only replicas may send it."""

    principal: bytes
    operation: ClientOperation


class SetOwnPassword(AuthOperationBase, frozen=True, gc=False, tag=49):
    """Replace the password of the caller, which must have presented the old one."""

    password_hash: PasswordHash


class AddOwnToken(AuthOperationBase, frozen=True, gc=False, tag=50):
    """Register a token of the caller's user, with at most the caller's rights (`replica.kv.auth.own_tokens`)."""

    name: Name
    digest: TokenDigest
    expires_at: UnixTime | None = None
    read_only: bool = False
    prefixes: TokenPrefixes = ()


class RevokeOwnToken(AuthOperationBase, frozen=True, gc=False, tag=51):
    """Remove a token that the caller's user has created."""

    name: Name


class ListOwnTokens(AuthOperationBase, frozen=True, gc=False, tag=52):
    """Return the tokens that the caller's user has created. It goes through the log, where it has a principal."""


class AddSignIn(AuthOperationBase, frozen=True, gc=False, tag=53):
    """Record that the caller has signed in at a console. The record grants nothing, and is evicted like a login."""

    digest: TokenDigest
    expires_at: UnixTime


class RemoveSignIn(AuthOperationBase, frozen=True, gc=False, tag=54):
    """Remove one of the caller's sign-ins, if it exists."""

    digest: TokenDigest


class GetSignIn(AuthOperationBase, frozen=True, gc=False, tag=55):
    """Fail with `AuthFailure.TOKEN_UNKNOWN` unless a sign-in exists."""

    digest: TokenDigest


class AddExplicitRole(AuthOperationBase, frozen=True, gc=False, tag=56):
    """Create a role that a user's token has only if `WithRoles` has created the token with it."""

    name: Name


class WithRoles(AuthOperationBase, frozen=True, gc=False, tag=57):
    """Register a new token that has these explicit roles; None means all that the caller can give it."""

    operation: AddToken | AddOwnToken | AddLogin
    roles: RoleNames | None


class AddExternalLogin(AuthOperationBase, frozen=True, gc=False, tag=58):
    """Create or renew an identity provider's user, and register a login token. Only replicas may send it."""

    digest: TokenDigest
    expires_at: UnixTime
    issuer: Name
    subject: Name
    name: Annotated[str, Meta(min_length=1, max_length=EXTERNAL_NAME_CHARACTERS_MAX)]
    roles: RoleNames
    roles_expire_at: UnixTime
    token_id: Name
    """A digest of the ID token."""
    issued_at: UnixTime
    now: UnixTime
    """By the clock of the accepting replica."""


class RemoveLogin(AuthOperationBase, frozen=True, gc=False, tag=59):
    """Remove the login token that the caller has presented."""


class GetAccount(AuthOperationBase, frozen=True, gc=False, tag=60):
    """Return the caller's user and its tokens. It goes through the log, where it has a principal."""


class SetStrictLeases(AuthOperationBase, frozen=True, gc=False, tag=61):
    """Set whether renewing and listing leases need rights to their keys."""

    strict: bool


class DescribeAuthDetails(AuthOperationBase, frozen=True, gc=False, tag=62):
    """Read what feature level 5 adds to the result of `DescribeAuth`."""


class WithProfile(AuthOperationBase, frozen=True, gc=False, tag=63):
    """A sign-in with what feature level 6 records of it. Only replicas may send it."""

    operation: AddExternalLogin
    address: Annotated[str, Meta(max_length=ADDRESS_CHARACTERS_MAX)]
    """The verified e-mail address, in lowercase; empty if the provider gave none."""
    has_groups_claim: bool
    """Without the claim, the user is suspended."""
    from_userinfo: bool = False
    """The claim came from the provider's userinfo. This is recorded from feature level 7."""


class SetBlocked(AuthOperationBase, frozen=True, gc=False, tag=64):
    """Block or unblock a ``person``, which is the name of an identity provider's user, or an address."""

    person: Name
    blocked: bool


class SetRolesRemoved(AuthOperationBase, frozen=True, gc=False, tag=65):
    """Keep ``roles`` from a ``person`` whatever its groups say, or lift that removal. See `SetBlocked`."""

    person: Name
    roles: RoleNames
    removed: bool


class DescribePeople(AuthOperationBase, frozen=True, gc=False, tag=66):
    """Read what feature level 6 adds to the result of `DescribeAuthDetails`."""


Level6Operation: TypeAlias = WithProfile | SetBlocked | SetRolesRemoved | DescribePeople

Level5Operation: TypeAlias = (
    AddExplicitRole | WithRoles | AddExternalLogin | RemoveLogin | GetAccount | SetStrictLeases | DescribeAuthDetails
)

SelfServiceOperation: TypeAlias = (
    SetOwnPassword | AddOwnToken | RevokeOwnToken | ListOwnTokens | AddSignIn | RemoveSignIn | GetSignIn
)

LoginOperation: TypeAlias = AddLogin | AddSignIn | RemoveSignIn
"""Any client may send these, and they take no right away."""

AuthDescription: TypeAlias = DescribeAuth | DescribeAuthDetails | DescribePeople
"""The reads whose result may be as large as the auth state."""

AuthRead: TypeAlias = GetAuthStatus | AuthDescription | WhoAmI | ListFileTokens | GetSignIn

AuthOperation: TypeAlias = (
    EnableAuth
    | DisableAuth
    | AddUser
    | DeleteUser
    | SetPassword
    | GrantRole
    | RevokeRole
    | AddRole
    | DeleteRole
    | GrantPermission
    | RevokePermission
    | AddToken
    | RevokeToken
    | AddLogin
    | SelfServiceOperation
    | Level5Operation
    | Level6Operation
    | AuthRead
)

AnyOperation: TypeAlias = (
    Put
    | Get
    | Range
    | Delete
    | DeleteRange
    | Add
    | Transaction
    | NestedTransaction
    | Compact
    | OpenSession
    | CloseSession
    | BeginAnew
    | RaiseFeatureLevel
    | GrantLease
    | KeepAlive
    | RevokeLease
    | DescribeLease
    | ListLeases
    | ReleaseClaim
    | ImportOperation
    | AuthOperation
    | OnBehalf
    | QuotaOperation
    | ReclaimingTransaction
)

LeaseOperation: TypeAlias = GrantLease | KeepAlive | RevokeLease | DescribeLease | ListLeases | ReleaseClaim

ClientOperation: TypeAlias = (
    Put
    | Get
    | Range
    | Delete
    | DeleteRange
    | Add
    | Transaction
    | NestedTransaction
    | Compact
    | LeaseOperation
    | ImportOperation
    | AuthOperation
    | SetQuota
    | RemoveQuota
    | QuotaRead
    | ReclaimingTransaction
)
"""The operations allowed in a client's batch. The client's replica opens and closes sessions for it."""

ReadOperation: TypeAlias = Get | Range | DescribeLease | ListLeases | AuthRead | QuotaRead

READ_ONLY: Final = (
    Get,
    Range,
    DescribeLease,
    ListLeases,
    GetAuthStatus,
    DescribeAuth,
    DescribeAuthDetails,
    DescribePeople,
    WhoAmI,
    ListFileTokens,
    GetSignIn,
    ListQuotas,
    MeasureUsage,
)


# ---------------------------------------------------------------------------------------------------------- results


class KeyValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key with its value and history: ``version`` counts its writes since ``create_revision``."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0


class Result(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Base of the results. ``revision`` is the store's when the operation took effect."""

    revision: int


class Written(Result, frozen=True, gc=False, tag=1):
    """The result of a `Put`."""

    previous: KeyValue | None = None


class Got(Result, frozen=True, gc=False, tag=2):
    """The result of a `Get`. ``item`` is None if the key does not exist."""

    item: KeyValue | None = None


class Ranged(Result, frozen=True, gc=False, tag=3):
    """The result of a `Range`. ``count`` is the number of items, or with ``count_only`` of keys in the range.

    If ``more`` is set, the result was truncated: continue after the last item (before it, in reverse).
    """

    items: tuple[KeyValue, ...] = ()
    count: int = 0
    more: bool = False


class Deleted(Result, frozen=True, gc=False, tag=4):
    """``count`` keys were removed."""

    count: int = 0
    previous: tuple[KeyValue, ...] = ()


class Added(Result, frozen=True, gc=False, tag=5):
    """The value after the addition."""

    value: int = 0


class Transacted(Result, frozen=True, gc=False, tag=6):
    """Which branch ran, and the results of its operations."""

    succeeded: bool = False
    results: tuple[AnyResult, ...] = ()


class NestedTransacted(Result, frozen=True, gc=False, tag=15):
    """For each fork, whether its conditions held, or None if it was not reached. ``changed``: it took a revision."""

    outcomes: tuple[bool | None, ...] = ()
    changed: bool = False
    deleted: int = 0


class Compacted(Result, frozen=True, gc=False, tag=7):
    """Revisions before ``compacted`` are gone."""

    compacted: int = 0


class SessionOpened(Result, frozen=True, gc=False, tag=8):
    """The new session's id."""

    session: int = 0


class SessionClosed(Result, frozen=True, gc=False, tag=9):
    """The session was closed, or did not exist."""


class LeaseGranted(Result, frozen=True, gc=False, tag=11):
    """A lease was granted or renewed. ``renewal`` numbers this among all the store's grants and renewals."""

    lease: int = 0
    ttl_ms: int = 0
    renewal: int = 0


class KeyBoundLeaseGranted(LeaseGranted, frozen=True, gc=False, tag=36):
    """The result of a grant whose ``key_bound`` took effect.

    It is a type and not a field because sessions store results, whose bytes must be equal on replicas of two releases.
    """


class LeaseRevoked(Result, frozen=True, gc=False, tag=12):
    """A lease was revoked, and its ``count`` keys were deleted."""

    count: int = 0


class LeaseDescribed(Result, frozen=True, gc=False, tag=13):
    """A lease with ``count`` keys, and their ``names`` if requested.

    ``remaining_ms`` is not replicated. A replica that knows when it applied the last renewal fills it in from its own
    clock; otherwise it is None.
    """

    lease: int = 0
    ttl_ms: int = 0
    renewal: int = 0
    count: int = 0
    names: tuple[bytes, ...] = ()
    remaining_ms: int | None = None


class LeasesListed(Result, frozen=True, gc=False, tag=14):
    """Leases in ID order. If ``more`` is set, the result was truncated: continue after the last one."""

    leases: tuple[LeaseDescribed, ...] = ()
    more: bool = False


class ImportPhase:
    """Phases of `ImportStatus`."""

    NONE: Final = "none"
    LOADING: Final = "loading"
    ABORTING: Final = "aborting"
    FINISHED: Final = "finished"
    OPEN: Final = (LOADING, ABORTING)
    """The phases in which the store refuses clients."""


class ImportStatus(Result, frozen=True, gc=False, tag=20):
    """The state of the last import, which has added ``keys`` keys."""

    phase: str = ImportPhase.NONE
    source: bytes = b""
    source_revision: int = 0
    keys: int = 0


class AuthStatus(Result, frozen=True, gc=False, tag=30):
    """The status of access control. ``auth_revision`` counts as etcd's does; ``changes`` also counts logins."""

    enabled: bool = False
    auth_revision: int = 1
    changes: int = 0


class AuthDescribed(Result, frozen=True, gc=False, tag=31):
    """Users, roles and tokens."""

    records: AuthRecords


class Identity(Result, frozen=True, gc=False, tag=32):
    """The caller's rights, and the ``name`` of its token or user. Unless ``required``, all clients have all rights."""

    rights: Rights
    name: str = ""
    user: str = ""
    required: bool = False
    token: str = ""
    """The name of the caller's token; empty for a password, a certificate or a login token."""
    feature_level: int = 0
    """The level that the answering replica has applied; 0 without a total order."""


class Account(Result, frozen=True, gc=False, tag=33):
    """The caller's ``user``, with its ``roles`` and its own ``tokens``. All is empty for a caller without a user."""

    user: str = ""
    roles: tuple[str, ...] = ()
    explicit_roles: tuple[str, ...] = ()
    """Those that the caller's credential has, and so can give to a token."""
    has_password: bool = False
    issuer: str = ""
    """The user's identity provider; empty for a local user."""
    expires_at: float | None = None
    """When the roles and tokens end, unless the user signs in at the provider before."""
    creates_lasting_tokens: bool = False
    """Whether the tokens that the caller creates outlive its credential."""
    tokens: tuple[Token, ...] = ()
    token_roles: dict[str, tuple[str, ...]] = {}
    """The explicit roles of the tokens that have any, by name."""


class AuthDetails(Result, frozen=True, gc=False, tag=34):
    """The explicit roles, those of tokens by digest, the identity providers' users, and the rules for leases."""

    explicit_roles: tuple[str, ...] = ()
    token_roles: dict[str, tuple[str, ...]] = {}
    external_users: tuple[ExternalUser, ...] = ()
    strict_leases: bool = False


class People(Result, frozen=True, gc=False, tag=35):
    """The ``users`` of single sign-on, the ``states`` of those that are not active, and all blocks and removals."""

    users: tuple[Person, ...] = ()
    states: dict[str, UserState] = {}
    restrictions: tuple[Restriction, ...] = ()


class Quota(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A limit on the bytes of the live keys and values under ``prefix``, which is empty for the whole store."""

    prefix: bytes
    limit_bytes: int
    used_bytes: int
    is_counting: bool = False
    """The existing keys are still being counted, so ``used_bytes`` is incomplete and no write is refused yet."""


class QuotasListed(Result, frozen=True, gc=False, tag=40):
    """Quotas in the order of their prefixes."""

    quotas: tuple[Quota, ...] = ()


class UsageMeasured(Result, frozen=True, gc=False, tag=41):
    """Prefixes, each with its keys, live bytes and bytes of history in this page. ``resume`` is empty in the last."""

    rows: tuple[tuple[bytes, int, int, int], ...] = ()
    resume: bytes = b""


class AuthFailure:
    """Codes of `Failed` for changes of users, roles and tokens. Nothing was changed."""

    PREFIX: Final = "auth: "
    USER_EXISTS: Final = "auth: user exists"
    USER_UNKNOWN: Final = "auth: user unknown"
    ROLE_EXISTS: Final = "auth: role exists"
    ROLE_UNKNOWN: Final = "auth: role unknown"
    ROLE_NOT_GRANTED: Final = "auth: role not granted"
    PERMISSION_NOT_GRANTED: Final = "auth: permission not granted"
    ROOT_USER_MISSING: Final = "auth: root user missing"
    ROOT_ROLE_MISSING: Final = "auth: root role missing"
    ROOT_REQUIRED: Final = "auth: root required"
    EMPTY_RANGE: Final = "auth: empty range"
    TOKEN_EXISTS: Final = "auth: token exists"
    TOKEN_UNKNOWN: Final = "auth: token unknown"
    TOKEN_REVOKED: Final = "auth: token revoked"
    PASSWORD_REQUIRED: Final = "auth: password required"
    USER_REQUIRED: Final = "auth: user required"
    EXTERNAL_USER: Final = "auth: external user"
    BLOCKED: Final = "auth: blocked"
    FULL: Final = "auth: full"


class Failure:
    """Codes of `Failed`."""

    CONDITION: Final = "condition"
    """``if_revision`` did not hold; nothing was changed."""
    COMPACTED: Final = "compacted"
    """The requested revision has been compacted."""
    FUTURE_REVISION: Final = "future revision"
    NOT_A_NUMBER: Final = "not a number"
    INVALID: Final = "invalid"
    """Malformed or beyond a limit; nothing was changed."""
    SESSION_UNKNOWN: Final = "session unknown"
    """The session was evicted or never opened. An earlier attempt of the same sequence may have taken effect."""
    RESULT_FORGOTTEN: Final = "result forgotten"
    """The sequence was executed before (or given up, when the client acknowledged it without its result) and its result
    is no longer kept. It is not executed again."""
    WINDOW: Final = "window"
    """The sequence number is beyond the session's window; nothing was changed."""
    UNSUPPORTED: Final = "unsupported"
    """The store has no such operation under its protocol (`replica.kv.objects`); nothing was changed."""
    LEASE_UNKNOWN: Final = "lease unknown"
    """There is no such lease: it expired, was revoked, or never was. Nothing was changed."""
    LEASE_EXISTS: Final = "lease exists"
    """A lease with that id exists already; nothing was changed."""
    LEASE_RENEWED: Final = "lease renewed"
    """``if_renewal`` did not hold: the lease was renewed since, and lives. ``detail`` numbers its last renewal."""
    LEASES_FULL: Final = "leases full"
    """The limit on leases, or on the keys of one lease, is reached; nothing was changed."""
    QUOTA_EXCEEDED: Final = "quota exceeded"
    """The operation would take a prefix beyond its quota, which the message names; nothing was changed."""
    IMPORTING: Final = "importing"
    """An import is in progress, and the store serves no client until it ends; nothing was changed."""
    UNAUTHENTICATED: Final = "unauthenticated"
    """The client is anonymous, or its credential is no longer valid; nothing was changed."""
    PERMISSION_DENIED: Final = "permission denied"
    """The client's rights do not allow the operation; nothing was changed."""
    CROWDED: Final = "crowded"
    """The results of earlier operations in the batch have reached `RESULT_BYTES_MAX`. This operation and all later ones
    were not executed, and may be resent with the same sequence numbers.
    """


class ReasonCode:
    """Tells apart errors of one code that callers handle differently."""

    OTHER: Final = 1
    UNPARSABLE: Final = 2
    """The replica cannot decode the request, for example because its release lacks the operation."""
    RANGE_TOO_WIDE: Final = 3
    """The request examines more than `KEYED_RANGE_RECORDS_MAX` keys, or than a `NestedTransaction` may."""
    ANONYMOUS: Final = 4
    """Authentication is required, and the client sent no credential."""


class Failed(Result, frozen=True, gc=False, tag=10):
    """The operation was refused, the same way on every replica.

    ``detail`` is a revision where the code has one. For ``invalid`` and ``unauthenticated`` it is a `ReasonCode`, or 0.
    """

    code: str = Failure.INVALID
    message: str = ""
    detail: int = 0


AnyResult: TypeAlias = (
    Written
    | Got
    | Ranged
    | Deleted
    | Added
    | Transacted
    | NestedTransacted
    | Compacted
    | SessionOpened
    | SessionClosed
    | Failed
    | LeaseGranted
    | KeyBoundLeaseGranted
    | LeaseRevoked
    | LeaseDescribed
    | LeasesListed
    | ImportStatus
    | AuthStatus
    | AuthDescribed
    | Identity
    | Account
    | AuthDetails
    | People
    | QuotasListed
    | UsageMeasured
)


# ------------------------------------------------------------------------------------------------------------- events


class WatchEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A write or deletion of a key.

    ``item`` is the key after the change. For a deletion it has version 0, no value, and the deletion's
    ``mod_revision``. ``previous`` is the key before the change, if the watch requested it; None if the key did not
    exist or that version was compacted.
    """

    item: KeyValue
    previous: KeyValue | None = None

    @property
    def deleted(self) -> bool:
        """Whether the key was deleted."""
        return self.item.version == 0

    @property
    def key(self) -> bytes:
        """The key."""
        return self.item.key

    @property
    def value(self) -> bytes:
        """The new value; empty for a deletion."""
        return self.item.value


class WatchBatch(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A watch's events at one revision."""

    revision: int
    events: tuple[WatchEvent, ...]


def prefix_end(prefix: bytes) -> bytes:
    """Return the first key after all keys with ``prefix``, or empty ("to the end") if there is none."""
    trimmed = prefix.rstrip(b"\xff")
    return trimmed[:-1] + bytes((trimmed[-1] + 1,)) if trimmed else b""
