"""Resolution of a URI to an fsspec file system that caches no listings, and a literal path in it.

fsspec reads ``::`` as a chain of file systems, and its drivers read ``?`` and ``#`` as in a URL. Here, all that follows
the bucket or host is a name. Callers must avoid the methods that expand patterns: ``rm``, ``get``, ``put``, ``cat``,
``copy`` and ``glob``. Those that end in ``_file`` do not.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

_URI: Final = re.compile(r"(?P<origin>(?:\w+::)*(?P<scheme>[\w+.-]+)://[^/]*)(?P<path>.*)", re.DOTALL)

_WRAPPERS: Final = frozenset(
    {"blockcache", "cached", "dask", "dir", "filecache", "libarchive", "reference", "simplecache", "tar", "zip"}
)
"""File systems that read another one, as in ``zip://train.csv::s3://bucket/data.zip``."""

_OBJECT_STORES: Final = frozenset({"abfs", "abfss", "adl", "az", "gcs", "gs", "oss", "s3", "s3a"})
"""Drivers that work without their cache of listings. Others, such as FTP's, read back what they have put there."""

_OBJECT_VERSION: Final = re.compile(r"(?:s3a?|az|abfss?)://.*\?version[Ii]d=[^/]+|gc?s://.*(?:#|\?generation=)\d{16}")
_MANAGED_DIRECTORY: Final = re.compile(r"-[0-9a-f]{16}/|[0-9a-f]{32}/artifacts/")

_SYNTAX: Final = re.compile(r"[:?#%\s]")
_ESCAPE: Final = re.compile(r"%([0-9a-f]{4})")


def is_chained(uri: str) -> bool:
    """Return True if a URI names a file system that reads another one."""
    return "::" in uri and (uri.partition(":")[0] in _WRAPPERS or "::" in uri.partition("/")[0].partition("[")[0])


def is_managed(path: str) -> bool:
    """Return True if a path in an artifact root lies among the files that Synod or MLflow's client has written."""
    return f"{path}/".startswith("/stores/") or _MANAGED_DIRECTORY.search(f"{path}/") is not None


def resolve(uri: str, options: Mapping[str, Any], *, literal: bool) -> tuple[Any, str]:
    """Return the file system and the path of a URI. Raises `ImportError` and `ValueError`.

    Unless it is ``literal`` or lies among uploaded files, a URI may select a version of an object in a bucket.
    """
    import fsspec

    from synod.filestore.io_loop import postpone_loop_stop

    postpone_loop_stop()
    parts = _URI.fullmatch(uri)
    is_versioned = not literal and _OBJECT_VERSION.fullmatch(uri) and not _MANAGED_DIRECTORY.search(uri)
    if parts is None or parts["scheme"] in _WRAPPERS or is_versioned:
        system, path = fsspec.core.url_to_fs(uri, **options)
        return system, str(path)
    scheme = uri.partition(":")[0]
    if scheme in _OBJECT_STORES:
        options = {**options, "use_listings_cache": False}
    if scheme in {"gcs", "gs"}:
        options = {"cache_type": "readahead", **options}  # by default, each open file prefetches up to 256 MiB
    if scheme in {"s3", "s3a"} and fsspec.get_filesystem_class(scheme).__module__ == "s3fs.core":
        from synod.filestore.s3 import StreamingS3FileSystem

        flat = {**options.get(scheme, {}), **{name: value for name, value in options.items() if name != scheme}}
        return StreamingS3FileSystem(**flat), uri.partition("://")[2].rstrip("/")
    escaped = _SYNTAX.sub(lambda match: f"%{ord(match[0]):04x}", parts["path"])
    system, path = fsspec.core.url_to_fs(parts["origin"] + escaped, **options)
    if type(system).__module__ == "adlfs.spec":
        from synod.filestore.azure import LiteralAzureFileSystem

        system = LiteralAzureFileSystem.like(system)
    system.invalidate_cache()
    return system, _ESCAPE.sub(lambda match: chr(int(match[1], 16)), str(path))
