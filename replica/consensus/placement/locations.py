"""Key locations: the log that each key lives in, derived deterministically from the logs themselves.

A key lives in one log at a time, from its arrival there to its departure. Commands on it in any other log, or outside
that interval, are *strays* and are never executed. Whether a command is a stray depends only on the earlier entries of
its own log, so all replicas agree, however far they are in the other logs.

A move takes three entries. A `MoveOrder` in the master's log names the next log and the move's number. A `Departure` in
the key's current log follows all commands in flight there. An `Arrival` in the next log names the position of the
departure, and a replica delivers nothing past it before it has delivered the old log up to there. So every replica
executes the old log's commands before the new one's. Duplicate and late entries have an outdated number and are
ignored.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from replica.consensus.interface import Command
from replica.consensus.logs import key_of
from replica.consensus.planting import plant

MASTER: Final = 0
"""The number of the master's log."""

LOCATIONS_BYTES_MAX: Final = 16 << 20
"""Maximum size of the location table, which is stored in a snapshot's header. Beyond it, keys that have never moved
stay where they are.
"""

LOCATION_BYTES: Final = 12
"""Size of a location, without its key."""


class MoveOrder(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The master's decision that move ``number`` of the key takes it to log ``to``."""

    key: bytes
    number: int
    to: int


class Departure(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The key leaves this log in move ``number``."""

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
    """The location of one key, and the state of its move."""

    moves: int
    """The number of completed moves."""
    log: int
    """The log that it lives in, or last lived in."""
    left: int = 0
    """The position of its departure from that log; 0 if it still lives there."""
    ordered: int = 0
    """The number of moves that the master has ordered."""
    to: int = 0
    """The destination of the last of them."""


_encoder: Final = msgspec.msgpack.Encoder()
_entries: Final = msgspec.msgpack.Decoder(Entry)
_locations: Final = msgspec.msgpack.Decoder(dict[bytes, Location])


def to_command(entry: Entry) -> Command:
    """Wrap an entry in a command without operations, which no client sends."""
    return Command(_encoder.encode(entry), 0, 0, 0)


class KeyLocations:
    """Tracks the keys' locations, and orders deliveries across the logs accordingly."""

    def __init__(
        self,
        initial_log: Callable[[bytes], int],
        mark: bytes,
        delivered: Sequence[int],
        bugs: frozenset[str] = frozenset(),
    ) -> None:
        """``initial_log`` returns the log of a key that has never moved. ``mark`` is the result of `mark` at the
        frontier ``delivered``. ``bugs`` is for tests only.
        """
        self._initial_log = initial_log
        self._known: dict[bytes, Location] = _locations.decode(mark) if mark else {}
        self._bytes = sum(map(len, self._known)) + LOCATION_BYTES * len(self._known)
        self._changes: deque[tuple[int, int, bytes, Location | None]] = deque()
        """Undo log since the last snapshot: the log, position, key and previous location of each change."""
        self._waiting: list[deque[tuple[int, list[Entry | Command]]]] = [deque() for _ in delivered]
        self.delivered = list(delivered)
        """The last processed position of each log."""
        self.changed: dict[bytes, bool] = {}
        """Keys that changed since the caller last cleared this, and whether each has arrived in a log."""
        self.moving = {key: None for key in self._known if self.next_step(key) is not None}
        """Keys whose next step is due."""
        plant(self, bugs, __package__)

    def of(self, key: bytes) -> Location:
        return self._known.get(key) or Location(0, self._initial_log(key))

    @property
    def full(self) -> bool:
        """True if the table cannot take another key."""
        return self._bytes >= LOCATIONS_BYTES_MAX

    def next_step(self, key: bytes) -> tuple[int, Entry] | None:
        """Return the next entry of a key's move and the log to propose it in, if the key is moving."""
        location = self.of(key)
        if location.ordered != location.moves + 1:
            return None  # it has arrived, or has moved again and this replica lags
        if location.left:
            return location.to, Arrival(key, location.ordered, location.log, location.left)
        return location.log, Departure(key, location.ordered)

    # ------------------------------------------------------------------------------------------------------- the logs

    def decided(self, log: int, position: int, commands: tuple[Command, ...]) -> None:
        """Queue the next decided slot of a log."""
        content = [command if command.count else _entries.decode(command.payload) for command in commands]
        self._waiting[log].append((position, content))

    def due(self) -> Iterator[tuple[int, int, tuple[Command, ...], int]]:
        """Yield the deliverable slots as (log, position, commands to execute, number of strays)."""
        progressed = True
        while progressed:
            progressed = False
            for log, waiting in enumerate(self._waiting):
                while waiting and self._may_deliver(waiting[0][1]):
                    position, content = waiting.popleft()
                    kept: list[Command] = []
                    strays = 0
                    for each in content:
                        if not isinstance(each, Command):
                            self._apply(log, position, each)
                        elif self.lives_in(each, log):
                            kept.append(each)
                        else:
                            strays += 1
                    self.delivered[log] = position
                    progressed = True
                    yield log, position, tuple(kept), strays

    def _may_deliver(self, content: list[Entry | Command]) -> bool:
        return all(self.delivered[each.log] >= each.position for each in content if isinstance(each, Arrival))

    def lives_in(self, command: Command, log: int) -> bool:
        """Return True if a command's key lives in ``log``, as far as that log has been processed."""
        location = self.of(key_of(command) or b"")
        return location.log == log and not location.left

    def _implicit_departure(self, location: Location, position: int) -> int:
        """Return ``position`` for a key in the master's own log, which departs with its move order; otherwise 0."""
        return position if location.log == MASTER else 0

    def _apply(self, log: int, position: int, entry: Entry) -> None:
        location = self.of(entry.key)
        match entry:
            case MoveOrder(key, number, to) if number == location.ordered + 1:
                location = replace(location, ordered=number, to=to)
                if not location.left and location.moves + 1 == number:
                    location = replace(location, left=self._implicit_departure(location, position))
            case Departure(key, number) if location.log == log and not location.left and number == location.moves + 1:
                location = replace(location, left=position)
            case Arrival(key, number) if number > location.moves:
                location = replace(location, moves=number, log=log, left=0)
            case _:
                return  # a duplicate or late entry
        before = self._known.get(key)
        if before is None:
            self._bytes += len(key) + LOCATION_BYTES
        self._known[key] = location
        self._changes.append((log, position, key, before))
        self.changed[key] = self.changed.get(key, False) or isinstance(entry, Arrival)
        if self.next_step(key) is None:
            self.moving.pop(key, None)
        else:
            self.moving[key] = None

    # ------------------------------------------------------------------------------------------------------- snapshots

    def mark(self, frontier: Sequence[int]) -> bytes:
        """Encode the locations as of ``frontier``, which must not precede that of the last `forget`."""
        known: dict[bytes, Location | None] = {**self._known}
        for log, position, key, before in reversed(self._changes):
            if position <= frontier[log]:
                break
            known[key] = before
        return _encoder.encode({key: location for key, location in known.items() if location is not None})

    def next_epoch_mark(self, logs: Sequence[int | None]) -> bytes:
        """Return the first mark of the next epoch. ``logs`` maps each log to its new number, or to None if it is gone.

        No move spans epochs: a key that has departed counts as arrived, and any other stays. Keys of a removed log
        return to their initial log, like keys that have never moved.
        """
        known: dict[bytes, Location] = {}
        for key, location in self._known.items():
            log = logs[location.to if location.left else location.log]
            if log is not None:
                known[key] = Location(1, log, 0, 1)
        return _encoder.encode(known)

    def forget(self, frontier: Sequence[int]) -> None:
        """Drop the undo log up to ``frontier``."""
        while self._changes and self._changes[0][1] <= frontier[self._changes[0][0]]:
            self._changes.popleft()

    def check(self) -> None:
        """Assert that every moving key is tracked, and that the size is right."""
        assert self.moving.keys() == {key for key in self._known if self.next_step(key) is not None}
        assert self._bytes == sum(map(len, self._known)) + LOCATION_BYTES * len(self._known)
