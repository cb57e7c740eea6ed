"""Publishing, reading and caching the data of versioned artifacts.

    data = md.open("hospital@1.0.0")          # md is a synod.metadata.Metadata
    frame = data.to_pandas(["age", "ward"], filters=[("age", ">", 60)])
    draft = md.draft("dataset", "hospital", data=frame)

A read returns exactly what was published, or raises: the version's manifest lists the digest of every block, and each
block is verified before it is returned. Remote blocks are prefetched into a local cache that all versions and processes
share. One connector per format yields rows as Arrow batches. The annotations and splits of a package are joined to
those rows by key.

`upload` and `download` transfer plain files with the same manifests and cache. Tables need the extra ``data``, and
remote locations need fsspec, unless a console serves them (`storage.console_files`). Importing this package
needs neither.
"""

from synod.datasets.content.cache import Cache
from synod.datasets.content.data import Data
from synod.datasets.content.options import ReadOptions
from synod.datasets.content.samples import Files, Rows, Shard
from synod.datasets.content.transfer import Upload, download, upload
from synod.filestore.errors import (
    AccessDenied,
    Changed,
    ContentError,
    DataWarning,
    MissingLibrary,
    NoData,
    NotATable,
    TooManyParts,
    Unavailable,
    Unchecked,
    Undecidable,
    UnsafeName,
    WriteFailed,
    WrongKey,
)
from synod.filestore.files import File

__all__ = ["Data", "Cache", "File", "ReadOptions", "Rows", "Files", "Shard", "Upload", "upload", "download"]
__all__ += [
    "ContentError",
    "Changed",
    "Unchecked",
    "NoData",
    "NotATable",
    "Undecidable",
    "WrongKey",
    "TooManyParts",
    "MissingLibrary",
    "AccessDenied",
    "Unavailable",
    "WriteFailed",
    "UnsafeName",
    "DataWarning",
]
