"""Import hook that keeps a user's own directories `bench`, `deploy` and `replica` importable.

Many projects have such a directory without an ``__init__.py``. Python ignores it once a regular package of its name is
installed, as ours are. So a module that Synod does not have is looked for there.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder

_SHARED_WITH_USERS = ("replica", "bench", "deploy")
"""The packages that may hide a user's directory. A directory ``synod`` is more likely a clone."""


class UserDirectoryFinder:
    """Comes last in ``sys.meta_path``, so Synod's own modules win."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        """Find a module in the directories that would form its namespace package if Synod were not installed."""
        package = name.rpartition(".")[0]
        if package not in _SHARED_WITH_USERS:
            return None
        candidates = (os.path.abspath(os.path.join(str(entry), package)) for entry in sys.path)
        return PathFinder.find_spec(name, [each for each in candidates if not os.path.exists(f"{each}/__init__.py")])
