"""Determines which operations a store supports, given its protocol's capabilities."""

from __future__ import annotations

from typing import Final

import msgspec

from replica.kv.batches import footprint
from replica.kv.operations import (
    Add,
    AnyOperation,
    AuthOperationBase,
    BeginAnew,
    CloseSession,
    Compact,
    Delete,
    DeleteRange,
    DescribeLease,
    Get,
    GrantLease,
    ImportOperationBase,
    KeepAlive,
    ListLeases,
    MeasureUsage,
    NestedTransaction,
    OnBehalf,
    OpenSession,
    Put,
    QuotaOperationBase,
    RaiseFeatureLevel,
    Range,
    ReclaimingTransaction,
    ReleaseClaim,
    RevokeLease,
    Transaction,
    Unchanged,
)


class SupportedOperations(msgspec.Struct, frozen=True, kw_only=True):
    """The operations that a protocol supports. The fields mirror its capabilities of the same names."""

    total_order: bool = True
    """One revision for all keys."""
    transactions: bool = True
    """Operations on several keys at once."""
    compare_and_set: bool = True
    """Writes whose effect or result depends on the current value."""

    def refusal(self, operation: AnyOperation) -> str | None:
        """Return why the operation is unsupported, or None. Independent of the state."""
        if not self.total_order and (reason := _needs_revisions(operation)):
            return f"{reason} needs one revision for all keys, which the protocol does not have"
        if not self.compare_and_set and (reason := _needs_compare_and_set(operation)):
            return f"{reason} depends on what the key holds, and the protocol only reads and writes"
        if not self.transactions and (reason := _needs_transactions(operation)):
            return f"{reason} spans several keys, which the protocol orders one by one"
        return None


ALL_OPERATIONS: Final = SupportedOperations()
"""What a protocol with a total order supports."""


def _needs_revisions(operation: AnyOperation) -> str:
    match operation:
        case Get() | Range() if operation.revision:
            return "a read at a revision"
        case Range() if operation.changed_since:
            return "a range of what has changed since a revision"
        case Put() if operation.lease:
            return "a lease"
        case GrantLease() | KeepAlive() | RevokeLease() | DescribeLease() | ListLeases() | ReleaseClaim():
            return "a lease"
        case DeleteRange():
            return "deleting an interval"
        case NestedTransaction():
            return "a nested transaction"
        case MeasureUsage():
            return "the usage by prefix"
        case QuotaOperationBase() | ReclaimingTransaction():
            return "a quota"
        case Compact():
            return "compaction"
        case ImportOperationBase():
            return "an import"
        case AuthOperationBase() | OnBehalf():
            return "replicated access control (use a token file instead)"
        case BeginAnew():
            return "restarting the history"
        case RaiseFeatureLevel():
            return "a feature level in the log"
        case OpenSession() | CloseSession():
            return "a registered session"
        case Transaction():
            if any(isinstance(condition, Unchanged) for condition in operation.conditions):
                return "the condition that an interval is unchanged"
            for simple in (*operation.then, *operation.otherwise):
                if reason := _needs_revisions(simple):
                    return reason
    return ""


def _needs_compare_and_set(operation: AnyOperation) -> str:
    match operation:
        case Put() | Delete() if operation.if_revision is not None:
            return "a condition on a write"
        case Put() | Delete() if operation.previous:
            return "the previous value"
        case Add():
            return "an addition"
        case Transaction():
            return "a transaction"
    return ""


def _needs_transactions(operation: AnyOperation) -> str:
    if isinstance(operation, Range):
        return "a range"
    if isinstance(operation, DeleteRange):
        return "deleting an interval"
    if isinstance(operation, Transaction):
        touched = footprint((operation,))
        if touched.ranges or touched.written_ranges or len({*touched.reads, *touched.writes}) > 1:
            return "the transaction"
    return ""
