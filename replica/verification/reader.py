"""Reads a history from a file: in Synod's format, or in one of Jepsen's. Errors name their line."""

from __future__ import annotations

import re
from os import PathLike
from pathlib import Path
from typing import Final

import msgspec

from replica.files.textfiles import TextFileError, decode_text, has_bom

from .history import FORMAT, VERSION, AnyEvent, End, Header, History, HistoryError, Line

_decoder: Final[msgspec.json.Decoder[Line]] = msgspec.json.Decoder(Line)


def read_history(path: str | PathLike[str], *, initial: int | None = None) -> History:
    """Read a whole history. Raises `HistoryError`, which names the line, and `OSError`.

    ``initial`` is what the registers of a history from Jepsen hold before their first write, if not ``nil``.
    """
    return parse_history(Path(path).read_bytes(), initial=initial)


_EDN: Final = re.compile(rb"(?:[\s\[(]|;[^\n]*\n|#[\w./-]+)*+\{\s*:")
"""A map whose first key is a keyword, after any brackets, comments and tags."""

_JEPSEN_TEXT: Final = re.compile(rb"(?:^|[ \t])\d+[ \t]+:invoke[ \t]", re.MULTILINE)
"""A process and an invocation, as in Jepsen's history.txt or its log."""
_JSON: Final = re.compile(rb'\s*\{\s*"')


def parse_history(data: bytes, *, initial: int | None = None) -> History:
    """Parse a history from bytes, as `read_history` does. Raises `HistoryError`."""
    is_edn = _EDN.match(data)
    if is_edn or (not _JSON.match(data) and _JEPSEN_TEXT.search(data)):
        from . import jepsen

        return (jepsen.parse_edn if is_edn else jepsen.parse_log)(_decode(data), initial)
    if has_bom(data) or (b"\r" in data and b"\n" not in data):
        return parse_history(_decode(data).lstrip("\ufeff").encode(), initial=initial)
    if initial is not None:
        raise HistoryError(1, "only a history from Jepsen takes an initial value: record a write instead")
    return _parse_json_lines(data)


def _decode(data: bytes) -> str:
    try:
        return decode_text(data, "the history")
    except TextFileError as error:
        raise HistoryError(1, str(error)) from None


def _parse_json_lines(data: bytes) -> History:
    lines = data.split(b"\n")
    # A final line feed leaves an empty piece, and editors may add blank lines.
    whole = not lines[-1].strip()
    while lines and not lines[-1].strip():
        lines.pop()
    if not lines:
        raise HistoryError(1, "the history is empty; its first line must be a header")
    header = _parse_line(lines[0], 1, cut=not whole and len(lines) == 1)
    if not isinstance(header, Header):
        raise HistoryError(1, f"a history begins with a header, not with {_kind(header)!r}")
    if header.format != FORMAT:
        raise HistoryError(1, f"the format is {header.format!r}, not {FORMAT!r}")
    if header.version != VERSION:
        raise HistoryError(1, f"the history has version {header.version}; this program reads version {VERSION}")
    events: list[AnyEvent] = []
    end = 0
    for number, raw in enumerate(lines[1:], 2):
        if end:
            if not raw.strip():
                continue  # editors add an empty line at the end
            raise HistoryError(number, f"something follows the end, which was on line {end}")
        line = _parse_line(raw, number, cut=not whole and number == len(lines))
        if isinstance(line, Header):
            raise HistoryError(number, "a second header; histories cannot be joined end to end")
        if isinstance(line, End):
            if line.events != len(events):
                raise HistoryError(number, f"the end counts {line.events} events, but {len(events)} precede it")
            end = number
        else:
            events.append(line)
    if not end:
        raise HistoryError(len(lines), "the history is truncated: after this line its end is missing")
    return History.of_events(header, events)


def _parse_line(raw: bytes, number: int, *, cut: bool) -> Line:
    try:
        return _decoder.decode(raw)
    except msgspec.ValidationError as error:
        raise HistoryError(number, f"malformed: {error}") from None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        if cut:
            raise HistoryError(number, "the history is truncated in the middle of this line") from None
        what = "it is empty" if not raw.strip() else str(error)
        if isinstance(error, UnicodeDecodeError) or "UTF-8" in what or b"\0" in raw:
            what = "it is not UTF-8: save it as UTF-8"
        raise HistoryError(number, f"malformed: {what}") from None


def _kind(line: Line) -> str:
    return str(type(line).__struct_config__.tag)
