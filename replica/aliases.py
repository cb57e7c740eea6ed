"""Import hook that keeps the module paths of earlier releases working, and those of a user's own project.

A package whose public modules have moved lists them in its ``_compat`` module::

    MOVED = {"replica.kv.old": "replica.kv.new"}
    RENAMED = {"replica.kv.old": {"OldName": "NewName"}}  # optional; "other.module:Name" if it lives elsewhere now

Importing an old path yields the new module itself, so classes are the same objects and old pickles load. An entry for a
package covers all modules in it. Modules that exist are left to the standard finders.

The hook is installed by ``import replica``. Before Python 3.15, a thread that imports a submodule does not wait for
another that is still importing the package. So each package that has moved to `synod` has left a forwarding file here.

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

from replica._compat import MOVED

_ROOTS = ("synod.", "replica.", "bench.", "deploy.")

_SHARED_WITH_USERS = ("replica", "bench", "deploy")
"""The packages that may hide a user's directory. A directory ``synod`` is more likely a clone."""


class _AliasLoader:
    """Replaces the placeholder for an old path with the module that it stands for."""

    def __init__(self, target: str, renamed: Mapping[str, str]) -> None:
        self._target = target
        self._renamed = renamed

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Import the new module, and return the placeholder.

        A thread that finds the placeholder in ``sys.modules`` keeps it. So the slow work is done before it gets there,
        and it forwards to the new module.
        """
        target = _import(self._target)
        for old, new in self._renamed.items():
            home, _, name = new.rpartition(":")
            setattr(target, old, getattr(_import(home) if home else target, name))
        placeholder = ModuleType(self._target)
        vars(placeholder)["__getattr__"] = target.__getattribute__
        return placeholder

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        if not module.__spec__.loader_state:  # set by `LazyLoader`, which forbids a replacement
            sys.modules[module.__spec__.name] = sys.modules[self._target]

    def get_data(self, path: str) -> bytes:
        """Return the contents of a file, for `pkgutil.get_data`."""
        with open(path, "rb") as file:
            return file.read()

    def get_code(self, name: str) -> CodeType | None:
        """Return the new module's code, for ``python -m`` with the old path."""
        spec = importlib.util.find_spec(self._target)
        code: CodeType | None = spec.loader.get_code(self._target)  # type: ignore[union-attr]
        return code


class AliasFinder:
    """Resolves a missing module through the ``_compat`` module of its second-level package, or of its root."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        """Return a spec for an old module path, or None if ``name`` is not one."""
        if not name.startswith(_ROOTS):
            return None
        if name in MOVED:  # even if it seems to exist: `git pull` leaves a moved directory behind, with its bytecode
            return _alias(name, MOVED[name], {})
        parent, _, child = name.rpartition(".")
        real_parent = MOVED.get(parent) or getattr(sys.modules.get(parent), "__name__", parent)
        exists = PathFinder.find_spec(name, path) is not None
        if exists and real_parent == parent:
            return None
        if child != "_compat" and (listed := _find_listed(name)):
            return listed
        if exists:  # under a moved package, where the standard finder would load a second copy
            return _alias(name, f"{real_parent}.{child}", {})
        return PathFinder.find_spec(name, _hidden_directories(parent)) if parent in _SHARED_WITH_USERS else None


def import_moved(package: str, name: str, moved: Mapping[str, str] = MOVED) -> ModuleType:
    """Return a former submodule, for the ``__getattr__`` of ``package``. Raises `AttributeError` for other names.

    Programs use submodules that they have not imported themselves, because some other import used to load them.
    """
    if f"{package}.{name}" not in moved:
        raise AttributeError(f"module {package!r} has no attribute {name!r}")
    return _import(f"{package}.{name}")


def _import(name: str) -> ModuleType:
    """Import a module as the statement does, which accepts a package that another thread has partly initialized.

    Python 3.15 may hold the lock of `replica` throughout the import of an old path, while a thread that imports `synod`
    waits for it. `importlib.import_module` would report a deadlock.
    """
    return __import__(name, fromlist=["__name__"])  # without a list, it would wait for the top-level package too


def _find_listed(name: str) -> ModuleSpec | None:
    """Return the spec of an old path that a ``_compat`` module lists.

    An entry holds under both paths of a moved package, because ``from replica.metadata import keys`` makes Python look
    for ``synod.metadata.keys``.
    """
    wanted = _in_current_package(name)
    parts = wanted.split(".")[:-1]
    for package in dict.fromkeys((".".join(parts[:2]), parts[0])):
        compat = _compat_of(package)
        for old, new in getattr(compat, "MOVED", {}).items():
            if _in_current_package(old) == wanted:
                return _alias(name, new, getattr(compat, "RENAMED", {}).get(old, {}))
    return None


def _in_current_package(name: str) -> str:
    """Return the path with today's name of its package, if that has left ``replica``."""
    for old, new in MOVED.items():
        if name.startswith(f"{old}."):
            return new + name.removeprefix(old)
    return name


def _hidden_directories(package: str) -> list[str]:
    """Return the directories on ``sys.path`` that would form the namespace package ``package`` without Synod's."""
    candidates = (os.path.abspath(os.path.join(str(entry), package)) for entry in sys.path)
    return [each for each in candidates if os.path.isdir(each) and not os.path.exists(f"{each}/__init__.py")]


def _alias(name: str, target: str, renamed: Mapping[str, str]) -> ModuleSpec:
    spec = ModuleSpec(name, _AliasLoader(target, renamed))  # type: ignore[arg-type]  # importlib.abc is slow to import
    if target_spec := _locate(target):
        spec.origin = target_spec.origin
        spec.submodule_search_locations = target_spec.submodule_search_locations
    return spec


def _locate(name: str) -> ModuleSpec | None:
    """Find a module without importing its packages.

    A finder holds the global import lock, so it would deadlock with another thread that is importing one of them.
    """
    parent = name.rpartition(".")[0]
    if not parent:
        return importlib.util.find_spec(name)
    package = _locate(parent)
    return PathFinder.find_spec(name, package.submodule_search_locations or []) if package else None


def _compat_of(package: str) -> ModuleType | None:
    name = f"{package}._compat"
    try:
        return _import(name)
    except ModuleNotFoundError as error:
        if error.name != name:
            raise
        return None
