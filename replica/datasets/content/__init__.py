"""The data of published versions, read by name wherever they lie, and written into new ones.

    data = md.open("hospital@1.0.0")          # md is a replica.metadata.Metadata
    frame = data.to_pandas(["age", "ward"], filters=[("age", ">", 60)])
    draft = md.draft("dataset", "hospital", data=frame)

What is read is what was published, or an error: every block has a digest, which stands in the version (`manifest`) and
is compared before anybody sees the block. Blocks are kept on this machine (`cache`), shared by all versions and
processes, and fetched ahead of their reader (`reading`). Whatever the format, rows come as batches of Arrow, from one
connector a format (`connectors`); annotations and splits of a package stand beside them, found by key (`joining`).

`transfer` uploads and downloads plain files with the same manifests and cache. Tables need the extra ``data``, and
remote locations need fsspec; importing this package needs neither.
"""

from replica.datasets.content.cache import Cache
from replica.datasets.content.data import Data
from replica.datasets.content.errors import (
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
    UnsafeName,
    WriteFailed,
    WrongKey,
)
from replica.datasets.content.manifest import File
from replica.datasets.content.options import ReadOptions
from replica.datasets.content.samples import Files, Rows, Shard
from replica.datasets.content.transfer import Upload, download, upload

__all__ = ["Data", "Cache", "File", "ReadOptions", "Rows", "Files", "Shard", "Upload", "upload", "download"]
__all__ += [
    "ContentError",
    "Changed",
    "Unchecked",
    "NoData",
    "NotATable",
    "WrongKey",
    "TooManyParts",
    "MissingLibrary",
    "AccessDenied",
    "Unavailable",
    "WriteFailed",
    "UnsafeName",
    "DataWarning",
]
