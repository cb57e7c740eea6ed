"""Encoding, validation and footprints (keys read and written) of operation batches and their command payloads.

A *batch* is a MessagePack array of operations with consecutive sequence numbers in one session. Its *payload*, which
consensus decides on, is ``[acknowledged, operations]``: ``acknowledged`` is the sequence number up to which the client
has all results. A third element, true, marks the system's own commands, and a fourth is the client's principal
(`replica.kv.auth`). Payloads are built by concatenation, so operations are parsed only where they are applied, and by
the single C call in `validate_batch`.

The limits on keys, values and numbers are part of the operations' types and are checked at every decoding. So if a
replica proposes an invalid batch, all replicas reject it alike when they apply it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgspec

from .arrays import array_header
from .auth.records import EXTERNAL_PREFIX
from .operations import (
    BATCH_BYTES_MAX,
    BATCH_OPERATIONS_MAX,
    KEY_BYTES_MAX,
    OPERATION_BYTES_MAX,
    VALUE_BYTES_MAX,
    AbortImport,
    Add,
    AddExternalLogin,
    AddLogin,
    AddSignIn,
    AddUser,
    AnyOperation,
    AnyResult,
    AuthOperationBase,
    AuthRead,
    BeginAnew,
    ClientOperation,
    CloseSession,
    Compact,
    Compare,
    Delete,
    DeleteRange,
    DeleteRole,
    DeleteUser,
    DescribeImport,
    DescribeLease,
    Get,
    GetAccount,
    GrantLease,
    ImportOperationBase,
    KeepAlive,
    ListLeases,
    ListOwnTokens,
    NestedTransaction,
    Number,
    OnBehalf,
    OpenSession,
    Put,
    QuotaOperationBase,
    QuotaRead,
    RaiseFeatureLevel,
    Range,
    ReadOperation,
    ReclaimingTransaction,
    ReleaseClaim,
    RemoveLogin,
    RemoveSignIn,
    RevokeLease,
    RevokeOwnToken,
    RevokePermission,
    RevokeRole,
    RevokeToken,
    SetBlocked,
    SetOwnPassword,
    SetPassword,
    SetRolesRemoved,
    Transaction,
    WithProfile,
    WithRoles,
)


class MalformedOperation(ValueError):
    """An operation, batch or payload is unparsable or exceeds a limit. Nothing was proposed or changed."""


class UnparsableOperation(MalformedOperation):
    """The bytes are not operations of this release."""


class OversizedOperation(MalformedOperation):
    """A well-formed key, value, operation or batch is too large."""


class Payload(msgspec.Struct, frozen=True, array_like=True):
    """The decoded payload of a command."""

    acknowledged: Number
    operations: list[AnyOperation]
    system: bool = False
    principal: bytes = b""


class _Parts(msgspec.Struct, frozen=True, array_like=True):
    acknowledged: int
    operations: list[msgspec.Raw]
    system: bool = False
    principal: bytes = b""


_encode = msgspec.msgpack.Encoder().encode
_payloads: Final = msgspec.msgpack.Decoder(Payload)
_parts: Final = msgspec.msgpack.Decoder(_Parts)
_client_batches: Final = msgspec.msgpack.Decoder(list[ClientOperation])
_gateway_batches: Final = msgspec.msgpack.Decoder(list[ClientOperation | OnBehalf])
_renewals: Final = msgspec.msgpack.Decoder(list[KeepAlive])
_reads: Final = msgspec.msgpack.Decoder(list[ReadOperation])
_results: Final = msgspec.msgpack.Decoder(list[AnyResult])
_raw_results: Final = msgspec.msgpack.Decoder(list[msgspec.Raw])
_one: Final = msgspec.msgpack.Decoder(AnyOperation)

# msgspec raises these for invalid MessagePack, and for MessagePack of the wrong shape.
_DECODE_ERRORS: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


# ------------------------------------------------------------------------------------------------------------ coding


def encode_operations(operations: Sequence[AnyOperation]) -> bytes:
    """Encode a batch. Raises `MalformedOperation` for a number that MessagePack cannot hold."""
    try:
        return _encode(operations)
    except (OverflowError, TypeError) as error:
        raise MalformedOperation(str(error)) from None


def encode_operation(operation: AnyOperation) -> bytes:
    """Encode one operation. Raises `MalformedOperation`."""
    try:
        return _encode(operation)
    except (OverflowError, TypeError) as error:
        raise MalformedOperation(str(error)) from None


def decode_results(results: bytes, count: int) -> list[AnyResult]:
    """Decode the results of ``count`` operations. Raises `MalformedOperation`."""
    try:
        decoded = _results.decode(results)
    except _DECODE_ERRORS as error:
        raise MalformedOperation(f"the results do not parse: {error}") from None
    if len(decoded) != count:
        raise MalformedOperation(f"{len(decoded)} results answer {count} operations")
    return decoded


def encode_results(results: Sequence[AnyResult]) -> bytes:
    """Encode results for a reply."""
    return _encode(results)


def join_results(encoded: Sequence[bytes]) -> bytes:
    """Concatenate the encoded results of several parts of a batch. Raises `MalformedOperation`."""
    if len(encoded) == 1:
        return encoded[0]
    try:
        results = [bytes(result) for part in encoded for result in _raw_results.decode(part)]
    except _DECODE_ERRORS as error:
        raise MalformedOperation(f"the results do not parse: {error}") from None
    return array_header(len(results)) + b"".join(results)


# ---------------------------------------------------------------------------------------------------------- payloads


def pack_payload(acknowledged: int, operations: bytes, *, system: bool = False, principal: bytes = b"") -> bytes:
    """Build a payload around the encoded ``operations``. Only the system's own commands may set ``system``."""
    if principal:
        return _encode((acknowledged, msgspec.Raw(operations), system, principal))
    if system:
        return b"\x93" + _encode(acknowledged) + operations + b"\xc3"
    return b"\x92" + _encode(acknowledged) + operations


def unpack(payload: bytes) -> Payload:
    """Decode and validate a payload. Raises `MalformedOperation`."""
    try:
        return _payloads.decode(payload)
    except _DECODE_ERRORS as error:
        raise MalformedOperation(str(error)) from None


def unpack_all(payloads: Sequence[bytes]) -> list[Payload]:
    """Like `unpack` for several payloads, but faster. An invalid payload yields no operations."""
    try:
        return list(map(_payloads.decode, payloads))
    except _DECODE_ERRORS:
        if len(payloads) == 1:
            return [Payload(0, [])]
        return [unpack_all((payload,))[0] for payload in payloads]


def split_payload(payload: bytes, max_operations: int) -> list[tuple[int, int, bytes]]:
    """Split a payload into payloads of at most ``max_operations`` operations each.

    Returns (offset of the first operation, number of operations, payload) in order; operations are moved, not decoded.
    Raises `MalformedOperation`.
    """
    if max_operations < 1:
        raise ValueError(f"max_operations is {max_operations}, must be at least 1")
    try:
        parts = _parts.decode(payload)
    except _DECODE_ERRORS as error:
        raise MalformedOperation(str(error)) from None
    operations = parts.operations
    if len(operations) <= max_operations:
        return [(0, len(operations), payload)]
    payloads = []
    for offset in range(0, len(operations), max_operations):
        chunk = operations[offset : offset + max_operations]
        batch = array_header(len(chunk)) + b"".join(map(bytes, chunk))
        part = pack_payload(parts.acknowledged, batch, system=parts.system, principal=parts.principal)
        payloads.append((offset, len(chunk), part))
    return payloads


# --------------------------------------------------------------------------------------------------------- validation


def validate_batch(operations: bytes, count: int, *, gateway: bool = False) -> list[ClientOperation]:
    """Validate a client's batch before it is proposed, and return its operations. Raises `MalformedOperation`.

    It takes one C call for the whole batch (0.2 µs per 128-byte put). Only a ``gateway`` may send `OnBehalf`.
    """
    if len(operations) > OPERATION_BYTES_MAX or (len(operations) > BATCH_BYTES_MAX and count > 1):
        raise OversizedOperation(
            f"a batch of {count} operations has {len(operations)} bytes; {BATCH_BYTES_MAX} are allowed in a batch, "
            f"{OPERATION_BYTES_MAX} in a single operation"
        )
    if not 0 < count <= BATCH_OPERATIONS_MAX:
        raise OversizedOperation(f"a batch has 1 to {BATCH_OPERATIONS_MAX} operations, this one says {count}")
    try:
        decoded: list[Any] = (_gateway_batches if gateway else _client_batches).decode(operations)
    except _DECODE_ERRORS as error:
        raise _unparsable("the batch", error) from None
    if len(decoded) != count:
        raise MalformedOperation(f"a batch says it has {count} operations and has {len(decoded)}")
    if _RESERVED_NAME in operations:  # spares nearly every batch a loop in Python
        for operation in decoded:
            _check_user_name(operation.operation if type(operation) is OnBehalf else operation)
    return decoded


_RESERVED_NAME: Final = EXTERNAL_PREFIX.encode()


def _check_user_name(operation: AnyOperation) -> None:
    """Refuse a new local user with a name of single sign-on, which an administrator would take for the person's own.

    Only admission checks this. A log or a backup may hold such a user from an earlier release, and must still apply.
    """
    if type(operation) is AddUser and operation.name.startswith(EXTERNAL_PREFIX):
        raise MalformedOperation(
            f"{operation.name!r} cannot be a local user: names that begin with {EXTERNAL_PREFIX!r} are for single "
            "sign-on, which creates each user at the first sign-in"
        )


def validate_reads(operations: bytes, count: int) -> list[ReadOperation]:
    """Validate a batch of reads that bypass the log. Raises `MalformedOperation`."""
    if len(operations) > BATCH_BYTES_MAX:
        raise OversizedOperation(f"reads of {len(operations)} bytes; {BATCH_BYTES_MAX} are allowed")
    if not 0 < count <= BATCH_OPERATIONS_MAX:
        raise OversizedOperation(f"a batch has 1 to {BATCH_OPERATIONS_MAX} reads, this one says {count}")
    decoded = decode_reads(operations)
    if len(decoded) != count:
        raise MalformedOperation(f"a batch says it has {count} reads and has {len(decoded)}")
    return decoded


def decode_reads(operations: bytes) -> list[ReadOperation]:
    """Decode a batch of reads. Raises `MalformedOperation`."""
    try:
        return _reads.decode(operations)
    except _DECODE_ERRORS as error:
        raise _unparsable("the reads", error) from None


def _unparsable(what: str, error: Exception) -> MalformedOperation:
    # Only msgspec's messages about an exceeded length contain this text.
    if " of length <= " in str(error):
        return OversizedOperation(f"{what} beyond a limit: {error}")
    return UnparsableOperation(f"{what} cannot be parsed: {error}")


def only_renews(operations: bytes) -> bool:
    """Return True if an encoded batch consists of renewals of leases. Decoding stops at the first other operation."""
    try:
        return bool(_renewals.decode(operations))
    except _DECODE_ERRORS:
        return False


def only_removes(operations: Sequence[AnyOperation]) -> bool:
    """Return True if the operations eventually free space.

    Reads, leases, logins and revocations are allowed. So is a transaction if each branch either adds nothing or deletes
    a range: that is how a client marks a deletion that must also write, such as an audit record.
    """
    bare = (operation.operation if isinstance(operation, OnBehalf) else operation for operation in operations)
    return all(map(_removes, bare))


def _removes(operation: AnyOperation) -> bool:
    if isinstance(operation, WithRoles):
        return _removes(operation.operation)
    if type(operation) is Transaction:
        return _branch_removes(operation.then) and _branch_removes(operation.otherwise)
    if isinstance(operation, NestedTransaction):
        return all(_branch_removes(block.writes) for block in operation.blocks)
    return isinstance(operation, _REMOVING)


def _branch_removes(branch: Sequence[object]) -> bool:
    return all(isinstance(part, _REMOVING) for part in branch) or any(isinstance(part, DeleteRange) for part in branch)


_REMOVING: Final = (
    AddExternalLogin,
    WithProfile,
    SetBlocked,
    SetRolesRemoved,
    RemoveLogin,
    GetAccount,
    ListOwnTokens,
    RevokeOwnToken,
    SetOwnPassword,
    AddLogin,
    AddSignIn,
    RemoveSignIn,
    DeleteRole,
    DeleteUser,
    RevokeRole,
    RevokePermission,
    RevokeToken,
    SetPassword,
    Delete,
    DeleteRange,
    Compact,
    CloseSession,
    Get,
    Range,
    GrantLease,
    KeepAlive,
    RevokeLease,
    ReleaseClaim,
    DescribeLease,
    ListLeases,
    AbortImport,
    DescribeImport,
    QuotaOperationBase,
    ReclaimingTransaction,
)


def check_operation(operation: AnyOperation) -> None:
    """Validate one operation before it is batched, so that only its caller gets the `MalformedOperation`."""
    if type(operation) is Put:
        # Fast path for the common case: a tenth of the cost of encoding and decoding.
        key, value = operation.key, operation.value
        if type(key) is not bytes or type(value) is not bytes:
            raise MalformedOperation("keys and values are bytes")
        if not 0 < len(key) <= KEY_BYTES_MAX:
            raise MalformedOperation(f"a key has 1 to {KEY_BYTES_MAX} bytes, this one has {len(key)}")
        if len(value) > VALUE_BYTES_MAX:
            raise MalformedOperation(f"a value has at most {VALUE_BYTES_MAX} bytes, this one has {len(value)}")
        if operation.if_revision is None and operation.lease == 0:
            return
    encoded = encode_operation(operation)
    if len(encoded) > OPERATION_BYTES_MAX:
        raise MalformedOperation(f"an operation has at most {OPERATION_BYTES_MAX} bytes, this one has {len(encoded)}")
    try:
        _one.decode(encoded)
    except _DECODE_ERRORS as error:
        raise MalformedOperation(str(error)) from None
    _check_user_name(operation)


# --------------------------------------------------------------------------------------------------------- footprints


class KeyFootprint(NamedTuple):
    """The keys and ranges that a batch reads and writes, with the fields of the protocols' footprint in order."""

    reads: tuple[bytes, ...]
    writes: tuple[bytes, ...]
    ranges: tuple[tuple[bytes, bytes], ...]
    read_only: bool
    written_ranges: tuple[tuple[bytes, bytes], ...]


_EVERYTHING: Final = (b"", b"")


def footprint(operations: Sequence[AnyOperation]) -> KeyFootprint:
    """Return the union of the operations' footprints, without duplicates, in order of first mention.

    A transaction counts with both branches. Compaction, sessions, leases and access control interfere with everything.
    """
    touched = _FootprintBuilder()
    for operation in operations:
        touched.add(operation)
    return KeyFootprint(
        tuple(touched.reads),
        tuple(touched.writes),
        tuple(touched.ranges),
        not touched.writes and not touched.written_ranges,
        tuple(touched.written_ranges),
    )


class _FootprintBuilder:
    """Accumulates a footprint. The dicts serve as ordered sets."""

    def __init__(self) -> None:
        self.reads: dict[bytes, None] = {}
        self.writes: dict[bytes, None] = {}
        self.ranges: dict[tuple[bytes, bytes], None] = {}
        self.written_ranges: dict[tuple[bytes, bytes], None] = {}

    def add(self, operation: AnyOperation) -> None:
        match operation:
            case Put() | Add():
                self.writes[operation.key] = None
            case Delete():
                # A deletion also reads: it reports whether the key existed.
                self.reads[operation.key] = self.writes[operation.key] = None
            case Get():
                self.reads[operation.key] = None
            case Range():
                self.ranges[operation.first, operation.last] = None
            case DeleteRange():
                self.written_ranges[operation.first, operation.last] = None
            case Transaction():
                for condition in operation.conditions:
                    if isinstance(condition, Compare):
                        self.reads[condition.key] = None
                    else:
                        self.ranges[condition.first, condition.last] = None
                for simple in (*operation.then, *operation.otherwise):
                    self.add(simple)
            case NestedTransaction():
                for simple in operation.accesses():
                    self.add(simple)
            case OnBehalf():
                self.add(operation.operation)
            case AuthOperationBase():
                (self.ranges if isinstance(operation, AuthRead) else self.written_ranges)[_EVERYTHING] = None
            case QuotaOperationBase():
                (self.ranges if isinstance(operation, QuotaRead) else self.written_ranges)[_EVERYTHING] = None
            case DescribeLease() | ListLeases():
                self.ranges[_EVERYTHING] = None
            case Compact() | OpenSession() | CloseSession() | BeginAnew() | RaiseFeatureLevel():
                self.written_ranges[_EVERYTHING] = None
            case GrantLease() | KeepAlive() | RevokeLease() | ReleaseClaim() | ImportOperationBase():
                self.written_ranges[_EVERYTHING] = None
