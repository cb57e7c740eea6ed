"""A process's output as a terminal would leave it: progress bars collapsed, secrets masked, the size bounded."""

from __future__ import annotations

import copy
import re
from collections import deque
from collections.abc import Callable
from typing import Final

HEAD_BYTES: Final = 128 << 10
TAIL_BYTES: Final = 896 << 10
"""The first and the last lines are kept. Those in between are only counted."""

LINE_CHARACTERS_MAX: Final = 4000
RAW_CHARACTERS_MAX: Final = 2 * LINE_CHARACTERS_MAX
"""A line is masked before its final cut, so that the cut leaves no part of a secret."""

REDRAWN_LINES_MAX: Final = 100
"""How far up a program can move the cursor."""

OMITTED: Final = re.compile(r"\[synod: (\d{1,18}) lines are omitted\]")

_CONTROL: Final = re.compile(
    r"([\r\n]|\x08+|\x1b\[[0-?]{0,64}[ -/]?[@-~]|\x1b\][^\x07\x1b\n]{0,2048}(?:\x07|\x1b\\)|\x1b[()][ -~])"
)
_UNFINISHED_CONTROL: Final = re.compile(r"\x1b(?:\[[0-?]{0,64}[ -/]?|[()]|\][^\x07\x1b\n]{0,2048}\x1b?)?\Z")
_UNPRINTABLE: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")


class _Stream:
    """The cursor of one stream. Each has its own, so that a message does not break up another stream's bar."""

    def __init__(self) -> None:
        self.line = ""
        self.at_start = False
        """The next text replaces the line."""
        self.below: list[str] = []
        """The lines below the cursor, the nearest last."""
        self.unfinished = ""
        """The beginning of an escape sequence."""


class OutputText:
    """Collects text. Not thread-safe. ``mask`` receives each whole line."""

    def __init__(self, mask: Callable[[str], str]) -> None:
        self._mask = mask
        self._streams: dict[int, _Stream] = {}
        self._recent: deque[tuple[_Stream, str]] = deque()
        self._head = bytearray()
        self._tail: deque[bytes] = deque()
        self._tail_bytes = self._omitted = 0

    def snapshot(self) -> OutputText:
        """Return an independent copy."""
        other = copy.copy(self)
        other._streams, other._recent = copy.deepcopy((self._streams, self._recent))
        other._head, other._tail = self._head.copy(), self._tail.copy()
        return other

    def write(self, number: int, text: str) -> None:
        """Add what a stream has received, which may end anywhere."""
        stream = self._streams.get(number) or self._streams.setdefault(number, _Stream())
        text, stream.unfinished = stream.unfinished + text, ""
        if "\x1b" in text and (match := _UNFINISHED_CONTROL.search(text)):
            text, stream.unfinished = text[: match.start()], match[0]
        for at, part in enumerate(_CONTROL.split(text)):
            if at % 2:
                self._control(stream, part)
            elif part:
                stream.line = (part if stream.at_start else stream.line + part)[:RAW_CHARACTERS_MAX]
                stream.at_start = False

    def _control(self, stream: _Stream, code: str) -> None:
        if code == "\n":
            self._recent.append((stream, stream.line))
            stream.line, stream.at_start = stream.below.pop() if stream.below else "", True
            if len(self._recent) > REDRAWN_LINES_MAX:
                self._keep(self._encode(self._recent.popleft()[1]) + b"\n")
        elif code in {"\r", "\x1b[G", "\x1b[0G", "\x1b[1G"}:
            stream.at_start = True
        elif code[0] == "\x08":
            stream.line = stream.line[: -len(code)]
        elif code == "\x1b[2K" or (code in {"\x1b[K", "\x1b[0K"} and stream.at_start):
            stream.line = ""
        elif code[:2] == "\x1b[" and code[-1] in "AF":
            for _ in range(min(int(code[2:-1]) if code[2:-1].isdecimal() else 1, REDRAWN_LINES_MAX)):
                if self._recent and self._recent[-1][0] is stream and len(stream.below) < REDRAWN_LINES_MAX:
                    stream.below.append(stream.line)
                    stream.line, stream.at_start = self._recent.pop()[1], True

    def _encode(self, line: str) -> bytes:
        line = self._mask(_UNPRINTABLE.sub("", line).rstrip())
        return (line if len(line) <= LINE_CHARACTERS_MAX else line[:LINE_CHARACTERS_MAX] + "…").encode()

    def _keep(self, line: bytes) -> None:
        if not self._tail and len(self._head) + len(line) <= HEAD_BYTES:
            self._head += line
            return
        self._tail.append(line)
        self._tail_bytes += len(line)
        while self._tail_bytes > TAIL_BYTES:
            self._tail_bytes -= len(self._tail.popleft())
            self._omitted += 1

    def render(self) -> bytes:
        """Return the text so far in UTF-8. What may still be redrawn, such as a bar, ends without a line break."""
        omitted = b"[synod: %d lines are omitted]\n" % self._omitted if self._omitted else b""
        recent = [self._encode(line) + b"\n" for _, line in self._recent]
        current = [self._encode(line) for each in self._streams.values() for line in (each.line, *each.below[::-1])]
        return b"".join([self._head, omitted, *self._tail, *recent, b" ".join(filter(None, current))])
