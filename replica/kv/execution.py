"""Executes a client's batch in the general case: mixed operations, retries, and out-of-window sequence numbers.

The results of one batch share a size limit. Once they reach `RESULT_BYTES_MAX`, the remaining operations fail as
``crowded``. Those are neither executed nor recorded, so the client can resend them with the same sequence numbers.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, cast, get_args

import msgspec

from .auth.changes import apply_auth
from .auth.command import CommandAuthorizer
from .auth.state import AuthState
from .batches import Payload
from .evaluation import Evaluation
from .history import History
from .history_origin import origin_after
from .importer import Importer
from .operations import (
    READ_ONLY,
    RESULT_BYTES_MAX,
    SESSION_WINDOW,
    AnyOperation,
    AnyResult,
    AuthDescription,
    AuthOperation,
    AuthOperationBase,
    AuthRead,
    BeginAnew,
    CloseSession,
    Compact,
    Compacted,
    CountQuota,
    EnableAuth,
    Failed,
    Failure,
    GetAccount,
    ImportOperationBase,
    ListOwnTokens,
    OnBehalf,
    OpenSession,
    QuotaOperation,
    QuotaRead,
    RaiseFeatureLevel,
    SessionClosed,
    SessionOpened,
    Written,
)
from .outcomes import OpenedSession, Outcome
from .quota_operations import change_quotas, read_quotas
from .sessions import ExecutedBatch, Session, Sessions, recall
from .steps import COST_BYTES, Steps

_encode = msgspec.msgpack.Encoder().encode

_CHANGES_PRINCIPAL: Final = frozenset({OnBehalf, EnableAuth})
"""The operations with which even an anonymous command in an open cluster needs authorization."""

_ON_QUOTAS: Final = frozenset(get_args(QuotaOperation))


class Execution:
    """The execution of one batch. Results are appended to ``outcome.answers``."""

    def __init__(
        self,
        history: History,
        sessions: Sessions,
        outcome: Outcome,
        session: Session | None,
        payload: Payload,
        *,
        importer: Importer,
        auth: AuthState,
        authorized: bool = False,
    ) -> None:
        """``authorized``: the caller has found that the principal may execute all operations."""
        self._history = history
        self._sessions = sessions
        self._importer = importer
        self._outcome = outcome
        self._session = session
        self._operations = payload.operations
        self._system = payload.system
        self._auth = auth
        self._principal = payload.principal
        self._authorizer = None
        if not (authorized or payload.system) and (
            payload.principal or auth.enabled or not _CHANGES_PRINCIPAL.isdisjoint(map(type, payload.operations))
        ):
            authorizer = CommandAuthorizer(auth, history, payload, detached=session is None)
            self._operations = authorizer.operations
            self._authorizer = None if authorizer.allows_all() else authorizer
        self._budget = RESULT_BYTES_MAX
        self._kept_bytes = 0
        self._results: list[AnyResult] = []
        outcome.answers = self._results

    def execute(self, start: int, end: int, *, puts: range = range(0)) -> Steps[None]:
        """Execute the operations from ``start`` to ``end``, none of which was executed before.

        ``puts`` are the revisions of the plain puts at their front that are already applied.
        """
        operations = self._operations[start:end]
        if self._budget <= 0:
            self._results.extend([self._failed(Failure.CROWDED, CROWDED)] * len(operations))
            return
        if not puts:
            puts = self._puts(operations, 0, start)
        results: list[AnyResult] = [Written(revision) for revision in puts]
        done, meter = len(results), self._history.meter
        is_over_quota = False  # looking for the plain puts after each refusal would take quadratic time
        while done < len(operations) and self._budget > 0:
            if meter.step_due:
                yield meter.take()
            results.append(result := (yield from self._execute_one(start + done)))
            is_over_quota = is_over_quota or (type(result) is Failed and result.code == Failure.QUOTA_EXCEEDED)
            if not is_over_quota:
                results.extend(Written(revision) for revision in self._puts(operations, done + 1, start))
            done = len(results)
        if self._session is not None:
            first = self._outcome.sequence + start
            if done == len(puts):
                self._session.record_puts(first, done, puts[0])
            else:
                kept = [
                    None if isinstance(operation, READ_ONLY) else result
                    for operation, result in zip(operations, results, strict=False)
                ]
                self._session.record_results(first, done, _encode(kept))
                self._sessions.recount(self._outcome.session)
                self._sessions.limit_results(self._history.feature_level)
        results.extend([self._failed(Failure.CROWDED, CROWDED)] * (len(operations) - done))
        self._results.extend(results)

    def _puts(self, operations: Sequence[AnyOperation], start: int, offset: int) -> range:
        """Execute the plain puts at the front of ``operations[start:]``; returns their revisions.

        ``offset`` is the index of the first of ``operations`` in the batch.
        """
        if self._system or self._importer.open or start >= len(operations):
            return range(0)
        if self._authorizer is not None:
            operations, start = self._authorizer.plain_puts(offset + start, offset + len(operations)), 0
        revision = self._history.revision + 1
        return range(revision, revision + self._history.put_plain(operations, start) - start)

    def execute_retry(self) -> Steps[None]:
        """Execute a batch that is partly a retry or outside the window, checking each sequence number separately."""
        session = self._session
        assert session is not None
        count = len(self._operations)
        limit = session.acknowledged + SESSION_WINDOW
        index = 0
        while index < count:
            sequence = self._outcome.sequence + index
            if sequence <= session.acknowledged:
                self._results.append(self._failed(Failure.RESULT_FORGOTTEN, FORGOTTEN))
                index += 1
            elif sequence > limit:
                self._results.append(self._failed(Failure.WINDOW, BEYOND, limit))
                index += 1
            elif (executed := session.find(sequence)) is not None:
                offset = sequence - executed.first
                end = index + min(executed.count - offset, count - index)
                yield from self._replay(executed, offset, index, end)
                index = end
            else:
                end = index + 1
                while end < count and self._outcome.sequence + end <= limit:
                    if session.find(self._outcome.sequence + end) is not None:
                        break
                    end += 1
                yield from self.execute(index, end)
                index = end

    def _replay(self, executed: ExecutedBatch, offset: int, start: int, end: int) -> Steps[None]:
        """Return the recorded results of ``executed``, from ``offset`` on. Reads are executed again."""
        recorded = recall(executed)
        for step, operation in enumerate(self._operations[start:end]):
            result: AnyResult | None
            if isinstance(operation, READ_ONLY):
                yield self._history.meter.take()
                result = (
                    (yield from self._execute_one(start + step))
                    if self._budget > 0
                    else self._failed(Failure.CROWDED, CROWDED)
                )
            elif recorded is None:
                result = self._failed(Failure.RESULT_FORGOTTEN, DROPPED)
            else:
                # No result is recorded: the client has reused a read's sequence number.
                result = recorded[offset + step] or self._failed(Failure.INVALID, REUSED)
            self._results.append(result)

    def _execute_one(self, index: int) -> Steps[AnyResult]:
        operation = self._operations[index]
        if self._authorizer is not None and (denied := self._authorizer.check(index)) is not None:
            return self._audit(index, denied)
        if isinstance(operation, AuthOperationBase):
            return self._apply_auth(index, operation)
        if type(operation) in _ON_QUOTAS:
            return (yield from self._apply_quota(index, cast("QuotaOperation", operation)))
        if isinstance(operation, OpenSession):
            opened, evicted = self._sessions.open(self._history.feature_level)
            if owner := self._auth.session_owner(self._principal):
                self._sessions.owners[opened] = owner
            self._outcome.opened += (OpenedSession(operation.nonce, opened, evicted),)
            return SessionOpened(self._history.revision, opened)
        if isinstance(operation, CloseSession):
            if self._sessions.close(operation.session):
                self._outcome.closed += (operation.session,)
            return SessionClosed(self._history.revision)
        if isinstance(operation, BeginAnew):
            return self._restart_history(operation)
        if isinstance(operation, RaiseFeatureLevel):
            return self._raise_feature_level(operation)
        if isinstance(operation, ImportOperationBase):
            return (yield from self._importer.apply(operation))
        if self._importer.open and (refusal := self._importer.refusal(operation)):
            return refusal
        evaluation = Evaluation(self._history, system=self._system, kept_bytes=self._kept_bytes)
        result = yield from evaluation.run(operation)  # type: ignore[arg-type]  # `OnBehalf` was unwrapped
        self._history.meter.records += 1
        self._budget -= evaluation.spent
        self._kept_bytes = evaluation.kept_bytes
        return self._audit(index, result) if type(operation) is Compact else result

    def _apply_auth(self, index: int, operation: AuthOperation) -> AnyResult:
        history = self._history
        result = apply_auth(self._auth, operation, history.revision, self._principal_of(index), history.feature_level)
        history.meter.records += 1 + self._auth.size // COST_BYTES  # some operations scan all records
        if isinstance(operation, AuthDescription | ListOwnTokens | GetAccount):
            self._budget = 0
        return result if isinstance(operation, AuthRead | ListOwnTokens | GetAccount) else self._audit(index, result)

    def _apply_quota(self, index: int, operation: QuotaOperation) -> Steps[AnyResult]:
        if isinstance(operation, QuotaRead):
            self._budget = 0
            return (yield from read_quotas(self._history, operation))
        result = yield from change_quotas(self._history, operation)
        return result if isinstance(operation, CountQuota) else self._audit(index, result)

    def _principal_of(self, index: int) -> bytes:
        return b"" if self._authorizer is None else self._authorizer.principals[index]

    def _audit(self, index: int, result: AnyResult) -> AnyResult:
        audited = self._outcome.audited = self._outcome.audited or []
        audited.append((self._principal_of(index), self._operations[index], result))
        return result

    def _restart_history(self, operation: BeginAnew) -> AnyResult:
        history = self._history
        if not self._system:
            return self._failed(Failure.INVALID, RESERVED)
        if history.origin is None or history.origin.cluster != operation.cluster:
            try:
                origin = origin_after(history.revision, operation.gap, operation.cluster, operation.extra_ids)
            except ValueError:
                return self._failed(Failure.INVALID, UNCOUNTABLE)
            history.restart_at(origin)
            history.leases.skip_ids(origin.session)
            self._sessions.restart_at(origin.session)
        return Compacted(history.revision, history.compacted)

    def _raise_feature_level(self, operation: RaiseFeatureLevel) -> AnyResult:
        if not self._system:
            return self._failed(Failure.INVALID, RESERVED)
        self._history.feature_level = max(self._history.feature_level, operation.level)
        return Written(self._history.revision)

    def _failed(self, code: str, message: str, detail: int = 0) -> Failed:
        return Failed(self._history.revision, code, message, detail)


# These messages are part of the replicated results, so they never include text from a library.
MALFORMED: Final = "the batch does not parse or exceeds a limit; nothing of it was executed"
SESSION_UNKNOWN: Final = (
    "the session was closed, evicted or never opened; nothing was executed now, "
    "an earlier attempt may have been: open a new session, and retry only what may take effect twice"
)
FORGOTTEN: Final = (
    "the sequence was executed before, or given up, and its result is no longer kept; it is not executed again"
)
DROPPED: Final = (
    "the operation was executed once and took effect, unless it failed then; its result was dropped to bound the "
    "memory of sessions, and it is not executed again"
)
BEYOND: Final = "the sequence lies beyond the session's window; nothing was changed, retry when results have come"
REUSED: Final = "the sequence was used for a read before; nothing was changed"
RESERVED: Final = "only the system may ask for that; nothing was changed"
UNCOUNTABLE: Final = "it would leave too few revisions; nothing was changed"
CROWDED: Final = (
    "the results of earlier operations fill one message; nothing was changed, send it again or ask for less at once"
)
