"""Reading and writing export files in JSON Lines, one record per line."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from replica.files.atomic_files import flush_directory, flush_path
from replica.files.scratch_files import scratch_directory
from replica.files.textfiles import TextFileError, text_lines
from synod.metadata.transfer.records import FORMAT, VERSION, End, Header, Record

LINE_CHARACTERS_MAX: Final = 64 << 20
"""A longer line is rejected."""

_encode = msgspec.json.Encoder().encode
_decoder = msgspec.json.Decoder(Record)


class TransferFileError(ValueError):
    """A file cannot be read as metadata. An import of an export has then written nothing."""


@contextmanager
def exported_to(path: Path) -> Iterator[Path]:
    """Yield a temporary path that becomes ``path`` on success, so that a failed export leaves nothing in the way.

    Raises:
        TransferFileError: ``path`` exists.
    """
    if path.exists():
        raise TransferFileError(f"{path}: File exists; an export never overwrites")
    with ExitStack() as stack:
        try:
            staged = stack.enter_context(scratch_directory(prefix=".synod-export-", directory=path.parent)) / path.name
        except OSError as error:
            raise TransferFileError(f"{path}: {error.strerror or error}") from None
        yield staged
        flush_path(staged)
        if path.exists():
            raise TransferFileError(f"{path}: it was created during the export, and is not overwritten")
        staged.rename(path)
        flush_directory(path.parent)


async def write_lines(records: AsyncIterator[Record], file: BinaryIO) -> int:
    """Write records and return their number."""
    count = 0
    async for record in records:
        file.write(_encode(record) + b"\n")
        count += 1
    return count


def read_lines(path: Path) -> Iterator[Record]:
    """Yield the records of a file. Raises `TransferFileError`, also at the end of a truncated file."""
    last: Record | None = None
    count = 0
    try:
        for count, line in enumerate(text_lines(path, LINE_CHARACTERS_MAX), 1):
            if text := line.strip():
                last = _record(path, count, text, first=last is None)
                yield last
    except TextFileError as error:
        raise TransferFileError(str(error)) from None
    except OSError as error:
        raise TransferFileError(f"{path}: {error.strerror or error}") from None
    if last is None:
        raise TransferFileError(f"{path}: the file is empty")
    if not isinstance(last, End):
        raise TransferFileError(f"{path}: the file is truncated after line {count}; export it again")


def _record(path: Path, line: int, text: str, *, first: bool) -> Record:
    try:
        record = _decoder.decode(text)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise TransferFileError(f"{path}, line {line}: {error}") from None
    if first:
        if not isinstance(record, Header) or record.format != FORMAT:
            raise TransferFileError(f"{path}: not a metadata export: the header is missing")
        if record.version > VERSION:
            raise TransferFileError(
                f"{path}: the file has format version {record.version}; this release reads up to {VERSION}"
            )
    return record
