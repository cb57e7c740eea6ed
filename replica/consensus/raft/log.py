"""The Raft log: entries, conflict resolution, the commit index, and recovery after a restart.

Indexes count from 1, and the log holds every entry after `floor` up to `last`. Watermarks, delivery and truncation come
from `replica.consensus.slots.delivery`, which calls the commit index `decided`. Entries beyond the window are only on
disk, but their terms stay in memory (see `terms`), so log matching never reads the disk.
"""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Command, CorruptRecord, Discard, Put, Record, Ticket
from replica.consensus.slots.delivery import LOAD_BYTES_MAX, DeliveredLog
from replica.consensus.slots.values import is_seal
from replica.consensus.slots.window import SLOT_MAX, slot_key, slot_of

from .messages import (
    LOG_TABLE,
    PROGRESS_KEY,
    PROGRESS_TABLE,
    STARTS_TABLE,
    EntryRecord,
    LogEntry,
    Mark,
    Progress,
    TermStart,
    decode_mark,
    encode_mark,
)
from .state import RaftState
from .terms import Terms

END: Final = slot_key(SLOT_MAX)
"""A key above every index."""


class Entry:
    """A log entry in memory. `commands` saves the leader from decoding its own value."""

    __slots__ = ("term", "value", "ticket", "commands")

    def __init__(self, term: int, value: bytes, ticket: Ticket, commands: tuple[Command, ...] | None = None) -> None:
        self.term = term
        self.value = value
        self.ticket = ticket
        self.commands = commands

    def __repr__(self) -> str:
        return f"<Entry of term {self.term}, {len(self.value)} bytes, ticket {self.ticket}>"


class Log(DeliveredLog[Entry]):
    """Entries by index."""

    _state: RaftState

    def __init__(self, state: RaftState) -> None:
        super().__init__(state, state.options, LOG_TABLE)
        self.last = 0
        """The last index; ``floor`` when the log holds nothing."""
        self.terms = Terms(0, 0)
        self.seal: int | None = None
        """The index of an undelivered seal."""
        self._recorded = Progress(0, 0, 0)

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self.terms.last_term

    # ------------------------------------------------------------------------------------------------------ restart

    def restore(self, *, applied: int, base: int, snapshot: int, mark: bytes) -> int:
        """Recover from stable storage and return the highest known term. Raises `CorruptRecord`.

        The arguments are the fields of `Context`. The entry at `base` counts as term 0.
        """
        stable = self._state.stable
        record = stable.get(PROGRESS_TABLE, PROGRESS_KEY)
        progress = record if isinstance(record, Progress) else Progress(base, base, 0)
        self._recorded = progress
        applied = max(applied, base)
        self.floor = progress.floor
        self.terms = Terms(self.floor, progress.floor_term)
        for key, start in stable.scan(STARTS_TABLE, slot_key(self.floor + 1), END):
            assert isinstance(start, TermStart)
            self.terms.begin(slot_of(key), start.term)
        self.last = self._find_last(max(applied, self.floor))
        self.decided = max(progress.commit, base, applied, snapshot)
        taken = decode_mark(mark)
        if snapshot > base:
            self._rebase_on_snapshot(snapshot, taken.last_term)
        if applied < self.floor:
            raise CorruptRecord(
                LOG_TABLE, slot_key(self.floor), f"the log begins after this entry, but the state is at {applied}"
            )
        if self.last < self.decided:
            raise CorruptRecord(LOG_TABLE, slot_key(self.decided), "committed, but there is no record of it")
        self.window.jump(applied + 1)
        self.reach = applied + 1
        self._load()
        return max(self.terms.last_term, taken.term)

    def _find_last(self, known: int) -> int:
        """Return the last index, checking for gaps after `known`, and note any undelivered seal."""
        last = known
        for key, record in self._state.stable.scan(LOG_TABLE, slot_key(known + 1), END):
            last += 1
            if slot_of(key) != last:
                raise CorruptRecord(LOG_TABLE, slot_key(last), "there are later entries, but no record of it")
            if is_seal(_as_log_record(record).value):
                self.seal = last
        if last == known > self.floor and self._state.stable.get(LOG_TABLE, slot_key(known)) is None:
            last = self.floor
            for key, _ in self._state.stable.scan(LOG_TABLE, slot_key(self.floor + 1), slot_key(known)):
                last = slot_of(key)
        return last

    def _load(self) -> None:
        stop = min(self.window.limit, self.last + 1)
        if self.reach >= stop:
            return
        free_bytes = LOAD_BYTES_MAX - sum(len(entry.value) for entry in self.window.entries.values())
        ticket = self._state.written
        for key, record in self._state.scan(LOG_TABLE, slot_key(self.reach), slot_key(stop)):
            if free_bytes <= 0:
                return
            found, index = _as_log_record(record), slot_of(key)
            self._expect(index, self.reach, found.term)
            self.window.put(index, Entry(found.term, found.value, ticket))
            self.reach = index + 1
            free_bytes -= len(found.value)
        if self.reach < stop:
            raise CorruptRecord(LOG_TABLE, slot_key(self.reach), "there are later entries, but no record of it")

    def _expect(self, index: int, expected: int, term: int) -> None:
        if index != expected:
            raise CorruptRecord(LOG_TABLE, slot_key(expected), "there are later entries, but no record of it")
        if term != self.terms.at(index):
            raise CorruptRecord(
                LOG_TABLE, slot_key(index), f"an entry of term {term}, where one of {self.terms.at(index)} was written"
            )

    # ----------------------------------------------------------------------------------------------------- appending

    @property
    def has_capacity(self) -> bool:
        """True if another entry fits in the window."""
        return self.reach == self.last + 1 < self.window.limit

    def append(self, term: int, value: bytes, commands: tuple[Command, ...] | None = None) -> int:
        """Append an entry, durable at `StepState.written`, and return its index."""
        state = self._state
        index = self.last + 1
        if term != self.terms.last_term:
            self.terms.begin(index, term)
            state.writes.append(Put(STARTS_TABLE, slot_key(index), TermStart(term)))
        state.writes.append(Put(LOG_TABLE, slot_key(index), EntryRecord(term, value)))
        if self.reach == index < self.window.limit:
            self.window.entries[index] = Entry(term, value, state.next_ticket, commands)
            self.reach = index + 1
        if is_seal(value):
            self.seal = index
        self.last = index
        return index

    def matches(self, index: int, term: int) -> bool:
        """Return True if the entry at `index`, which must not be below the floor, is of `term`."""
        return index <= self.last and self.terms.at(index) == term

    def follow(self, prev_index: int, entries: tuple[LogEntry, ...]) -> int:
        """Merge the leader's `entries` after a match at `prev_index`. Return the last matching index."""
        if prev_index < self.decided:
            # Committed entries are identical in the log of any leader of this term.
            entries = entries[self.decided - prev_index :]
            prev_index = self.decided
        index = prev_index
        for position, entry in enumerate(entries):
            if index == self.last or self.terms.at(index + 1) != entry.term:
                if index < self.last:
                    self.remove_from(index + 1)
                for fresh in entries[position:]:
                    index = self.append(fresh.term, fresh.value)
                return index
            index += 1
        return index

    def remove_from(self, index: int) -> None:
        """Remove the uncommitted entries from `index` on, which conflict with the leader's."""
        assert index > self.decided, f"the entry at {index} conflicts, but {self.decided} is committed"
        state = self._state
        state.writes.append(Discard(LOG_TABLE, slot_key(index), END))
        state.writes.append(Discard(STARTS_TABLE, slot_key(index), END))
        for removed in range(index, self.reach):
            self.window.entries.pop(removed, None)
        self.reach = min(self.reach, index)
        self.last = index - 1
        self.terms.cut(index)
        if self.seal is not None and self.seal >= index:
            self.seal = None

    # ---------------------------------------------------------------------------------------------------- commitment

    def commit(self, index: int) -> None:
        """Advance the commit index to `index`, which must be in the log."""
        assert index <= self.last, f"committed up to {index}, but the log ends at {self.last}"
        self.decided = max(self.decided, index)

    def advance_decided(self) -> None:
        """Do nothing: only `commit` advances the commit index."""

    def record_progress(self) -> None:
        progress = Progress(self.decided, self.floor, self.terms.floor_term)
        if progress != self._recorded:
            self._recorded = progress
            self._state.writes.append(Put(PROGRESS_TABLE, PROGRESS_KEY, progress))

    # ------------------------------------------------------------------------------------------------------- reading

    def entries_from(self, first: int, bytes_max: int) -> tuple[LogEntry, ...]:
        """Return entries from `first` on, up to `bytes_max` but at least one if any. Raises `CorruptRecord`."""
        assert first > self.floor
        found: list[LogEntry] = []
        size = 0
        index, window = first, self.window
        while index <= self.last:
            entry = window.entries.get(index)
            if entry is None:
                stop = window.first if index < window.first else self.last + 1
                for key, record in self._state.scan(LOG_TABLE, slot_key(index), slot_key(stop)):
                    stored = _as_log_record(record)
                    self._expect(slot_of(key), index, stored.term)
                    if found and size + len(stored.value) > bytes_max:
                        return tuple(found)
                    found.append(LogEntry(stored.term, stored.value))
                    size += len(stored.value)
                    index += 1
                if index < stop:
                    raise CorruptRecord(LOG_TABLE, slot_key(index), "there are later entries, but no record of it")
                continue
            if found and size + len(entry.value) > bytes_max:
                break
            found.append(LogEntry(entry.term, entry.value))
            size += len(entry.value)
            index += 1
        return tuple(found)

    # ----------------------------------------------------------------------------------------------------- snapshots

    def mark_at(self, frontier: int) -> bytes:
        """Return the mark for a local snapshot at `frontier`."""
        return encode_mark(Mark(self.terms.at(frontier), self._state.term))

    def install(self, frontier: int, last_term: int) -> None:
        """Continue after a peer's durable snapshot. Later entries are kept if the log matches its last entry."""
        assert frontier >= self.delivered, f"a snapshot at {frontier} over a state at {self.delivered}"
        self._rebase_on_snapshot(frontier, last_term)
        self.window.jump(frontier + 1)
        self.reach = max(self.reach, frontier + 1)
        if self.seal is not None and self.seal <= frontier:
            self.seal = None
        self._retention.clear()
        self._load()
        if frontier > self.floor:
            self._discard(frontier)
        self.record_progress()

    def _rebase_on_snapshot(self, frontier: int, last_term: int) -> None:
        """Commit up to `frontier`, and drop the whole log unless it matches there (and hence before)."""
        if frontier <= self.floor or self.matches(frontier, last_term):
            self.decided = max(self.decided, frontier)
            return
        state = self._state
        state.writes.append(Discard(LOG_TABLE, slot_key(0), END))
        state.writes.append(Discard(STARTS_TABLE, slot_key(0), END))
        self.window.entries.clear()
        self.reach = self.window.first
        self.floor = self.last = frontier
        self.terms = Terms(frontier, last_term)
        self.decided = frontier
        self.seal = None

    def _discard(self, floor: int) -> None:
        state = self._state
        state.writes.append(Discard(LOG_TABLE, slot_key(0), slot_key(floor + 1)))
        state.writes.append(Discard(STARTS_TABLE, slot_key(0), slot_key(floor + 1)))
        self.terms.raise_floor(floor)
        self.floor = floor

    # ----------------------------------------------------------------------------------------------------- invariants

    def check(self) -> None:
        """Assert the invariants of the log."""
        self.window.check()
        assert self.floor == self.terms.floor
        assert self.floor <= self.delivered <= self.decided <= self.last
        assert self.sealed is None or self.sealed.frontier == self.window.first
        assert self.terms.last_term <= self._state.term, "an entry of a term that this replica has not seen"
        assert self.window.first <= self.reach <= min(self.window.limit, self.last + 1)
        assert len(self.window.entries) == self.reach - self.window.first
        for index, entry in self.window.entries.items():
            assert self.window.first <= index < self.reach, f"the entry at {index} is out of reach"
            assert entry.term == self.terms.at(index), f"the entry at {index} is of term {entry.term}"


def _as_log_record(record: Record) -> EntryRecord:
    assert isinstance(record, EntryRecord), f"a {type(record).__name__} in the log"
    return record
