"""The keys of a run's archive, relative to `Keys.attempts_of`."""

from __future__ import annotations

import uuid
from collections.abc import Iterable

from synod.metadata.storage.file_paths import hash_path
from synod.metadata.storage.keys import ArchiveSection, hexadecimal


def name_blocks(section: bytes, blocks: Iterable[bytes], revision: int) -> dict[bytes, bytes]:
    """Return blocks of points under new keys, which sort after those of earlier revisions."""
    prefix = section + b"-" + hexadecimal(revision) + uuid.uuid4().hex[:8].encode()
    return {prefix + b"%06x" % number: block for number, block in enumerate(blocks)}


def uploaded_block(section: bytes, writer: int, revision: int) -> bytes:
    """The block of the upload that follows a revision of its writer's cursor."""
    return section + hexadecimal(writer) + hexadecimal(revision)


def params_of(attempt: str) -> bytes:
    return ArchiveSection.PARAMS + attempt.encode() + b"/"


def params_batch(attempt: str, revision: int, number: int) -> bytes:
    """Those with a revision sort after those with 0."""
    return params_of(attempt) + (hexadecimal(revision) if revision else b"") + b"-%04x" % number


def hidden_file(attempt: str, path: str) -> bytes:
    return ArchiveSection.MEDIA + attempt.encode() + b"/" + hash_path(path)


def attempt_of_hidden_file(key: bytes) -> str:
    return key.removeprefix(ArchiveSection.MEDIA).partition(b"/")[0].decode()


def shared_block(number: int) -> bytes:
    return ArchiveSection.SHARED + b"%06x" % number


def journal_part(name: bytes, number: int) -> bytes:
    return ArchiveSection.JOURNALS + name + b"%08x" % number
