"""What a trainer's worker process leaves for its parent and for later workers.

Under ``ddp_spawn`` and ``ddp_notebook``, each call of a trainer uses a copy of the logger, which Lightning discards.
"""

from __future__ import annotations

import atexit
import functools
import hashlib
import json
import os
import shutil
import tempfile
import uuid
from pathlib import Path
from typing import Any

from synod.metadata.tracking.settings import logger


class WorkerReport:
    """A JSON value that the creating process shares with this object's copies. Its file ends with that process."""

    def __init__(self, name: str) -> None:
        self._path = _directory_of(os.getpid()) / hashlib.sha256(ascii(name).encode()).hexdigest()

    def write(self, value: Any) -> None:
        """Replace the value."""
        draft = self._path.with_suffix(f".{os.getpid()}")
        try:
            self._path.parent.mkdir(mode=0o700, exist_ok=True)
            draft.write_text(json.dumps(value))
            draft.replace(self._path)
        except OSError as error:
            logger.warning("the trainer's next call may log to the wrong run, so give it its own key: %s", error)

    def read(self) -> Any:
        """Return the value, or None if no worker has written one."""
        try:
            return json.loads(self._path.read_text())
        except OSError:
            return None


@functools.cache
def _directory_of(pid: int) -> Path:
    directory = Path(tempfile.gettempdir(), f"synod-workers-{uuid.uuid4().hex}")

    @atexit.register
    def remove() -> None:
        if os.getpid() == pid:
            shutil.rmtree(directory, ignore_errors=True)

    return directory
