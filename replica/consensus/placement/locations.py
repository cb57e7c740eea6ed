"""Where each key lives. Pure, and the same on every replica, because the logs themselves say it.

A key lives in one log at a time, from its arrival there up to its departure; commands on it that another log holds, or
this one outside of that stretch, are *strays* and are executed nowhere. Whether one is a stray follows from what stands
before it in its own log, so that all replicas say the same, whichever log they are further in.

A move takes three entries. The master's log *orders* the key to its next log, under the next number. In the log where
the key lives it *leaves*, behind everything that was under way there. In the next one it *arrives*, and names the place
where it left: a replica goes no further in that log before it has delivered the old one up to there. So everybody
executes what was decided in the old log before what is decided in the new one. Entries that come again, or late, have a
number that has passed, and mean nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from replica.consensus.interface import Command
from replica.consensus.logs import key_of

MASTER: Final = 0
"""The number of the master's log."""

LOCATIONS_BYTES_MAX: Final = 16 << 20
"""Of keys whose place is remembered: all of it travels in the header of a snapshot. Beyond that, keys that have never
moved stay where they are."""

LOCATION_BYTES: Final = 12
"""What a place adds to its key."""


class MoveOrder(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The master: the ``number``-th move of the key takes it to the log ``to``."""

    key: bytes
    number: int
    to: int


class Departure(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The key leaves this log with its ``number``-th move."""

    key: bytes
    number: int


class Arrival(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The key lives here from now on. It has left ``log`` at ``position``."""

    key: bytes
    number: int
    log: int
    position: int


Entry: TypeAlias = MoveOrder | Departure | Arrival


class Location(msgspec.Struct, frozen=True, array_like=True):
    """What is known of one key."""

    moves: int
    """How often it has arrived somewhere."""
    log: int
    """Where it lives, or lived last."""
    left: int = 0
    """Where in that log it left; 0: it lives there."""
    ordered: int = 0
    """How many moves the master has ordered."""
    to: int = 0
    """Where the last of them goes."""


_encoder: Final = msgspec.msgpack.Encoder()
_entries: Final = msgspec.msgpack.Decoder(Entry)
_places: Final = msgspec.msgpack.Decoder(dict[bytes, Location])


def to_command(entry: Entry) -> Command:
    """The command that carries an entry. No client sends one without operations."""
    return Command(_encoder.encode(entry), 0, 0, 0)


class KeyLocations:
    """The logs from a place on, and where the keys live there."""

    def __init__(
        self,
        birthplace: Callable[[bytes], int],
        mark: bytes,
        delivered: Sequence[int],
        bugs: frozenset[str] = frozenset(),
    ) -> None:
        """``birthplace``: where a key lives that has never moved. ``mark``: what `mark` said when the logs had been
        delivered so far. ``bugs`` are planted mistakes."""
        self._birthplace = birthplace
        self._bugs = bugs
        self._known: dict[bytes, Location] = _places.decode(mark) if mark else {}
        self._bytes = sum(map(len, self._known)) + LOCATION_BYTES * len(self._known)
        self._changes: deque[tuple[int, int, bytes, Location | None]] = deque()
        """What has changed since the last snapshot: where, and the place of the key before."""
        self._waiting: list[deque[tuple[int, list[Entry | Command]]]] = [deque() for _ in delivered]
        self.delivered = list(delivered)
        """Up to where each log has been gone through."""
        self.changed: dict[bytes, bool] = {}
        """Keys of which something is new, until somebody has looked: have they arrived anywhere?"""
        self.moving = {key: None for key in self._known if self.next_step(key) is not None}
        """Keys whose next step is due."""

    def of(self, key: bytes) -> Location:
        """What is known of a key."""
        return self._known.get(key) or Location(0, self._birthplace(key))

    @property
    def full(self) -> bool:
        """Is there no room for the place of another key?"""
        return self._bytes >= LOCATIONS_BYTES_MAX

    def next_step(self, key: bytes) -> tuple[int, Entry] | None:
        """What takes the key further on its way: a log, and what it should say."""
        place = self.of(key)
        if place.ordered != place.moves + 1:
            return None  # it has arrived, or has gone on without this replica's having heard all of it
        if place.left:
            return place.to, Arrival(key, place.ordered, place.log, place.left)
        return place.log, Departure(key, place.ordered)

    # ------------------------------------------------------------------------------------------------------- the logs

    def decided(self, log: int, position: int, commands: tuple[Command, ...]) -> None:
        """The next slot of a log."""
        content = [command if command.count else _entries.decode(command.payload) for command in commands]
        self._waiting[log].append((position, content))

    def due(self) -> Iterator[tuple[int, int, tuple[Command, ...], int]]:
        """Slots that may be delivered now: log, position, what is to be executed, and how many strays there were."""
        went_on = True
        while went_on:
            went_on = False
            for log, waiting in enumerate(self._waiting):
                while waiting and self._may_follow(waiting[0][1]):
                    position, content = waiting.popleft()
                    kept: list[Command] = []
                    strays = 0
                    for each in content:
                        if not isinstance(each, Command):
                            self._take(log, position, each)
                        elif self.lives(each, log):
                            kept.append(each)
                        else:
                            strays += 1
                    self.delivered[log] = position
                    went_on = True
                    yield log, position, tuple(kept), strays

    def _may_follow(self, content: list[Entry | Command]) -> bool:
        return "an arrival does not wait for the departure" in self._bugs or all(
            self.delivered[each.log] >= each.position for each in content if isinstance(each, Arrival)
        )

    def lives(self, command: Command, log: int) -> bool:
        """Does the key of a command live in this log, as far as it has been gone through?"""
        place = self.of(key_of(command) or b"")
        return place.log == log and not place.left

    def _take(self, log: int, position: int, entry: Entry) -> None:
        place = self.of(entry.key)
        match entry:
            case MoveOrder(key, number, to) if number == place.ordered + 1:
                place = replace(place, ordered=number, to=to)
                at_once = place.log == MASTER or "a key is taken away at once" in self._bugs
                if at_once and not place.left and place.moves + 1 == number:
                    # What lives with the master itself leaves with the order.
                    place = replace(place, left=position if place.log == MASTER else self.delivered[place.log])
            case Departure(key, number) if place.log == log and not place.left and number == place.moves + 1:
                place = replace(place, left=position)
            case Arrival(key, number) if number > place.moves:
                place = replace(place, moves=number, log=log, left=0)
            case _:
                return  # for the second time, or too late
        before = self._known.get(key)
        if before is None:
            self._bytes += len(key) + LOCATION_BYTES
        self._known[key] = place
        self._changes.append((log, position, key, before))
        self.changed[key] = self.changed.get(key, False) or isinstance(entry, Arrival)
        if self.next_step(key) is None:
            self.moving.pop(key, None)
        else:
            self.moving[key] = None

    # ------------------------------------------------------------------------------------------------------- snapshots

    def mark(self, frontier: Sequence[int]) -> bytes:
        """Where the keys lived when the logs had been delivered up to ``frontier``, not before that of the last
        `forget`."""
        known: dict[bytes, Location | None] = {**self._known}
        for log, position, key, before in reversed(self._changes):
            if position <= frontier[log]:
                break
            known[key] = before
        return _encoder.encode({key: place for key, place in known.items() if place is not None})

    def bequeath(self, logs: Sequence[int | None]) -> bytes:
        """The first mark of the next epoch, in which each log has that number; None: it is there no more.

        Nothing is under way between two epochs: who has left has arrived, and who has not stays. Keys of a log that is
        gone begin anew, as do those that have never moved.
        """
        known: dict[bytes, Location] = {}
        for key, place in self._known.items():
            log = logs[place.to if place.left else place.log]
            if log is not None:
                known[key] = Location(1, log, 0, 1)
        return _encoder.encode(known)

    def forget(self, frontier: Sequence[int]) -> None:
        """Nobody will ask for an earlier place any more."""
        while self._changes and self._changes[0][1] <= frontier[self._changes[0][0]]:
            self._changes.popleft()

    def check(self) -> None:
        """Assert that nobody forgets a key on its way, and that the sum is right."""
        assert self.moving.keys() == {key for key in self._known if self.next_step(key) is not None}
        assert self._bytes == sum(map(len, self._known)) + LOCATION_BYTES * len(self._known)
