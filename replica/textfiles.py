"""Text files as people save them: with a byte-order mark, in UTF-16, with any line ends, on any machine.

Every file that somebody may have written by hand or with another program is read through here, so that all of them are
read alike: UTF-8, with a mark or without, and UTF-16 or UTF-32 with its mark. What has another encoding is refused by
the file's name and not guessed, since most guesses give readable nonsense. The locale of the machine decides nothing.

Errors are `TextFileError`, whose text begins with the file's name and says what to do; that a file cannot be opened is
an `OSError`, as ever.
"""

from __future__ import annotations

import codecs
import io
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

__all__ = [
    "TextFileError",
    "decode_text",
    "has_mark",
    "is_toml_name",
    "parse_toml",
    "read_text",
    "read_toml",
    "text_lines",
]

_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # begins as the mark of UTF-16 does, and so stands before it
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_UNDECODED: Final = re.compile(r"[\udc80-\udcff]")
_NO_BREAK: Final = re.compile("[\u00a0\u2007\u202f]")


class TextFileError(ValueError):
    """A file is not what its reader can take; the text names the file and says what to do."""


def read_text(path: str | Path) -> str:
    """The text of a file, its lines ended by ``\\n``. Raises `TextFileError` and `OSError`."""
    return decode_text(Path(path).read_bytes(), str(path))


def decode_text(content: bytes, name: str) -> str:
    """Text from the bytes of a file called ``name``, its lines ended by ``\\n``. Raises `TextFileError`."""
    encoding = "utf-8"
    for mark, marked in _MARKS:
        if content.startswith(mark):
            content, encoding = content[len(mark) :], marked
            break
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as error:
        if encoding != "utf-8":
            raise TextFileError(f"{name}: begins as {encoding[:6].upper()} and is not: save it as UTF-8") from None
        line = content.count(b"\n", 0, error.start) + 1
        byte = content[error.start]
        raise TextFileError(f"{name}: line {line} is not UTF-8 (byte 0x{byte:02x}): save it as UTF-8") from None
    if "\0" in text:
        raise TextFileError(f"{name}: has zero bytes, as UTF-16 without its mark has: save it as UTF-8")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def text_lines(path: str | Path, length_max: int) -> Iterator[str]:
    """The lines of a file of any size, each of at most so many characters. Raises `TextFileError` and `OSError`."""
    with Path(path).open("rb") as file:
        begin = file.peek(4)
        encoding = next((marked for mark, marked in _MARKS if begin.startswith(mark)), "utf-8")
        with io.TextIOWrapper(file, encoding, errors="surrogateescape") as text:
            try:
                for number, line in enumerate(iter(lambda: text.readline(length_max + 1), ""), 1):
                    if len(line) > length_max:
                        raise TextFileError(f"{path}: line {number} has more than {length_max} characters")
                    if "\0" in line or (not line.isascii() and _UNDECODED.search(line)):
                        raise TextFileError(f"{path}: line {number} is not UTF-8: save it as UTF-8")
                    yield line.removeprefix("\ufeff")
            except UnicodeDecodeError:
                raise TextFileError(f"{path}: begins as {encoding[:6].upper()} and is not: save it as UTF-8") from None


def has_mark(content: bytes) -> bool:
    """Do these bytes say how they are to be read? What is large and has none can be read as it is."""
    return content.startswith(tuple(mark for mark, _ in _MARKS))


def read_toml(path: str | Path) -> dict[str, Any]:
    """The table in a TOML file. Raises `TextFileError` and `OSError`."""
    return parse_toml(read_text(path), str(path))


def parse_toml(text: str, name: str) -> dict[str, Any]:
    """The table in the text of a TOML file called ``name``. Raises `TextFileError`."""
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        reason = f"{name}: is not TOML: {error}"
        if place := next((line for line, each in enumerate(text.split("\n"), 1) if _NO_BREAK.search(each)), 0):
            reason += f"; line {place} has a no-break space in it, as web pages do: put a plain one in its place"
        raise TextFileError(reason) from None
    except RecursionError:
        raise TextFileError(f"{name}: is not TOML that can be read: it is nested too deeply") from None


def is_toml_name(name: str | Path) -> bool:
    """Is it a TOML file by its name? Some systems write endings in capitals."""
    return str(name).lower().endswith(".toml")
