"""Validation and resolution of the source of a new model version.

A client that can read a version can download its source. A source in the artifact root or on the server's disk must
therefore lie in the artifacts of the run or logged model that the request names, or be a version of that run.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from replica.text.asset_names import split_name
from synod.filestore.drivers import is_chained
from synod.filestore.sources import local_path
from synod.metadata.mlflow.api.errors import MlflowError, invalid
from synod.metadata.mlflow.api.models.entities import ModelVersion
from synod.metadata.mlflow.api.models.logged import LoggedModelStore
from synod.metadata.mlflow.api.models.reader import RegistryReader
from synod.metadata.mlflow.api.runs import RunStore
from synod.metadata.mlflow.api.validation import LOCATION_CHARACTERS_MAX, require, validate_length
from synod.metadata.model import Artifact
from synod.metadata.storage.pin_records import PROMPT_SOURCES
from synod.metadata.uploads.locations import Locations, has_relative_part, is_inside, proxied_path, served_path

HOST_SCHEMES: Final = frozenset({"ftp", "sftp", "hdfs", "viewfs", "http", "https", "r2", "b2", "abfss"})
"""Schemes that name a host to connect to, which MLflow's server refuses too."""


class Source(NamedTuple):
    """A valid source."""

    uri: str
    """What the version reports as its source."""
    storage_location: str
    """What MLflow's client downloads."""
    files: str
    """The real location of the files, or empty."""
    run_id: str | None
    model_id: str
    proxied_path: str | None = None
    """Where in the artifact root MLflow's clients address the files, if they do so through a proxy.

    Without ``files``, that may be another server's.
    """
    original: Artifact | None = None
    """The version that this one is a copy of."""


class SourceResolver:
    """Checks sources."""

    def __init__(self, locations: Locations, runs: RunStore, logged: LoggedModelStore, reader: RegistryReader) -> None:
        self._locations = locations
        self._runs = runs
        self._logged = logged
        self._reader = reader

    async def resolve(self, uri: str, run_id: str | None, model_id: str, revision: int) -> Source:
        """Check a source, and find its files. Raises `MlflowError`."""
        scheme, path = _parse_source(uri)
        if scheme == "models" and ("/" in path or "@" in path):
            return await self._copy(uri, path, run_id, model_id, revision)
        run_id = run_id or ""
        owner = await self._owner(uri, run_id, model_id, revision) if scheme in {"", "file", "mlflow-artifacts"} else ""
        storage, files = uri, uri
        if scheme == "models":
            if not model_id or path != model_id:
                raise _refuse(uri, "the parameter model_id must name that logged model")
            storage = files = await self._owner(uri, run_id, model_id, revision)
        elif scheme == "runs":
            files = await self._run_files(uri, path, run_id, model_id, revision)
            if native := await self._native_model(uri, run_id, path.partition("/")[2].rstrip("/"), revision):
                return native
        elif owner and not _contains(owner, uri):
            run = None if model_id else await self._runs.resolve(run_id, revision)
            if run and (original := await self._reader.output_at(run, uri, revision)):  # from the native `log_model`
                return Source(uri, uri, original.uri, run_id, "", original=original)
            raise _refuse(uri, "it must lie in the artifacts of the run or logged model that the request names")
        if self._locations.escapes(files):
            raise _refuse(uri, "a symbolic link leads out of the artifact root")
        if model_id and not run_id:
            run_id = (await self._logged.info(model_id, revision)).source_run_id
        return Source(uri, storage, self._locations.to_native(files), run_id, model_id, served_path(files))

    async def _run_files(self, uri: str, path: str, run_id: str, model_id: str, revision: int) -> str:
        """Return the location of a ``runs:`` source: the run's logged model of that name, or else its artifacts."""
        named, _, inner = path.partition("/")
        if model_id or not run_id or named != run_id:
            raise _refuse(uri, "the parameter run_id must name that run")
        files = f"{await self._artifacts_of(run_id, '', revision)}/{inner}"
        with suppress(MlflowError):  # the run may be on another tracking server
            files = await self._logged.output_uri(await self._runs.resolve(run_id, revision), inner, revision) or files
        return files

    async def _native_model(self, uri: str, run_id: str, path: str, revision: int) -> Source | None:
        """Resolve a ``runs:`` source that names a version from the native `log_model`. The new one is a copy of it."""
        try:
            found = await self._reader.native_output(await self._runs.resolve(run_id, revision), path, revision)
        except MlflowError:  # the run may be on another tracking server
            return None
        if found is None:
            return None
        if found.inner:
            raise _refuse(uri, f"only the whole of {found.artifact.name} can be registered, as runs:/RUN/{found.name}")
        files = found.artifact.uri
        return Source(uri, self._locations.to_mlflow(files), files, run_id, "", original=found.artifact)

    async def _copy(self, uri: str, path: str, run_id: str | None, model_id: str, revision: int) -> Source:
        """Resolve ``models:/NAME/VERSION``, ``/STAGE``, ``/latest`` or ``@ALIAS``."""
        original = await self._version(uri, path, revision)
        if (run_id is not None and run_id != (original.run_id or "")) or model_id:
            raise _refuse(uri, "the parameters run_id and model_id must match that version")
        _, version = await self._reader.find_version(original.name, original.version, revision)
        details = await self._reader.details(version, revision)
        storage, files = details.storage_location or details.source, version.uri
        return Source(
            f"models:/{original.name}/{original.version}", storage, files, original.run_id, "", original=version
        )

    async def _version(self, uri: str, path: str, revision: int) -> ModelVersion:
        name, slash, suffix = path.partition("/")
        if not slash:
            name, alias = split_name(path)
            return await self._reader.version_by_alias(name, alias, revision)
        if "/" in suffix or not suffix.strip():
            raise _refuse(uri, "expected models:/NAME/VERSION, models:/NAME/STAGE or models:/NAME@ALIAS")
        if suffix.isdecimal():
            return await self._reader.version(name, suffix, revision)
        found = await self._reader.latest_versions(name, () if suffix.lower() == "latest" else [suffix], revision)
        if not found:
            raise _refuse(uri, "the model has no such version")
        return max(found, key=lambda each: int(each.version))

    async def _owner(self, uri: str, run_id: str | None, model_id: str, revision: int) -> str:
        """Return the artifact URI of the request's logged model or run."""
        if not (found := await self._artifacts_of(run_id, model_id, revision)):
            raise _refuse(uri, "the parameter run_id or model_id must name the run or logged model that contains it")
        return found

    async def _artifacts_of(self, run_id: str | None, model_id: str, revision: int) -> str:
        try:
            if model_id:
                return (await self._logged.info(model_id, revision)).artifact_uri
            return (await self._runs.info(run_id, revision)).artifact_uri if run_id else ""
        except MlflowError:
            return ""


def prompt_source(uri: str, run_id: str | None) -> Source:
    """Check the source of a prompt's version. Raises `MlflowError`."""
    if uri not in PROMPT_SOURCES:
        raise _refuse(uri[:LOCATION_CHARACTERS_MAX], f"a prompt has no files, so use {PROMPT_SOURCES[0]!r}")
    return Source(uri, uri, "", run_id or "", "")


def _contains(directory: str, uri: str) -> bool:
    inner, outer = proxied_path(uri), proxied_path(directory)
    if inner is not None or outer is not None:
        return inner is not None and bool(outer) and f"{inner}/".startswith(f"{outer}/")
    path, root = local_path(uri), local_path(directory)
    return path is not None and root is not None and root.is_absolute() and is_inside(path, root)


def _refuse(uri: str, reason: str) -> MlflowError:
    return invalid(f"Invalid model version source {uri!r}: {reason}.")


def _parse_source(uri: str) -> tuple[str, str]:
    """Return a source's scheme, and its path without leading slashes. Raises `MlflowError` if it is not allowed."""
    validate_length("A source", require("source", uri), LOCATION_CHARACTERS_MAX)
    try:
        scheme, host, path, _, _ = urlsplit(uri, allow_fragments=False)
    except ValueError:
        raise _refuse(uri, "it is not a URI") from None
    if has_relative_part(uri) or (not path.startswith("/") and (path or not host)) or not uri.isprintable():
        raise _refuse(uri, "it must be an absolute path without '.' or '..' in it")
    is_chain = is_chained(uri) or "://" in uri.partition("::")[2]  # no file name has "//"
    if scheme in HOST_SCHEMES or (host and scheme in {"mlflow-artifacts", "models", "runs", ""}) or is_chain:
        raise _refuse(uri, "it must not name a host; upload the files as artifacts, or use an object store")
    return scheme, path.lstrip("/")
