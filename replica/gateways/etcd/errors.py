"""What etcd's clients are told when something is refused: its own codes and texts, because clients match on them.

Where Synod refuses what etcd would take, the text is ours and says why.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from replica.client import errors as client
from replica.rpc import RpcError, Status

__all__ = ["to_rpc_error"]


class EtcdError(NamedTuple):
    """One reason to refuse."""

    status: Status
    text: str

    def error(self) -> RpcError:
        """It, for one caller: where an error is raised, a traceback is added to it."""
        return RpcError(self.status, self.text)


def _refuse(status: Status, text: str) -> EtcdError:
    return EtcdError(status, f"etcdserver: {text}")


# What is wrong with a request.
EMPTY_KEY: Final[EtcdError] = _refuse(Status.INVALID_ARGUMENT, "key is not provided")
KEY_NOT_FOUND: Final[EtcdError] = _refuse(Status.INVALID_ARGUMENT, "key not found")
VALUE_PROVIDED: Final[EtcdError] = _refuse(Status.INVALID_ARGUMENT, "value is provided")
LEASE_PROVIDED: Final[EtcdError] = _refuse(Status.INVALID_ARGUMENT, "lease is provided")
TOO_MANY_OPERATIONS: Final[EtcdError] = _refuse(Status.INVALID_ARGUMENT, "too many operations in txn request")
DUPLICATE_KEY: Final[EtcdError] = _refuse(Status.INVALID_ARGUMENT, "duplicate key given in txn request")
TOO_LARGE: Final[EtcdError] = _refuse(Status.INVALID_ARGUMENT, "request is too large")
COMPACTED: Final[EtcdError] = _refuse(Status.OUT_OF_RANGE, "mvcc: required revision has been compacted")
FUTURE_REVISION: Final[EtcdError] = _refuse(Status.OUT_OF_RANGE, "mvcc: required revision is a future revision")

# Leases.
LEASE_NOT_FOUND: Final[EtcdError] = _refuse(Status.NOT_FOUND, "requested lease not found")
LEASE_EXISTS: Final[EtcdError] = _refuse(Status.FAILED_PRECONDITION, "lease already exists")
LEASE_TTL_TOO_LARGE: Final[EtcdError] = _refuse(Status.OUT_OF_RANGE, "too large lease TTL")

# Members.
MEMBER_NOT_FOUND: Final[EtcdError] = _refuse(Status.NOT_FOUND, "member not found")
NOT_LEADER: Final[EtcdError] = _refuse(Status.FAILED_PRECONDITION, "not leader")
BAD_LEADER_TRANSFEREE: Final[EtcdError] = _refuse(Status.FAILED_PRECONDITION, "bad leader transferee")

# Who asks.
AUTH_NOT_ENABLED: Final[EtcdError] = _refuse(Status.FAILED_PRECONDITION, "authentication is not enabled")
AUTH_FAILED: Final[EtcdError] = _refuse(Status.INVALID_ARGUMENT, "authentication failed, invalid user ID or password")
USER_EMPTY: Final[EtcdError] = _refuse(Status.INVALID_ARGUMENT, "user name is empty")
USER_NOT_FOUND: Final[EtcdError] = _refuse(Status.FAILED_PRECONDITION, "user name not found")
ROLE_NOT_FOUND: Final[EtcdError] = _refuse(Status.FAILED_PRECONDITION, "role name not found")
PERMISSION_DENIED: Final[EtcdError] = _refuse(Status.PERMISSION_DENIED, "permission denied")
INVALID_TOKEN: Final[EtcdError] = _refuse(Status.UNAUTHENTICATED, "invalid auth token")

# The cluster.
NO_LEADER: Final[EtcdError] = _refuse(Status.UNAVAILABLE, "no leader")
STOPPED: Final[EtcdError] = _refuse(Status.UNAVAILABLE, "server stopped")
TIMED_OUT: Final[EtcdError] = _refuse(Status.UNAVAILABLE, "request timed out, possibly due to previous leader failure")
NO_SPACE: Final[EtcdError] = _refuse(Status.RESOURCE_EXHAUSTED, "mvcc: database space exceeded")
TOO_MANY_REQUESTS: Final[EtcdError] = _refuse(Status.RESOURCE_EXHAUSTED, "too many requests")

_BY_KIND: Final[tuple[tuple[type[client.SynodError], EtcdError], ...]] = (
    (client.Compacted, COMPACTED),
    (client.FutureRevision, FUTURE_REVISION),
    (client.LeaseUnknown, LEASE_NOT_FOUND),
    (client.LeaseExists, LEASE_EXISTS),
    (client.TooLarge, TOO_LARGE),
    (client.StorageFull, NO_SPACE),
    (client.Overloaded, TOO_MANY_REQUESTS),
    (client.Unavailable, NO_LEADER),
    (client.Closed, STOPPED),
    (client.Indefinite, TIMED_OUT),
)


def to_rpc_error(error: client.SynodError) -> RpcError:
    """What a client of etcd is told of an operation that failed."""
    if isinstance(error, client.Importing):
        return RpcError(Status.UNAVAILABLE, f"synod: {error.reason}")
    for kind, refusal in _BY_KIND:
        if isinstance(error, kind):
            return refusal.error()
    if isinstance(error, client.Unsupported):
        return RpcError(Status.UNIMPLEMENTED, f"synod: {error.reason}")
    if isinstance(error, client.InvalidArgument):
        return RpcError(Status.INVALID_ARGUMENT, f"synod: {error.reason}")
    return RpcError(Status.UNKNOWN, f"synod: {error.reason}")
