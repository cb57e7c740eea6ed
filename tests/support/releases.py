"""Extracts the sources of an earlier release from the git history, for compatibility tests.

In a checkout without that history (a shallow clone, a source archive), the test is skipped. The old sources use the
dependencies of the current environment.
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
"""The first release. Every later version must be compatible with its programs and data."""

LAST_AT_BASE_LEVEL: Final = "c2e782bc1c3212d5270841b6bb9173f7bc20d6f8"
"""The last release without feature levels."""

_ROOT: Final = Path(__file__).resolve().parents[2]


def released_sources(directory: Path, commit: str = RELEASED) -> Path:
    """Extract a release's packages into ``directory``. Skips the test if the commit is missing."""
    try:
        archive = subprocess.run(
            ["git", "-C", str(_ROOT), "archive", commit, "replica", "deploy", "bench"], capture_output=True, check=True
        ).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"release {commit} is not in this checkout's history: {error}")
    with tarfile.open(fileobj=BytesIO(archive)) as sources:
        sources.extractall(directory, filter="data")
    return directory


def environment_of(sources: Path | None) -> dict[str, str]:
    """Return an environment that imports the packages from ``sources``, or from this checkout if None."""
    return {**os.environ, "PYTHONPATH": str(_ROOT if sources is None else sources)}
