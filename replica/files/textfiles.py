"""Reading user-written text and TOML files, with byte-order marks, UTF-16 and any line endings.

All hand-written files are read through this module. It accepts UTF-8 with or without a BOM, and UTF-16 or UTF-32 with
one. Other encodings are rejected, because a wrong guess yields plausible nonsense. The locale is ignored.

Content errors are `TextFileError`, whose message names the file and says what to do; failure to open is an `OSError`.
"""

from __future__ import annotations

import codecs
import io
import re
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

_BOMS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # starts with UTF-16's BOM, so it must be tried first
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_UNDECODED: Final = re.compile(r"[\udc80-\udcff]")
_NO_BREAK: Final = re.compile("[\u00a0\u2007\u202f]")


class TextFileError(ValueError):
    """A file cannot be decoded or parsed. The message names the file and says what to do."""


def split_bom(head: bytes, encoding: str | None = None) -> tuple[bytes, str]:
    """Return the byte-order mark that a text begins with, if any, and the encoding of the rest.

    The mark decides, or else ``encoding``, or else UTF-8. Nothing is guessed.
    """
    return next((each for each in _BOMS if head.startswith(each[0])), (b"", encoding or "utf-8"))


def read_text(path: str | Path) -> str:
    """Read a file, normalizing line endings. Raises `TextFileError` and `OSError`."""
    return decode_text(Path(path).read_bytes(), str(path))


def decode_text(content: bytes, name: str) -> str:
    """Decode the content of the file ``name``, normalizing line endings. Raises `TextFileError`."""
    mark, encoding = split_bom(content)
    content = content[len(mark) :]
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
    """Stream a file's lines, each of at most ``length_max`` characters. Raises `TextFileError` and `OSError`."""
    with Path(path).open("rb") as file:
        text = io.TextIOWrapper(file, split_bom(file.peek(4))[1], errors="surrogateescape")
        try:
            for number, line in enumerate(iter(lambda: text.readline(length_max + 1), ""), 1):
                if len(line) > length_max:
                    raise TextFileError(f"{path}: line {number} has more than {length_max} characters")
                if "\0" in line or (not line.isascii() and _UNDECODED.search(line)):
                    raise TextFileError(f"{path}: line {number} is not UTF-8: save it as UTF-8")
                yield line.removeprefix("\ufeff")
        except UnicodeDecodeError:
            raise TextFileError(f"{path}: begins as {text.encoding[:6].upper()} and is not: save it as UTF-8") from None


def has_bom(content: bytes) -> bool:
    """Return True if the content starts with a byte-order mark."""
    return bool(split_bom(content)[0])


def read_toml(path: str | Path) -> dict[str, Any]:
    """Read a TOML file. Raises `TextFileError` and `OSError`."""
    return parse_toml(read_text(path), str(path))


def parse_toml(text: str, name: str) -> dict[str, Any]:
    """Parse the text of the TOML file ``name``. Raises `TextFileError`."""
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
    """Return True if the name ends in `.toml`, in any case."""
    return str(name).lower().endswith(".toml")


def parse_scalar(text: str) -> int | float | str | bool:
    """Parse the value of a ``NAME=VALUE`` argument as a boolean, integer, float or string."""
    if text in {"true", "false"}:
        return text == "true"
    for kind in (int, float):
        with suppress(ValueError):
            return kind(text)
    return text
