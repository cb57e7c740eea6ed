"""Upload and download of a run's artifact files, through `synod.datasets.content`. All functions block."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import Any, Final

import msgspec

from synod.metadata.model import PURGED, Artifact
from synod.metadata.model.errors import InvalidValue
from synod.metadata.objects.file_registry import path_of
from synod.metadata.objects.properties import validate_name
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.storage.artifact_root import RootAccess
from synod.metadata.storage.file_paths import STORES, UNASSIGNED, parse_path, prefix_tag, upload_directory
from synod.metadata.tracking.artifacts.images import encode_png, is_array
from synod.metadata.tracking.artifacts.progress import progress_bar
from synod.metadata.tracking.artifacts.tree_downloads import TreeSelection, list_selection, with_digests
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.records import LoggedFile

MANIFEST_BYTES_MAX: Final = 16 << 10
"""A larger manifest is stored with the files, which keeps lists of artifacts fast to read."""

FILE_NAME_MAX: Final = 255
"""The longest name of a file on common file systems."""

LONG_UPLOAD_BYTES: Final = 1 << 20
LONG_UPLOAD_FILES: Final = 16
"""From either on, an upload takes much longer than a consensus round."""


class UploadFailed(Exception):
    """The files could not be written; the message says where and why."""


class UnusableSource(UploadFailed):
    """The source files are invalid, so another location would not help."""


class StorageUnreachable(UploadFailed):
    """The storage does not answer, so other files would fail too."""


def validate_artifact_name(name: object) -> str:
    """Check that a name is a relative path within its directory. Raises `InvalidValue`."""
    from synod.filestore.errors import ContentError
    from synod.filestore.listing import check_name

    found = validate_name("the name of an artifact", name)
    try:
        check_name(found)
    except ContentError as error:
        raise InvalidValue(str(error)) from None
    return found


def is_long_upload(path: Path) -> bool:
    """Return True if a file or a directory has `LONG_UPLOAD_BYTES` or `LONG_UPLOAD_FILES`."""
    try:
        entries = list(islice(path.rglob("*"), LONG_UPLOAD_FILES)) if path.is_dir() else [path]
        files = [entry for entry in entries if entry.is_file()]
        return len(entries) == LONG_UPLOAD_FILES or sum(file.stat().st_size for file in files) >= LONG_UPLOAD_BYTES
    except OSError:  # the upload reports it
        return False


def store_files(
    record: LoggedFile, path: Path, header: Header, target: RootAccess, *, quiet: bool = False
) -> LoggedFile:
    """Upload a file or directory to an artifact root. Returns the record with URI, digest and manifest."""
    store = header.store or prefix_tag(header.prefix) + UNASSIGNED
    directory = upload_directory(store, header.ref, record.external_id)
    location = f"{target.root.rstrip('/')}/{directory}"
    stored = _upload(path, location, record, target.options, quiet=quiet)
    if record.step is not None and record.digest not in {"", stored.digest}:
        raise UnusableSource(f"the copy of {record.name} in the spool is damaged, as after a power failure")
    properties = record.properties | stored.properties
    return msgspec.structs.replace(record, uri=stored.uri, digest=stored.digest, properties=properties, copy="")


def root_of_upload(uri: str) -> str:
    """Return the URI of the root in which `store_files` has put a file."""
    root, separator, _ = uri.partition(f"/{STORES}/{path.store}/") if (path := parse_path(uri)) else ("", "", "")
    return f"{root}/" if separator else ""


def _upload(path: Path, location: str, record: LoggedFile, options: Mapping[str, Any] | None, *, quiet: bool) -> Any:
    from synod.datasets.content import NoData, Unavailable, UnsafeName, upload

    name = record.name
    try:
        with progress_bar(f"uploading {name}") as progress:
            return upload(
                path,
                location,
                name=None if record.model and path.is_file() else name,
                progress=None if quiet else progress,
                storage_options=options,
                inline_bytes_max=MANIFEST_BYTES_MAX,
            )
    except (NoData, UnsafeName) as error:
        raise UnusableSource(f"{name} cannot be logged: {error}") from error
    except Exception as error:  # a file system's driver may raise anything, and none of it may end the training
        failure = (
            StorageUnreachable if isinstance(error, Unavailable) and not _answers(location, options) else UploadFailed
        )
        raise failure(f"{name} could not be written to {location}: {error}") from error


def _answers(location: str, options: Mapping[str, Any] | None) -> bool:
    """Return True if the storage answers a request that does not depend on the file."""
    from synod.filestore.sources import Source

    if (source := Source(location, options)).console is not None:
        return False  # its driver has tried them all
    try:
        system, path = source.filesystem()
        system.info(path)
    except Exception as error:  # noqa: BLE001 - each driver has its own errors
        return isinstance(error, FileNotFoundError | PermissionError)
    return True


def is_stored(uri: str, options: Mapping[str, Any] | None) -> bool:
    """Return True if a file or directory exists. Raises `OSError` if its storage does not answer."""
    from synod.filestore.errors import NoData
    from synod.filestore.sources import Source

    try:
        if (source := Source(uri, options)).path is not None:  # which needs no fsspec
            os.stat(source.path)
        else:
            system, path = source.filesystem()
            system.info(path)
    except (FileNotFoundError, NoData):
        return False
    except Exception as error:  # each driver has its own errors
        raise OSError(f"{uri} cannot be read: {error}") from error
    return True


def fetch_files(
    found: Artifact | TreeSelection,
    target: str | os.PathLike[str] | None,
    options: Mapping[str, Any] | None,
    others: Sequence[Artifact] = (),
) -> Path:
    """Download a file or directory whole, in place of the ``others`` versions' files. Raises `ContentError`."""
    from synod.datasets.content import NoData, download
    from synod.datasets.content.manifest import MANIFEST, UNLABELLED_LAYOUT, Manifest
    from synod.datasets.content.reading.other_versions import OtherVersion
    from synod.metadata.assets.stored_files import file_set

    sources = None
    if isinstance(found, Artifact):
        artifact = with_digests(found, options)
        uri, digest, properties, label = artifact.uri, artifact.digest, artifact.custom, found.name or found.label
    else:
        files, sources = list_selection(found, options)
        if not files:
            raise NoData(f"{found.label} has no files")
        uri, digest, label = next(iter(sources.values())).uri + "/" * ("" not in files), "", found.label
        properties = {MANIFEST: msgspec.to_builtins(Manifest(layout=UNLABELLED_LAYOUT, files=tuple(files.values())))}
    with progress_bar(f"downloading {label}") as progress:
        try:
            return download(
                uri,
                digest,
                properties,
                target=target,
                label=label,
                progress=progress,
                storage_options=options,
                locations=sources,
                others=[OtherVersion(file_set(each, options), path_of(each) is not None) for each in others],
            )
        except NoData as error:
            if isinstance(found, Artifact) and found.state == PURGED:
                raise NoData(
                    f"{label} has no files: it was purged, by keep= or a deletion. Use another version"
                ) from None
            if not uri:
                raise NoData(f"{label} has no files: it was recorded without a URI") from None
            raise NoData(f"{error}. If the artifact root has moved, run `synod md relocate OLD NEW`") from None


@contextmanager
def as_path(source: Any, name: str, warn: Callable[[str], None] = logger.warning) -> Iterator[Path]:
    """Yield a path for ``source``: itself, or a temporary file for bytes, a figure or an image.

    Raises:
        InvalidValue: there is no such file, or the object is of no supported kind.
    """
    if isinstance(source, str | os.PathLike):
        path = Path(source).expanduser().absolute()
        if (text := _as_content(source)) and not os.path.exists(path):  # `Path.exists` raises for a long name
            raise InvalidValue(f"there is no file or directory {text!r}; to store a text itself, pass text.encode()")
        if not path.is_file() and not path.is_dir():
            raise InvalidValue(f"there is no file or directory {path}")
        yield path
        return
    with tempfile.TemporaryDirectory(prefix="synod-") as directory:
        path = Path(directory) / name.rpartition("/")[2]
        try:
            _render(source, path, warn)
        except (ValueError, TypeError) as error:
            raise InvalidValue(f"{name} cannot be written from a {type(source).__name__}: {error}") from None
        except OSError as error:
            raise UploadFailed(f"{name} could not be written to {directory}: {error}") from error
        yield path


def _as_content(source: object) -> str:
    """Return the beginning of a string that looks like a file's content and not like a path, or an empty string."""
    if isinstance(source, str) and ("\n" in source or max(map(len, source.split("/"))) > FILE_NAME_MAX):
        return source[:40] + "…"
    return ""


def _render(source: Any, path: Path, warn: Callable[[str], None]) -> None:
    if isinstance(source, bytes | bytearray | memoryview):
        path.write_bytes(source)
    elif hasattr(source, "savefig"):  # Matplotlib, seaborn
        source.savefig(path, format=path.suffix[1:] or "png")
    elif hasattr(source, "write_html"):  # Plotly
        (source.write_html if path.suffix == ".html" else source.write_image)(path)
    elif is_array(source) and path.suffix == ".png":
        path.write_bytes(encode_png(source, warn))
    elif hasattr(source, "getbands"):  # Pillow
        source.save(path)
    elif isinstance(source, dict | list):
        raise TypeError("to store it as JSON, pass json.dumps(value).encode()")
    elif hasattr(source, "to_csv"):  # pandas
        raise TypeError("pass frame.to_csv().encode(), or log it as a table with run.log({name: frame})")
    else:
        raise TypeError("an artifact is a path, bytes, a figure, a Pillow image, or an array or tensor named *.png")
