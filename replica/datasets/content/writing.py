"""Data brought into a version: written where it is to stay, digested block by block, and described.

A frame becomes Parquet. A file or a folder remains as it is, and where it is unless another place is named. What is
written gets the digest in its name, so that no version ever writes over another one.
"""

from __future__ import annotations

import hashlib
import os
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, unquote, urlsplit

from replica.datasets.content.cache import Cache
from replica.datasets.content.connectors import connector, format_of
from replica.datasets.content.digesting import digest_file
from replica.datasets.content.errors import Changed, ContentError, MissingLibrary, NoData, WrongKey
from replica.datasets.content.fetching import Fetcher
from replica.datasets.content.listing import list_files
from replica.datasets.content.manifest import LAYOUT, MANIFEST, File, Manifest, digest_of_all
from replica.datasets.content.reading import Reader
from replica.datasets.content.sources import Source, local_path
from replica.datasets.content.storing import store_manifest

if TYPE_CHECKING:
    from replica.metadata.model import Artifact

FOLDER_VARIABLE: Final = "SYNOD_DATA_FOLDER"
"""The environment's word for where frames are written if nobody names a place: a folder or a URI."""

WEB: Final = ("http://", "https://")


def usual_place() -> str:
    """Where frames are written unless somebody names a place; ends with a slash."""
    named = os.environ.get(FOLDER_VARIABLE)
    if named and "://" in named:
        return named.rstrip("/") + "/"
    home = os.environ.get("XDG_DATA_HOME") or Path.home() / ".local" / "share"
    return _uri_of(Path(named) if named else Path(home) / "synod" / "data")


def write(
    data: Any, name: str, *, uri: str = "", key: Iterable[str] = (), cache: Cache | None = None
) -> tuple[str, str, Manifest]:
    """Write data, and answer where they are, their digest, and what they consist of.

    Args:
        data: a frame of pandas or Polars, an Arrow table, a mapping of names to columns; or the path or URI of a file
            or folder.
        name: of the data set; part of the name of a file that is written.
        uri: where to write: a folder (with a slash at its end) or a file. Files on a web server must be there already.
        key: the columns that say which entity a row is about.

    Raises:
        NoData: there is nothing at the path.
        Changed: another file is at ``uri``; it was left as it is.
        WrongKey: the key is not among the columns, or two rows have the same.
        NotATable, TooManyParts: see there.
    """
    if not isinstance(data, str | os.PathLike):
        return _write_frame(data, name, uri or usual_place(), tuple(key))
    source = os.fspath(data)
    local = local_path(source)
    if local is None:
        if uri and uri != source:
            raise ContentError(f"{source} is elsewhere already: name one place, or copy it to this machine first")
        return _describe(source, [(Source(source), source.rpartition("/")[2])], tuple(key), cache)
    if not local.exists():
        raise NoData(f"there is no file {local}")
    here = _uri_of(local) if local.is_dir() else local.resolve().as_uri()
    found = _described_folder(local, here, tuple(key)) if local.is_dir() else None
    if found is None:
        found = _describe(here, [(Source(here), local.name)], tuple(key), cache)
    if not uri or uri == here:
        return _fitted(*found)
    _, digest, manifest = found
    if uri.startswith(WEB):
        _compare(uri, manifest)
        return uri, digest, manifest
    if local.is_dir():
        uri = uri.rstrip("/") + "/"
        for file in manifest.files:
            _copy(local / file.name, uri + file.name, file)
        return _fitted(uri, digest, manifest)
    placed = _placed(uri, name, digest, local.suffix)
    _copy(local, placed, manifest.files[0])
    return _as_uri(placed), digest, manifest


def _fitted(uri: str, digest: str, manifest: Manifest) -> tuple[str, str, Manifest]:
    return uri, digest, manifest if manifest.fits() or not uri.endswith("/") else store_manifest(manifest, Source(uri))


def _write_frame(data: Any, name: str, uri: str, key: tuple[str, ...]) -> tuple[str, str, Manifest]:
    try:
        import pyarrow as pa
        import pyarrow.parquet as pq
    except ModuleNotFoundError:
        raise MissingLibrary("frames are written with pyarrow: pip install 'synod[data]'") from None
    table = _table_of(data, pa)
    if not table.num_columns:
        raise ContentError("a frame without columns is no table")
    folder = local_path(uri) if _is_folder(uri) else None
    if folder is not None:
        folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder, prefix=".synod-") as scratch:
        path = Path(scratch) / "table.parquet"
        # Pages end where the content says so: a changed row changes what is around it, and no more.
        pq.write_table(table, path, compression="zstd", use_content_defined_chunking=True)
        _, digest, manifest = _describe(path.as_uri(), [(Source(path.as_uri()), path.name)], key, None)
        placed = _placed(uri, name, digest, ".parquet")
        file = manifest.files[0]
        stored = File(unquote(placed.rpartition("/")[2]), file.size, file.digest, file.packed)
        _copy(path, placed, stored)
    return _as_uri(placed), digest, Manifest(files=(stored,), format="parquet", key=manifest.key)


def _table_of(data: Any, pa: Any) -> Any:
    if isinstance(data, pa.Table):
        return data
    if hasattr(data, "reset_index") and hasattr(data, "index"):
        # An index that has a name is a column; one without a name only counts rows.
        named = [each for each in data.index.names if each is not None]
        return pa.Table.from_pandas(data.reset_index(named) if named else data, preserve_index=False)
    try:
        return pa.table(data)
    except (TypeError, ValueError, pa.ArrowException) as error:
        raise ContentError(f"{type(data).__name__} is neither a frame nor a path: {error}") from None


def _described_folder(folder: Path, uri: str, key: tuple[str, ...]) -> tuple[str, str, Manifest]:
    root = Source(uri)
    listing = list_files(root, hidden=False)
    return _describe(uri, [(root.child(name), name) for name in listing.names], key, None)


def _describe(
    uri: str, sources: list[tuple[Source, str]], key: tuple[str, ...], cache: Cache | None
) -> tuple[str, str, Manifest]:
    """What the files consist of, and how they are read as a table, if they are one."""
    cache = cache if cache is not None else Cache()
    files = [digest_file(source, name, content_defined=True, cache=cache) for source, name in sources]
    openers = [_opener(file, source, cache) for file, (source, _) in zip(files, sources, strict=True)]
    kind = format_of([file.name for file in files])
    form: dict[str, Any] = {}
    if kind:
        found = connector(kind)
        form = found.learn(openers)
        if key:
            check_key(found.batches(openers, form, _among(key, found.schema(openers, form).names, uri), None), key, uri)
    elif key:
        raise WrongKey(f"{uri} is no table, so there is no column {key[0]!r}")
    digest = files[0].digest if len(files) == 1 and not uri.endswith("/") else digest_of_all(files)
    return uri, digest, Manifest(layout=LAYOUT, files=tuple(files), format=kind, form=form, key=key)


def _opener(file: File, source: Source, cache: Cache) -> Any:
    return lambda: Reader(Fetcher(file, source, cache, source.uri))


def _among(key: tuple[str, ...], names: Iterable[str], uri: str) -> list[str]:
    known = list(names)
    if missing := [name for name in key if name not in known]:
        raise WrongKey(f"{uri} has no column {missing[0]!r} to be a key; it has {', '.join(known)}")
    return list(key)


def check_key(batches: Iterator[Any], key: tuple[str, ...], whose: str) -> None:
    """Raises `WrongKey` unless each row has a key of its own."""
    import pyarrow as pa

    from replica.datasets.content.joining import Keys

    if found := list(batches):
        Keys(pa.Table.from_batches(found), key, whose)


def _is_folder(uri: str) -> bool:
    local = local_path(uri)
    return uri.endswith("/") or (local is not None and local.is_dir())


def _placed(uri: str, name: str, digest: str, suffix: str) -> str:
    """Where a file goes: in a folder it gets a name that tells people whose it is, and that no other content has."""
    if not _is_folder(uri):
        return uri
    plain = "".join(letter if letter.isalnum() or letter in "._-" else "-" for letter in name).strip(".") or "data"
    named = f"{plain[:80]}-{digest.partition(':')[2][:16]}{suffix}"
    return f"{uri.rstrip('/')}/{quote(named) if uri.startswith('file:') else named}"


def _copy(path: Path, uri: str, file: File) -> None:
    """Put a file where it is to stay. Raises `Changed` if another one is there."""
    target = local_path(uri)
    if target is None:
        system, place = Source(uri).opened()
        if not system.exists(place):
            system.put_file(str(path), place)
        else:
            _compare(uri, Manifest(files=(file,)))
        return
    if target.exists():
        with target.open("rb") as there:
            if f"sha256:{hashlib.file_digest(there, 'sha256').hexdigest()}" != file.digest:
                raise _taken(uri)
        return
    target.parent.mkdir(parents=True, exist_ok=True)
    descriptor, temporary = tempfile.mkstemp(dir=target.parent, prefix=".synod-")
    try:
        with os.fdopen(descriptor, "wb") as copy, path.open("rb") as original:
            while piece := original.read(1 << 20):
                copy.write(piece)
            copy.flush()
            os.fsync(copy.fileno())
        os.chmod(temporary, 0o644)
        os.replace(temporary, target)
    except BaseException:
        os.unlink(temporary)
        raise


def _compare(uri: str, manifest: Manifest) -> None:
    """Raises `Changed` unless the files at a URI are these."""
    for file in manifest.files:
        source = Source(uri + file.name if uri.endswith("/") else uri)
        whole = hashlib.sha256()
        for piece in source.stream():
            whole.update(piece)
        if f"sha256:{whole.hexdigest()}" != file.digest:
            raise _taken(source.uri)


def _taken(uri: str) -> Changed:
    return Changed(f"another file is at {uri}, on which other versions may stand: name another place")


def _uri_of(folder: Path) -> str:
    return folder.resolve().as_uri().rstrip("/") + "/"


def _as_uri(place: str) -> str:
    """A plain path as a URI, so that it means the same wherever the program was started."""
    local = local_path(place)
    return place if local is None or urlsplit(place).scheme == "file" else local.resolve().as_uri()


def key_of(parts: Iterable[Artifact], given: str | Iterable[str] | None) -> tuple[str, ...]:
    """The key that is given, or else that of the first of some versions which has one."""
    if given is not None:
        return (given,) if isinstance(given, str) else tuple(given)
    for each in parts:
        if (stored := each.custom.get(MANIFEST)) is not None and (key := Manifest.of_property(stored, each.label).key):
            return key
    return ()
