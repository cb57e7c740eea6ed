"""File format detection and transparent decompression for table files. Needs no optional dependency."""

from __future__ import annotations

import bz2
import codecs
import gzip
import io
import lzma
import re
import shutil
import tempfile
import zipfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import IO, Any, Final

from replica.extras import extra
from replica.files.textfiles import split_bom
from synod.filestore.errors import ContentError, NotATable

SUFFIXES: Final = {
    **dict.fromkeys(("csv", "tsv", "tab", "psv", "txt"), "csv"),
    **dict.fromkeys(("jsonl", "ndjson", "json"), "json"),
    **dict.fromkeys(("parquet", "pq", "parq"), "parquet"),
    **dict.fromkeys(("arrow", "arrows", "feather", "ipc"), "arrow"),
    **dict.fromkeys(("xlsx", "xlsm", "xlsb", "xls", "ods"), "excel"),
}

COMPRESSED: Final = frozenset({"gz", "gzip", "bz2", "xz", "lzma", "zst", "zstd", "lz4", "br", "zip"})

UNSUPPORTED: Final = frozenset({"orc", "avro", "sav", "dta", "sas7bdat", "dbf", "arff"})
"""Table formats without a connector; publishing them gives a warning."""

_CODECS: Final = {
    "gzip": re.compile(rb"\x1f\x8b"),
    "bz2": re.compile(rb"BZh[1-9](1AY&SY|\x17rE8P)"),
    "xz": re.compile(rb"\xfd7zXZ\x00|\x5d\x00\x00.\x00\xff"),
    "zstd": re.compile(rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18"),
    "lz4": re.compile(rb"\x04\x22\x4d\x18"),
}

_HEAD_BYTES: Final = 1 << 16

Meter = Callable[[int], None]
"""Receives the sizes that stored bytes decode to, and raises to stop the read."""

_CORRUPTION_ERRORS: Final = (OSError, EOFError, zlib.error, lzma.LZMAError, zipfile.BadZipFile)


class WrongEncoding(NotATable):
    """A file's bytes are not text in the encoding that it is read with."""


def _quote_bytes(error: UnicodeError) -> str:
    if not isinstance(error, UnicodeDecodeError):
        return ""
    return f", because of the bytes {error.object[max(error.start - 10, 0) : error.end + 10]!r}"


def suffix_of(name: str) -> str:
    """Return a name's lower-case suffix, ignoring a compression suffix."""
    parts = name.rpartition("/")[2].lower().split(".")[1:]
    if parts and parts[-1] in COMPRESSED:
        parts.pop()
    return parts[-1] if parts else ""


class MeteredStream(io.RawIOBase):
    """Passes the bytes of each read to ``observe``, which may raise."""

    def __init__(self, stream: IO[bytes], observe: Callable[[bytes], None]) -> None:
        self._stream, self._observe = stream, observe

    def readable(self) -> bool:
        """Return True."""
        return True

    def seek(self, offset: int, whence: int = 0) -> int:
        """See `io.IOBase.seek`."""
        return self._stream.seek(offset, whence)

    def readinto(self, buffer: Any, /) -> int:
        """See `io.RawIOBase.readinto`."""
        self._observe(content := self._stream.read(len(buffer)))
        buffer[: len(content)] = content
        return len(content)


@dataclass(frozen=True, slots=True)
class TableFile:
    """One file of a table."""

    name: str
    raw: Callable[[], Any]
    """Opens the stored bytes as a seekable binary file."""
    split: str = ""
    meter: Meter | None = None

    @contextmanager
    def open(self, *, seekable: bool = False) -> Iterator[IO[bytes]]:
        """Open the decompressed bytes. The codec is detected by its signature, regardless of the name.

        Raises:
            NotATable: the compressed data are damaged; also from reads inside the block.
        """
        with ExitStack() as stack:
            raw = stack.enter_context(self.raw())
            try:
                stream = self._decompress(raw, stack)
                if (meter := self.meter) is not None and stream is not raw:
                    stream = io.BufferedReader(MeteredStream(stream, lambda content: meter(len(content))))
                if seekable and stream is not raw:
                    copy = stack.enter_context(tempfile.TemporaryFile())
                    shutil.copyfileobj(stream, copy)
                    copy.seek(0)
                    stream = copy
                yield stream
            except _CORRUPTION_ERRORS as error:
                if isinstance(error, ContentError):
                    raise
                raise NotATable(f"{self.name} cannot be read: {error}") from None

    def find_encoding(self, declared: str | None) -> str:
        """Return the codec that reads the file's text without its byte-order mark; see `split_bom`.

        Raises:
            NotATable: the file has zero bytes, and nothing says that they belong to its characters.
        """
        with self.open() as stream:
            head = stream.read(_HEAD_BYTES)
        mark, encoding = split_bom(head, declared)
        if b"\0" in head and not mark and declared is None:
            raise NotATable(
                f"{self.name}: has zero bytes, so it is not UTF-8 text. If it is UTF-16 without a byte-order mark, set "
                "the option encoding, as in --encoding utf-16-le"
            )
        name = codecs.lookup(encoding[: len("utf-16")] if mark else encoding).name
        return "utf-8-sig" if name == "utf-8" else name

    @contextmanager
    def open_text(self, encoding: str) -> Iterator[io.TextIOWrapper]:
        """Open the text in an encoding of `find_encoding`, with its own line ends.

        Raises:
            NotATable: the bytes are in another encoding; also from reads inside the block.
        """
        with self.open() as stream:
            text = io.TextIOWrapper(stream, encoding, newline="")
            try:
                yield text
            except UnicodeError as error:
                raise WrongEncoding(
                    f"{self.name}: is not {encoding.removesuffix('-sig').upper()} text{_quote_bytes(error)}. Set the "
                    "option encoding to the one that it was saved in, as in --encoding windows-1252 for Excel in "
                    "Western Europe and the Americas, or save it as UTF-8"
                ) from None
            finally:
                if not stream.closed:
                    text.detach()

    def _decompress(self, raw: Any, stack: ExitStack) -> Any:
        head = raw.read(10)
        raw.seek(0)
        name = self.name.lower()
        if name.endswith(".zip") and head.startswith(b"PK"):
            archive = stack.enter_context(zipfile.ZipFile(raw))
            if len(members := archive_members(archive)) != 1:
                raise NotATable(f"{self.name} holds {len(members)} files, but a zipped table must be one: unpack it")
            try:
                return stack.enter_context(archive.open(members[0]))
            except RuntimeError as error:  # encrypted, or an unknown method
                raise NotATable(f"{self.name} cannot be read: {error}") from None
        codec = next((each for each, signature in _CODECS.items() if signature.match(head)), None)
        match codec or ("brotli" if name.endswith(".br") else None):
            case None:
                return raw
            case "gzip":
                return stack.enter_context(gzip.GzipFile(fileobj=raw))
            case "bz2":
                return stack.enter_context(bz2.BZ2File(raw))
            case "xz":
                return stack.enter_context(lzma.LZMAFile(raw))
            case other:
                with extra("data"):
                    import pyarrow as pa
                return stack.enter_context(io.BufferedReader(pa.CompressedInputStream(raw, other)))

    def sniff(self) -> str:
        """Detect the format from the content. Return an empty string if it is not recognised."""
        try:
            if self.name.lower().endswith(".zip"):
                with self.raw() as raw, zipfile.ZipFile(raw) as archive:
                    members = archive_members(archive)
                return SUFFIXES.get(suffix_of(members[0]), "") if len(members) == 1 else ""
            with self.open() as stream:
                head = stream.read(4096)
        except (NotATable, zipfile.BadZipFile):
            return ""
        if head.startswith(b"PAR1"):
            return "parquet"
        if head.startswith(b"ARROW1"):
            return "arrow"
        if head.startswith(b"PK") and b"xl/" in head:
            return "excel"
        if re.match(rb'\s*(\[\s*)?\{\s*"', head):
            return "json"
        lines = head.splitlines()[:5]
        counts = ({line.count(mark) for line in lines[: max(len(lines) - 1, 2)]} for mark in b",;\t")
        delimited = len(lines) > 1 and b"\0" not in head and any(len(each) == 1 and each != {0} for each in counts)
        return "csv" if delimited else ""


def archive_members(archive: zipfile.ZipFile) -> list[str]:
    """Return the names of the files in a ZIP archive."""
    return [name for name in archive.namelist() if not name.endswith("/") and not name.startswith("__MACOSX/")]
