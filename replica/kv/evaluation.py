"""Evaluates one operation (put, range, transaction, lease and so on) against the multi-version history.

An operation reads through and writes into a *draft*, its write set. The draft is applied at one revision when the
operation completes. So an operation that fails midway changes nothing, and the operations of a transaction see each
other's writes. Work that may touch many keys runs in resumable steps (`replica.kv.steps`).

Failure messages are stored in sessions and so are replicated state: rewording one changes the state's digest.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from . import ranges
from .branches import BranchChooser, ComparisonTooLarge, blocks_taken, compare
from .features import BASE_LEVEL, LEVEL_7, LEVEL_8, LEVEL_9
from .history import History
from .operations import (
    COMPARED_KEYS_MAX,
    DELETE_IN_PIECES,
    DELETE_RANGE_KEYS_MAX,
    INTEGER,
    LEASE_KEYS_MAX,
    LEASES_LISTED_MAX,
    NUMBER_MAX,
    OPERATION_BYTES_MAX,
    RESULT_BYTES_MAX,
    SYSTEM_PREFIX,
    Add,
    Added,
    AnyResult,
    Compact,
    Compacted,
    Delete,
    Deleted,
    DeleteRange,
    DescribeLease,
    Failed,
    Failure,
    Get,
    Got,
    GrantLease,
    KeepAlive,
    KeyBoundLeaseGranted,
    KeyValue,
    LeaseDescribed,
    LeaseGranted,
    LeaseOperation,
    LeaseOperationBase,
    LeaseRevoked,
    LeasesListed,
    ListLeases,
    NestedTransacted,
    NestedTransaction,
    Put,
    Range,
    Ranged,
    ReasonCode,
    ReclaimingTransaction,
    ReleaseClaim,
    RevokeLease,
    Simple,
    Transacted,
    Transaction,
    Unchanged,
    Update,
    Written,
)
from .quotas import Growth, find_exceeded
from .range_view import RangeView
from .steps import SCANNED_KEYS_PER_COST, STEP_RECORDS, Steps

ITEM_BYTES: Final = 32
"""The overhead that each result item counts beyond its key and value."""

DELETED_KEY_BYTES_MAX: Final = 32 << 20
"""Bytes of keys that the `DeleteRange` operations of one transaction may remove: they share one record of the change
log."""

_DRAFTED_KEYS_PER_STEP: Final = STEP_RECORDS * SCANNED_KEYS_PER_COST

_PUTS_AT_ONCE: Final = 32
"""Operations of a large transaction whose keys are looked up together."""

_INTERVAL: Final = (Range, DeleteRange)


class OperationFailed(Exception):
    """The operation failed and has no effect."""

    def __init__(self, code: str, message: str, detail: int = 0) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.detail = detail

    def in_branch(self, index: int, *, succeeded: bool) -> OperationFailed:
        """Return the failure of a transaction whose operation ``index`` failed in this way."""
        name = "then" if succeeded else "otherwise"
        return OperationFailed(self.code, f"operation {index} of the branch {name!r}: {self.message}", self.detail)


class OperationChecks:
    """The checks that both state machines apply: result size, reserved keys and ``if_revision``."""

    __slots__ = ("_budget", "_system")

    def __init__(self, *, system: bool) -> None:
        self._system = system
        self._budget = RESULT_BYTES_MAX

    @property
    def spent(self) -> int:
        """Bytes of keys and values in the result."""
        return RESULT_BYTES_MAX - max(0, self._budget)

    def _charge(self, item: KeyValue | None) -> KeyValue | None:
        """Count an item against the result size limit, and fail the operation if it does not fit."""
        if item is not None:
            self._budget -= len(item.key) + len(item.value) + ITEM_BYTES
            if self._budget < 0:
                raise OperationFailed(
                    Failure.INVALID,
                    f"the answer would exceed {RESULT_BYTES_MAX} bytes; nothing was changed, ask for less at once",
                )
        return item

    def _check_writable(self, key: bytes) -> None:
        if not self._system and key.startswith(SYSTEM_PREFIX):
            raise OperationFailed(Failure.INVALID, "the key belongs to the system; nothing was changed")

    def _check_revision(self, before: KeyValue | None, wanted: int | None) -> None:
        if wanted is None:
            return
        found = 0 if before is None else before.mod_revision
        if found != wanted:
            raise OperationFailed(
                Failure.CONDITION,
                f"the key is at revision {found}, not {wanted}; nothing was changed",
                found,
            )


class Evaluation(OperationChecks):
    """The evaluation of one operation."""

    __slots__ = ("_created", "_deleted_bytes", "_draft", "_history", "_near_limit", "_revision", "kept_bytes")

    def __init__(self, history: History, *, system: bool, kept_bytes: int = 0) -> None:
        super().__init__(system=system)
        self._history = history
        self._draft: dict[bytes, KeyValue | None] = {}
        self._created: list[bytes] = []
        """The keys of the draft that do not exist in the history."""
        self._deleted_bytes = 0
        self._near_limit = False
        """The draft may leave a lease with too many keys."""
        self.kept_bytes = kept_bytes
        """Bytes of the values that `Update` has written again, in this operation and the earlier ones of its batch."""
        self._revision = history.revision + 1  # of the writes, should there be any

    def run(self, operation: Simple | Transaction | NestedTransaction | Compact | LeaseOperation) -> Steps[AnyResult]:
        """Evaluate and apply the operation. A failure is returned as a `Failed` result.

        A read may be interleaved with other commands, and still answers as of its first step.
        """
        history = self._history
        history.index_queued_puts()
        then: Sequence[Simple | Update] = ()
        try:
            if isinstance(operation, Transaction):
                then = operation.then
                result: AnyResult = yield from self._transaction(operation)
            elif isinstance(operation, NestedTransaction):
                then = operation.blocks[0].writes if operation.blocks else ()
                result = yield from self._nested_transaction(operation)
            elif isinstance(operation, Compact):
                result = self._compact(operation)
            elif isinstance(operation, RevokeLease):
                result = yield from self._revoke(operation)
            elif isinstance(operation, ReleaseClaim):
                result = self._release_claim(operation)
            elif isinstance(operation, LeaseOperationBase):
                result = self._lease(operation)
            elif isinstance(operation, _INTERVAL):
                result = yield from self._interval(operation)
            else:
                result = self._point(operation)
            if self._near_limit:
                yield from self._check_lease_limits()
            if history.quotas.records and not history.quotas.has_headroom_for(self._draft, operation):
                yield from self._check_quotas(operation if type(operation) is ReclaimingTransaction else None)
        except OperationFailed as failure:
            return Failed(history.revision, failure.code, failure.message, failure.detail)
        if self._draft:
            yield from history.write(self._draft)
        if then:
            self._claim(then[0])
        return result

    # ---------------------------------------------------------------------------------------------------- operations

    def _point(self, operation: Put | Get | Delete | Add | Update) -> AnyResult:
        match operation:
            case Put():
                return self._put(operation)
            case Get():
                return self._get(operation)
            case Delete():
                return self._delete(operation)
            case Add():
                return self._add(operation)
            case Update():
                return self._update(operation)

    def _interval(self, operation: Range | DeleteRange) -> Steps[AnyResult]:
        if isinstance(operation, DeleteRange):
            return (yield from self._delete_range(operation))
        for revision in (operation.changed_since, operation.revision):
            if revision:
                self._check_readable(revision)
        view = self._view(operation, system=self._system or operation.first.startswith(SYSTEM_PREFIX))
        with self._history.pinned(min(view.revision, operation.changed_since or view.revision)):
            if operation.count_only:
                return Ranged(self._now, (), (yield from view.count()))
            return (yield from self._range(operation, view))

    def _view(self, operation: Range, *, system: bool) -> RangeView:
        if operation.revision:
            return RangeView(self._history, operation, operation.revision, system=system)
        return RangeView(
            self._history, operation, self._revision - 1, system=system, draft=self._draft, created=self._created
        )

    def _put(self, operation: Put) -> Written:
        self._check_writable(operation.key)
        before = self._current(operation.key)
        self._check_revision(before, operation.if_revision)
        if operation.lease:
            self._check_lease(operation.lease)
        previous = self._charge(before) if operation.previous else None
        self._write(operation.key, operation.value, before, operation.lease)
        return Written(self._revision, previous)

    def _put_plain(self, operations: Sequence[Simple | Update]) -> list[Written]:
        """Like `_put` for the leading operations that are plain puts of distinct keys, with one lookup for all.

        It reads no values, which the general path would do for each key.
        """
        draft, revision, before = self._draft, self._revision, len(self._draft)
        known = self._history.prefetch([put.key for put in operations if type(put) is Put])
        for put in operations:
            if type(put) is not Put or put.lease or put.previous or put.if_revision:
                break
            key = put.key
            if key in draft or key not in known:
                break
            _, created, version, _, _ = known[key]
            if version and put.if_revision == 0:
                break
            draft[key] = KeyValue(key, put.value, created or revision, revision, version + 1, 0)
            if not version:
                self._created.append(key)
        return [Written(revision, None)] * (len(draft) - before)

    def _get(self, operation: Get) -> Got:
        if operation.revision == 0:
            item = self._current(operation.key)
        else:
            self._check_readable(operation.revision)
            item = self._history.at(operation.key, operation.revision)
        return Got(self._now, self._charge(item))

    def _range(self, operation: Range, view: RangeView) -> Steps[Ranged]:
        items: list[KeyValue] = []
        limit, more = operation.limit, False
        while not more and (chunk := (yield from view.items(limit and limit + 1 - len(items)))):
            if limit and len(items) + len(chunk) > limit:
                chunk = chunk[: limit - len(items)]
                more = True
            if operation.keys_only:
                chunk = [
                    KeyValue(each.key, b"", each.create_revision, each.mod_revision, each.version, each.lease)
                    for each in chunk
                ]
            size = sum([len(each.key) + len(each.value) for each in chunk]) + ITEM_BYTES * len(chunk)
            if size > self._budget:
                chunk = self._take_fitting(chunk)
                more = True
            else:
                self._budget -= size
            items += chunk
        return Ranged(self._now, tuple(items), len(items), more)

    def _take_fitting(self, items: list[KeyValue]) -> list[KeyValue]:
        """Return the longest prefix of ``items`` that fits the result size limit."""
        for index, item in enumerate(items):
            size = len(item.key) + len(item.value) + ITEM_BYTES
            if size > self._budget:
                return items[:index]
            self._budget -= size
        return items

    def _delete(self, operation: Delete) -> Deleted:
        self._check_writable(operation.key)
        before = self._current(operation.key)
        self._check_revision(before, operation.if_revision)
        if before is None:
            return Deleted(self._now)
        self._draft[operation.key] = None
        previous = self._charge(before) if operation.previous else None
        return Deleted(self._revision, 1, () if previous is None else (previous,))

    def _delete_range(self, operation: DeleteRange) -> Steps[Deleted]:
        if not self._system and operation.first.startswith(SYSTEM_PREFIX):
            raise OperationFailed(Failure.INVALID, "the interval belongs to the system; nothing was changed")
        view = self._view(Range(operation.first, operation.last), system=self._system)
        previous: list[KeyValue] = []
        keys: list[bytes] = []
        if operation.previous:
            # Which limit is hit first, and the result size at that point, are replicated.
            while items := (yield from view.items()):
                total = len(previous) + len(items)
                previous += filter(self._charge, items[: DELETE_RANGE_KEYS_MAX - len(previous)])
                _check_deleted_keys(total)
            keys = [item.key for item in previous]
        else:
            _check_deleted_keys((yield from view.count()))
            size = self._deleted_bytes if self._history.feature_level > BASE_LEVEL else 0
            while chunk := (yield from view.keys()):
                keys += chunk
                size += sum(map(len, chunk))
                if size > DELETED_KEY_BYTES_MAX:
                    raise OperationFailed(
                        Failure.INVALID,
                        f"the keys to be deleted have more than {DELETED_KEY_BYTES_MAX} bytes together; "
                        f"{DELETE_IN_PIECES}",
                    )
            self._deleted_bytes = size
        for start in range(0, len(keys), _DRAFTED_KEYS_PER_STEP):
            self._draft.update(dict.fromkeys(keys[start : start + _DRAFTED_KEYS_PER_STEP]))
            yield min(len(keys), _DRAFTED_KEYS_PER_STEP) // SCANNED_KEYS_PER_COST
        return Deleted(self._now, len(keys), tuple(previous))

    def _add(self, operation: Add) -> Added:
        self._check_writable(operation.key)
        before = self._current(operation.key)
        value = add_to(before, operation.delta)
        self._write(operation.key, b"%d" % value, before, 0 if before is None else before.lease)
        return Added(self._revision, value)

    def _transaction(self, operation: Transaction) -> Steps[Transacted]:
        history = self._history
        meter = history.meter
        succeeded = True
        for condition in operation.conditions:
            if isinstance(condition, Unchanged):
                self._check_readable(condition.revision, zero_is_now=False)
                changed = yield from ranges.changed_since(history, condition.first, condition.last, condition.revision)
                succeeded = not changed
            else:
                succeeded = compare(condition, history.latest(condition.key))
            if not succeeded:
                break
            if meter.step_due:
                yield meter.take()
        results = yield from self._branch(operation.then if succeeded else operation.otherwise, succeeded=succeeded)
        return Transacted(self._now, succeeded, tuple(results))

    def _nested_transaction(self, operation: NestedTransaction) -> Steps[NestedTransacted]:
        try:
            outcomes = yield from BranchChooser(self._history, self._revision - 1, COMPARED_KEYS_MAX).choose(operation)
        except ComparisonTooLarge:
            problem = f"the transaction compares more than {COMPARED_KEYS_MAX} keys; nothing was changed"
            raise OperationFailed(Failure.INVALID, problem, ReasonCode.RANGE_TOO_WIDE) from None
        results: list[AnyResult] = []
        read_revisions: list[int] = []
        for block in blocks_taken(operation, outcomes):
            results += yield from self._branch(block.writes, succeeded=block.on_success)
            read_revisions += block.read_revisions
        for revision in read_revisions:  # last, because etcd reports the errors of writes first
            self._check_readable(revision, zero_is_now=False)
        deleted = sum([result.count for result in results if type(result) is Deleted])
        return NestedTransacted(self._now, outcomes, bool(self._draft), deleted)

    def _branch(self, branch: Sequence[Simple | Update], *, succeeded: bool) -> Steps[list[AnyResult]]:
        meter = self._history.meter
        results: list[AnyResult] = []
        while (index := len(results)) < len(branch):
            if meter.step_due:
                yield meter.take()
            if not index % _PUTS_AT_ONCE and len(branch) - index >= _PUTS_AT_ONCE // 4:
                results += self._put_plain(branch[index : index + _PUTS_AT_ONCE])
                if index < len(results):
                    continue
            simple = branch[index]
            try:
                if isinstance(simple, _INTERVAL):
                    results.append((yield from self._interval(simple)))
                else:
                    results.append(self._point(simple))
            except OperationFailed as failure:
                raise failure.in_branch(index, succeeded=succeeded) from None
        return results

    def _update(self, operation: Update) -> Written:
        found = self._history.latest(operation.key)
        if found is None:
            raise OperationFailed(Failure.CONDITION, "the key does not exist; nothing was changed")
        # A kept value is not in the command, whose size otherwise bounds and paces what it writes.
        size = len(found.value) if operation.value is None else 0
        if self.kept_bytes + size > OPERATION_BYTES_MAX:
            problem = f"the batch keeps values of more than {OPERATION_BYTES_MAX} bytes; nothing was changed"
            raise OperationFailed(Failure.INVALID, problem, ReasonCode.RANGE_TOO_WIDE)
        self.kept_bytes += size
        self._history.pace(size)
        return self._put(operation.to_put(found))

    def _compact(self, operation: Compact) -> Compacted:
        history = self._history
        if operation.revision > history.revision:
            raise OperationFailed(
                Failure.FUTURE_REVISION,
                f"cannot compact at revision {operation.revision}: the present one is {history.revision}",
                history.revision,
            )
        if operation.revision > history.compacted:
            history.compact(operation.revision)
        return Compacted(history.revision, history.compacted)

    # -------------------------------------------------------------------------------------------------------- leases

    def _lease(self, operation: GrantLease | KeepAlive | DescribeLease | ListLeases) -> AnyResult:
        leases, revision = self._history.leases, self._history.revision
        match operation:
            case GrantLease(ttl_ms, wanted):
                if len(leases) >= leases.maximum:
                    raise OperationFailed(
                        Failure.LEASES_FULL, f"there are {len(leases)} leases already; nothing was changed"
                    )
                if wanted in leases:
                    raise OperationFailed(Failure.LEASE_EXISTS, f"a lease {wanted} exists already; nothing was changed")
                key_bound = operation.key_bound and self._history.feature_level >= LEVEL_7
                record_grant = self._history.feature_level >= LEVEL_8
                granted = leases.grant(ttl_ms, wanted, key_bound=key_bound, record_grant=record_grant)
                result = KeyBoundLeaseGranted if key_bound else LeaseGranted
                return result(revision, granted, ttl_ms, leases.require(granted).renewal)
            case KeepAlive(lease, grant):
                self._check_lease(lease, keys=False, grant=grant)
                renewed = leases.renew(lease)
                return LeaseGranted(revision, lease, renewed.ttl_ms, renewed.renewal)
            case DescribeLease(lease, names):
                self._check_lease(lease, keys=False)
                return self._describe(lease, names=names)
            case ListLeases(after, limit):
                limit = min(limit or LEASES_LISTED_MAX, LEASES_LISTED_MAX)
                listed = leases.ids_after(after, limit + 1)
                self._history.meter.records += len(listed) // 4 + len(leases) // SCANNED_KEYS_PER_COST
                described = tuple(self._describe(each, names=False) for each in listed[:limit])
                return LeasesListed(revision, described, len(listed) > limit)

    def _revoke(self, operation: RevokeLease) -> Steps[LeaseRevoked]:
        leases, lease = self._history.leases, operation.lease
        self._check_lease(lease, keys=False, grant=operation.grant)
        renewal = leases.require(lease).renewal
        is_identified = operation.grant and leases.require(lease).grant
        if not is_identified and operation.if_renewal not in {None, renewal}:
            raise OperationFailed(
                Failure.LEASE_RENEWED,
                f"lease {lease} was renewed since: renewal {renewal} is the last one; nothing was changed",
                renewal,
            )
        keys: list[bytes] = []
        while self._add_leased_keys(lease, keys):
            yield self._history.meter.take()
        if keys:
            yield from self._history.write(dict.fromkeys(keys))
        if lease in leases:  # a key-bound lease has ended with its keys
            leases.remove(lease)
        return LeaseRevoked(self._history.revision, len(keys))

    def _claim(self, first: Simple | Update) -> None:
        """Count the claim of an applied transaction whose ``then`` begins with ``first`` (`replica.kv.claims`)."""
        history = self._history
        if type(first) is Put and first.lease and history.feature_level >= LEVEL_8:
            item = history.latest(first.key)
            if item is not None and item.lease:
                history.leases.claims.add(item, created=item.create_revision == self._revision)

    def _release_claim(self, operation: ReleaseClaim) -> Deleted:
        self._check_writable(operation.key)
        item, claims = self._current(operation.key), self._history.leases.claims
        if item is not None and item.create_revision == operation.create_revision and claims.release(item):
            return self._delete(Delete(operation.key))
        return Deleted(self._now)

    def _describe(self, lease: int, *, names: bool) -> LeaseDescribed:
        leases = self._history.leases
        known = leases.require(lease)
        keys: list[bytes] = []
        size = 0
        while names and size <= RESULT_BYTES_MAX and (added := self._add_leased_keys(lease, keys)):
            size += added
        if size > RESULT_BYTES_MAX:
            raise OperationFailed(
                Failure.INVALID, f"the lease's keys exceed {RESULT_BYTES_MAX} bytes; ask without their names"
            )
        self._budget -= ITEM_BYTES + size
        return LeaseDescribed(self._history.revision, lease, known.ttl_ms, known.renewal, known.keys, tuple(keys))

    def _add_leased_keys(self, lease: int, keys: list[bytes]) -> int:
        """Append a step's worth of the lease's keys that follow ``keys``. Returns their bytes: 0 at the end."""
        more = self._history.leases.keys_of(lease, keys[-1] + b"\x00" if keys else b"", STEP_RECORDS)
        keys += more
        size = sum(map(len, more))
        self._history.meter.records += len(more) // 4
        self._history.meter.bytes += 4 * size
        return size

    def _check_lease(self, lease: int, *, keys: bool = True, grant: int = 0) -> None:
        """Check that the lease exists and stems from ``grant``. With ``keys``, it is about to get a key."""
        known = self._history.leases.get(lease)
        if known is None or (grant and known.grant not in {0, grant}):
            raise OperationFailed(
                Failure.LEASE_UNKNOWN,
                f"there is no lease {lease}: it expired, was revoked or never was; nothing was changed",
            )
        if not keys or known.keys + len(self._draft) < LEASE_KEYS_MAX:
            return
        if self._history.feature_level < LEVEL_9:  # these levels count every key that the operation has written
            raise OperationFailed(
                Failure.LEASES_FULL,
                f"{known.keys} keys live with lease {lease}, and {LEASE_KEYS_MAX} may; nothing was changed",
            )
        self._near_limit = True

    def _check_lease_limits(self) -> Steps[None]:
        """Check the number of keys that the complete draft leaves each lease with."""
        puts = Counter([item.lease for item in self._draft.values() if item is not None and item.lease])
        yield len(self._draft) // SCANNED_KEYS_PER_COST
        for lease, count in puts.items():
            yield from self._check_lease_limit(lease, count + self._history.leases.require(lease).keys)

    def _check_lease_limit(self, lease: int, count: int) -> Steps[None]:
        """``count`` is the sum of the lease's keys and the draft's puts with it."""
        leases, meter = self._history.leases, self._history.meter
        if count <= LEASE_KEYS_MAX:
            return
        for key in self._draft:  # a key that it has already is overwritten, detached or deleted
            count -= leases.holds(lease, key)
            meter.records += 1
            if count <= LEASE_KEYS_MAX:
                return
            if meter.step_due:
                yield meter.take()
        problem = f"lease {lease} would have {count} keys, and at most {LEASE_KEYS_MAX} are allowed"
        raise OperationFailed(Failure.LEASES_FULL, f"{problem}; nothing was changed")

    # -------------------------------------------------------------------------------------------------------- quotas

    def _check_quotas(self, reclaiming: ReclaimingTransaction | None) -> Steps[None]:
        """Check the draft's net growth. Its deletions are looked up only as long as its puts do not fit."""
        history, quotas, meter = self._history, self._history.quotas, self._history.meter
        growth: Growth = {}
        for key, item in self._draft.items():
            if item is not None and quotas.covering(key):
                quotas.add_growth(growth, [(key, len(key) + len(item.value) - history.size_of(key))])
                if meter.step_due:
                    yield meter.take()
        if (exceeded := find_exceeded(growth, reclaiming)) is None:
            return
        deleted = [key for key, item in self._draft.items() if item is None]
        meter.records += len(deleted) // SCANNED_KEYS_PER_COST
        done = 0
        while exceeded is not None:
            if done == len(deleted):
                raise OperationFailed(
                    Failure.QUOTA_EXCEEDED, f"{exceeded.refusal(growth[exceeded])}; nothing was changed"
                )
            found = history.at_many(deleted[done : done + meter.step_records], history.revision)
            quotas.add_growth(growth, [(each.key, -len(each.key) - len(each.value)) for each in found if each])
            done += len(found)
            exceeded = find_exceeded(growth, reclaiming)
            yield meter.take()

    # ------------------------------------------------------------------------------------------------------- helpers

    @property
    def _now(self) -> int:
        """The revision that a result carries."""
        return self._revision if self._draft else self._revision - 1

    def _current(self, key: bytes) -> KeyValue | None:
        if key in self._draft:
            return self._draft[key]
        return self._history.latest(key)

    def _write(self, key: bytes, value: bytes, before: KeyValue | None, lease: int) -> None:
        if before is None:
            if key not in self._draft:
                self._created.append(key)
            self._draft[key] = KeyValue(key, value, self._revision, self._revision, 1, lease)
        else:
            self._draft[key] = KeyValue(key, value, before.create_revision, self._revision, before.version + 1, lease)

    def _check_readable(self, revision: int, *, zero_is_now: bool = True) -> None:
        history = self._history
        if revision > history.revision:
            raise OperationFailed(
                Failure.FUTURE_REVISION,
                f"revision {revision} has not been reached: the present one is {history.revision}",
                history.revision,
            )
        if revision < history.compacted and not (zero_is_now and revision == 0):
            raise OperationFailed(
                Failure.COMPACTED,
                f"revision {revision} {history.why_unreadable(revision)}: "
                f"the oldest that can be read is {history.compacted}",
                history.compacted,
            )


def _check_deleted_keys(count: int) -> None:
    if count > DELETE_RANGE_KEYS_MAX:
        raise OperationFailed(
            Failure.INVALID,
            f"the interval holds more than {DELETE_RANGE_KEYS_MAX} keys; {DELETE_IN_PIECES}",
        )


def add_to(item: KeyValue | None, delta: int) -> int:
    """Return the key's decimal value (0 if it is absent) plus ``delta``. Raises `OperationFailed`."""
    stored = b"0" if item is None else item.value
    if not INTEGER.fullmatch(stored):
        raise OperationFailed(Failure.NOT_A_NUMBER, "the stored value is not a decimal integer; nothing was changed")
    value = int(stored) + delta
    if not -NUMBER_MAX - 1 <= value <= NUMBER_MAX:
        raise OperationFailed(Failure.NOT_A_NUMBER, "the sum does not fit 64 bits; nothing was changed")
    return value
