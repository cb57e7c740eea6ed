"""The keys of traces.

A *position* is the inverted start time followed by the id, so that key order is MLflow's default order: newest first.
A *pointer* is an experiment followed by a position, and locates a record.
"""

from __future__ import annotations

from typing import Final

from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.keys import Keys, hexadecimal

ID_BYTES_MAX: Final = 200
TIME_MS_MAX: Final = 253_402_300_799_999
"""The end of the year 9999, and of the timestamps of Protocol Buffers."""


def position(time_ms: int, trace_id: str = "") -> bytes:
    """Return the position of a trace; without an id, the first one of that time."""
    return hexadecimal(TIME_MS_MAX + 1 - max(-1, min(time_ms, TIME_MS_MAX + 1))) + trace_id.encode()


def pointer_to(experiment: int, place: bytes) -> bytes:
    return hexadecimal(experiment) + place


def parse_pointer(pointer: bytes) -> tuple[int, int, str]:
    """Return the experiment, the start time and the id of a trace."""
    return int(pointer[:16], 16), TIME_MS_MAX + 1 - int(pointer[16:32], 16), pointer[32:].decode()


class TraceKeys:
    """The keys of the records of traces, and of their indexes."""

    def __init__(self, keys: Keys) -> None:
        self._keys = keys

    def id(self, trace_id: str) -> bytes:
        """The key that points at a trace's record. Raises `InvalidValue`."""
        if not 0 < len(encoded := trace_id.encode()) <= ID_BYTES_MAX:
            raise InvalidValue(f"a trace id has 1 to {ID_BYTES_MAX} bytes, not {len(encoded)}")
        return self._keys.trace_ids + encoded

    def links(self, trace_id: str) -> bytes:
        """The runs that were linked to a trace before it arrived."""
        return self._keys.trace_links + trace_id.encode()

    def record(self, pointer: bytes) -> bytes:
        return self._keys.traces + pointer

    def record_pointer(self, record: bytes) -> bytes:
        """The inverse of `record`."""
        return record[len(self._keys.traces) :]

    def entry(self, experiment: int, place: bytes = b"", term: bytes = b"") -> bytes:
        """The record at a position, or its entry in the index of a term. Without a position, the prefix of all."""
        return (self._keys.trace_terms if term else self._keys.traces) + pointer_to(experiment, term + place)

    def durations_of(self, experiment: int) -> bytes:
        return self.entry(experiment, term=b"~")

    def duration_entry(self, experiment: int, duration_ms: int | None, place: bytes) -> bytes:
        """An entry of the index that sorts the longest trace first, and one without a duration last."""
        rank = (1 << 64) - 1 if duration_ms is None else (1 << 62) - max(-(1 << 62), min(duration_ms, 1 << 62))
        return self.durations_of(experiment) + hexadecimal(rank) + place

    def pointer(self, entry: bytes) -> bytes:
        """The pointer in an entry of the index of a term or of durations."""
        rest = entry[len(self._keys.trace_terms) :]
        return rest[:16] + rest[16:].removeprefix(b"~")[16:]
