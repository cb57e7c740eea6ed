"""Starts Python child processes that do not import from the working directory.

``python -m`` and ``python -c`` search the working directory first, so a user's ``bench/``, ``replica.py`` or
``random.py`` there would be executed in place of the real module.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

_ROOT: Final = Path(__file__).parents[2]
_SAFE_PATH: Final = "PYTHONSAFEPATH"


def python_command(*arguments: str, cwd: Path | None = None) -> list[str]:
    """Return the command that runs this interpreter with ``arguments``. Pass ``cwd`` if the child gets another one."""
    with suppress(OSError):  # the working directory was deleted
        if _ROOT.samefile(cwd or ".") and _ROOT.samefile(sys.path[0] or "."):
            # This process found Synod in the working directory; the child would find another copy, or none.
            return [sys.executable, *arguments]
    return [sys.executable, "-P", *arguments]


def package_environment() -> dict[str, str]:
    """Return an environment in which a child finds this package where this process found it, installed or not."""
    paths = [str(Path(__file__).resolve().parents[2]), *filter(None, [os.environ.get("PYTHONPATH")])]
    return {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}


@contextmanager
def safe_path() -> Iterator[None]:
    """Do the same for children that `multiprocessing` spawns in the block; it takes no interpreter options."""
    if os.environ.get(_SAFE_PATH):
        yield
        return
    os.environ[_SAFE_PATH] = "1"
    try:
        yield
    finally:
        del os.environ[_SAFE_PATH]
