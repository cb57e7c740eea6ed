"""etcd's gRPC error codes and texts, and the mapping from Synod's errors to them.

Clients match on etcd's texts, so they must stay exact. Errors that etcd does not have begin with `synod:`.

The Go client closes a watch for good if its stream ends with `NO_LEADER`, or with a status other than ``UNAVAILABLE``
and ``INTERNAL``. It does so too if the login before the stream fails in that way, or with any of etcd's texts. So only
a denial, a configured limit or `NO_SPACE` may cause those. It repeats a read after ``UNAVAILABLE``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from replica.client import errors as client
from replica.kv.operations import AuthFailure, ReasonCode
from replica.node.clients.access import Grant
from replica.rpc import RpcError, Status


class EtcdError(NamedTuple):
    """The status and text of one of etcd's errors."""

    status: Status
    text: str

    def error(self) -> RpcError:
        """Return a new exception. Instances cannot be shared, because raising one attaches a traceback."""
        return RpcError(self.status, self.text)


class WriteRefused(RpcError):
    """The gateway itself has refused a write. etcd's text does not say why, so ``reason`` does, for the log."""

    def __init__(self, error: EtcdError, reason: str, grant: Grant | None = None) -> None:
        """``grant`` names a caller that is refused before it is admitted."""
        super().__init__(error.status, error.text)
        self.reason = reason
        self.grant = grant


def _etcd_error(status: Status, text: str) -> EtcdError:
    return EtcdError(status, f"etcdserver: {text}")


# Invalid requests.
EMPTY_KEY: Final = _etcd_error(Status.INVALID_ARGUMENT, "key is not provided")
KEY_NOT_FOUND: Final = _etcd_error(Status.INVALID_ARGUMENT, "key not found")
VALUE_PROVIDED: Final = _etcd_error(Status.INVALID_ARGUMENT, "value is provided")
LEASE_PROVIDED: Final = _etcd_error(Status.INVALID_ARGUMENT, "lease is provided")
TOO_MANY_OPERATIONS: Final = _etcd_error(Status.INVALID_ARGUMENT, "too many operations in txn request")
DUPLICATE_KEY: Final = _etcd_error(Status.INVALID_ARGUMENT, "duplicate key given in txn request")
TOO_LARGE: Final = _etcd_error(Status.INVALID_ARGUMENT, "request is too large")
COMPACTED: Final = _etcd_error(Status.OUT_OF_RANGE, "mvcc: required revision has been compacted")
FUTURE_REVISION: Final = _etcd_error(Status.OUT_OF_RANGE, "mvcc: required revision is a future revision")

# Leases.
LEASE_NOT_FOUND: Final = _etcd_error(Status.NOT_FOUND, "requested lease not found")
LEASE_EXISTS: Final = _etcd_error(Status.FAILED_PRECONDITION, "lease already exists")
LEASE_TTL_TOO_LARGE: Final = _etcd_error(Status.OUT_OF_RANGE, "too large lease TTL")

# Members.
MEMBER_NOT_FOUND: Final = _etcd_error(Status.NOT_FOUND, "member not found")
NOT_LEADER: Final = _etcd_error(Status.FAILED_PRECONDITION, "not leader")
BAD_LEADER_TRANSFEREE: Final = _etcd_error(Status.FAILED_PRECONDITION, "bad leader transferee")

# Authentication.
AUTH_NOT_ENABLED: Final = _etcd_error(Status.FAILED_PRECONDITION, "authentication is not enabled")
AUTH_FAILED: Final = _etcd_error(Status.INVALID_ARGUMENT, "authentication failed, invalid user ID or password")
USER_EMPTY: Final = _etcd_error(Status.INVALID_ARGUMENT, "user name is empty")
USER_NOT_FOUND: Final = _etcd_error(Status.FAILED_PRECONDITION, "user name not found")
ROLE_NOT_FOUND: Final = _etcd_error(Status.FAILED_PRECONDITION, "role name not found")
ROLE_EMPTY: Final = _etcd_error(Status.INVALID_ARGUMENT, "role name is empty")
PERMISSION_NOT_GIVEN: Final = _etcd_error(Status.INVALID_ARGUMENT, "permission not given")
INVALID_AUTH_MANAGEMENT: Final = _etcd_error(Status.INVALID_ARGUMENT, "invalid auth management")
PERMISSION_DENIED: Final = _etcd_error(Status.PERMISSION_DENIED, "permission denied")
INVALID_TOKEN: Final = _etcd_error(Status.UNAUTHENTICATED, "invalid auth token")

# Availability.
NO_LEADER: Final = _etcd_error(Status.UNAVAILABLE, "no leader")
STOPPED: Final = _etcd_error(Status.UNAVAILABLE, "server stopped")
TIMED_OUT: Final = _etcd_error(Status.UNAVAILABLE, "request timed out, possibly due to previous leader failure")
NO_SPACE: Final = _etcd_error(Status.RESOURCE_EXHAUSTED, "mvcc: database space exceeded")
TOO_MANY_REQUESTS: Final = _etcd_error(Status.RESOURCE_EXHAUSTED, "too many requests")

RETRY_ELSEWHERE: Final = EtcdError(Status.UNAVAILABLE, "there is no connection available")
"""After this text the Go client repeats any call, even a write, at its next endpoint. It must have had no effect."""

GO_CLIENT_FIELD: Final = "client-api-version"
"""Metadata that the Go client adds to every call."""

_BY_KIND: Final[tuple[tuple[type[client.SynodError], EtcdError], ...]] = (
    (client.Compacted, COMPACTED),
    (client.FutureRevision, FUTURE_REVISION),
    (client.LeaseUnknown, LEASE_NOT_FOUND),
    (client.LeaseExists, LEASE_EXISTS),
    (client.TooLarge, TOO_LARGE),
    (client.StorageFull, NO_SPACE),
    (client.Overloaded, TOO_MANY_REQUESTS),
    (client.Closed, STOPPED),
    (client.Indefinite, TIMED_OUT),
    (client.Unauthenticated, INVALID_TOKEN),
    (client.PermissionDenied, PERMISSION_DENIED),
)

_BY_AUTH_FAILURE: Final = {
    AuthFailure.USER_EXISTS: _etcd_error(Status.FAILED_PRECONDITION, "user name already exists"),
    AuthFailure.USER_UNKNOWN: USER_NOT_FOUND,
    AuthFailure.ROLE_EXISTS: _etcd_error(Status.FAILED_PRECONDITION, "role name already exists"),
    AuthFailure.ROLE_UNKNOWN: ROLE_NOT_FOUND,
    AuthFailure.ROLE_NOT_GRANTED: _etcd_error(Status.FAILED_PRECONDITION, "role is not granted to the user"),
    AuthFailure.PERMISSION_NOT_GRANTED: _etcd_error(
        Status.FAILED_PRECONDITION, "permission is not granted to the role"
    ),
    AuthFailure.ROOT_USER_MISSING: _etcd_error(Status.FAILED_PRECONDITION, "root user does not exist"),
    AuthFailure.ROOT_ROLE_MISSING: _etcd_error(Status.FAILED_PRECONDITION, "root user does not have root role"),
    AuthFailure.ROOT_REQUIRED: INVALID_AUTH_MANAGEMENT,
    AuthFailure.EMPTY_RANGE: INVALID_AUTH_MANAGEMENT,
}


def is_go_client(metadata: Iterable[tuple[str, Any]]) -> bool:
    """Return True if the caller understands `RETRY_ELSEWHERE`. Other clients get a text that says more."""
    return any(name == GO_CLIENT_FIELD for name, _ in metadata)


def too_many_attempts(denial: Exception) -> RpcError:
    """Return the error for a password that was not verified. etcd has no such limit."""
    return RpcError(Status.RESOURCE_EXHAUSTED, f"synod: {denial}")


def after_write(error: RpcError | client.SynodError) -> RpcError:
    """Return the error for a call whose write has taken effect. After many others, a client would repeat the call."""
    return error if isinstance(error, RpcError) and error.status is Status.UNKNOWN else TIMED_OUT.error()


def to_rpc_error(error: client.SynodError) -> RpcError:
    """Convert a Synod error to the error that an etcd client receives. Only the router knows if `NO_LEADER` holds."""
    if isinstance(error, client.Importing | client.Unavailable):
        return RpcError(Status.UNAVAILABLE, f"synod: {error.reason}")
    if isinstance(error, client.Unauthenticated) and error.reason_code == ReasonCode.ANONYMOUS:
        # On INVALID_TOKEN, a client without a user name would try a hundred times to get a new token.
        return USER_EMPTY.error()
    if isinstance(error, client.AuthChangeFailed) and error.code in _BY_AUTH_FAILURE:
        return _BY_AUTH_FAILURE[error.code].error()
    if isinstance(error, client.QuotaExceeded):  # `NO_SPACE` cannot name the quota, and would suggest an alarm
        return RpcError(Status.RESOURCE_EXHAUSTED, f"synod: database space exceeded: {error.reason}")
    for kind, etcd_error in _BY_KIND:
        if isinstance(error, kind):
            return etcd_error.error()
    if isinstance(error, client.Unsupported):
        return RpcError(Status.UNIMPLEMENTED, f"synod: {error.reason}")
    if isinstance(error, client.InvalidArgument):
        return RpcError(Status.INVALID_ARGUMENT, f"synod: {error.reason}")
    return RpcError(Status.UNKNOWN, f"synod: {error.reason}")
