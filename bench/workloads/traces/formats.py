"""Streams the calls of a trace file: a CSV table, or a history that Synod wrote."""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import chain
from math import isfinite
from typing import Any, Final, NamedTuple

import msgspec

from replica.files.textfiles import text_lines
from replica.verification.history import FORMAT, VERSION, End, Header, Invoke, Line

LINE_CHARACTERS_MAX: Final = 16 << 20

COLUMNS: Final = ("time", "operation", "key", "value_size")

_KINDS: Final = {"get": "read", "read": "read", "put": "write", "set": "write", "write": "write", "delete": "delete"}

# Memcached's "add" is a conditional write, and Synod's is an increment. So a table may not use that word.
_TABLE_KINDS: Final = _KINDS | {"increment": "add"}
_HISTORY_KINDS: Final = _KINDS | {"add": "add"}

_FINGERPRINT: Final = re.compile(r"#[0-9a-f]{32}:([0-9]{1,18})")
"""How `replica.verification.history.brief` writes a long value, with its size."""

_read_rows: Final = partial(csv.reader, strict=True, skipinitialspace=True)

_HARNESS_CLIENTS: Final = ("loader ", "canary ", "final ")
"""The clients in a benchmark's history that are not its load."""


class TraceError(ValueError):
    """A trace cannot be replayed. The message names the file, and the line if one is at fault."""


class TracedCall(NamedTuple):
    """One call of a trace. ``kind`` is a workload's kind of operation."""

    line: int
    time_s: float
    kind: str
    key: str
    size_bytes: int
    region: str


class TraceReader:
    """Reads a trace once. Its attributes are complete when `calls` is exhausted."""

    def __init__(self, path: str, *, skip_unsupported: bool) -> None:
        self._path = path
        self._skip_unsupported = skip_unsupported
        self._skipped: Counter[str] = Counter()
        self.omissions: list[str] = []
        """The reasons why the calls are, or may be, fewer than the recorded system received."""
        self.was_preloaded = False

    def error(self, line: int, message: str) -> TraceError:
        """Return the error for a line."""
        return TraceError(f"{self._path}, line {line}: {message}")

    def keys(self) -> Iterator[str]:
        """Like `calls`, for their keys alone. For speed, it passes over the faults of a table's rows."""
        is_history, lines = self._open()
        if is_history:
            return (call.key for call in self._parse_history(lines))
        return self._scan_keys(lines)

    def calls(self) -> Iterator[TracedCall]:
        """Yield the calls. Raises `TraceError`, `TextFileError` and `OSError`."""
        is_history, lines = self._open()
        yield from self._parse_history(lines) if is_history else self._parse_table(lines)
        if self._skipped:
            names = ", ".join(repr(name) for name, _ in self._skipped.most_common(5))
            self.omissions.append(f"unsupported calls were skipped: {self._skipped.total():,} ({names})")

    def _open(self) -> tuple[bool, Iterator[str]]:
        """Return whether the file is a history, and its lines."""
        lines = text_lines(self._path, LINE_CHARACTERS_MAX)
        first = next(lines, "")
        return first.lstrip().startswith("{"), chain([first], lines)

    def _skip(self, line: int, operation: str, supported: dict[str, str]) -> None:
        if not self._skip_unsupported:
            raise self.error(
                line,
                f"the operation {operation[:40]!r} cannot be replayed (available: {', '.join(supported)}); "
                "to leave such calls out, set trace.skip_unsupported=true",
            )
        self._skipped[operation[:40]] += 1

    def _parse_header(self, cells: list[str]) -> list[str]:
        names = [re.sub("[ -]", "_", name.strip().lower()) for name in cells]
        if any(names.count(name) != 1 for name in COLUMNS) or names.count("region") > 1:
            raise self.error(1, f"expected a header that names {','.join(COLUMNS)} and optionally region, once each")
        return names

    def _scan_keys(self, lines: Iterator[str]) -> Iterator[str]:
        rows = _read_rows(lines)
        with suppress(csv.Error):
            names = self._parse_header(next(rows))
            width, operation, key = len(names), names.index("operation"), names.index("key")
            for row in rows:
                if len(row) == width and row[operation].strip().lower() in _TABLE_KINDS:
                    yield row[key]

    def _parse_table(self, lines: Iterator[str]) -> Iterator[TracedCall]:
        rows = _read_rows(lines)
        try:
            names = self._parse_header(next(rows))
            for row in filter(None, rows):
                if len(row) != len(names):
                    raise self.error(rows.line_num, f"expected {len(names)} fields, and found {len(row)}")
                if call := self._parse_row(rows.line_num, dict(zip(names, row, strict=True))):
                    yield call
        except csv.Error as error:
            raise self.error(rows.line_num, f"malformed CSV: {error}") from None

    def _parse_row(self, line: int, cells: dict[str, str]) -> TracedCall | None:
        for name in ("operation", "key", "region"):
            if name in cells and not cells[name].strip():
                raise self.error(line, f"the {name} is empty")
        kind = _TABLE_KINDS.get(cells["operation"].strip().lower())
        if kind is None:
            self._skip(line, cells["operation"], _TABLE_KINDS)
            return None
        time_s, size = _parse_time(cells["time"].strip()), cells["value_size"].strip()
        if time_s is None:
            raise self.error(line, f"the time {cells['time'][:40]!r} is neither in seconds nor an ISO 8601 timestamp")
        # pandas writes the integers of a column with empty cells as "128.0".
        if (size or kind == "write") and not re.fullmatch(r"[0-9]{1,18}(\.0*)?", size):
            raise self.error(line, f"the value_size {size[:40]!r} is not a number of bytes")
        return TracedCall(line, time_s, kind, cells["key"], int(float(size or 0)), cells.get("region", "").strip())

    def _parse_history(self, lines: Iterator[str]) -> Iterator[TracedCall]:
        events = self._decode_events(lines)
        _, header = next(events, (1, None))
        if not isinstance(header, Header) or (header.format, header.version) != (FORMAT, VERSION):
            raise self.error(1, f"expected the header of a {FORMAT} of version {VERSION}")
        self.omissions += _describe_sampling(header.attributes)
        has_ended = False
        for count, (line, event) in enumerate(events):
            if has_ended or isinstance(event, Header):
                raise self.error(line, "histories cannot be joined end to end")
            if isinstance(event, End):
                has_ended = True
                if event.events != count:
                    self.omissions.append(f"the history was edited: it has {count:,} of {event.events:,} events")
            elif isinstance(event, Invoke) and (call := self._parse_invocation(line, event, header.attributes)):
                yield call
        if not has_ended:
            self.omissions.append("the history was cut: its end marker is missing")

    def _decode_events(self, lines: Iterator[str]) -> Iterator[tuple[int, Line]]:
        decoder: msgspec.json.Decoder[Line] = msgspec.json.Decoder(Line)
        for line, text in enumerate(lines, 1):
            try:
                if text.strip():
                    yield line, decoder.decode(text)
            except (msgspec.DecodeError, RecursionError) as error:
                if text.endswith("\n"):  # otherwise the file was cut within its last line
                    raise self.error(line, f"malformed: {error}") from None

    def _parse_invocation(self, line: int, event: Invoke, attributes: dict[str, Any]) -> TracedCall | None:
        client = str(event.client)
        if "run" in attributes and client.startswith(_HARNESS_CLIENTS):
            self.was_preloaded |= client.startswith("loader ")
            return None
        kind = _HISTORY_KINDS.get(event.operation)
        # A revision or a lease of the recorded store means nothing in another one.
        options = sorted(event.arguments.keys() & {"if_revision", "revision", "lease"})
        if kind is None or options:
            self._skip(line, " with ".join([event.operation, *options[:1]]), _HISTORY_KINDS)
            return None
        value, regions = str(event.arguments.get("value", "")), attributes.get("regions")
        fingerprint = _FINGERPRINT.fullmatch(value)
        size_bytes = int(fingerprint[1]) if fingerprint else len(value)
        region = str(regions.get(client, "")) if isinstance(regions, dict) else ""
        return TracedCall(line, event.time, kind, event.key or "", size_bytes, region)


def _parse_time(text: str) -> float | None:
    try:
        seconds = float(text)
    except ValueError:
        try:
            moment = datetime.fromisoformat(text)
        except ValueError:
            return None
        return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
    return seconds if isfinite(seconds) else None


def _describe_sampling(attributes: dict[str, Any]) -> Iterator[str]:
    """Yield what the header of a benchmark's history says about missing calls."""
    if "run" not in attributes:
        return
    sampled, cut_s = attributes.get("sampled"), attributes.get("cut_s")
    if not isinstance(sampled, int | float):
        yield "the history may have been sampled or cut, which releases up to 0.10.0 did not record in it"
    elif sampled < 1:
        yield f"the history was sampled: it holds {100 * sampled:.3g}% of its run's operations"
    if isinstance(cut_s, int | float):
        yield f"the history was cut {cut_s:g} s into its run, when it reached history.operations_max"
