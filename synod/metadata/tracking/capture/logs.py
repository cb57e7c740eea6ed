"""Reads what explains a run afterwards: the output that its processes captured, and their tracebacks."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Mapping
from typing import Any, Final

from synod.metadata.backend import Backend
from synod.metadata.model import RUNNING, TRACEBACK_TAGS, Artifact, Execution
from synod.metadata.model.errors import InvalidValue
from synod.metadata.runs.lifecycle.stored_runs import StoredRuns
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.tracking.capture.output_capture import OUTPUT_DIRECTORY, OUTPUT_FILE
from synod.metadata.tracking.capture.output_text import OMITTED

READ_ATTEMPTS: Final = 5
"""A live run deletes its file when it has stored the next one, perhaps during the download."""


def tracebacks_of(tags: Mapping[str, str]) -> str:
    """Return the tracebacks among a run's tags, that of its owner first."""
    return "".join(tags[name].rstrip("\n") + "\n" for name in TRACEBACK_TAGS if name in tags)


class LogReader:
    """Reads one run's logs. Each `read` returns what the earlier ones have not."""

    def __init__(self, backend: Backend, run: int, storage_options: Mapping[str, Any] | None = None) -> None:
        self._backend, self._run, self._storage_options = backend, run, storage_options
        self._positions: dict[str, tuple[int, int]] = {}
        """For each file, the artifact that was read last and the number of lines so far."""
        self._current = ""

    async def read(self, *, follow: bool = False) -> tuple[str, Execution]:
        """Return new text, and the run. With ``follow``, what a live run may still change is left for later.

        Raises:
            ContentError: a file is missing or unreachable.
        """
        from synod.filestore.errors import ContentError

        for _ in range(READ_ATTEMPTS - 1):
            run, revision, files = await self._list()
            try:
                return await self._read(run, revision, files, follow=follow), run
            except ContentError:
                if (await self._list())[2] == files:
                    raise
        run, revision, files = await self._list()
        return await self._read(run, revision, files, follow=follow), run

    async def _list(self) -> tuple[Execution, int, list[Artifact]]:
        revision = await self._backend.db.revision()
        if not isinstance(run := await self._backend.reader.get(self._run, at=revision), Execution):
            raise InvalidValue(f"{run.label} is not a run")
        files = await StoredRuns(self._backend).files(run, at=revision)
        paths = {name: name.rpartition("/") for name in sorted(files) if files[name].uri}
        names = [name for name, path in paths.items() if path[0] == OUTPUT_DIRECTORY and OUTPUT_FILE.fullmatch(path[2])]
        return run, revision, [files[name] for name in names]

    async def _read(self, run: Execution, revision: int, files: list[Artifact], *, follow: bool) -> str:
        is_final = not follow or run.state != RUNNING
        changed = [file for file in files if is_final or self._positions.get(file.name or "", (0, 0))[0] != file.id]
        texts = []
        if changed:
            _, options = await self._backend.db.artifact_root.locate(None, self._storage_options)
            texts = [await asyncio.to_thread(_download, file, options) for file in changed]
        parts = []
        for file, text in zip(changed, texts, strict=True):
            name = file.name or ""
            new, count = _lines_after(text, self._positions.get(name, (0, 0))[1], is_final=is_final)
            self._positions[name] = file.id, count
            if new and name != self._current:
                parts += [f"==> {name} <==\n"] if len(files) > 1 else []
                self._current = name
            parts += new
        if is_final:
            parts.append(tracebacks_of((await self._backend.tags.tags_at([run.id], revision))[run.id]))
        return "".join(parts)


def _download(file: Artifact, options: Mapping[str, Any] | None) -> str:
    with tempfile.TemporaryDirectory(prefix="synod-") as directory:  # the cache would keep every version
        return fetch_files(file, directory, options).read_text("utf-8", "replace")


def _lines_after(text: str, seen: int, *, is_final: bool) -> tuple[list[str], int]:
    """Return the lines after the first ``seen`` of the whole output, and how many it has, with the omitted ones."""
    *lines, unfinished = text.split("\n")
    new, count = [], 0
    for line in [*lines, unfinished] if is_final and unfinished else lines:
        omitted = OMITTED.fullmatch(line)
        count += int(omitted[1]) if omitted else 1
        if count > seen:
            new.append(f"{line}\n")
    return new, max(count, seen)
