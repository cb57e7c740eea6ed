"""Client exceptions, classified by whether the operation may have taken effect.

Every error is a `SynodError`. Its message says what happened, whether the operation may have taken effect, and what to
do. Callers usually need only two subclasses:

- `NotCommitted`: the operation had no effect and never will. It is safe to retry.
- `Indefinite`: it may have taken effect, or still may. Read before retrying, unless the operation is idempotent.

Reads raise only `NotCommitted`. A `release`, `resign` or `revoke` that fails in an outage raises the error of its first
request. The client sends it again in the background, so that error's `may_have_taken_effect` is true in either class.
The error of `put_many` has the class of the first item that failed, and lists what became of every item.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, TypeVar

from replica.kv.operations import AuthFailure, Failed, Failure, ReasonCode


class SynodError(Exception):
    """Base class of all client errors."""

    may_have_taken_effect: bool = False
    """True if the operation may have taken effect, or still may."""
    advice: str = ""
    """What to do next, in a sentence."""
    reason_code: int = ReasonCode.OTHER
    """Tells apart errors of one class; see `replica.kv.operations.ReasonCode`."""
    written: Sequence[Any] = ()
    """After `put_many`, the keys of the items that were written, as they were given."""
    not_written: Sequence[Any] = ()
    """After `put_many`, the keys of the items that were not written and never will be."""
    unknown: Sequence[Any] = ()
    """After `put_many`, the keys of the items that may have been written, or still may be."""

    def __str__(self) -> str:
        text = super().__str__()
        effect = "it may have taken effect" if self.may_have_taken_effect else "it had no effect"
        if self.written or self.unknown:
            counts = len(self.written), len(self.not_written), len(self.unknown)
            effect = "items written: {:,}, not written: {:,}, unknown: {:,}".format(*counts)
        return f"{text} ({effect}{f'; {self.advice}' if self.advice else ''})"

    @property
    def reason(self) -> str:
        """What happened, without the effect and the advice."""
        return str(self.args[0]) if self.args else ""


# ---------------------------------------------------------------------------------------------------- definite failures


class NotCommitted(SynodError):
    """The operation had no effect and never will."""


class Unavailable(NotCommitted):
    """No replica accepted the operation, or answered the read, before its deadline."""

    advice = "try again once a majority of the replicas is up and reachable"


class StoreUnfinished(Unavailable):
    """The directory of a local or ``file:`` store is still being restored, or its restore was interrupted."""

    advice = "let the restore finish, or repeat it"


class Importing(Unavailable):
    """A migration is importing data; the store serves no clients until it ends."""

    advice = "wait for `synod migrate` to finish, run it again to resume, or run `synod migrate abandon`"


class Overloaded(NotCommitted):
    """Backpressure: the client's queue or the replica's is full, or a limit such as the number of leases is reached."""

    advice = "slow down, then try again"


class OverloadTimeout(Overloaded, Unavailable):
    """An overloaded replica kept refusing a write until too little time was left for another attempt."""


class StorageFull(NotCommitted):
    """The replica's disk or its LMDB map is nearly full."""

    advice = "compact or free disk space on the replicas, then try again"


class QuotaExceeded(StorageFull):
    """The write would take a prefix, or the whole store, beyond its quota. The message names the quota."""

    advice = "delete data under the quota, or have an administrator raise it; `synod usage` shows what takes the space"


class InvalidArgument(NotCommitted, ValueError):
    """An argument or the request is invalid."""

    advice = "correct the request"


class TooLarge(InvalidArgument):
    """A key, value, transaction or frame exceeds its size limit."""

    advice = "make it smaller"


class NotANumber(InvalidArgument):
    """`add` found a value that is not a decimal integer, or the sum does not fit 64 bits."""

    advice = "use another key, or replace the value"


class Unsupported(NotCommitted):
    """The cluster's protocol or release does not support the operation."""

    advice = "use another protocol or another operation"


class ConditionFailed(NotCommitted):
    """The condition of a put or delete did not hold."""

    advice = "read the key again before retrying"

    def __init__(self, text: str, revision: int = 0) -> None:
        super().__init__(text)
        self.revision = revision
        """The key's actual modification revision; 0 if the key does not exist."""


class Conflict(NotCommitted):
    """Data that a transaction read was changed before it committed."""

    advice = "run it again, for example with retry()"


class Compacted(NotCommitted):
    """The requested revision has been compacted."""

    advice = "read at a later revision"

    def __init__(self, text: str, revision: int = 0) -> None:
        super().__init__(text)
        self.revision = revision
        """The oldest revision that can still be read."""


class LeaseUnknown(NotCommitted):
    """The lease expired, was revoked, or never existed."""

    advice = "grant another with lease(); the lease of a key with ttl_s ends when that key is deleted or replaced"


class LeaseExists(NotCommitted):
    """A lease with that id exists already."""

    advice = "choose another id, or let the store choose one"


class LeaseLost(NotCommitted):
    """A lease held by this process has ended, or may have, because it was not renewed in time."""

    advice = "grant a new lease; the keys of this one are deleted or will be"


class NotAcquired(NotCommitted):
    """The lock or leadership was not acquired within the timeout."""

    advice = "wait longer, or try again later"


class LockLost(LeaseLost):
    """The lock is no longer held: its lease has ended or may have, or its key was deleted."""

    advice = "stop what the lock protects, and acquire it again"


class LeadershipLost(LeaseLost):
    """The candidate is no longer the leader: its lease has ended or may have, or its key was deleted."""

    advice = "stop acting as the leader, and campaign again"


class FutureRevision(NotCommitted):
    """The requested revision does not exist yet on the replica that served the read."""

    advice = "use an earlier revision, or read without one"


class WrongCluster(NotCommitted):
    """The replicas belong to another cluster, or use another version of the wire protocol.

    A cluster that was restored from a backup, or recovered without its majority, has a new identity even at the same
    addresses, and may lack earlier writes. Connect again to use it.
    """

    advice = "check the endpoints and the versions; connect again to use the new cluster"


class Unauthenticated(NotCommitted):
    """The client's certificate, token or password is missing, invalid or expired."""

    advice = "connect with a valid token, password or certificate"


class PermissionDenied(NotCommitted):
    """The rights of the client's user or token do not allow the operation."""

    advice = "use a user or a token that allows it"


class AuthChangeFailed(NotCommitted):
    """A change of users, roles or tokens does not apply, as when a name exists already or is unknown."""

    advice = "list the users, roles or tokens to see what exists"

    def __init__(self, text: str, code: str = "") -> None:
        super().__init__(text)
        self.code = code
        """The reason, one of `replica.kv.operations.AuthFailure`."""


class Closed(NotCommitted):
    """The store or watch has been closed."""

    advice = "connect again"


class Refused(NotCommitted):
    """The replica rejected the operation for a reason that has no class of its own, such as an internal error."""

    advice = "see the replica's log"


# -------------------------------------------------------------------------------------------------- indefinite failures


class Indefinite(SynodError):
    """The outcome is unknown: the operation may have taken effect, or still may."""

    may_have_taken_effect = True
    advice = "read before you retry, unless the operation is idempotent"


class MaybeCommitted(Indefinite):
    """The operation was sent, but its deadline passed or its connection ended before the response arrived."""


class SessionLost(Indefinite):
    """The cluster evicted the client session, so the outcome of the operation is unknown."""


class ResultForgotten(Indefinite):
    """The operation was executed once, but its result is no longer kept."""

    advice = "read what you wanted to change"


# --------------------------------------------------------------------------------------------------------- reason codes

E = TypeVar("E", bound=SynodError)
R = TypeVar("R")


def with_reason_code(error: E, reason_code: int) -> E:
    """Give ``error`` the reason code that a replica sent, which is 0 if the failure has none."""
    error.reason_code = reason_code or ReasonCode.OTHER
    return error


async def if_supported(request: Awaitable[R], feature: str) -> R:
    """Await a well-formed request. Raises `Unsupported` if the replica does not know its operation."""
    try:
        return await request
    except InvalidArgument as error:
        if error.reason_code != ReasonCode.UNPARSABLE:
            raise
        raise Unsupported(f"the replica's release lacks {feature}; nothing was changed: upgrade all replicas") from None


def with_outcomes(error: E, written: Sequence[Any], not_written: Sequence[Any], unknown: Sequence[Any]) -> E:
    """Make the error of one item that of a whole bulk write."""
    error.written, error.not_written, error.unknown = written, not_written, unknown
    error.may_have_taken_effect = bool(written or unknown)
    return error


# ----------------------------------------------------------------------------------------------- state machine failures

_BY_CODE: Final[Mapping[str, Callable[[str], SynodError]]] = MappingProxyType(
    {
        Failure.FUTURE_REVISION: FutureRevision,
        Failure.NOT_A_NUMBER: NotANumber,
        Failure.INVALID: InvalidArgument,
        Failure.UNSUPPORTED: Unsupported,
        Failure.SESSION_UNKNOWN: SessionLost,
        Failure.RESULT_FORGOTTEN: ResultForgotten,
        Failure.WINDOW: Overloaded,
        Failure.CROWDED: Overloaded,
        Failure.LEASE_UNKNOWN: LeaseUnknown,
        Failure.LEASE_EXISTS: LeaseExists,
        Failure.LEASES_FULL: Overloaded,
        Failure.QUOTA_EXCEEDED: QuotaExceeded,
        Failure.IMPORTING: Importing,
        Failure.UNAUTHENTICATED: Unauthenticated,
        Failure.PERMISSION_DENIED: PermissionDenied,
    }
)


def error_of(failed: Failed) -> SynodError:
    """Return the exception for an operation that the state machine rejected."""
    text = failed.message or failed.code
    if failed.code in {Failure.CONDITION, Failure.LEASE_RENEWED}:
        return ConditionFailed(text, failed.detail)
    if failed.code == Failure.COMPACTED:
        return Compacted(text, failed.detail)
    if failed.code.startswith(AuthFailure.PREFIX):
        return AuthChangeFailed(text, failed.code)
    error = _BY_CODE.get(failed.code, Refused)(text)
    return (
        with_reason_code(error, failed.detail) if failed.code in {Failure.INVALID, Failure.UNAUTHENTICATED} else error
    )
