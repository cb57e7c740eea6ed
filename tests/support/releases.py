"""The sources of an earlier release, from the repository's own history.

A checkout without that history (a shallow clone, a source archive) has no earlier release to test with, and the test is
skipped. What the sources import besides is the present environment's.
"""

from __future__ import annotations

import os
import subprocess
import tarfile
from io import BytesIO
from pathlib import Path
from typing import Final

import pytest

RELEASED: Final = "eaaf47aa85c2e9c438fb01f4c3105fc2491a242e"
"""The first commit whose programs and data every later version is held to."""

LAST_AT_BASE_LEVEL: Final = "c2e782bc1c3212d5270841b6bb9173f7bc20d6f8"
"""The last release without feature levels."""

_ROOT: Final = Path(__file__).resolve().parents[2]


def released_sources(folder: Path, commit: str = RELEASED) -> Path:
    """The packages of the release, in ``folder``. Skips the test where the history does not go back so far."""
    try:
        archive = subprocess.run(
            ["git", "-C", str(_ROOT), "archive", commit, "replica", "deploy", "bench"], capture_output=True, check=True
        ).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"release {commit} cannot be had from this checkout, which has no such history: {error}")
    with tarfile.open(fileobj=BytesIO(archive)) as sources:
        sources.extractall(folder, filter="data")
    return folder


def environment_of(sources: Path | None) -> dict[str, str]:
    """The environment in which Python finds the packages there; None: those of this checkout."""
    return {**os.environ, "PYTHONPATH": str(_ROOT if sources is None else sources)}
