"""The record of a stored file: its name, size and digest, and the digests of its blocks."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

DIGEST_BYTES: Final = 32
LENGTH_BYTES: Final = 4


class Block(msgspec.Struct, frozen=True):
    """A contiguous byte range of a file."""

    start: int
    size: int
    digest: str
    """SHA-256 in hexadecimal digits."""

    @property
    def end(self) -> int:
        """The offset just past the block."""
        return self.start + self.size


class File(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A file of a version, located by the version's URI and its `name`."""

    name: str
    size: int
    digest: str
    """``sha256:`` and hexadecimal digits, or another algorithm of hashlib."""
    packed: bytes = b""
    """The block list: a four-byte length and a SHA-256 digest per block. Empty for a single-block file."""
    executable: bool = False
    """Not covered by any digest, and ignored by releases up to 0.3."""

    @property
    def blocks(self) -> tuple[Block, ...]:
        """The blocks, in order."""
        if not self.packed:
            return (Block(0, self.size, self.digest.partition(":")[2]),) if self.size else ()
        found, start = [], 0
        for offset in range(0, len(self.packed), LENGTH_BYTES + DIGEST_BYTES):
            size = int.from_bytes(self.packed[offset : offset + LENGTH_BYTES], "big")
            digest = self.packed[offset + LENGTH_BYTES : offset + LENGTH_BYTES + DIGEST_BYTES]
            found.append(Block(start, size, digest.hex()))
            start += size
        return tuple(found)


def pack_blocks(blocks: Sequence[Block], *, always: bool = False) -> bytes:
    """Encode blocks for `File.packed`. A single block is omitted unless ``always`` is set."""
    if len(blocks) <= 1 and not always:
        return b""
    return b"".join(each.size.to_bytes(LENGTH_BYTES, "big") + bytes.fromhex(each.digest) for each in blocks)


def combined_digest(files: Iterable[File]) -> str:
    """Return the digest of several files: the SHA-256 of their ``sha256sum`` output."""
    whole = hashlib.sha256()
    for each in files:
        whole.update(f"{each.digest.partition(':')[2]}  {each.name}\n".encode())
    return f"sha256:{whole.hexdigest()}"
