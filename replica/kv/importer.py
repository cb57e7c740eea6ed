"""The replicated import: fills an empty store with keys that keep the revisions they had in another store.

`BeginImport` moves an empty store to the source's revision, or above its own if that is higher, and counts everything
before as compacted. `ImportLeases` and `ImportKeys` add leases and keys without taking revisions. `FinishImport` moves
to a later revision, at which nothing was written, and compacts there. So a client of the source cannot miss a change:
its watch either starts at that revision or fails as compacted. Revisions never decrease, not even by `AbortImport`.

While an import is open, client operations are rejected (`refusal`): a write would take a revision in the middle of the
source's history, and a read would see only some of the keys. Leases do not expire meanwhile. The importer reads the
keys back by ranges that name the store's revision. Leases that the empty store had before are left as they are.

Every operation is idempotent, and the progress is part of the replicated state, so an import survives leader changes
and restarts, and any process that has the same source can resume it.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from . import ranges
from .history import History
from .layout import META, decode_record
from .operations import (
    IMPORT_ITEMS_MAX,
    IMPORT_REVISION_MAX,
    KEY_BYTES_MAX,
    LEASE_KEYS_MAX,
    SYSTEM_PREFIX,
    VALUE_BYTES_MAX,
    AbortImport,
    AnyOperation,
    AnyResult,
    AuthOperationBase,
    BeginImport,
    DescribeImport,
    DescribeLease,
    Failed,
    Failure,
    FinishImport,
    ImportKeys,
    ImportLeases,
    ImportOperation,
    ImportPhase,
    ImportStatus,
    KeyValue,
    ListLeases,
    QuotaOperationBase,
    Range,
)
from .quotas import find_exceeded
from .steps import SCANNED_KEYS_PER_COST, Steps
from .store import Reader, Store

IMPORTING: Final = "the store is being filled by an import, and serves no client until that ends; nothing was changed"

_KEY: Final = b"import"


class ImportState(msgspec.Struct, frozen=True, array_like=True):
    """The replicated record of the last import."""

    phase: str = ImportPhase.NONE
    source: bytes = b""
    source_revision: int = 0
    keys: int = 0
    last_key: bytes = b""
    """Keys arrive in ascending order, so none can arrive twice."""
    renewals: int = 0
    """The last lease renewal before the import. Only the importer renews since, so later ones mark its leases."""


_decoder: Final = msgspec.msgpack.Decoder(ImportState)


class _ImportRejected(Exception):
    """An import operation does not apply; nothing was changed."""

    def __init__(self, message: str, code: str = Failure.INVALID) -> None:
        super().__init__(f"{message}; nothing was changed")
        self.code = code


def problem_with(item: KeyValue, revision: int) -> str:
    """Return why a store at ``revision`` cannot hold the key, or an empty string."""
    if not 0 < len(item.key) <= KEY_BYTES_MAX:
        return f"has {len(item.key)} bytes, and the limit is {KEY_BYTES_MAX}"
    if len(item.value) > VALUE_BYTES_MAX:
        return f"has a value of {len(item.value)} bytes, and the limit is {VALUE_BYTES_MAX}"
    if item.key.startswith(SYSTEM_PREFIX):
        return "has the prefix that is reserved for the system"
    if not 0 < item.create_revision <= item.mod_revision <= revision or not 0 < item.version <= IMPORT_REVISION_MAX:
        return "has revisions or a version that are impossible"
    return ""


class Importer:
    """Applies the import operations to one history."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._set(ImportState())
        self._saved = self.state

    def _set(self, state: ImportState) -> None:
        self.state = state
        self.open = state.phase in ImportPhase.OPEN
        """Whether clients are refused."""

    def load(self, store: Reader) -> None:
        """Read the state from the store. Raises `CorruptState`."""
        data = store.get(META, _KEY)
        self._set(ImportState() if data is None else decode_record(_decoder, META, _KEY, data))
        self._saved = self.state

    def save(self, store: Store) -> None:
        """Write the state to the store's open transaction. A store that never imported has no record."""
        if self.state != self._saved:
            store.put(META, _KEY, msgspec.msgpack.encode(self.state))
            self._saved = self.state

    def canonical(self) -> bytes:
        """Return the state as bytes for the digest; empty if there is no import."""
        return b"" if self.state.phase == ImportPhase.NONE else msgspec.msgpack.encode(self.state)

    def refusal(self, operation: AnyOperation) -> Failed | None:
        """Return the failure for an ordinary operation during an import, or None for the importer's own reads."""
        revision = self._history.revision
        if isinstance(operation, DescribeLease | ListLeases | AuthOperationBase | QuotaOperationBase) or (
            isinstance(operation, Range) and operation.revision == revision
        ):
            return None
        return Failed(revision, Failure.IMPORTING, IMPORTING)

    def apply(self, operation: ImportOperation) -> Steps[AnyResult]:
        """Apply an import operation. A rejection is returned as a `Failed` result."""
        self._history.index_queued_puts()
        try:
            match operation:
                case BeginImport():
                    yield from self._begin(operation)
                case ImportLeases():
                    self._add_leases(operation)
                case ImportKeys():
                    yield from self._add_keys(operation)
                case FinishImport():
                    yield from self._finish(operation)
                case AbortImport():
                    yield from self._abort()
                case DescribeImport():
                    pass
        except _ImportRejected as rejected:
            return Failed(self._history.revision, rejected.code, str(rejected))
        state = self.state
        return ImportStatus(self._history.revision, state.phase, state.source, state.source_revision, state.keys)

    def _begin(self, operation: BeginImport) -> Steps[None]:
        history = self._history
        if self.open:
            self._check_loading(operation.source)
            return
        if keys := (yield from ranges.count(history, b"", b"", history.revision)):
            raise _ImportRejected(f"an import needs an empty store, and this one has {keys} keys", Failure.CONDITION)
        self._set(
            ImportState(ImportPhase.LOADING, operation.source, operation.revision, renewals=history.leases.renewals)
        )
        # At least one revision is skipped, which ends the watches of clients that saw the empty store.
        yield from history.skip_to(max(operation.revision, history.revision + 1))

    def _check_loading(self, source: bytes) -> None:
        if self.state.phase != ImportPhase.LOADING:
            raise _ImportRejected("no import is in progress: it was abandoned or has finished", Failure.CONDITION)
        if self.state.source != source:
            raise _ImportRejected("an import of another source is in progress", Failure.CONDITION)

    def _is_imported(self, lease: int) -> bool:
        found = self._history.leases.get(lease)
        return found is not None and found.renewal > self.state.renewals

    def _add_leases(self, operation: ImportLeases) -> None:
        self._check_loading(operation.source)
        leases, wanted = self._history.leases, dict(operation.leases)
        if 0 in wanted:
            raise _ImportRejected("the id of a lease is positive")
        for lease in wanted:
            if lease in leases and not self._is_imported(lease):
                raise _ImportRejected(f"lease {lease} exists in the store already", Failure.CONDITION)
        if len(leases) + sum(lease not in leases for lease in wanted) > leases.maximum:
            raise _ImportRejected(f"there would be more than {leases.maximum} leases", Failure.LEASES_FULL)
        for lease, ttl_ms in wanted.items():
            if lease in leases:
                leases.renew(lease).ttl_ms = ttl_ms
            else:
                leases.grant(ttl_ms, lease)
        self._history.meter.records += len(wanted)

    def _add_keys(self, operation: ImportKeys) -> Steps[None]:
        self._check_loading(operation.source)
        state, leases = self.state, self._history.leases
        if operation.position > state.keys:
            raise _ImportRejected(f"the import has {state.keys} keys, not {operation.position}", Failure.CONDITION)
        items = operation.items[state.keys - operation.position :]  # a retry may overlap with what is loaded
        last = state.last_key
        for item in items:
            if problem := problem_with(item, state.source_revision) or ("" if item.key > last else "is out of order"):
                raise _ImportRejected(f"key {item.key[:200].hex()} {problem}")
            last = item.key
        for lease, count in Counter(item.lease for item in items if item.lease).items():
            if not self._is_imported(lease):
                raise _ImportRejected(f"lease {lease} was not imported", Failure.LEASE_UNKNOWN)
            if leases.require(lease).keys + count > LEASE_KEYS_MAX:
                raise _ImportRejected(f"lease {lease} would have more than {LEASE_KEYS_MAX} keys", Failure.LEASES_FULL)
        self._check_quotas(items)
        yield from self._history.load(items)
        self._set(replace(state, keys=state.keys + len(items), last_key=last))

    def _check_quotas(self, items: Sequence[KeyValue]) -> None:
        quotas, sizes = self._history.quotas, {item.key: len(item.key) + len(item.value) for item in items}
        if quotas.records and sizes and not quotas.has_headroom(list(sizes), sum(sizes.values())):
            growth = quotas.add_growth({}, sizes.items())
            if (exceeded := find_exceeded(growth)) is not None:
                raise _ImportRejected(exceeded.refusal(growth[exceeded]), Failure.QUOTA_EXCEEDED)

    def _finish(self, operation: FinishImport) -> Steps[None]:
        history, state = self._history, self.state
        if state.phase == ImportPhase.FINISHED and state.source == operation.source:
            return
        self._check_loading(operation.source)
        if operation.keys != state.keys:
            raise _ImportRejected(f"the import has {state.keys} keys, not {operation.keys}", Failure.CONDITION)
        if operation.gap and history.revision + operation.gap > IMPORT_REVISION_MAX:
            raise _ImportRejected("the gap would leave too few revisions")
        if operation.gap:
            yield from history.skip_to(history.revision + operation.gap)
        yield from history.write({})  # a revision without changes, at which a watch can start
        history.compact(history.revision)
        self._set(replace(state, phase=ImportPhase.FINISHED, last_key=b""))

    def _abort(self) -> Steps[None]:
        """Delete a batch of keys; when none are left, a batch of the imported leases; after the last, end."""
        history = self._history
        if not self.open:
            return
        self._set(replace(self.state, phase=ImportPhase.ABORTING))
        scan = ranges.Scan(history, b"", b"", history.revision)
        keys: list[bytes] = []
        while len(keys) < IMPORT_ITEMS_MAX and (more := (yield from scan.keys())):
            keys += more
        if keys := keys[:IMPORT_ITEMS_MAX]:
            yield from history.write(dict.fromkeys(keys))
            history.compact(history.revision)
            self._set(replace(self.state, keys=self.state.keys - len(keys)))
            return
        leases = history.leases
        history.meter.records += len(leases) // SCANNED_KEYS_PER_COST
        imported = leases.renewed_after(self.state.renewals)
        for lease in heapq.nsmallest(IMPORT_ITEMS_MAX, imported):
            leases.remove(lease)
        if len(imported) <= IMPORT_ITEMS_MAX:
            self._set(ImportState())
