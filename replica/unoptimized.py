"""Import hook that makes Synod's modules ignore ``python -O``, ``-OO`` and ``PYTHONOPTIMIZE``.

Those settings strip assertions and docstrings, and Synod needs both at run time. Assertions stop a replica before it
acts on a broken invariant, and are how the simulator finds many bugs. Docstrings are the help of the command line.
The hook is installed only when the interpreter optimizes, and leaves other packages alone.
"""

from __future__ import annotations

from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import cache_from_source
from types import CodeType
from typing import Any


class _UnoptimizedLoader(SourceFileLoader):
    """Compiles at optimization level 0, and uses the bytecode cache of that level."""

    def source_to_code(self, data: bytes, path: str, *_: Any) -> CodeType:  # type: ignore[override]
        return compile(data, path, "exec", dont_inherit=True, optimize=0)

    def get_data(self, path: str) -> bytes:
        return super().get_data(self._redirect(path))

    def set_data(self, path: str, data: Any, **options: Any) -> None:
        super().set_data(self._redirect(path), data, **options)

    def _redirect(self, path: str) -> str:
        # An installer may have left stripped bytecode in the cache of the interpreter's own level.
        return cache_from_source(self.path, optimization="") if path == cache_from_source(self.path) else path


class UnoptimizedFinder:
    """Loads the modules below the given top-level packages with their assertions and docstrings."""

    def __init__(self, *packages: str) -> None:
        self._prefixes = tuple(f"{package}." for package in packages)

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        """Return the spec of a source file in one of the packages, or None for any other module."""
        spec = PathFinder.find_spec(name, path) if name.startswith(self._prefixes) else None
        if spec is None or not isinstance(spec.loader, SourceFileLoader):
            return None
        spec.loader = _UnoptimizedLoader(name, spec.loader.path)
        return spec
