"""Listing, writing and removal of remote files: the one place that knows how fsspec's drivers differ.

All functions block, take names literally, retry transient failures, and raise as `Source.retry` does. None of them
calls a driver's ``isfile``, ``isdir`` or ``rm``: those take an outage for a missing file, or expand patterns.
"""

from __future__ import annotations

import io
import os
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any, Final, TypeAlias

from synod.filestore.digests import for_each
from synod.filestore.errors import AccessDenied, NoBucket, NoData, Unavailable, WriteFailed
from synod.filestore.sources import REQUEST_BYTES, Source

Info: TypeAlias = dict[str, Any]
"""The ``name``, ``type`` and ``size`` of a file or directory, and whatever else its driver reports."""

_UNCHECKED_BUCKETS: Final = ("abfs://", "abfss://", "az://", "gcs://", "gs://")
"""Their drivers list a missing bucket as an empty one."""


def stat(source: Source) -> Info:
    """Describe a file or directory. Raises `NoData`."""
    system, path = source.filesystem()
    return dict(source.retry(lambda: system.info(path)))


def modified_ms(source: Source, info: Info) -> int:
    """Return when a file of a source's storage was last written. If its driver does not say, the file is new."""
    for field in ("LastModified", "last_modified", "mtime"):  # "created" may stay when the file is overwritten
        if isinstance(found := info.get(field), datetime | int | float):
            return int(1000 * (found.timestamp() if isinstance(found, datetime) else found))
    now_ms = time.time_ns() // 1_000_000

    def ask_driver() -> int:
        with suppress(NotImplementedError, FileNotFoundError):
            return int(1000 * source.filesystem()[0].modified(info["name"]).timestamp())
        return now_ms

    # A storage that lists no time at all is not asked, which would cost a request for each file.
    return source.retry(ask_driver) if "created" in info else now_ms


def require_bucket(source: Source) -> None:
    """Raise `NoBucket` if a location's bucket or container does not exist."""
    system, path = source.filesystem()
    bucket = path.partition("/")[0]
    try:
        with suppress(AccessDenied):  # a credential may be limited to a prefix
            source.retry(lambda: system.info(bucket))
    except NoData:
        raise NoBucket(bucket) from None


def list_directory(directory: Source) -> list[Info]:
    """Return the files and directories in a directory; none if it is a file or missing."""
    system, top = _resolve(directory)
    try:
        listing = directory.retry(lambda: system.ls(top, detail=True))
    except NoData:
        return []
    return [info for info in listing if info["name"].strip("/") != top.strip("/")]


def find_files(source: Source, *, confirm: bool = False) -> dict[str, Info]:
    """Return all files below a location by relative name. If the location is itself a file, its name is empty.

    Drivers take a listing that fails with status 404 for an empty one. With ``confirm``, the result is empty only if a
    successful listing shows that there is no file. Otherwise that raises `Unavailable`.
    """
    top = _resolve(source)[1]
    found = _find_confirmed(source) if confirm else _find(source, directories=False)
    return {"" if name == top else name.removeprefix(f"{top}/"): info for name, info in found.items() if _is_file(info)}


def put_file(target: Source, local_path: str, **options: Any) -> None:
    """Upload a local file. ``options`` go to the driver. Also raises `WriteFailed`."""
    _write(target, lambda system, path: system.put_file(local_path, path, **options))


def write_bytes(target: Source, content: bytes) -> None:
    """Write a small file. Also raises `WriteFailed`."""
    _write(target, lambda system, path: system.pipe_file(path, content))


def remove_file(file: Source, check: Callable[[], object] | None = None) -> None:
    """Remove a file, if it exists. ``check`` is called before each attempt, and raises to stop."""
    system, path = _resolve(file)

    def remove() -> None:
        if check is not None:
            check()
        system.rm_file(path)

    with suppress(NoData):
        file.retry(remove)


def remove_tree(source: Source) -> bool:
    """Remove a file or a directory, if it exists. In an object store, a name can be both.

    Return True if every request has succeeded at its first attempt, so that none can still arrive. Only S3's driver
    reports its own retries.
    """
    system, _ = _resolve(source)
    doubtful: int | None = getattr(system, "doubtful_deletions", None)
    with suppress(NoData):
        if stat(source)["type"] != "directory":
            remove_file(source)
    found = _find(source, directories=True)

    def remove_object(name: str) -> None:
        with suppress(NoData):
            source.retry(lambda: system.rm_file(name))

    for_each(remove_object, [name for name, info in found.items() if info["type"] != "directory"], remote=True)
    for name in sorted((name for name, info in found.items() if info["type"] == "directory"), reverse=True):
        with suppress(Exception):  # the files are gone, and in most object stores their directories with them
            system.rmdir(name)
    return doubtful is not None and doubtful == system.doubtful_deletions


class RemoteReader(io.RawIOBase):
    """An open remote file whose reads are retried."""

    _file: Any = None  # `close` is also called if opening has failed

    def __init__(self, source: Source) -> None:
        system, path = source.filesystem()
        self._source, self._position = source, 0
        self._file = source.retry(lambda: system.open(path, "rb", block_size=REQUEST_BYTES))
        self.size: int = source.retry(lambda: self._file.seek(0, os.SEEK_END))

    def readable(self) -> bool:
        """Return True."""
        return True

    def seekable(self) -> bool:
        """Return True."""
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        """Set the position of the next read."""
        self._position = offset + {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self.size}[whence]
        return self._position

    def read(self, size: int = -1, /) -> bytes:
        """Read at most ``size`` bytes; by default the rest."""

        def attempt() -> bytes:
            self._file.seek(self._position)
            return bytes(self._file.read(size))

        chunk = self._source.retry(attempt)
        self._position += len(chunk)
        return chunk

    def close(self) -> None:
        """Close the driver's file."""
        if self._file is not None:
            self._file.close()
        super().close()


def _resolve(source: Source) -> tuple[Any, str]:
    system, path = source.filesystem()
    return system, path.rstrip("/")


def _is_file(info: Info) -> bool:
    # Object stores mark a directory with an empty object whose name ends with a slash.
    return info["type"] != "directory" and not info["name"].endswith("/")


def _find_confirmed(source: Source) -> dict[str, Info]:
    system, top = _resolve(source)
    with suppress(NoData):
        if source.console is not None:  # the console confirms each listing
            return dict(source.retry(lambda: system.find(top)))
        if _is_s3(source):
            found = _list_s3_objects(source, suffix="")
            return {name: info for name, info in found.items() if f"{name}/".startswith(f"{top}/")}
        if (found := _find(source, directories=False)) or _has_no_files(source, top):
            return found
    raise Unavailable(f"the storage has failed to list {source.uri}: try later")


def _has_no_files(source: Source, path: str) -> bool:
    """Return True if the listing of a path, or else of the nearest directory above it, shows no file there."""
    system, listed, missing, listing = source.filesystem()[0], path, "", None
    while listing is None:
        try:
            listing = source.retry(partial(system.ls, listed, detail=True))
        except NoData:
            if "/" not in listed:
                raise
            missing, listed = listed, listed.rpartition("/")[0]
    entries = {info["name"].strip("/"): info for info in listing}
    if missing:
        return missing.strip("/") not in entries
    below = (info["name"].rstrip("/") for name, info in entries.items() if name != path.strip("/"))
    return not any(map(_is_file, listing)) and all(_has_no_files(source, each) for each in below)


def _find(source: Source, *, directories: bool) -> dict[str, Info]:
    """Return a location and all that is below it, by full name."""
    system, top = _resolve(source)
    try:
        found = _list_s3_objects(source) if _is_s3(source) and not directories else {}
        found = found or source.retry(lambda: system.find(top, withdirs=directories, detail=True))
        if not isinstance(found, dict):  # adlfs ignores `detail` for a file
            return {top: stat(source)}
    except NoData:
        found = {}
    if not found and source.console is None and source.uri.startswith(_UNCHECKED_BUCKETS):
        require_bucket(source)
    return {name: info for name, info in found.items() if not top or f"{name}/".startswith(f"{top}/")}


def _is_s3(source: Source) -> bool:
    return source.console is None and source.uri.startswith("s3://")


def _list_s3_objects(source: Source, suffix: str = "/") -> dict[str, Info]:
    """List the objects whose names begin with a location and ``suffix``.

    s3fs's ``find`` takes quadratic time in the number of sibling directories.
    """
    system, top = _resolve(source)
    bucket, _, directory = top.partition("/")
    found: dict[str, Info] = {}
    request = {"Bucket": bucket, "Prefix": directory and directory + suffix, **system.req_kw}
    while True:
        page = source.retry(lambda: system.call_s3("list_objects_v2", **request))
        for each in page.get("Contents", ()):
            name = f"{bucket}/{each['Key']}"
            found[name] = each | {"name": name, "type": "file", "size": each["Size"]}
        if not page.get("IsTruncated"):
            return found
        request["ContinuationToken"] = page["NextContinuationToken"]


def _write(target: Source, write: Callable[[Any, str], object]) -> None:
    system, path = target.filesystem()
    try:
        target.retry(lambda: write(system, path))
    except NoBucket as error:
        raise WriteFailed(f"cannot write {target.uri}: {error}") from None
    except NoData:  # SFTP and the like need the directory first
        top = path[: path.find("/", 1)]
        if not target.retry(lambda: system.exists(top)):  # makedirs would create a mistyped bucket
            raise WriteFailed(f"cannot write {target.uri}: {top} does not exist. Create it first") from None
        target.retry(lambda: system.makedirs(path.rpartition("/")[0], exist_ok=True))
        target.retry(lambda: write(system, path))
