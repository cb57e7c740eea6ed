"""Per-key facts that the results in a history imply, regardless of what the operations with unknown outcomes did.

An item carries the revision of its key's last write and, if recorded, its creation revision and version. It therefore
*pins* its writer to a revision and shows that the key was not written between then and the read. If versions *jump* by
more than the known writes, an unobserved write lies in between.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator
from typing import Any, Final

import msgspec

from .models import Entry, Part, Place
from .operations import Add, Answer, Delete, Get, Put, Range, RecordedItem, Transaction, items_of, parts_of
from .replay import Gaps
from .semantics import is_inside
from .verdict import Violation

ADDED: Final = "\0 added"
"""Placeholder for the value that an addition writes, which depends on the previous value."""


class Pin(msgspec.Struct, frozen=True):
    """Items that were observed to be written at one revision."""

    items: dict[str, RecordedItem]
    seen_by: Entry


class Jump(msgspec.Struct, eq=False):
    """A key's versions show ``missing`` unobserved writes between two revisions."""

    key: str
    first: int
    last: int
    missing: int
    mod: int = 0
    """The key's modification revision as observed at ``first``."""
    gap: int = 0
    """The revision of the one missing write, if that is known and only its writer is not."""


class KeyFacts:
    """The per-key facts of one part."""

    def __init__(self, part: Part, gaps: Gaps) -> None:
        self.part = part
        self.uncertain = sorted((entry for entry in part.entries if not entry.certain), key=floor_of)
        self.assigned_entries: set[int] = set()
        self.pins: dict[int, Pin] = {}
        """By gap, the items observed to be written there."""
        self._gaps = gaps
        self._makers: dict[int, Entry] = {}
        """The entry that created each revision."""
        self._writes: dict[str, list[int]] = defaultdict(list)
        """By key, the revisions at which it is known to have been put, sorted."""
        self._versions: dict[str, dict[int, tuple[int, int, int]]] = defaultdict(dict)
        """By key and observed modification revision: creation revision, version, and last revision observed."""
        self._seen: dict[str, dict[int, int]] = defaultdict(dict)
        """By key and observed modification revision, the last revision at which it was observed."""
        self._mods: dict[str, list[int]] = {}
        self._versioned_mods: dict[str, list[int]] = {}
        self._absent: dict[str, int] = {}
        """The last revision at which each key was observed to be absent."""
        self._puts: dict[tuple[str, str | None], list[Entry]] = defaultdict(list)
        """Uncertain puts by key and value, and by key alone."""
        self._others: dict[tuple[str, str | None], dict[int, Entry]] = defaultdict(dict)
        """Other uncertain entries, numbered, by written key and value (None for any value)."""
        for number, entry in enumerate(self.uncertain):
            if isinstance(entry.action, Put):
                self._puts[entry.action.key, entry.action.value].append(entry)
                self._puts[entry.action.key, None].append(entry)
                continue
            for each in parts_of(entry.action):
                if isinstance(each, Put | Add):
                    self._others[each.key, None][number] = entry
                    self._others[each.key, each.value if isinstance(each, Put) else ADDED][number] = entry
        for entry in part.entries:
            if entry.certain and entry.place is not None and entry.place[1] == 0:
                self._makers[entry.place[0]] = entry
                for key in keys_written(entry):
                    self._writes[key].append(entry.place[0])
        for revisions in self._writes.values():
            revisions.sort()

    def find_contradiction(self) -> Violation | None:
        """Collect the facts. Return a violation for an item that no uncertain operation can explain."""
        for entry in self.part.entries:
            if entry.answer is None or entry.place is None:
                continue
            revision, seen = entry.place
            found = revision if seen else revision - 1  # the revision that it read, before its own writes
            if _shows_absence(entry.action, entry.answer):
                self._absent[entry.action.key] = max(found, self._absent.get(entry.action.key, 0))
            for key, item in shown_items(entry.action, entry.answer):
                if item.mod is None:
                    continue
                if (refutation := self._refutation(key, item, found)) is not None:
                    return self._violation(entry, *refutation)
                self._note(entry, key, item, found)
        self._note_absences()
        return None

    def _note_absences(self) -> None:
        """Record the possibly written keys that were missing from the last range read that covered them.

        Ranges are scanned from the last to the first, and each key is resolved by the first one that covers it.
        """
        open_keys = sorted({key for key, _ in (*self._puts, *self._others)})
        ranges = [entry for entry in self.part.entries if isinstance(entry.action, Range) and _is_complete_range(entry)]
        for entry in sorted(ranges, key=place_of, reverse=True):
            if not open_keys:
                break
            first, last = entry.action.first, entry.action.last
            begin, end = bisect_left(open_keys, first), bisect_left(open_keys, last) if last else len(open_keys)
            if begin < end:
                shown = {item.key for item in items_of(entry.answer)}
                inside = [key for key in open_keys[begin:end] if is_inside(key, first, last)]
                found = place_of(entry)[0]
                for key in inside:
                    if key not in shown:
                        self._absent[key] = max(found, self._absent.get(key, 0))
                resolved = set(inside)
                open_keys[begin:end] = [key for key in open_keys[begin:end] if key not in resolved]

    def _refutation(self, key: str, item: RecordedItem, found: int) -> tuple[str, int] | None:
        """Return why the item cannot have been read at revision ``found``, and the operation that proves it."""
        assert item.mod is not None
        writes = self._writes[key]
        later = bisect_right(writes, item.mod)
        if later < len(writes) and writes[later] <= found:
            maker = self._makers[writes[later]].operation
            return (
                f"it shows {key!r} as of revision {item.mod}, at revision {found}, but {maker} (operation {maker.id}) "
                f"wrote it at revision {writes[later]}"
            ), maker.id
        by = self._makers.get(item.mod)
        if by is not None and isinstance(by.action, Put):
            action = by.action
            if action.key != key or item.value not in {None, action.value}:
                return (
                    f"it shows {key!r} with the value {item.value!r} of revision {item.mod}, but that revision was "
                    f"made by {by.operation} (operation {by.operation.id})"
                ), by.operation.id
        return None

    def _note(self, entry: Entry, key: str, item: RecordedItem, found: int) -> None:
        mod, create = item.mod, item.create
        assert mod is not None
        if mod in self._gaps:
            self._add_pin(mod, key, item, entry)
        self._seen[key][mod] = max(found, self._seen[key].get(mod, 0))
        if create is None:
            return
        if create != mod and create in self._gaps:
            self._add_pin(create, key, RecordedItem(key=key, create=create, mod=create), entry)
        if item.version is not None:
            known = self._versions[key].get(mod, (create, item.version, mod))
            self._versions[key][mod] = (*known[:2], max(known[2], found))

    def _add_pin(self, gap: int, key: str, item: RecordedItem, entry: Entry) -> None:
        pin = self.pins.get(gap)
        if pin is None:
            pin = self.pins[gap] = Pin({}, entry)
        known = pin.items.get(key)
        if known is None or known.value is None:
            pin.items[key] = item

    def expected_writes(self, pinned: Container[int]) -> dict[int, Pin]:
        """Return the writes that uncertain conditional puts expect, by gap, with its pin's. They are only hints."""
        found: dict[int, Pin] = {}
        for entry in self.uncertain:
            put = entry.action
            if not isinstance(put, Put) or (gap := put.if_revision or 0) not in self._gaps:
                continue
            if (known := found.get(gap) or self.pins.get(gap)) or gap not in pinned:
                items = {put.key: RecordedItem(key=put.key, mod=gap)}
                found[gap] = Pin(items | known.items if known else items, entry)
        return found

    def is_quiet(self, key: str, revision: int) -> bool:
        """Return True if the key was observed unchanged across this revision."""
        return self.quiet_until(key, revision) >= revision

    def quiet_until(self, key: str, revision: int) -> int:
        """Return the last revision through which the key is known to be unchanged from ``revision`` on; else a lower
        one.
        """
        mod = self._mod_before(key, revision)
        return self._seen[key][mod] if mod else 0

    def last_writable(self, key: str, revision: int) -> int:
        """Return the last revision up to ``revision`` at which the key was not observed unchanged."""
        while revision > 0 and self.is_quiet(key, revision):
            revision = self._mod_before(key, revision) - 1
        return revision

    def _mod_before(self, key: str, revision: int) -> int:
        """Return the key's last observed modification revision up to ``revision``; 0 if it is that one, or none."""
        seen = self._seen.get(key)
        if not seen:
            return 0
        if self._mods.get(key) is None or len(self._mods[key]) != len(seen):
            self._mods[key] = sorted(seen)
        mods = self._mods[key]
        index = bisect_right(mods, revision) - 1
        return mods[index] if index >= 0 and mods[index] < revision else 0

    def _missing_writes(self, key: str, revision: int) -> int | None:
        """Return how many writes the key's observed versions lack around ``revision``; None if that is unknown."""
        versions, writes = self._versions.get(key, {}), self._writes[key]
        if key not in self._versioned_mods:
            self._versioned_mods[key] = sorted(versions)
        mods = self._versioned_mods[key]
        if (index := bisect_left(mods, revision)) == len(mods):
            return None
        create, version, _ = versions[last := mods[index]]
        is_same_life = index > 0 and versions[mods[index - 1]][0] == create
        first, counted = (mods[index - 1], versions[mods[index - 1]][1]) if is_same_life else (create, 1)
        known = bisect_right(writes, last) - bisect_right(writes, first)
        return version - counted - known if revision > first else None

    def candidates(self, pin: Pin) -> list[Entry]:
        """Return the uncertain entries that could have written all items of the pin, sorted by floor."""
        others = self._other_candidates(pin)
        if len(pin.items) > 1:
            return others
        ((key, item),) = pin.items.items()
        puts = self._puts.get((key, item.value), [])
        return sorted([*puts, *others], key=floor_of) if others else puts

    def _other_candidates(self, pin: Pin) -> list[Entry]:
        """Return the candidates that are not plain puts, sorted by floor."""
        key, item = next(iter(pin.items.items()))
        found = self._others.get((key, item.value), {})
        if item.value is not None and (added := self._others.get((key, ADDED))):
            found = {**found, **added}
        return [found[number] for number in sorted(found) if could_write(found[number], pin.items)]

    def unwritten_violation(self, gap: int, pin: Pin) -> Violation:
        """Build the violation for a pin that no operation can have written."""
        key, item = next(iter(pin.items.items()))
        value = "" if item.value is None else f" with the value {item.value!r}"
        return self._violation(
            pin.seen_by, f"it shows {key!r}{value} of revision {gap}, but no operation can have written it there"
        )

    def repetition_violation(self, gap: int, entry: Entry) -> Violation:
        """Build the violation for a pin whose only candidate is the only one of an earlier pin too."""
        pin, writer = self.pins[gap], entry.operation
        return self._violation(
            pin.seen_by,
            f"it shows {min(pin.items)!r} of revision {gap}, which only {writer} (operation {writer.id}) can have "
            "written, but that one made an earlier revision",
            writer.id,
        )

    def shared_gap_violation(self, gap: int, other: Pin) -> Violation:
        """Build the violation for a gap that another part has pinned too. No operation belongs to two parts."""
        pin, reader = self.pins[gap], other.seen_by.operation
        return self._violation(
            pin.seen_by,
            f"it shows that revision {gap} wrote {min(pin.items)!r}, but {reader} (operation {reader.id}) shows that "
            f"it wrote {min(other.items)!r}, and no operation writes both",
            reader.id,
        )

    def assign(self, gap: int, entry: Entry) -> None:
        """Assume from now on that ``entry`` created the revision ``gap``."""
        self.assigned_entries.add(id(entry))
        action = entry.action
        for key in keys_put((action,) if isinstance(action, Put | Add) else getattr(action, "then", ())):
            self.assume_write(key, gap)
        if isinstance(action, Put) and action.if_revision:
            seen = self._seen[action.key]
            seen[action.if_revision] = max(gap - 1, seen.get(action.if_revision, 0))

    def assume_write(self, key: str, gap: int) -> None:
        """Assume from now on that some operation put the key at the revision ``gap``."""
        insort(self._writes[key], gap)

    def write_after(self, key: str, revision: int) -> int | None:
        """Return the next revision at which the key is known to have been put."""
        writes = self._writes[key]
        index = bisect_right(writes, revision)
        return writes[index] if index < len(writes) else None

    def fits(self, entry: Entry, gap: int) -> bool:
        """Return True if the entry can have taken effect at the gap, given the known and assumed writes."""
        action = entry.action
        keys = keys_put((action,) if isinstance(action, Put | Add) else getattr(action, "then", ()))
        if not getattr(action, "conditions", ()) and any(
            self.is_quiet(key, gap) or self._missing_writes(key, gap) in range(keys.count(key)) for key in keys
        ):
            return False
        if not isinstance(action, Put) or action.if_revision is None:
            return True
        following = self.write_after(action.key, action.if_revision)
        return action.if_revision < gap and (following is None or following >= gap)

    def write_before(self, key: str, revision: int) -> int:
        """Return the previous revision at which the key is known to have been put, or 0."""
        writes = self._writes[key]
        index = bisect_left(writes, revision)
        return writes[index - 1] if index else 0

    def jumps(self) -> tuple[dict[str, list[Jump]], dict[str, int]]:
        """Return each key's version jumps in revision order, and the last revision at which it was observed."""
        found: dict[str, list[Jump]] = {}
        last_seen = self._absent.copy()
        for key, versions in self._versions.items():
            known = self._writes[key]
            creation = counted = since = until = 0  # the last version that is accounted for, and its time
            for mod, (create, version, last) in sorted(versions.items()):
                if create != creation:
                    creation = since = until = create
                    counted = max(1, bisect_right(known, create) - bisect_left(known, create))
                missing = version - counted - (bisect_right(known, mod) - bisect_right(known, since))
                if missing > 0:
                    found.setdefault(key, []).append(Jump(key, until, mod, missing, since))
                counted, since, until = version, mod, last
            last_seen[key] = max(until, last_seen.get(key, 0))
        return found, last_seen

    def _violation(self, entry: Entry, reason: str, *related: int) -> Violation:
        """Build the violation for ``entry``, with the certain entries placed before it as the prefix."""
        earlier = sorted(
            (each for each in self.part.entries if each.place is not None and each.place < place_of(entry)),
            key=place_of,
        )
        return Violation(
            where=self.part.label,
            reason=f"{entry.operation} cannot have returned this result: {reason}",
            stuck=entry.operation.id,
            prefix=tuple(each.operation.id for each in earlier),
            related=related,
            concerned=tuple(each.operation.id for each in self.part.near(entry)),
        )


def _is_complete_range(entry: Entry) -> bool:
    """Return True if a range's result lists every key in the range."""
    answer, action = entry.answer, entry.action
    if answer is None or entry.place is None or answer.failed is not None:
        return False
    return not answer.more and not action.count_only and not action.limit


def _shows_absence(action: Any, answer: Answer) -> bool:
    """Return True if a result shows that the operation's key did not exist."""
    if isinstance(action, Get):
        return answer.item is None and answer.failed is None
    return _shown_mod(action, answer) == 0


def _shown_mod(action: Any, answer: Answer) -> int | None:
    """Return the modification revision that a revision condition reveals, whether it held or not."""
    if not isinstance(action, Put | Delete) or action.if_revision is None:
        return None
    mod = action.if_revision if answer.failed is None else answer.detail if answer.failed == "condition" else None
    return mod if isinstance(mod, int) else None


def shown_items(action: Any, answer: Answer) -> Iterator[tuple[str, RecordedItem]]:
    """Yield the items in a result with their keys, which a single-key result may omit."""
    if isinstance(action, Transaction):
        branch = action.then if answer.succeeded else action.otherwise
        for each, result in zip(branch, answer.results or (), strict=False):
            yield from shown_items(each, result)
        return
    if (mod := _shown_mod(action, answer)) is not None and mod > 0:
        yield action.key, RecordedItem(key=action.key, mod=mod)
    for item in items_of(answer):
        key = item.key if item.key is not None else getattr(action, "key", None)
        if key is not None:
            blank = isinstance(action, Range) and action.keys_only
            yield (
                key,
                RecordedItem(
                    key=key, value=None if blank else item.value, create=item.create, mod=item.mod, version=item.version
                ),
            )


def keys_put(operations: Iterable[Any]) -> list[str]:
    return [each.key for each in operations if isinstance(each, Put | Add)]


def keys_written(entry: Entry) -> list[str]:
    """Return the keys that a certain mutation is known to have put."""
    action = entry.action
    if isinstance(action, Transaction):
        if entry.answer is not None:
            return keys_put(action.then if entry.answer.succeeded else action.otherwise)
        return [] if action.conditions else keys_put(action.then)
    return keys_put((action,))


def could_write(entry: Entry, seen: dict[str, RecordedItem]) -> bool:
    """Return True if the uncertain entry could have written all these items."""
    parts = list(parts_of(entry.action))
    for key, item in seen.items():
        for part in parts:
            if isinstance(part, Add) and part.key == key:
                break
            if isinstance(part, Put) and part.key == key and item.value in {None, part.value}:
                break
        else:
            return False
    return True


def place_of(entry: Entry) -> Place:
    assert entry.place is not None
    return entry.place


def floor_of(entry: Entry) -> int:
    return entry.floor
