"""The logs: one for each object, of what was promised, accepted, decided and delivered.

In memory an object has its marks and the entries that were not delivered yet; what lies behind is in the state, and is
handed to whoever lacks it as an image of the object. On disk the entries stay until a snapshot of the own state covers
them (`discarding`), so that a machine that lost its state delivers them again. So what is kept grows with the number of
objects, and not with how often they are written.

Marks, for each object: ``delivered <= decided``; nothing at or before ``delivered`` is held in memory. An entry counts
as decided when it was accepted at the very ballot of which that was said, or is at or before a mark that was written
down after it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

import msgspec

from replica.consensus.ballots import Ballot
from replica.consensus.interface import (
    Command,
    Context,
    CorruptRecord,
    Deliver,
    Install,
    Put,
    ReplicaId,
    Ticket,
)
from replica.consensus.slots.values import Seal, decode_batch, decode_value
from replica.consensus.slots.window import slot_key, slot_of

from .messages import (
    IMAGES_TABLE,
    LAST_KEY,
    LOG_TABLE,
    OBJECTS_TABLE,
    VOTES_TABLE,
    AcceptedValue,
    EntryRecord,
    ImageRecord,
    ObjectRecord,
    Proposal,
    Slot,
    VotesRecord,
    object_key,
)
from .state import WPaxosState

DELIVER_SLOTS_MAX: Final = 1024
"""Positions delivered in one turn; the next goes on."""

DELIVER_BYTES_MAX: Final = 16 << 20
"""Bytes of values delivered in one turn."""

DELIVER_TIMER: Final = "deliver"

HELD_MAX: Final = 256
"""Positions beyond what was delivered that are held at least; twice the window where that is more. What lies further
ahead is not voted for: an image of the object is on its way."""

MARKS_MAX: Final = 256
"""Marks of quiet objects written in one tick."""


class Entry(msgspec.Struct, eq=False, gc=False):
    """What is known of one position. Mutable, and owned by the log that holds it."""

    ballot: Ballot
    value: bytes
    decided: bool = False
    acks: frozenset[ReplicaId] | None = None
    """Who has durably accepted this value at this ballot; kept by the owner that proposed it, None everywhere else."""
    commands: tuple[Command, ...] | None = None
    """Spares the proposer the decoding of its own value."""
    sent_at: float = 0.0


class ObjectLog:
    """One object. Mutable, and owned by `Logs`."""

    __slots__ = (
        "name",
        "key",
        "promised",
        "delivered",
        "decided",
        "entries",
        "image",
        "weight",
        "news_at",
    )

    def __init__(self, name: str, promised: Ballot) -> None:
        self.name = name
        self.key = object_key(name)
        self.promised = promised
        """Nothing below this ballot is accepted any more; its replica is who may own the object."""
        self.delivered = 0
        self.decided = 0
        """Every position up to here is decided, and delivered or held."""
        self.entries: dict[int, Entry] = {}
        """What was accepted beyond ``delivered``."""
        self.image = 0
        """The position of the image on disk; 0 for none."""
        self.weight = int.from_bytes(self.key[:8], "big")
        self.news_at = 0.0
        """When anything new was last heard of the object: a claim, a value, a decision. Repetitions are no news, or an
        owner that reaches nobody who could decide would pass for one that serves."""

    @property
    def highest(self) -> int:
        """The highest position that is held or was delivered."""
        return max(self.entries, default=self.delivered)


class Logs:
    """All objects that this replica has heard of."""

    def __init__(self, core: WPaxosState) -> None:
        self._core = core
        self.by_name: dict[str, ObjectLog] = {}
        self.reach = max(HELD_MAX, 2 * core.options.window_slots)
        self.unfinished: dict[str, None] = {}
        """Objects with entries that were not delivered."""
        self.standing = 0
        """A sum over how far all objects are: equal at two replicas that have delivered the same."""
        self.delivered = 0
        """Positions that were delivered, of all objects together."""
        self.on_delivered: Callable[[list[Deliver]], None] = lambda deliveries: None
        """Told of the positions that a turn delivers; of an image as of a position without commands."""
        self.before_install: Callable[[ObjectLog, int], None] = lambda log, position: None
        """Told that the entries up to a position are about to be dropped in favour of an image."""
        self.on_recorded: Callable[[int, Sequence[ObjectLog], list[int]], None] = lambda number, logs, positions: None
        """Told the number of each record of votes, and what is voted for in it."""
        self._ready: dict[str, None] = {}
        """Objects of which something may be delivered."""
        self._next_record = 1
        """The number of the next record of votes."""
        self._unmarked: dict[str, None] = {}
        """Objects whose mark on disk is behind."""
        self._images: deque[tuple[Ticket, str, int, bytes]] = deque()
        """Images on their way to the disk."""

    def __getitem__(self, name: str) -> ObjectLog:
        """The object of that name, made if nobody has spoken of it yet."""
        log = self.by_name.get(name)
        if log is None:
            log = self.by_name[name] = ObjectLog(name, self._core.unowned)
            log.news_at = self._core.now
        return log

    # -------------------------------------------------------------------------------------------------------- restart

    def restore(self, context: Context) -> None:
        """Rebuild from the disk. Raises `CorruptRecord`: votes that can't be read are not to be contradicted."""
        stable = self._core.stable
        applied = context.applied if isinstance(context.applied, dict) else {}
        for _, record in stable.scan(OBJECTS_TABLE, b"", LAST_KEY):
            assert isinstance(record, ObjectRecord)
            log = self[record.name]
            if "promise lost on restart" not in self._core.bugs:
                log.promised = max(log.promised, record.promised)  # of an earlier epoch: nobody owns it in this one
            log.decided = record.decided
        for name in applied:
            self[name].delivered = applied[name]
        for _, record in stable.scan(IMAGES_TABLE, b"", LAST_KEY):
            assert isinstance(record, ImageRecord)
            self._take_image(self[record.name], record)
        for vote, decided in self._votes():
            self._take_vote(self[vote.name], vote, decided)
        for log in self.by_name.values():
            self._taken(log)

    def stand_at(self, frontier: dict[str, int]) -> None:
        """The state of a peer has taken the place of the own one: deliver again what lies beyond it."""
        self._images.clear()
        for name in frontier:
            self[name]
        held: dict[str, dict[int, Entry]] = {}
        for log in self.by_name.values():
            if log.delivered == (position := frontier.get(log.name, 0)):
                continue
            self.before_install(log, position)
            self._move(log, position)
            if (image := self._get(IMAGES_TABLE, log.key)) is not None:
                assert isinstance(image, ImageRecord)
                self._take_image(log, image)
            held[log.name], log.entries = log.entries, {}
        for vote, decided in self._votes():
            if vote.name in held:
                self._take_vote(self.by_name[vote.name], vote, decided)
        for name, entries in held.items():
            log = self.by_name[name]
            log.entries.update(entries)  # they know more than their records: who else has voted, what is decided
            self._taken(log)

    def _votes(self) -> Iterator[tuple[Proposal, int]]:
        """All votes on the disk, the earlier ones first, each with up to where its object was known to be decided."""
        for _, record in self._core.scan(LOG_TABLE, b"", LAST_KEY):
            assert isinstance(record, EntryRecord)
            yield Proposal(record.name, record.ballot, record.position, record.value), record.decided
        for key, record in self._core.scan(VOTES_TABLE, b"", LAST_KEY):
            assert isinstance(record, VotesRecord)
            self._next_record = max(self._next_record, slot_of(key) + 1)
            yield from record.votes(key)

    def _get(self, table: str, key: bytes) -> object:
        return next((record for _, record in self._core.scan(table, key, key + b"\x00")), None)

    def _take_image(self, log: ObjectLog, record: ImageRecord) -> None:
        log.image = record.position
        if record.position > log.delivered:
            log.delivered = record.position
            self._core.effects.installs.append(Install(log.name, record.position, record.image))

    def _take_vote(self, log: ObjectLog, vote: Proposal, decided: int) -> None:
        log.promised = max(log.promised, vote.ballot)
        log.decided = max(log.decided, decided)
        if vote.position > log.delivered:
            log.entries[vote.position] = Entry(vote.ballot, vote.value)

    def _taken(self, log: ObjectLog) -> None:
        """What was known to be decided and is held is decided still; the rest has to be found out again."""
        marked, log.decided = log.decided, log.delivered
        for position in [position for position in log.entries if position <= log.delivered]:
            del log.entries[position]
        while log.decided < marked and (entry := log.entries.get(log.decided + 1)) is not None:
            entry.decided = True
            log.decided += 1
        for position, entry in log.entries.items():
            entry.decided = entry.decided or position <= log.decided
        self.standing += log.weight * log.delivered
        self.delivered += log.delivered
        if log.entries:
            self.unfinished[log.name] = self._ready[log.name] = None
        else:
            self.unfinished.pop(log.name, None)

    def _move(self, log: ObjectLog, position: int) -> None:
        """Forget how far an object is, in order to find it out anew from ``position`` on."""
        self.standing -= log.weight * log.delivered
        self.delivered -= log.delivered
        log.delivered = position

    # -------------------------------------------------------------------------------------------------------- writing

    def promise(self, log: ObjectLog, ballot: Ballot) -> None:
        """Accept nothing below ``ballot`` any more."""
        assert ballot >= log.promised, f"a promise of {log.promised} for {log.name!r} can't be lowered to {ballot}"
        if ballot > log.promised:
            log.promised = ballot
            self._mark(log)

    def _mark(self, log: ObjectLog) -> None:
        self._unmarked.pop(log.name, None)
        record = ObjectRecord(log.name, log.promised, log.decided)
        self._core.writes.append(Put(OBJECTS_TABLE, log.key, record))

    def mark_quiet(self) -> None:
        """Write down how far objects are decided, where nothing else has taken that along for a while."""
        before = self._core.now - self._core.options.suspicion_timeout_s
        for name in list(islice(self._unmarked, MARKS_MAX)):
            log = self.by_name[name]
            if log.news_at <= before:
                self._mark(log)
            else:
                self._unmarked[name] = self._unmarked.pop(name)  # to the end of the line

    def accept(self, proposals: Sequence[Proposal]) -> list[Entry]:
        """Vote for values, each at the ballot that is promised for its object."""
        if proposals:
            self.record(proposals, [self.by_name[proposal.name] for proposal in proposals])
        for proposal in proposals:
            self._unmarked.pop(proposal.name, None)  # the record has taken the mark along
        return self.hold(proposals)

    def record(self, proposals: Sequence[Proposal], logs: Sequence[ObjectLog]) -> None:
        """The half of `accept` that goes to the disk; ``logs`` are the objects of the proposals."""
        number, self._next_record = self._next_record, self._next_record + 1
        record = VotesRecord.of(proposals, [log.decided for log in logs])
        self._core.writes.append(Put(VOTES_TABLE, slot_key(number), record))
        self.on_recorded(number, logs, [proposal.position for proposal in proposals])

    def hold(self, proposals: Sequence[Proposal]) -> list[Entry]:
        """The half that stays in memory. What is decided there already stays decided, and has to be the same."""
        by_name, unfinished, now = self.by_name, self.unfinished, self._core.now
        accepted = []
        for proposal in proposals:
            log = by_name[proposal.name]
            name, position = log.name, proposal.position
            assert position > log.delivered
            entry, entries = Entry(proposal.ballot, proposal.value), log.entries
            if position in entries and entries[position].decided:
                assert entries[position].value == entry.value, f"another value than was decided: {name!r} at {position}"
                entry.decided = True
            entries[position] = entry
            log.news_at = now
            unfinished[name] = None
            accepted.append(entry)
        return accepted

    @property
    def next_key(self) -> bytes:
        """Behind the keys of all votes so far."""
        return slot_key(self._next_record)

    def inherit(self, log: ObjectLog, held: AcceptedValue) -> None:
        """Hold what another member has accepted, as though it had been accepted here: what is decided before all else,
        then the highest ballot."""
        core, position = self._core, held.position
        entry = log.entries.get(position)
        if position <= log.delivered or (entry is not None and entry.decided):
            return
        if entry is not None and not held.decided and held.ballot <= entry.ballot:
            return
        if held.ballot > log.promised:
            self.promise(log, held.ballot)
        self.record((Proposal(log.name, held.ballot, position, held.value),), (log,))
        log.entries[position] = Entry(held.ballot, held.value, held.decided)
        log.news_at = core.now
        self.unfinished[log.name] = None
        self.advance(log)

    def decide(self, places: Iterable[Slot]) -> None:
        """What was accepted at these ballots, up to these positions, is decided. Entries of other ballots may be of
        other values, and wait for an image."""
        by_name, now, unmarked, ready = self.by_name, self._core.now, self._unmarked, self._ready
        for place in places:
            log = by_name.get(place.name) or self[place.name]
            entries, position = log.entries, place.position
            if position == log.decided + 1 and len(entries) == 1 and (entry := entries.get(position)) is not None:
                # The one position that is open, which it nearly always is: what follows, without its loops.
                if entry.ballot == place.ballot:
                    entry.decided = True
                    log.decided, log.news_at = position, now
                    unmarked[log.name] = ready[log.name] = None
                continue
            for each, entry in entries.items():
                if each <= position and entry.ballot == place.ballot:
                    entry.decided = True
            self.advance(log)

    def advance(self, *logs: ObjectLog) -> None:
        """Move the marks of these objects over what is decided."""
        now, unmarked, ready = self._core.now, self._unmarked, self._ready
        for log in logs:
            entries, after = log.entries, log.decided + 1
            while after in entries and entries[after].decided:
                after += 1
            if after - 1 > log.decided:
                log.decided = after - 1
                log.news_at = now
                unmarked[log.name] = ready[log.name] = None

    # -------------------------------------------------------------------------------------------------------- delivery

    def keep_image(self, log: ObjectLog, position: int, image: bytes) -> None:
        """A peer is further with an object: have its image made durable, then installed."""
        core = self._core
        if position <= max(log.delivered, log.image):
            return
        core.writes.append(Put(IMAGES_TABLE, log.key, ImageRecord(log.name, position, image)))
        log.image = position
        self._images.append((core.written, log.name, position, image))

    def install(self) -> None:
        """Images that are durable take the place of what is older. To be done before anything is delivered."""
        core = self._core
        while self._images and self._images[0][0] <= core.durable:
            _, name, position, image = self._images.popleft()
            log = self.by_name[name]
            if position <= log.delivered:
                continue
            core.counters["images"] += 1
            core.effects.installs.append(Install(name, position, image))
            self.before_install(log, position)
            for each in [each for each in log.entries if each <= position]:
                del log.entries[each]
            log.decided = max(log.decided, position)
            self._reach(log, position)
            self.advance(log)
            self.on_delivered([Deliver(position, (), name)])

    def deliver(self) -> None:
        """Hand out what is decided, in the order of each object, within the bounds of a turn."""
        if not self._ready:
            return
        core, by_name, unfinished = self._core, self.by_name, self.unfinished
        deliveries: list[Deliver] = []
        slots, size = DELIVER_SLOTS_MAX, DELIVER_BYTES_MAX
        standing = 0
        ready = self._ready
        for done, name in enumerate(ready):
            log = by_name[name]
            entries = log.entries
            while log.delivered < log.decided and slots > 0 and size > 0:
                log.delivered = position = log.delivered + 1
                entry = entries.pop(position)
                deliveries.append(Deliver(position, entry.commands or self._decode(log, position, entry.value), name))
                standing += log.weight
                slots -= 1
                size -= len(entry.value)
            if log.delivered < log.decided:
                for finished in list(islice(ready, done)):
                    del ready[finished]
                break
            if not entries:
                unfinished.pop(name, None)
        else:
            ready.clear()
        self._hand_out(deliveries, standing)
        self.on_delivered(deliveries)
        if self._ready:
            core.timer(DELIVER_TIMER, core.now)

    def pass_on(
        self, proposals: Sequence[Proposal], logs: Sequence[ObjectLog], batches: Sequence[tuple[Command, ...]] | None
    ) -> list[Deliver]:
        """Deliver decided proposals that were never held, up to the first that is not the next of its object.
        `on_delivered` is not told."""
        now, unmarked = self._core.now, self._unmarked
        deliveries: list[Deliver] = []
        standing = 0
        for proposal, log, commands in zip(proposals, logs, batches or self._decode_all(proposals), strict=True):
            name, position = log.name, proposal.position
            if position != log.delivered + 1 or log.entries:
                break
            deliveries.append(Deliver(position, commands, name))
            log.decided = log.delivered = position
            log.news_at = now
            standing += log.weight
            unmarked[name] = None
        self._hand_out(deliveries, standing)
        return deliveries

    def _hand_out(self, deliveries: list[Deliver], standing: int) -> None:
        self.standing += standing
        self.delivered += len(deliveries)
        self._core.effects.deliveries += deliveries

    def _reach(self, log: ObjectLog, position: int) -> None:
        self.standing += log.weight * (position - log.delivered)
        self.delivered += position - log.delivered
        log.delivered = position
        if not log.entries:
            self.unfinished.pop(log.name, None)

    def _decode_all(self, proposals: Sequence[Proposal]) -> list[tuple[Command, ...]]:
        try:
            return [decode_batch(each.value).commands for each in proposals]
        except (msgspec.DecodeError, UnicodeDecodeError):
            return [self._decode(self.by_name[each.name], each.position, each.value) for each in proposals]

    def _decode(self, log: ObjectLog, position: int, value: bytes) -> tuple[Command, ...]:
        try:
            content = decode_value(value)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            reason = f"the value decided for {log.name!r} at {position} is malformed: {error}"
            raise CorruptRecord(VOTES_TABLE, b"", reason) from None
        assert not isinstance(content, Seal), "nobody proposes a seal"
        return content.commands

    # -------------------------------------------------------------------------------------------------------- queries

    @property
    def decided(self) -> int:
        """Positions that are decided, of all objects together."""
        unfinished = map(self.by_name.__getitem__, self.unfinished)
        return self.delivered + sum([log.decided - log.delivered for log in unfinished])

    @property
    def awaits_images(self) -> bool:
        """Is an image on its way to the disk?"""
        return bool(self._images)

    def idle_since(self, before: float) -> Iterator[ObjectLog]:
        """Objects with entries that were not delivered, of which nothing has been heard since ``before``."""
        for name in self.unfinished:
            log = self.by_name[name]
            if log.news_at <= before:
                yield log

    def check(self) -> None:
        """Assert the invariants of all objects with entries."""
        for name in self.unfinished:
            log = self.by_name[name]
            assert log.delivered <= log.decided, f"{name!r} was delivered beyond what is decided"
            assert all(position > log.delivered for position in log.entries), f"{name!r} holds what was delivered"
            assert all(entry.ballot <= log.promised for entry in log.entries.values()), f"{name!r} broke a promise"
            for position in range(log.delivered + 1, log.decided + 1):
                assert position in log.entries, f"{name!r} has lost the decided position {position}"
        total = sum(log.weight * log.delivered for log in self.by_name.values())
        assert total == self.standing, "the sum over all objects is wrong"
        assert sum(log.delivered for log in self.by_name.values()) == self.delivered, "positions were miscounted"
        assert sum(log.decided for log in self.by_name.values()) == self.decided, "an object is forgotten as unfinished"
