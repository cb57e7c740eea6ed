"""Collects the files that a container needs to run a protocol which is not part of Synod.

They are the protocol's file or package, and the neighbours and pure-Python packages that it imports. The image searches
`SITE` after its own packages, so nothing that is copied can replace one of those.
"""

from __future__ import annotations

import importlib.metadata
import json
import subprocess
import sys
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from typing import Final

from deploy.drivers.base import DriverError
from replica.consensus.registry import BUILT_IN, GROUP
from replica.plugin_files import MODULE_PREFIX, neighbours_of
from replica.system.children import python_command

ROOT: Final = "/opt/protocol"
SITE: Final = f"{ROOT}/site"
"""On the image's module path."""

BYTES_MAX: Final = 64 << 20
LOAD_TIMEOUT_S: Final = 120.0

_OWN: Final = frozenset({"synod", "replica", "bench", "deploy"})
_COMPILED: Final = frozenset({".so", ".pyd", ".dylib"})

_LIST_IMPORTS: Final = """
import json, sys
from replica.consensus.registry import find_protocol
before = set(sys.modules)
find_protocol(sys.argv[1])
new = [module for name, module in list(sys.modules.items()) if name not in before and "." not in name]
specs = filter(None, (getattr(module, "__spec__", None) for module in new))
print()
print(json.dumps({spec.name: list(spec.submodule_search_locations or [spec.origin]) for spec in specs}))
"""
"""Prints the locations of the top-level modules that a protocol imports. It needs a fresh interpreter."""


def name_in_container(protocol: str) -> str:
    """Return the name under which a container finds ``protocol`` among `protocol_files`."""
    path, attribute = _split(protocol)
    return f"{_target(path)}:{attribute}" if path else protocol


def protocol_files(protocol: str) -> dict[str, bytes]:
    """Return the files for ``protocol`` by path in the container; none if it is built in. Raises `DriverError`."""
    if protocol in BUILT_IN:
        return {}
    sources: dict[str, Path] = {}
    for module, location in _imports(protocol):
        found = dict(_walk(location, f"{SITE}/{module if location.is_dir() else location.name}"))
        if not any(file.suffix in _COMPILED for file in found.values()):  # compiled for this machine, not the image
            sources |= found
    path, _ = _split(protocol)
    if path and path.name == "__init__.py":
        sources |= _walk(path.parent, _target(path).rpartition("/")[0])
    elif path:
        sources[_target(path)] = path
        for neighbour in neighbours_of(path):
            sources |= _walk(neighbour, _target(neighbour))
    try:
        if sum(file.stat().st_size for file in sources.values()) > BYTES_MAX:
            raise DriverError(
                f"protocol: {protocol} and its imports exceed {BYTES_MAX >> 20} MiB, too much to copy into containers"
            )
        return {target: file.read_bytes() for target, file in sources.items()} | _entry_points(protocol)
    except OSError as error:
        raise DriverError(f"protocol: {protocol} cannot be copied into containers: {error}") from None


def stage_protocol(protocol: str, directory: Path) -> None:
    """Make ``directory`` a world-readable copy of `ROOT`, for a bind mount. Raises `DriverError`.

    Unchanged files are left alone, because running replicas have the directory mounted.
    """
    wanted = {directory / Path(target).relative_to(ROOT): data for target, data in protocol_files(protocol).items()}
    for path, data in wanted.items():
        if not path.is_file() or path.read_bytes() != data:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)
    for path in (directory, *directory.rglob("*")) if wanted else ():
        if path.is_file() and path not in wanted:
            path.unlink()
        else:
            path.chmod(0o755 if path.is_dir() else 0o644)


def _split(protocol: str) -> tuple[Path | None, str]:
    path, _, attribute = protocol.rpartition(":")
    return (Path(path), attribute) if path.endswith(".py") else (None, "")


def _target(path: Path) -> str:
    return f"{ROOT}/file/{path.parent.name}/{path.name}" if path.name == "__init__.py" else f"{ROOT}/file/{path.name}"


@lru_cache(maxsize=16)
def _imports(protocol: str) -> tuple[tuple[str, Path], ...]:
    """Return the name and location of each top-level module outside Python and Synod that the protocol imports."""
    command = python_command("-c", _LIST_IMPORTS, protocol)
    try:
        done = subprocess.run(command, capture_output=True, errors="replace", timeout=LOAD_TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired:
        raise DriverError(f"protocol: {protocol} was not loaded within {LOAD_TIMEOUT_S:g} s") from None
    if done.returncode:
        raise DriverError(f"protocol: {protocol} cannot be loaded: {(done.stderr.splitlines() or ['no output'])[-1]}")
    return tuple(
        (name, Path(location))
        for name, locations in json.loads(done.stdout.splitlines()[-1]).items()
        if name not in sys.stdlib_module_names and name not in _OWN and not name.startswith(MODULE_PREFIX)
        for location in filter(None, locations)
    )


def _walk(source: Path, target: str) -> Iterator[tuple[str, Path]]:
    """Yield a file, or the files of a directory except caches and hidden ones, with their paths under ``target``."""
    if source.is_file():
        yield target, source
    elif source.is_dir():
        for child in source.iterdir():
            if child.name != "__pycache__" and not child.name.startswith("."):
                yield from _walk(child, f"{target}/{child.name}")


def _entry_points(protocol: str) -> dict[str, bytes]:
    """Return the metadata of a distribution that registers ``protocol``; none for a protocol in a file."""
    for entry in importlib.metadata.entry_points(group=GROUP, name=protocol):
        info = f"{SITE}/synod_user_protocol-0.dist-info"
        return {
            f"{info}/METADATA": b"Metadata-Version: 2.1\nName: synod-user-protocol\nVersion: 0\n",
            f"{info}/entry_points.txt": f"[{GROUP}]\n{entry.name} = {entry.value}\n".encode(),
        }
    return {}
