"""Writes the verified files of an artifact into a directory, in bounded memory."""

from __future__ import annotations

import errno
import os
import shutil
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from synod.datasets.content.reading.download_target import CacheTarget, UserTarget, staging_directory
from synod.datasets.content.reading.fileset import FileSet
from synod.filestore.digests import ProgressMeter, for_each
from synod.filestore.file_store import write_errors
from synod.filestore.files import File

SMALL_FILE_BYTES: Final = 8 << 20
"""Files up to this size are fetched concurrently. Larger ones are fetched one by one, with concurrent blocks."""


class Downloader:
    """One download. Files are written to a staging directory, and renamed once they are complete."""

    def __init__(self, stored: FileSet, target: CacheTarget | UserTarget, meter: ProgressMeter) -> None:
        self._stored, self._target, self._meter = stored, target, meter

    def run(self) -> None:
        """Fetch the files that the target lacks. Raises `ContentError`."""
        target = self._target
        with self._stored.cache.downloading(target.root), write_errors(str(target.root)):
            missing = target.plan()
            self._meter.add(sum(file.size for file in self._stored.manifest.files) - sum(file.size for file in missing))
            if missing:
                with staging_directory(target.staging_parent) as staging:
                    self._fetch_all(missing, staging)
            else:
                target.prepare()
            target.finish()

    def _fetch_all(self, files: Sequence[File], staging: Path) -> None:
        # A failure must leave an earlier version whole. Without one, each file is kept for the next attempt.
        deferred = self._target.replaces_files

        def fetch(index: int) -> None:
            self._fetch(files[index], staging / str(index))
            if not deferred:
                self._install(files[index], staging / str(index))

        if not deferred:
            self._target.prepare()
        small = [index for index, file in enumerate(files) if file.size <= SMALL_FILE_BYTES]
        for_each(fetch, small, remote=not self._stored.is_local)
        for index, file in enumerate(files):
            if file.size > SMALL_FILE_BYTES:
                fetch(index)
        if deferred:
            self._target.prepare()
            for index, file in enumerate(files):
                self._install(file, staging / str(index))

    def _fetch(self, file: File, path: Path) -> None:
        fetcher, lock = self._stored.fetcher(file), threading.Lock()

        def copy_block(number: int) -> None:
            content = fetcher.load(number)
            with lock:
                output.seek(fetcher.blocks[number].start)
                output.write(content)
            self._meter.add(len(content))

        held = 3 * max((block.size for block in fetcher.blocks), default=0)  # an HTTP client copies as it reads
        with path.open("wb") as output:
            for_each(copy_block, range(len(fetcher.blocks)), remote=file.size > SMALL_FILE_BYTES, item_bytes=held)

    def _install(self, file: File, staged: Path) -> None:
        path = self._target.root / file.name
        path.parent.mkdir(parents=True, exist_ok=True)
        with suppress(OSError):  # a replaced file keeps its permissions and, if allowed, its owner
            previous = path.stat()
            staged.chmod(previous.st_mode & 0o777)
            if hasattr(os, "chown"):
                os.chown(staged, previous.st_uid, previous.st_gid)
        try:
            staged.replace(path)
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
            path.unlink(missing_ok=True)
            shutil.move(staged, path)
