"""Digests of the code that a run executes, so that results of different code are never pooled.

``plugin`` covers only a plug-in's own file or package, as in the results of 0.6.0. ``imports`` covers the modules that
its import statements name, and ``synod`` the parts of Synod that serve and generate the load.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from functools import lru_cache
from hashlib import sha256
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from bench.load.plugins import GROUP as TARGETS_GROUP
from bench.results.inputs import digest
from replica.consensus import registry
from replica.plugin_files import imported_names, neighbours_of, python_files
from replica.plugins import entry_points

_ROOT: Final = Path(__file__).parents[2]

_OWN_PACKAGES: Final = frozenset({"synod", "replica", "bench", "deploy"})

# Reports, commands and the like are left out: editing them does not change a result.
_EVERY_RUN: Final = ("replica/consensus", "replica/driver", "replica/kv", "bench/load", "bench/workloads")
_SIMULATED: Final = ("replica/simulation/environment", "bench/simulated")
_REAL: Final = tuple(f"replica/{name}" for name in ("client", "node", "peering", "rpc", "storage", "transport", "wire"))
_GATEWAY: Final = ("replica/gateways",)
_METADATA: Final = ("synod/metadata", "synod/console")


def synod_digest(*, simulated: bool, gateway: bool, metadata: bool) -> str:
    """Return the digest of Synod's code for one kind of run."""
    return _digest_files(_synod_directories(simulated=simulated, gateway=gateway, metadata=metadata))


def synod_modules() -> dict[str, str]:
    """Return the digest of each file that `synod_digest` may cover, by its path."""
    real = _synod_directories(simulated=False, gateway=True, metadata=True)
    directories = {*real, *(_ROOT / directory for directory in _SIMULATED)}
    files = sorted(file for directory in directories for file in python_files(directory) if file.is_file())
    return {file.relative_to(_ROOT).as_posix(): _digest_files([file]) for file in files}


def _synod_directories(*, simulated: bool, gateway: bool, metadata: bool) -> list[Path]:
    directories = [*_EVERY_RUN, *(_SIMULATED if simulated else _REAL)]
    if gateway:
        directories += _GATEWAY
    if metadata:
        directories += _METADATA
    return [_ROOT / directory for directory in directories]


def plugin_digests(target: str, protocols: Iterable[str]) -> dict[str, str]:
    """Return ``plugin`` and ``imports``; nothing if the target and all protocols are built in."""
    sources = _plugin_files(target, protocols)
    if not sources:
        return {}
    return {"plugin": digest([file.read_bytes() for file in sources]), "imports": _digest_files(_imports_of(sources))}


def imported_modules(target: str, protocols: Iterable[str]) -> dict[str, str]:
    """Return the digest of each module or package that ``imports`` covers, by the name of its file or directory."""
    return {location.name: _digest_files([location]) for location in _imports_of(_plugin_files(target, protocols))}


def _plugin_files(target: str, protocols: Iterable[str]) -> list[Path]:
    plugins = [_source_files(target, TARGETS_GROUP)]
    plugins += [_source_files(name, registry.GROUP) for name in protocols if name not in registry.BUILT_IN]
    return [file for files in plugins for file in files]


def _source_files(name: str, group: str) -> list[Path]:
    """Return the file of a plug-in, or all Python files of its package; none for a name that is not a plug-in's."""
    origin = name.rpartition(":")[0]
    for entry_point in entry_points(group=group).select(name=name):
        module = find_spec(entry_point.module)
        if module is not None and module.origin:
            origin = module.origin
    path = Path(origin)
    if not path.is_file():
        return []
    is_installed_package = ":" not in name and path.with_name("__init__.py").exists()
    if is_installed_package or path.name == "__init__.py":
        return python_files(path.parent)
    return [path]


def _imports_of(sources: Sequence[Path]) -> list[Path]:
    """Return the modules and packages that ``sources`` import, directly or not, except Python's and Synod's.

    An installed library counts, but not the libraries that it imports in turn.
    """
    found = dict.fromkeys(neighbour for source in sources for neighbour in neighbours_of(source))
    pending = [*sources, *found]
    while pending:
        for name in imported_names(pending.pop()):
            for location in _locations_of(name):
                if location not in found and not {"site-packages", "dist-packages"} & set(location.parts):
                    pending.append(location)
                found[location] = None
    return sorted(found, key=lambda location: location.name)


def _locations_of(name: str) -> list[Path]:
    """Return the file or the directories of a top-level module on the module path."""
    if name in sys.stdlib_module_names or name in _OWN_PACKAGES:
        return []
    try:
        spec = find_spec(name)
    except ValueError:  # it was created in memory
        return []
    if spec is None:
        return []
    locations = spec.submodule_search_locations or [spec.origin or ""]
    return [Path(location) for location in locations if location and Path(location).exists()]


def _digest_files(locations: Iterable[Path]) -> str:
    """Return a digest of the contents, which does not depend on where the files are."""
    checksums = []
    for location in locations:
        for file in python_files(location):
            if file.is_file():
                status = file.stat()
                checksums.append(_checksum(file, (status.st_ino, status.st_size, status.st_ctime_ns)))
    return digest(checksums)


@lru_cache(maxsize=8192)
def _checksum(file: Path, _version: object) -> str:
    return sha256(file.read_bytes()).hexdigest()
