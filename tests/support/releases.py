"""Extracts the sources of an earlier release from the git history, for compatibility tests.

In a checkout without that history (a shallow clone, a source archive), the test is skipped. The old sources use the
dependencies of the current environment.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import Iterator
from importlib import metadata
from io import BytesIO
from pathlib import Path
from typing import Final

import pytest

from replica.last_release import LAST_RELEASE

RELEASED: Final = "eaaf47aa85c2e9c438fb01f4c3105fc2491a242e"
"""The first release. This and the others before `PREVIOUS` only write data that the current code must open."""

LAST_AT_LEVEL_2: Final = "a0e55ba456eed0b0a9eea3bd6e2f1b9852d1acba"
"""Release 0.3.0."""

LAST_AT_LEVEL_3: Final = "9af8f9bcb88eef5aad69173659199b89d411dff3"
"""Release 0.4.0."""

LAST_AT_LEVEL_4: Final = "8570bdd7767cb8770d9dd9ac84b5e2a03e82bee5"
"""Release 0.5.0."""

LAST_AT_LEVEL_5: Final = "e8d58da24aafb97723f9d45495e45eb8da8475fb"
"""Release 0.6.0."""

LAST_AT_LEVEL_6: Final = "caea39b914b43e47ca6e0b048bc6033da3576dfa"
"""Release 0.7.0."""

RELEASE_0_8: Final = "9cb8ead8ea254a5ffe99e26b9e60eda76a7c38dd"
"""Release 0.8.0, which has feature level 7 and data format 11."""

RELEASE_0_9: Final = "81651c1432034653ae4b00bc2644bfc34feb5361"
"""Release 0.9.0, the last one with feature level 7 and data format 11."""

RELEASE_0_10: Final = "bffe35cc0d4a006fd3cad33700002245ccfd23b3"
"""Release 0.10.0, which has feature level 8 and data format 12."""

RELEASE_0_11: Final = "507b8060e94a962178c6a1dc7f01744b3ad7c396"
"""Release 0.11.0, which has feature level 9 and data format 13."""

PREVIOUS: Final = RELEASE_0_11
"""The last release, whose replicas, clients and documented programs work with the current code."""

CACHE_VARIABLE: Final = "TEST_RELEASE_BYTECODE"
"""Names the directory in which a pytest session keeps the bytecode of releases."""

_ROOT: Final = Path(__file__).resolve().parents[2]

_CLI: Final = """
import os, runpy
spawn = os.posix_spawn
def portable_spawn(*arguments, **options):
    try:
        return spawn(*arguments, **options)
    except NotImplementedError:
        return spawn(*arguments, **options | {"setsid": False, "setpgroup": 0})
os.posix_spawn = portable_spawn
runpy.run_module("replica.cli", run_name="__main__")
"""
"""Runs ``synod``. The first release spawns replicas with ``setsid``, which some builds of Python lack."""


def extract_commit(directory: Path, commit: str, *paths: str) -> None:
    """Extract ``paths`` of a commit into ``directory``. Raises `subprocess.CalledProcessError` if it is missing."""
    archive = subprocess.run(["git", "-C", str(_ROOT), "archive", commit, *paths], capture_output=True, check=True)
    with tarfile.open(fileobj=BytesIO(archive.stdout)) as files:
        files.extractall(directory, filter="data")


def write_entry_points(sources: Path, commit: str) -> None:
    """Give a release's sources its own entry points. The installed ones may name modules that it does not have."""
    project = subprocess.check_output(["git", "-C", str(_ROOT), "show", f"{commit}:pyproject.toml"], text=True)
    lines = []
    for group, entries in tomllib.loads(project)["project"]["entry-points"].items():
        lines += [f"[{group}]", *(f"{name} = {target}" for name, target in entries.items())]
    directory = sources / "synod-0.dist-info"
    directory.mkdir(exist_ok=True)
    (directory / "METADATA").write_text(metadata.distribution("synod").read_text("METADATA") or "")
    (directory / "entry_points.txt").write_text("\n".join(lines))


def _share_bytecode(sources: Path, cache: Path) -> None:
    """Link each ``__pycache__`` under ``sources`` into ``cache``. Compiling a release takes seconds."""
    for package in sources.rglob("__init__.py"):
        link = package.with_name("__pycache__")
        shared = cache / link.relative_to(sources)
        shared.mkdir(parents=True, exist_ok=True)
        link.symlink_to(shared)


def released_sources(directory: Path, commit: str = PREVIOUS) -> Path:
    """Extract a release's packages into ``directory``. Skips the test if the commit is missing."""
    facade = () if commit == RELEASED else ("synod",)
    try:
        extract_commit(directory, commit, "replica", "deploy", "bench", *facade)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"release {commit} is not in this checkout's history: {error}")
    write_entry_points(directory, commit)
    if CACHE_VARIABLE in os.environ:
        _share_bytecode(directory, Path(os.environ[CACHE_VARIABLE], commit))
    return directory


def data_writer_sources(directory: Path, commit: str) -> Path:
    """Extract an outdated release that states the last one's version, to write old data through a current replica."""
    package = released_sources(directory, commit) / "replica/__init__.py"
    package.write_text(f"{package.read_text()}\n__version__ = {LAST_RELEASE!r}\n")
    package.with_name("__pycache__").unlink(missing_ok=True)
    return directory


def run_cli(sources: Path, *arguments: str | Path) -> str:
    """Run the ``synod`` command of the release in ``sources``, and return its output."""
    command = [sys.executable, "-c", _CLI, *map(str, arguments)]
    done = subprocess.run(
        command, cwd=sources, env=environment_of(sources), capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextlib.contextmanager
def using_release(sources: Path) -> Iterator[None]:
    """Make the replica processes that start inside the context run the release in ``sources``."""
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(sources)
        patch.setenv("PYTHONPATH", str(sources))
        yield


def admit_imitations(patch: pytest.MonkeyPatch) -> None:
    """Make in-process replicas accept peers of any feature level, to test how a level rises."""
    patch.setattr("replica.last_release.LAST_RELEASE_LEVEL", 0)


def imitate_release(patch: pytest.MonkeyPatch, level: int) -> None:
    """Make the in-process replicas that start under ``patch`` negotiate as a release of that feature level."""
    admit_imitations(patch)
    patch.setattr("replica.node.cluster.links.SUPPORTED_LEVEL", level)
    patch.setattr("replica.node.persistence.replica_storage.advertised_level", lambda _identity: level)
    patch.setattr("replica.node.cluster.upgrade.Upgrader.run", lambda _self: asyncio.sleep(0))


def environment_of(sources: Path | None) -> dict[str, str]:
    """Return an environment that imports the packages from ``sources``, or from this checkout if None."""
    return {**os.environ, "PYTHONPATH": str(_ROOT if sources is None else sources)}
