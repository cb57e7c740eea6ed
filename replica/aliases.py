"""Import hook that keeps the module paths of earlier releases working, and those of a user's own project.

A package whose public modules have moved lists them in its ``_compat`` module::

    MOVED = {"replica.kv.old": "replica.kv.new"}
    RENAMED = {"replica.kv.old": {"OldName": "NewName"}}  # optional; "other.module:Name" if it lives elsewhere now

Importing an old path yields the new module itself, so classes are the same objects and old pickles load. Modules that
exist are left to the standard finders.

Many projects have a directory ``deploy`` or ``bench`` without an ``__init__.py``. Python ignores such a directory once
a regular package of its name is installed, as ours are. So a module that Synod does not have, now or under an old path,
is looked for there.
"""

from __future__ import annotations

import importlib.util
import os
import sys
from collections.abc import Mapping, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import CodeType, ModuleType

_ROOTS = ("replica.", "bench.", "deploy.")


class _AliasLoader:
    """Replaces the placeholder for an old path with the module that it stands for."""

    def __init__(self, target: str, renamed: Mapping[str, str]) -> None:
        self._target = target
        self._renamed = renamed

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def get_code(self, name: str) -> CodeType | None:
        """Return the new module's code, for ``python -m`` with the old path."""
        spec = importlib.util.find_spec(self._target)
        code: CodeType | None = spec.loader.get_code(self._target)  # type: ignore[union-attr]
        return code

    def exec_module(self, module: ModuleType) -> None:
        target = importlib.import_module(self._target)
        for old, new in self._renamed.items():
            home, _, name = new.rpartition(":")
            setattr(target, old, getattr(importlib.import_module(home) if home else target, name))
        sys.modules[module.__name__] = target


class AliasFinder:
    """Resolves a missing module through the ``_compat`` module of its second-level package, or of its root."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        """Return a spec for an old module path, or None if ``name`` is not one."""
        if not name.startswith(_ROOTS) or name.endswith("._compat"):
            return None
        parent, _, child = name.rpartition(".")
        real_parent = getattr(sys.modules.get(parent), "__name__", parent)
        if real_parent == parent and PathFinder.find_spec(name, path):
            return None
        parts = parent.split(".")
        for package in dict.fromkeys((".".join(parts[:2]), parts[0])):
            compat = _compat_of(package)
            if compat and name in getattr(compat, "MOVED", ()):
                return _alias(name, compat.MOVED[name], getattr(compat, "RENAMED", {}).get(name, {}))
        # Under a moved package, the standard finder would load a second copy of a module that kept its file name.
        if real_parent != parent and PathFinder.find_spec(name, path):
            return _alias(name, f"{real_parent}.{child}", {})
        return None if "." in parent else PathFinder.find_spec(name, _hidden_directories(parent))


def _hidden_directories(package: str) -> list[str]:
    """Return the directories on ``sys.path`` that would form the namespace package ``package`` without Synod's."""
    candidates = (os.path.abspath(os.path.join(str(entry), package)) for entry in sys.path)
    return [each for each in candidates if os.path.isdir(each) and not os.path.exists(f"{each}/__init__.py")]


def _alias(name: str, target: str, renamed: Mapping[str, str]) -> ModuleSpec:
    spec = ModuleSpec(name, _AliasLoader(target, renamed))  # type: ignore[arg-type]  # importlib.abc is slow to import
    if target_spec := importlib.util.find_spec(target):
        spec.origin = target_spec.origin
        spec.submodule_search_locations = target_spec.submodule_search_locations
    return spec


def _compat_of(package: str) -> ModuleType | None:
    name = f"{package}._compat"
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name != name:
            raise
        return None
