"""Reference model of the key-value store under a total order, against which the real state machine is compared.

It executes every decided command exactly once, in order, on dictionaries. It shares the operation and result types with
`replica.kv`, but none of the implementation. It keeps every result and has no limit on the size of a reply, so
workloads must stay below the real store's limits.
"""

from __future__ import annotations

from typing import TypeAlias

from replica.consensus.interface import Command
from replica.kv import operations as kv
from replica.kv.batches import unpack

Entry: TypeAlias = kv.KeyValue


class OperationFailed(Exception):
    """An operation failed with a result code and changed nothing."""

    def __init__(self, code: str, detail: int = 0) -> None:
        super().__init__(code)
        self.code = code
        self.detail = detail


class TotalOrderModel:
    """The expected contents of the store after the commands executed so far."""

    def __init__(self, *, sessions_max: int, raised_sessions_max: int = 0) -> None:
        """``sessions_max`` limits the open sessions; the least recently used one is evicted.

        Once the feature level has risen, the limit is ``raised_sessions_max`` if that is higher.
        """
        self._sessions_max = sessions_max
        self._raised_sessions_max = raised_sessions_max
        self.raised = False
        self.revision = 0
        self.live: dict[bytes, Entry] = {}
        self.versions: dict[bytes, list[tuple[int, Entry | None]]] = {}
        """Each key's writes, oldest first: the revision and the resulting entry (None if deleted)."""
        self.executed: dict[tuple[int, int], list[kv.AnyResult]] = {}
        """Results by session and sequence number: one for a write, and one per decision for a read."""
        self.openings: dict[bytes, list[int]] = {}
        """Session ids by the nonce that requested them."""
        self.leases: dict[int, tuple[int, int]] = {}
        """Time to live and number of the last renewal, by lease."""
        self._last_lease = 0
        self._renewals = 0
        self._sessions = 0
        self._acknowledged: dict[int, int] = {}
        """The highest acknowledged sequence number of each open session, in order of last use."""
        self.evicted: set[int] = set()

    # ------------------------------------------------------------------------------------------------------- commands

    def execute(self, commands: tuple[Command, ...]) -> None:
        """Execute the commands decided at one position."""
        for command in commands:
            payload = unpack(command.payload)
            assert len(payload.operations) == command.count, "a command's count is not that of its operations"
            if command.session == 0:
                for operation in payload.operations:
                    if isinstance(operation, kv.OpenSession):
                        if len(self._acknowledged) >= self._sessions_max:
                            oldest = next(iter(self._acknowledged))
                            del self._acknowledged[oldest]
                            self.evicted.add(oldest)
                        self._sessions += 1
                        self._acknowledged[self._sessions] = 0
                        self.openings.setdefault(operation.nonce, []).append(self._sessions)
                    elif isinstance(operation, kv.RaiseFeatureLevel):
                        self.raised = True
                        self._sessions_max = max(self._sessions_max, self._raised_sessions_max)
                    else:
                        self._evaluate(operation)
                continue
            known = self._acknowledged.pop(command.session, None)
            if known is None:
                continue
            self._acknowledged[command.session] = known = max(known, payload.acknowledged)
            for offset, operation in enumerate(payload.operations):
                sequence = command.sequence + offset
                done = self.executed.get((command.session, sequence))
                if sequence <= known:
                    continue
                if done is None:
                    self.executed[command.session, sequence] = [self._evaluate(operation)]
                elif isinstance(operation, kv.READ_ONLY):
                    done.append(self._evaluate(operation))

    def _evaluate(self, operation: kv.AnyOperation) -> kv.AnyResult:
        draft: dict[bytes, Entry | None] = {}
        try:
            if isinstance(operation, kv.Transaction):
                result: kv.AnyResult = self._transaction(operation, draft)
            elif isinstance(operation, kv.GrantLease | kv.KeepAlive | kv.RevokeLease | kv.DescribeLease):
                result = self._lease(operation, draft)
            else:
                result = self._simple(operation, draft)
        except OperationFailed as failed:
            return kv.Failed(self.revision, failed.code, "", failed.detail)
        if draft:
            self.revision += 1
            for key, entry in draft.items():
                if entry is None:
                    self.live.pop(key, None)
                else:
                    self.live[key] = entry
                self.versions.setdefault(key, []).append((self.revision, entry))
        return result

    def _transaction(self, operation: kv.Transaction, draft: dict[bytes, Entry | None]) -> kv.Transacted:
        succeeded = all(self._holds(condition) for condition in operation.conditions)
        branch = operation.then if succeeded else operation.otherwise
        results = tuple(self._simple(simple, draft) for simple in branch)
        return kv.Transacted(self._now(draft), succeeded, results)

    def _simple(self, operation: kv.AnyOperation, draft: dict[bytes, Entry | None]) -> kv.AnyResult:
        match operation:
            case kv.Put():
                before = self._lookup(operation.key, draft)
                require_revision(before, operation.if_revision)
                if operation.lease and operation.lease not in self.leases:
                    raise OperationFailed(kv.Failure.LEASE_UNKNOWN)
                self._write(operation.key, operation.value, before, draft, operation.lease)
                return kv.Written(self.revision + 1, before if operation.previous else None)
            case kv.Get():
                return kv.Got(self._now(draft), self._lookup(operation.key, draft))
            case kv.Range():
                found = self._interval(operation.first, operation.last, draft)
                found = [item for item in found if item.mod_revision > operation.changed_since]
                return range_result(operation, found, self._now(draft))
            case kv.Delete():
                before = self._lookup(operation.key, draft)
                require_revision(before, operation.if_revision)
                if before is None:
                    return kv.Deleted(self._now(draft))
                draft[operation.key] = None
                return kv.Deleted(self.revision + 1, 1, (before,) if operation.previous else ())
            case kv.DeleteRange():
                found = self._interval(operation.first, operation.last, draft)
                for entry in found:
                    draft[entry.key] = None
                return kv.Deleted(self._now(draft), len(found), tuple(found) if operation.previous else ())
            case kv.Add():
                before = self._lookup(operation.key, draft)
                try:
                    value = int(before.value if before is not None else b"0") + operation.delta
                except ValueError:
                    raise OperationFailed(kv.Failure.NOT_A_NUMBER) from None
                lease = before.lease if before is not None else 0
                self._write(operation.key, str(value).encode(), before, draft, lease)
                return kv.Added(self.revision + 1, value)
            case _:
                raise AssertionError(f"the model does not know {operation!r}")

    def _lease(
        self,
        operation: kv.GrantLease | kv.KeepAlive | kv.RevokeLease | kv.DescribeLease,
        draft: dict[bytes, Entry | None],
    ) -> kv.AnyResult:
        lease = operation.lease
        if isinstance(operation, kv.GrantLease):
            if lease in self.leases:
                raise OperationFailed(kv.Failure.LEASE_EXISTS)
            while not lease or lease in self.leases:
                self._last_lease += 1
                lease = self._last_lease
            self._renewals += 1
            self.leases[lease] = operation.ttl_ms, self._renewals
            return kv.LeaseGranted(self.revision, lease, operation.ttl_ms, self._renewals)
        if lease not in self.leases:
            raise OperationFailed(kv.Failure.LEASE_UNKNOWN)
        ttl_ms, renewal = self.leases[lease]
        attached = sorted(key for key, entry in self.live.items() if entry.lease == lease)
        match operation:
            case kv.KeepAlive():
                self._renewals += 1
                self.leases[lease] = ttl_ms, self._renewals
                return kv.LeaseGranted(self.revision, lease, ttl_ms, self._renewals)
            case kv.DescribeLease():
                names = tuple(attached) if operation.names else ()
                return kv.LeaseDescribed(self.revision, lease, ttl_ms, renewal, len(attached), names)
            case kv.RevokeLease():
                if operation.if_renewal not in {None, renewal}:
                    raise OperationFailed(kv.Failure.LEASE_RENEWED, renewal)
                del self.leases[lease]
                draft.update(dict.fromkeys(attached))
                return kv.LeaseRevoked(self._now(draft), len(attached))

    # --------------------------------------------------------------------------------------------------------- helpers

    def _now(self, draft: dict[bytes, Entry | None]) -> int:
        return self.revision + 1 if draft else self.revision

    def _lookup(self, key: bytes, draft: dict[bytes, Entry | None]) -> Entry | None:
        return draft[key] if key in draft else self.live.get(key)

    def _interval(self, first: bytes, last: bytes, draft: dict[bytes, Entry | None]) -> list[Entry]:
        keys = sorted(key for key in self.live.keys() | draft.keys() if first <= key and (not last or key < last))
        return [entry for key in keys if (entry := self._lookup(key, draft)) is not None]

    def _write(
        self, key: bytes, value: bytes, before: Entry | None, draft: dict[bytes, Entry | None], lease: int
    ) -> None:
        revision = self.revision + 1
        if before is None:
            draft[key] = Entry(key, value, revision, revision, 1, lease)
        else:
            draft[key] = Entry(key, value, before.create_revision, revision, before.version + 1, lease)

    def _holds(self, condition: kv.Condition) -> bool:
        if isinstance(condition, kv.Unchanged):
            return not any(
                writes[-1][0] > condition.revision
                for key, writes in self.versions.items()
                if condition.first <= key and (not condition.last or key < condition.last)
            )
        return compare(condition, self.live.get(condition.key))

    # --------------------------------------------------------------------------------------------------------- reading

    def read_at(self, operation: kv.AnyOperation, revision: int) -> kv.AnyResult:
        """Return the correct result of a `Get` or `Range` at ``revision``."""
        if isinstance(operation, kv.Get):
            return kv.Got(revision, self._entry_at(operation.key, revision))
        assert isinstance(operation, kv.Range)
        keys = sorted(
            key for key in self.versions if operation.first <= key and (not operation.last or key < operation.last)
        )
        found = [entry for key in keys if (entry := self._entry_at(key, revision)) is not None]
        return range_result(operation, found, revision)

    def _entry_at(self, key: bytes, revision: int) -> Entry | None:
        for written, entry in reversed(self.versions.get(key, [])):
            if written <= revision:
                return entry
        return None


def range_result(operation: kv.Range, found: list[Entry], revision: int) -> kv.Ranged:
    """Apply a range read's order and limit to the ascending entries ``found``."""
    items = tuple(found[::-1] if operation.reverse else found)[: operation.limit or None]
    return kv.Ranged(revision, items, len(items), len(items) < len(found))


def require_revision(entry: Entry | None, wanted: int | None) -> None:
    """Raise `OperationFailed` unless the key was last modified at ``wanted`` (0: absent; None: any)."""
    found = 0 if entry is None else entry.mod_revision
    if wanted is not None and found != wanted:
        raise OperationFailed(kv.Failure.CONDITION, found)


def compare(condition: kv.Compare, entry: Entry | None) -> bool:
    """Evaluate a transaction's comparison on a key's entry."""
    actual: bytes | int
    if condition.target == "value":
        if entry is None:
            return condition.relation == "!="
        actual = entry.value
    elif condition.target == "exists":
        actual = int(entry is not None)
    elif entry is None:
        actual = 0
    else:
        actual = {"version": entry.version, "create": entry.create_revision, "mod": entry.mod_revision}[
            condition.target
        ]
    order = (actual > condition.operand) - (actual < condition.operand)  # type: ignore[operator]
    return {"=": order == 0, "!=": order != 0, "<": order < 0, ">": order > 0}[condition.relation]


def same_result(one: kv.AnyResult, other: kv.AnyResult) -> bool:
    """Return True if two results are equal, ignoring the message of a failure."""
    if isinstance(one, kv.Failed) and isinstance(other, kv.Failed):
        return (one.revision, one.code, one.detail) == (other.revision, other.code, other.detail)
    return one == other
