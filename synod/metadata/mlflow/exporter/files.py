"""Copies the files of runs and models, with the two changes that make them usable in MLflow.

MLflow's charts show an image only through its thumbnail, so an image without one is also stored under that name. And
the client looks up the ids in a model's file ``MLmodel``, so those become the ids of the copies.
"""

from __future__ import annotations

import posixpath
import re
import shutil
import tempfile
from collections.abc import Callable, Collection
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from mlflow.store.artifact.artifact_repository_registry import get_artifact_repository

from synod.metadata.assets.file_tree import is_within
from synod.metadata.assets.media_names import find_missing_thumbnails, parse_media_name
from synod.metadata.mlflow.exporter.imports import ImportedFields
from synod.metadata.mlflow.exporter.source import Files, SourceStore, fingerprint_files
from synod.metadata.mlflow.exporter.target import TargetServer
from synod.metadata.mlflow.importer.baselines import FILES_MAX, hash_file
from synod.metadata.mlflow.importer.copies.limits import fingerprint
from synod.metadata.model import Artifact

MODEL_FILE: Final = "MLmodel"
CHARTED: Final = ("png", "webp")

HASHES_MAX: Final = 200
"""So many fit in a tag."""

_ID_LINE: Final = re.compile(rb"""^((?:run_id|model_id): +['"]?)((?:m-)?[0-9a-f]{32})(?=['"]?\s*$)""", re.MULTILINE)


class FilesMark(NamedTuple):
    """The value of a copy's `FILES_TAG`. Format 1, of release 0.9.0, is only the fingerprint."""

    fingerprint: str
    is_adapted: bool
    """Format 2: the thumbnails and the new ids are there too."""
    model_files: Collection[str]
    """The hashes of the ``MLmodel`` files as they were uploaded, which show whether one has been edited since."""

    @classmethod
    def parse(cls, tag: str | None) -> FilesMark:
        """Return the mark in a tag, which may be missing."""
        first, *rest = (tag or "").split(" ")
        return cls(first, rest[:1] == ["2"], rest[1:])

    def __str__(self) -> str:
        return " ".join([self.fingerprint, "2" if self.is_adapted else "1", *sorted(self.model_files)[:HASHES_MAX]])


class Destination(NamedTuple):
    """A run or a logged model on the server."""

    label: str
    uri: str
    tag: str | None
    upload: Callable[[str], object]
    """Uploads the contents of a directory."""
    imported: ImportedFields | None
    """Set if it is the original of an import, and not a copy that an export has created."""
    record: Callable[[list[str]], None] | None = None
    """Receives the names of files before they are uploaded."""


def rewrite_ids(content: bytes, new_id: Callable[[str], str]) -> bytes:
    """Return an ``MLmodel`` with other ids of its run and its logged model, and every other byte as it was."""
    return _ID_LINE.sub(lambda line: line[1] + new_id(line[2].decode()).encode(), content)


class FileCopier:
    """Copies files to one destination."""

    def __init__(self, source: SourceStore, target: TargetServer, destination: Destination) -> None:
        self._source, self._target, self._destination = source, target, destination
        self._mark = FilesMark.parse(destination.tag)
        self._list = cache(self._list_directory)

    def copy(self, files: Files, new_id: Callable[[str], str]) -> str | None:
        """Upload what the destination lacks, and return its new `FILES_TAG`, if any. Raises `ContentError`."""
        self._note_uncharted(files)
        report, current = self._target.report, fingerprint_files(files)
        is_uploaded = current == self._mark.fingerprint
        if is_uploaded and self._mark.is_adapted:
            return None
        problems, failures, hashes = report.problems, len(report.failed), set[str]()
        allowed, refusals = self._source.allowed_part(files)
        report.failed += [f"{self._destination.label}: {refusal}" for refusal in refusals]
        if allowed is None:
            return None
        files = allowed
        if is_uploaded and self._destination.imported is None and not _needs_adapting(self._source.file_names(files)):
            return str(FilesMark(current, is_adapted=True, model_files=()))
        with self._source.downloaded(files) as scratch:
            directory = Path(scratch)
            names = [path.relative_to(directory).as_posix() for path in directory.rglob("*") if path.is_file()]
            wanted = self._add_thumbnails(directory, names)
            for name in names:
                if self._destination.imported is not None:
                    is_wanted = self._is_newer(files, directory / name, name) and not is_uploaded
                elif posixpath.basename(name) == MODEL_FILE:
                    is_wanted = self._adapt_model_file(directory / name, name, new_id, is_uploaded=is_uploaded)
                    hashes.add(fingerprint((directory / name).read_bytes()))
                else:
                    is_wanted = not is_uploaded
                wanted += [name] * is_wanted
            self._upload(directory, sorted(wanted))
        if len(report.failed) > failures:
            return None
        return str(FilesMark(current, report.problems == problems, hashes))

    def _note_uncharted(self, files: Files) -> None:
        names = [] if isinstance(files, Artifact) else [parse_media_name(each.name or "") for each in files.logged]
        for key in sorted(
            {each.key for each in names if each and each.kind == "images" and each.extension not in CHARTED}
        ):
            note = self._target.note_for(self._destination.label)
            note(f"MLflow's charts show only PNG and WebP, so other images of {key!r} are only among the files")

    def _add_thumbnails(self, directory: Path, names: list[str]) -> list[str]:
        missing = {name: image for name, image in find_missing_thumbnails(names).items() if self._size(name) is None}
        for name, image in missing.items():
            shutil.copyfile(directory / image, directory / name)
        return list(missing)

    def _is_newer(self, files: Files, path: Path, name: str) -> bool:
        """Return True if a file was logged in Synod after the import, or if the original may never have had it."""
        imported, size = self._destination.imported, self._size(name)
        assert imported is not None
        logged = [] if isinstance(files, Artifact) or not imported.revision else files.logged
        logged = [each for each in logged if is_within(name, each.name or "")]
        was_copied = any(hash_file(each.name, each.digest) in imported.files for each in logged)
        # A later import advances the revision, but a complete record still shows which files no import has copied.
        is_own = bool(logged) and not was_copied and 0 < len(imported.files) < FILES_MAX
        if is_own or any(each.revision > imported.revision for each in logged) or (size is None and not was_copied):
            return True
        if size != path.stat().st_size:
            change = "was deleted" if size is None else "differs"
            self._target.report.left_alone.append(f"{self._destination.label}: the file {name!r} {change} in MLflow")
        return False

    def _adapt_model_file(self, path: Path, name: str, new_id: Callable[[str], str], *, is_uploaded: bool) -> bool:
        """Rewrite the ids in a downloaded ``MLmodel``, and return True if the server is to get it."""
        stored = path.read_bytes()
        adapted = rewrite_ids(stored, new_id)
        path.unlink()  # it may be a link into the cache
        path.write_bytes(adapted)
        if self._size(name) is None:
            return not is_uploaded
        with tempfile.TemporaryDirectory(prefix="synod-export-") as scratch:
            there = Path(get_artifact_repository(self._destination.uri).download_artifacts(name, scratch)).read_bytes()
        if there not in {stored, adapted} and fingerprint(there) not in self._mark.model_files:
            self._target.report.left_alone.append(
                f"{self._destination.label}: the file {name!r} was edited in MLflow, and keeps its content and ids"
            )
            return False
        return there != adapted

    def _upload(self, directory: Path, names: list[str]) -> None:
        """Upload one file at a time, so that one which is refused holds up no other."""
        if self._destination.record is not None:
            self._destination.record(names)
        for name in names:
            with tempfile.TemporaryDirectory(prefix="synod-export-") as single:
                Path(single, name).parent.mkdir(parents=True, exist_ok=True)
                (directory / name).rename(Path(single, name))
                with self._target.skipping(f"{self._destination.label}: the file {name!r}", is_failure=True):
                    self._destination.upload(single)

    def _size(self, name: str) -> int | None:
        return self._list(posixpath.dirname(name)).get(name)

    def _list_directory(self, path: str) -> dict[str, int]:
        listed = get_artifact_repository(self._destination.uri).list_artifacts(path or None)
        return {each.path: each.file_size or 0 for each in listed if not each.is_dir}


def _needs_adapting(names: list[str]) -> bool:
    return MODEL_FILE in map(posixpath.basename, names) or bool(find_missing_thumbnails(names))
