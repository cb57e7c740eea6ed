"""The MultiPaxos log: this replica's votes and decided values by slot, and their recovery after a restart.

Watermarks, delivery and truncation come from `replica.consensus.slots.delivery`.
"""

from __future__ import annotations

from collections.abc import Iterator

from replica.consensus.ballots import NEVER, Ballot
from replica.consensus.interface import CorruptRecord, Discard, Put, Record
from replica.consensus.slots.delivery import LOAD_BYTES_MAX, DeliveredLog
from replica.consensus.slots.window import SLOT_MAX, Entry, slot_key, slot_of

from .messages import LOG_TABLE, PROGRESS_KEY, PROGRESS_TABLE, AcceptedRecord, DecidedRecord, Progress, Report
from .state import PaxosState


class Log(DeliveredLog[Entry]):
    """Votes and decisions by slot."""

    _state: PaxosState

    def __init__(self, state: PaxosState) -> None:
        super().__init__(state, state.options, LOG_TABLE)
        self.commit_ballot = NEVER
        self.commit_to = 0
        """Votes at `commit_ballot` are decided up to this slot."""
        self.target = 0
        """The highest slot that any replica has reported as decided."""
        self._recorded = Progress(0, 0)
        self._highest_on_disk = 0

    # ------------------------------------------------------------------------------------------------------ restart

    def restore(self, *, applied: int, base: int, snapshot: int) -> Ballot:
        """Recover from stable storage and return the highest ballot of any vote. Raises `CorruptRecord`.

        The arguments are the fields of `Context`.
        """
        stable = self._state.stable
        record = stable.get(PROGRESS_TABLE, PROGRESS_KEY)
        progress = record if isinstance(record, Progress) else Progress(base, base)
        self._recorded = progress
        applied = max(applied, base)
        self.decided, self.floor = max(progress.decided, base), max(progress.floor, base)
        if snapshot > self.decided:
            # The replica crashed between installing the snapshot and discarding the log. Votes below it may be for
            # values that were never decided.
            self.decided = self.floor = snapshot
        if applied < self.floor:
            raise CorruptRecord(
                LOG_TABLE, slot_key(self.floor), f"the log begins after this slot, but the state is at {applied}"
            )
        if applied > self.decided:
            # A slot is delivered only after its decided value is durable, so these records are valid. If any is
            # missing, the state advanced some other way; it is authoritative, and the log starts after it.
            held = sum(1 for _ in stable.scan(LOG_TABLE, slot_key(self.decided + 1), slot_key(applied + 1)))
            if held != applied - self.decided:
                self.floor = applied
            self.decided = applied
        self.target = self.decided
        self.window.jump(applied + 1)
        self.reach = applied + 1
        highest_ballot = NEVER
        for key, stored in stable.scan(LOG_TABLE, slot_key(applied + 1), slot_key(SLOT_MAX)):
            self._highest_on_disk = slot_of(key)
            if isinstance(stored, AcceptedRecord):
                highest_ballot = max(highest_ballot, stored.ballot)
        self._load()
        return highest_ballot

    def _load(self) -> None:
        limit = self.window.limit
        if self._highest_on_disk < self.reach:
            self.reach = max(self.reach, limit)
            return
        free_bytes = LOAD_BYTES_MAX - sum(len(entry.value) for entry in self.window.entries.values())
        slot = self.reach
        for slot_held, record in self._records(self.reach, limit - 1):
            if free_bytes <= 0:
                limit = slot_held
                break
            entry = _entry(record, self._state.written)
            entry.decided = entry.decided or slot_held <= self.decided
            self.window.put(slot_held, entry)
            free_bytes -= len(record.value)
        while slot < min(limit, self.decided + 1):
            if slot not in self.window.entries:
                raise CorruptRecord(LOG_TABLE, slot_key(slot), "decided, but there is no record of it")
            slot += 1
        self.reach = limit

    def _records(self, first: int, last: int) -> Iterator[tuple[int, AcceptedRecord | DecidedRecord]]:
        """Yield the records of slots `first` to `last`, including this step's writes."""
        for key, record in self._state.scan(LOG_TABLE, slot_key(first), slot_key(last + 1)):
            yield slot_of(key), _as_log_record(record)

    # ---------------------------------------------------------------------------------------------------- acceptance

    def accept(self, slot: int, ballot: Ballot, value: bytes) -> Entry | None:
        """Vote for `value` at `ballot`. Return the entry, or None if the slot is decided or beyond the window.

        The vote is durable at `StepState.written`. A decided slot needs no vote: `value` must be the decided one.
        """
        if slot <= self.decided:
            return None
        window = self.window
        entry = window.entries.get(slot)
        if entry is not None:
            if entry.decided:
                return None
            if entry.ballot == ballot:
                assert entry.value == value, f"two values at slot {slot} under ballot {ballot}"
                return entry
            assert entry.ballot < ballot, f"a vote at {ballot} after one at {entry.ballot} in slot {slot}"
        state = self._state
        state.writes.append(Put(LOG_TABLE, slot_key(slot), AcceptedRecord(ballot, value)))
        if slot >= self.reach:
            self._highest_on_disk = max(self._highest_on_disk, slot)
            return None
        entry = Entry(ballot, value, state.next_ticket)
        window.entries[slot] = entry
        return entry

    def learn(self, first: int, values: tuple[bytes, ...]) -> None:
        """Record `values` as decided in the slots from `first` on, skipping those beyond the window."""
        state = self._state
        for slot, value in enumerate(values, first):
            if slot <= self.decided:
                continue
            if slot >= self.reach:
                break
            entry = self.window.entries.get(slot)
            if entry is not None:
                assert entry.value == value or not (entry.decided or entry.acks is not None), (
                    f"slot {slot} is decided with another value than the one decided or proposed here"
                )
                if entry.value == value:
                    entry.decided = True
                    continue
            state.writes.append(Put(LOG_TABLE, slot_key(slot), DecidedRecord(value)))
            self.window.put(slot, Entry(NEVER, value, state.next_ticket, decided=True))

    def commit(self, ballot: Ballot, to: int) -> None:
        """Record the commit index `to` from the followed leader of `ballot`."""
        assert ballot >= self.commit_ballot, f"a commit at {ballot} after one at {self.commit_ballot}"
        self.target = max(self.target, to)
        if ballot > self.commit_ballot:
            self.commit_ballot, self.commit_to = ballot, to
        elif to > self.commit_to:
            self.commit_to = to

    # ------------------------------------------------------------------------------------------------------ decisions

    def advance_decided(self) -> None:
        entries = self.window.entries
        ballot, to = self.commit_ballot, self.commit_to
        slot = self.decided + 1
        while (entry := entries.get(slot)) is not None:
            if not entry.decided:
                # Another value may have been decided here if the vote is for an older ballot.
                if slot > to or entry.ballot != ballot or entry.acks is not None:
                    break
                entry.decided = True
            slot += 1
        self.decided = slot - 1
        self.target = max(self.target, self.decided)

    # ------------------------------------------------------------------------------------------------------- reading

    def reports(self, first: int) -> list[Report]:
        """Return the phase-1b reports for the slots from `first` on, which must be after `decided`."""
        assert first > self.decided
        reports = []
        for slot, record in self._records(first, SLOT_MAX - 1):
            entry = self.window.entries.get(slot)
            if isinstance(record, DecidedRecord):
                reports.append(Report(slot, NEVER, record.value, True))
            else:
                decided = entry is not None and entry.decided and entry.ballot == record.ballot
                reports.append(Report(slot, record.ballot, record.value, decided))
        return reports

    def decided_values(self, first: int, bytes_max: int, slots_max: int) -> tuple[bytes, ...]:
        """Return the decided values of consecutive slots from `first` on, at least one if any exists.

        Raises `CorruptRecord` if the record of a decided slot is missing.
        """
        assert first > self.floor
        last = min(self.decided, first + slots_max - 1)
        values: list[bytes] = []
        size = 0
        slot = first
        if slot < self.window.first:
            stop = min(last, self.window.first - 1)
            for key, record in self._state.stable.scan(LOG_TABLE, slot_key(slot), slot_key(stop + 1)):
                if slot_of(key) != slot:
                    break
                value = _as_log_record(record).value
                if values and size + len(value) > bytes_max:
                    return tuple(values)
                values.append(value)
                size += len(value)
                slot += 1
            if slot <= stop:
                raise CorruptRecord(LOG_TABLE, slot_key(slot), "decided, but there is no record of it")
        while slot <= last:
            entry = self.window.entries.get(slot)
            if entry is None or (values and size + len(entry.value) > bytes_max):
                break  # nothing in memory: beyond the window during a replay
            values.append(entry.value)
            size += len(entry.value)
            slot += 1
        return tuple(values)

    # ----------------------------------------------------------------------------------------------------- truncation

    def record_progress(self) -> None:
        progress = Progress(self.decided, self.floor)
        if progress != self._recorded:
            self._recorded = progress
            self._state.writes.append(Put(PROGRESS_TABLE, PROGRESS_KEY, progress))

    def install(self, frontier: int) -> None:
        """Continue after a peer's durable snapshot at `frontier`.

        The promise and later votes are kept. Earlier votes are discarded: their values may never have been decided.
        """
        assert frontier >= self.delivered, f"a snapshot at {frontier} over a state at {self.delivered}"
        self._skip_to(frontier)
        self._load()
        self._discard(frontier)
        self.record_progress()

    def _skip_to(self, frontier: int) -> None:
        self.window.jump(frontier + 1)
        self.reach = max(self.reach, frontier + 1)
        self.decided = max(self.decided, frontier)
        self.target = max(self.target, frontier)
        self._retention.clear()

    def _discard(self, floor: int) -> None:
        self._state.writes.append(Discard(LOG_TABLE, slot_key(0), slot_key(floor + 1)))
        self.floor = floor

    # ----------------------------------------------------------------------------------------------------- invariants

    def check(self) -> None:
        """Assert the invariants of the log."""
        self.window.check()
        assert self.floor <= self.delivered <= self.decided <= self.target
        assert self.sealed is None or self.sealed.frontier == self.window.first
        for slot, entry in self.window.entries.items():
            assert entry.decided or slot > self.decided, f"slot {slot} lies at or before {self.decided}, undecided"
            assert entry.ballot <= self._state.promised or entry.ballot == NEVER, (
                f"a vote at {entry.ballot} in slot {slot}, above the promise {self._state.promised}"
            )
        assert self.window.first <= self.reach <= self.window.limit
        for slot in range(self.window.first, min(self.decided + 1, self.reach)):
            assert slot in self.window.entries, f"slot {slot} is decided, but not held"


def _entry(record: AcceptedRecord | DecidedRecord, ticket: int) -> Entry:
    if isinstance(record, DecidedRecord):
        return Entry(NEVER, record.value, ticket, decided=True)
    return Entry(record.ballot, record.value, ticket)


def _as_log_record(record: Record) -> AcceptedRecord | DecidedRecord:
    assert isinstance(record, AcceptedRecord | DecidedRecord), f"a {type(record).__name__} in the log"
    return record
