"""``python -m tests.last_release [PYTEST ARGUMENTS]``: run the examples of the last release's manual on this checkout.

The release's own tests of its manual run them, with today's fixtures and helpers.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.last_release.changes import read_changes
from tests.support.releases import PREVIOUS, extract_commit

ROOT = Path(__file__).resolve().parents[2]
LINKED = ("synod", "replica", "bench", "deploy", "examples", "scripts", "pyproject.toml", ".peers", ".git")

MANUAL_TESTS = (
    "tests/integration/deploy/test_guides.py",
    "tests/repository/test_readme.py",
    "tests/repository/test_tutorials.py",
    "tests/simulation/test_guide.py",
    "tests/simulation/test_wrapping.py",
    "tests/unit/client/test_guide.py",
    "tests/unit/datasets/content/test_docs.py",
    "tests/unit/datasets/detection/test_tutorial.py",
    "tests/unit/datasets/inspection/test_tutorial.py",
    "tests/unit/metadata/test_guides.py",
    "tests/unit/metadata/test_tutorial.py",
)
FRAGMENTS = "tests/test_manual_fragments.py"

MARKERS = "not heavy and not slow and not peers"
"""A later ``-m`` replaces it."""


def build_tree(tree):
    """Fill ``tree`` with this checkout's code and tests, and then with the release's manual and its tests."""
    for name in LINKED:
        (tree / name).symlink_to(ROOT / name)
    shutil.copytree(ROOT / "tests", tree / "tests", ignore=shutil.ignore_patterns("__pycache__"))
    extract_commit(tree, PREVIOUS, "docs", "README.md", "CHANGELOG.md", *MANUAL_TESTS)
    shutil.copy(Path(__file__).with_name("fragments.py"), tree / FRAGMENTS)


def main(arguments):
    left_out = [f"--deselect={test}" for entry in read_changes().left_out for test in entry.tests]
    with tempfile.TemporaryDirectory(prefix="synod-release-") as directory:
        tree = Path(directory).resolve()
        try:
            build_tree(tree)
        except subprocess.CalledProcessError:
            sys.exit(f"Commit {PREVIOUS} is not in this checkout's history. Run `git fetch --unshallow`.")
        command = [sys.executable, "-m", "pytest", "-m", MARKERS, *left_out, *arguments, *MANUAL_TESTS, FRAGMENTS]
        status = subprocess.run(command, cwd=tree, env={**os.environ, "PYTHONPATH": str(tree)}, check=False).returncode
        if (tree / "build/test-logs").is_dir():
            shutil.copytree(tree / "build/test-logs", ROOT / "build/test-logs", dirs_exist_ok=True)
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
