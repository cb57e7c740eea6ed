"""What a version consists of: its files, and the blocks of each, by digest.

The manifest is a property of the version, `MANIFEST`, and as immutable as the version. A reader knows beforehand what
each block must be, and which ones it already has from another version.

Layout 1 is always inline. In layout 2 a manifest above `MANIFEST_BYTES_MAX` is a file of gzipped JSON beside the data,
and the property is a stub with that file's digest.
"""

from __future__ import annotations

import gzip
import hashlib
import zlib
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from replica.datasets.content.errors import ContentError, TooManyParts
from replica.datasets.content.options import ReadOptions

MANIFEST: Final = "synod.content"
"""The property of a version that holds its manifest."""

LAYOUT: Final = 2
"""Of the manifest; a reader refuses a later one."""

MANIFEST_BYTES_MAX: Final = 160 << 10
"""An object of the metadata store has 256 KiB; this leaves room for what people add."""

DIGEST_BYTES: Final = 32
LENGTH_BYTES: Final = 4


class Block(msgspec.Struct, frozen=True):
    """Some consecutive bytes of a file."""

    start: int
    size: int
    digest: str
    """SHA-256 in hexadecimal digits."""

    @property
    def end(self) -> int:
        """Where the next one starts."""
        return self.start + self.size


class File(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A file of a version; its place is the version's URI and its `name`."""

    name: str
    size: int
    digest: str
    """``sha256:`` and hexadecimal digits, or another algorithm of hashlib."""
    packed: bytes = b""
    """The blocks: the length of each in four bytes and its SHA-256, one after the other. Empty: the file is one."""

    @property
    def blocks(self) -> tuple[Block, ...]:
        """The blocks in their order."""
        if not self.packed:
            return (Block(0, self.size, self.digest.partition(":")[2]),) if self.size else ()
        found, start = [], 0
        for place in range(0, len(self.packed), LENGTH_BYTES + DIGEST_BYTES):
            size = int.from_bytes(self.packed[place : place + LENGTH_BYTES], "big")
            digest = self.packed[place + LENGTH_BYTES : place + LENGTH_BYTES + DIGEST_BYTES]
            found.append(Block(start, size, digest.hex()))
            start += size
        return tuple(found)


def packed(blocks: Sequence[Block], *, always: bool = False) -> bytes:
    """Blocks as `File.packed` has them: none for a file of one, unless the file's digest is of another kind."""
    if len(blocks) <= 1 and not always:
        return b""
    return b"".join(each.size.to_bytes(LENGTH_BYTES, "big") + bytes.fromhex(each.digest) for each in blocks)


class TableLayout(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How a version's files form its table."""

    members: tuple[int, ...]
    """Indexes into `Manifest.files`, in the order of their rows."""
    rows: tuple[int, ...]
    """The number of rows in each member."""
    splits: dict[str, tuple[int, ...]] = {}
    """Positions in `members` by split."""
    partitions: dict[str, str] = {}
    """Arrow type names by partition column."""


class Manifest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The files of a version, and how they are read as one table."""

    layout: int = 1
    """Layout 1 did not store its number."""
    files: tuple[File, ...] = ()
    format: str = ""
    """The name of a connector, or empty where the files are no table."""
    form: dict[str, Any] = {}
    """What the format's connector has found out about the files."""
    key: tuple[str, ...] = ()
    """The columns that say which entity a row is about."""
    table: TableLayout | None = None
    """Without it, as in layout 1, every file is a member, and there are neither splits nor partitions."""
    options: ReadOptions = msgspec.field(default_factory=ReadOptions)
    """What the publisher specified; the format is ``files`` where there is no table."""
    warnings: tuple[str, ...] = ()
    """What was guessed or left out when the version was published."""
    external: File | None = None
    """In a stub: the file that holds the whole manifest."""
    external_uri: str = ""
    """The directory of `external`, if that is not the version's URI."""

    def fits(self, bytes_max: int = MANIFEST_BYTES_MAX) -> bool:
        """Return True if the manifest is small enough to be stored inline."""
        return len(self.files) * 2 * DIGEST_BYTES <= bytes_max and len(msgspec.json.encode(self)) <= bytes_max

    def compressed(self) -> bytes:
        """The content of an external manifest; equal manifests give equal bytes."""
        return gzip.compress(msgspec.json.encode(self), compresslevel=1, mtime=0)

    @classmethod
    def of_compressed(cls, content: bytes, whose: str) -> Manifest:
        """The inverse of `compressed`. Raises `ContentError`."""
        try:
            return msgspec.json.decode(gzip.decompress(content), type=cls)
        except (OSError, EOFError, zlib.error, msgspec.DecodeError) as error:
            raise ContentError(f"the manifest file of {whose} cannot be read: {error}") from None

    def as_property(self) -> dict[str, Any]:
        """As it is stored. Raises `TooManyParts`."""
        stored: dict[str, Any] = msgspec.to_builtins(self)
        if (size := len(msgspec.json.encode(stored))) > MANIFEST_BYTES_MAX:
            raise TooManyParts(
                f"{len(self.files)} files with {sum(len(each.blocks) for each in self.files)} blocks take {size} bytes "
                f"to name, and a version has {MANIFEST_BYTES_MAX}: pack small files together, or make several versions"
            )
        return stored

    @classmethod
    def of_property(cls, stored: Any, whose: str) -> Manifest:
        """What `as_property` made. Raises `ContentError`."""
        if isinstance(stored, dict) and isinstance(layout := stored.get("layout", 1), int) and layout > LAYOUT:
            raise ContentError(f"the manifest of {whose} has layout {layout}, and this version reads {LAYOUT}: upgrade")
        try:
            return msgspec.convert(stored, cls)
        except msgspec.ValidationError as error:
            raise ContentError(f"the property {MANIFEST!r} of {whose} is no manifest: {error}") from None


def digest_of_all(files: Iterable[File]) -> str:
    """The digest of several files: that of the list which ``sha256sum`` prints for them."""
    whole = hashlib.sha256()
    for each in files:
        whole.update(f"{each.digest.partition(':')[2]}  {each.name}\n".encode())
    return f"sha256:{whole.hexdigest()}"
