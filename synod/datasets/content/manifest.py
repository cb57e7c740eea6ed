"""The content manifest: a version's files, their block digests, and how to read them as a table.

The manifest is stored in the version's property `MANIFEST`, and is immutable like the version. It lets a reader verify
each block and reuse blocks cached from other versions.

In layout (format version) 1 it is always inline. In layout 2 one above `MANIFEST_BYTES_MAX` is a gzipped JSON file next
to the data, and the property is a stub with that file's digest. Layout 3 adds labels, from class directories and from
metadata files. Layout 4 adds lists of media, companions and the option ``missing``. Layout 5 adds parsed types.
Layout 6 marks a table with cells that readers of layout 5 misread, such as 12,-. Layout 7 adds inferred formats of
dates, padded numbers, times of day, the option ``century``, and ``missing`` by value and in every format. A manifest
has the lowest layout that can describe it, from 2 on.
"""

from __future__ import annotations

import gzip
import zlib
from typing import Any, Final

import msgspec

from synod.datasets.content.options import ReadOptions
from synod.filestore.errors import ContentError, TooManyParts
from synod.filestore.files import DIGEST_BYTES, File

MANIFEST: Final = "synod.content"
"""The property of a version that holds its manifest."""

LAYOUT: Final = 7
"""The manifest's format version. A reader rejects later ones."""

DECIDED_LAYOUT: Final = 7
CORRECTED_LAYOUT: Final = 6
PARSED_LAYOUT: Final = 5
MEDIA_LAYOUT: Final = 4
LABELLED_LAYOUT: Final = 3
UNLABELLED_LAYOUT: Final = 2
"""The format version of a manifest without labels."""

VALUE_RULES: Final = 3
"""Part of the cache key of rows, profiles and diffs. Increment it when the same files give other results."""

MANIFEST_BYTES_MAX: Final = 160 << 10
"""A metadata object is limited to 256 KiB; the rest is left for user properties."""

PATH: Final = "relative path"
"""The pseudo-column that names a sample's file."""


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
    classes: dict[str, str] = {}
    """Class names by directory."""
    date_formats: dict[str, str] = {}
    """By column, the one format that fits its text, such as ``%d.%m.%Y``."""


class SampleLayout(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How the files of a version without a table form labelled samples."""

    members: tuple[int, ...]
    """Each sample's first file, as an index into `Manifest.files`."""
    splits: dict[str, tuple[int, ...]] = {}
    """Positions in `members` by split."""
    classes: dict[str, str] = {}
    """Class names by directory."""
    metadata: Manifest | None = None
    """The table of the metadata files. It lists no files, and refers to those of the version."""
    rows: tuple[int, ...] = ()
    """Each sample's row in that table, or -1."""
    listed: bool = False
    """True if only `members` says which file a row has, and the row's ``file_name`` is an ordinary column."""
    companions: dict[str, tuple[int, ...]] = {}
    """For each kind of companion, such as ``masks``, each sample's index into `Manifest.files`, or -1."""


class Manifest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The files of a version, and how they are read as one table."""

    layout: int = 1
    """Layout 1 did not store its number."""
    files: tuple[File, ...] = ()
    format: str = ""
    """The name of a connector; empty if the files are not a table."""
    form: dict[str, Any] = {}
    """The connector's description of the files, such as their schema and dialects."""
    key: tuple[str, ...] = ()
    """The columns that uniquely identify a row."""
    table: TableLayout | None = None
    """Without it, as in layout 1, every file is a member, and there are neither splits nor partitions."""
    options: ReadOptions = msgspec.field(default_factory=ReadOptions)
    """The publisher's read options. The format is ``files`` if there is no table."""
    warnings: tuple[str, ...] = ()
    """The warnings issued at publication."""
    external: File | None = None
    """In a stub: the file that holds the whole manifest."""
    external_uri: str = ""
    """The directory of `external`, if that is not the version's URI."""
    samples: SampleLayout | None = None
    find_labels: bool = False
    """In an upload, which is described when it is read: whether to look for labels. Earlier releases did not."""
    unique: bool = True
    """False for an annotation with several rows per key. Releases up to 0.4 refuse to join its duplicates."""

    def fits(self, bytes_max: int = MANIFEST_BYTES_MAX) -> bool:
        """Return True if the manifest is small enough to be stored inline."""
        return len(self.files) * 2 * DIGEST_BYTES <= bytes_max and len(msgspec.json.encode(self)) <= bytes_max

    def compressed(self) -> bytes:
        """Encode as an external manifest file. The encoding is deterministic."""
        return gzip.compress(msgspec.json.encode(self), compresslevel=1, mtime=0)

    @classmethod
    def of_compressed(cls, content: bytes, label: str) -> Manifest:
        """The inverse of `compressed`. Raises `ContentError`."""
        try:
            return msgspec.json.decode(gzip.decompress(content), type=cls)
        except (OSError, EOFError, zlib.error, msgspec.DecodeError) as error:
            raise ContentError(f"the manifest file of {label} cannot be read: {error}") from None

    def as_property(self) -> dict[str, Any]:
        """Encode as the value of the version's property. Raises `TooManyParts`."""
        stored: dict[str, Any] = msgspec.to_builtins(self)
        if (size := len(msgspec.json.encode(stored))) > MANIFEST_BYTES_MAX:
            raise TooManyParts(
                f"{len(self.files)} files with {sum(len(each.blocks) for each in self.files)} blocks take {size} bytes "
                f"to list, and the limit is {MANIFEST_BYTES_MAX}: pack small files together, or make several versions"
            )
        return stored

    @classmethod
    def of_property(cls, stored: Any, label: str) -> Manifest:
        """Decode the result of `as_property`. Raises `ContentError`."""
        if isinstance(stored, dict) and isinstance(layout := stored.get("layout", 1), int) and layout > LAYOUT:
            raise ContentError(f"the manifest of {label} has layout {layout}, and this version reads {LAYOUT}: upgrade")
        try:
            return msgspec.convert(stored, cls)
        except msgspec.ValidationError as error:
            raise ContentError(f"the property {MANIFEST!r} of {label} is not a valid manifest: {error}") from None
