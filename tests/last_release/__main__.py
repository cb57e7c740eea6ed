"""``python -m tests.last_release [PYTEST ARGUMENTS]``: run the last release's tests against this checkout.

Paths are those of the release, such as ``tests/unit/console``. Without one, everything in `SELECTED` runs.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import msgspec

from tests.last_release.changes import read_changes, redirect_errors
from tests.support.peers import PEERS_DIRECTORY
from tests.support.releases import PREVIOUS, extract_commit, with_current_paths

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
CHANGES = HERE / f"{PREVIOUS[:7]}.toml"
PACKAGES = ("synod", "replica", "bench", "deploy")

SELECTED = (
    # The metadata store, with the console and MLflow's API
    "tests/*/metadata",
    "tests/*/console",
    # The command line
    "tests/*/cli",
    "tests/unit/**/test_cli*.py",
    "tests/*/*/test_command*.py",
    "tests/integration/client/test_shell.py",
    "tests/unit/text/test_terminal_escaping.py",
    # The manual's examples
    "tests/**/test_tutorial*.py",
    "tests/**/test_guide.py",
    "tests/**/test_docs.py",
    "tests/repository/test_readme.py",
    "tests/simulation/test_wrapping.py",
    "tests/test_manual_fragments.py",
)

MARKERS = "not heavy and not slow and not peers and not emulator and not docker and not counts"
"""What `make test` ran in the release, but for the counts, which today's table pins. A later ``-m`` replaces it."""


def build_tree(tree, changes):
    """Fill ``tree`` with the release's files, and with links to this checkout's packages in place of its own."""
    extract_commit(tree, PREVIOUS, ".", *(f":(exclude){package}" for package in PACKAGES))
    for name in PACKAGES:
        (tree / name).symlink_to(ROOT / name)
    (tree / ".peers").symlink_to(PEERS_DIRECTORY)
    # A module of a moved package is loaded under its new path.
    moved = changes.moved | {with_current_paths(old): new for old, new in changes.moved.items()}
    (tree / "sitecustomize.py").write_text(f"{(HERE / 'redirects.py').read_text()}\ninstall({moved!r})\n")
    (tree / "left_out.json").write_text(json.dumps([test for entry in changes.left_out for test in entry.tests]))
    shutil.copy(HERE / "plugin.py", tree / "last_release_plugin.py")
    (tree / "tests/last_release").mkdir(exist_ok=True)
    shutil.copy(HERE / "adapters.py", tree / "tests/last_release")
    shutil.copy(ROOT / "tests/support/nightly.py", tree / "tests/support")
    shutil.copy(HERE / "fragments.py", tree / "tests/test_manual_fragments.py")


def selected_paths(tree):
    paths = set()
    for pattern in SELECTED:
        found = [path for path in tree.glob(pattern) if "formats" not in path.relative_to(tree).parts]
        if not found:
            sys.exit(f"The release has no tests at {pattern}: correct SELECTED in {__file__}.")
        paths.update(found)
    return sorted(str(path.relative_to(tree)) for path in paths if paths.isdisjoint(path.parents))


def installed_root():
    """Return the directory from which a process without ``PYTHONPATH`` imports Synod."""
    program = "import importlib.util; print(importlib.util.find_spec('replica').origin)"
    return Path(subprocess.check_output([sys.executable, "-I", "-c", program], text=True).strip()).resolve().parents[1]


def run_pytest(tree, arguments):
    """Run the tests in ``tree``, and return pytest's exit status."""
    options = ["-p", "last_release_plugin", "-m", MARKERS, "-o", f"testpaths={' '.join(selected_paths(tree))}"]
    command = [sys.executable, "-m", "pytest", *options, *arguments]
    return subprocess.run(command, cwd=tree, env={**os.environ, "PYTHONPATH": str(tree)}, check=False).returncode


def main(arguments):
    try:
        changes = read_changes(CHANGES)
    except msgspec.DecodeError as error:
        sys.exit(f"{CHANGES}: {error}")
    if errors := redirect_errors(changes.moved):
        sys.exit("\n".join(f"{CHANGES}: {error}" for error in errors))
    if (installed := installed_root()) != ROOT:
        sys.exit(f"Subprocesses would test the Synod in {installed}. Install this checkout with `pip install -e .`.")
    with tempfile.TemporaryDirectory(prefix="synod-release-") as directory:
        tree = Path(directory).resolve()
        try:
            build_tree(tree, changes)
        except subprocess.CalledProcessError:
            sys.exit(f"Commit {PREVIOUS} is not in this checkout's history. Run `git fetch --unshallow`.")
        status = run_pytest(tree, arguments)
        if (tree / "build/test-logs").is_dir():
            shutil.copytree(tree / "build/test-logs", ROOT / "build/test-logs", dirs_exist_ok=True)
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
