"""Temporary files that can be opened by name while they are open, which Windows refuses to `tempfile`'s own."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO


@contextmanager
def scratch_file(*, prefix: str = "synod-", directory: str | os.PathLike[str] | None = None) -> Iterator[IO[bytes]]:
    """Yield a new private file, and remove it afterwards."""
    with ExitStack() as cleanup, tempfile.NamedTemporaryFile(prefix=prefix, dir=directory, delete=False) as file:
        cleanup.callback(Path(file.name).unlink, missing_ok=True)
        yield file
