"""The allow-lists of the pure packages, and what importing a package drags in.

import-linter (`make check`) forbids modules by name and follows indirect imports; it cannot say "the standard
library and msgspec, nothing else", nor see what a package's `__init__` loads at run time. This file does.
"""

import ast
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.imports import statements_of

ROOT = Path(__file__).resolve().parents[2]

IMPURE = {
    "asyncio",
    "concurrent",
    "datetime",
    "multiprocessing",
    "os",
    "random",
    "secrets",
    "select",
    "selectors",
    "socket",
    "subprocess",
    "threading",
    "time",
    "uuid",
    "_thread",
    "_socket",
    "_random",
}
"""Modules of the standard library with a clock, randomness, I/O or threads."""

ALLOWED = {
    "replica.consensus": {"msgspec"},
    "replica.driver": {
        "msgspec",
        "replica.consensus.frontiers",
        "replica.consensus.interface",
        "replica.consensus.links",
        "replica.consensus.membership",
        "replica.consensus.notices",
        "replica.consensus.quorums",
        "replica.consensus.timing",
    },
    "replica.kv": {"msgspec", "sortedcontainers"},
    "replica.peering": {
        "msgspec",
        *(f"replica.consensus.{name}" for name in ("frontiers", "interface", "membership")),
        *(f"replica.driver.{name}" for name in ("catch_up", "manifest", "protocol_driver")),
        *(f"replica.storage.{name}" for name in ("log.records", "peer_disks", "rollback")),
    },
}
"""What a pure package may import beside the rest of the standard library and itself."""

EXEMPT = {
    "replica.consensus": {
        "registry.py": {"importlib", "importlib.util", "replica.plugin_files", "replica.plugins"},
        "planting.py": {"importlib"},
    }
}
"""Files of a pure package that may import by name: the registry finds installed protocols (no protocol imports it, see
below), and `planting` loads overrides when a test asks for a bug.
"""


def imports_of(source: str) -> Iterator[tuple[int, str]]:
    """Every module named in an import statement anywhere in the source, with its line.

    A relative import is yielded with its dots; a dynamic one by the call that makes it.
    """
    may_import_by_call = "__import__" in source or "import_module" in source
    walk = ast.walk if may_import_by_call else statements_of
    for node in walk(ast.parse(source)):
        match node:
            case ast.Import(names=names):
                yield from ((node.lineno, alias.name) for alias in names)
            case ast.ImportFrom(module=module, level=0, names=names):
                # `from replica import kv` imports a module, too: check the longer name.
                if module in {"synod", "replica", "bench", "deploy"}:
                    yield from ((node.lineno, f"{module}.{alias.name}") for alias in names)
                else:
                    yield node.lineno, module or ""
            case ast.ImportFrom(module=module, level=level):
                yield node.lineno, "." * level + (module or "")
            case ast.Call(func=ast.Name(id="__import__")) | ast.Call(func=ast.Attribute(attr="import_module")):
                yield node.lineno, "importlib"
            case _:
                pass


def violations(package: str, source: str, exempt: frozenset[str] = frozenset()) -> list[tuple[int, str]]:
    """The imports of the source that a module of the package may not have."""
    found = []
    for line, module in imports_of(source):
        top = module.partition(".")[0]
        within = module == package or module.startswith((f"{package}.", "."))
        standard = top in sys.stdlib_module_names and top not in IMPURE and top != "importlib"
        if not (within or standard or {top, module} & ALLOWED[package] or module in exempt):
            found.append((line, module))
    return found


@pytest.mark.parametrize("package", ALLOWED)
def test_a_pure_package_imports_only_what_it_is_allowed(package):
    root = ROOT / package.replace(".", "/")
    found = {}
    for path in sorted(root.rglob("*.py")):
        exempt = EXEMPT.get(package, {}).get(str(path.relative_to(root)), set())
        if wrong := violations(package, path.read_text(encoding="utf-8"), frozenset(exempt)):
            found[str(path.relative_to(ROOT))] = wrong
    assert not found


@pytest.mark.heavy
def test_the_metadata_store_is_written_against_the_client_alone():
    """And against the vocabulary of operations, which is part of it, how text is read and shown, and extras."""
    allowed = (
        "synod.metadata",
        "synod.filestore",
        "replica.client",
        "replica.kv.operations",
        "replica.text.output",
        "replica.text.plurals",
        "replica.system.children",
        "replica.extras",
        "replica.files.textfiles",
        "replica.access.passwords",
        "replica.system.platforms",
        "replica.text.asset_names",
        "replica.files.atomic_files",
        "replica.files.file_locks",
        "replica.ownership",
        "replica.files.scratch_files",
        "replica.files.unfinished",
        "replica.access.teams",
        "synod.datasets.interfaces",  # only names and protocols
        "synod.datasets.checks.results",  # only records
    )
    for path in sorted((ROOT / "synod/metadata").rglob("*.py")):
        # These publish or open data sets; the port of the local store names the client's frames.
        with_data = [
            "api/checks.py",
            "api/logged_run.py",
            "assets/contents.py",
            "assets/pinned_files.py",
            "assets/stored_files.py",
            "maintenance/file_check.py",
            "maintenance/relocation.py",
            "maintenance/space/remains.py",
            "maintenance/teams/files.py",
            "storage/artifact_root.py",
            "storage/file_storage.py",
            "store.py",
            "sync.py",
            "tracking/artifacts/files.py",
            "tracking/artifacts/input_digests.py",
            "tracking/artifacts/tree_downloads.py",
            "transfer/backup/placement.py",
            "uploads/manifests.py",
        ]
        door = ("synod.datasets.content",) if any(map(path.match, with_data)) else ()
        door += ("synod.datasets.checks",) if path.match("api/checks.py") else ()
        door += ("synod.datasets.inspection",) if path.match("examples/sql.py") else ()
        door += ("replica.wire.typed",) if path.name == "local.py" else ()
        modules = {module for _, module in imports_of(path.read_text(encoding="utf-8"))}
        ours = {module for module in modules if module.partition(".")[0] in {"synod", "replica"}}
        assert all(module.startswith(allowed + door) for module in ours), path


def test_the_modules_that_applications_import_name_only_the_client_and_what_is_built_on_it():
    allowed = ("replica.__version__", "replica.user_directories", "replica.client", "synod.")
    for path in sorted((ROOT / "synod").glob("*.py")):
        for _, module in imports_of(path.read_text(encoding="utf-8")):
            assert module in sys.stdlib_module_names or module.startswith(allowed), path
            assert not module.startswith(("synod.cli", "synod.complete_backup")), path


def test_the_grpc_engine_imports_no_other_package():
    """And its protocol has no clock, randomness, I/O or threads."""
    pure = {"bounds.py", "connection.py", "frames.py", "headers.py", "sending.py", "status.py", "stream.py"}
    for path in sorted((ROOT / "replica/rpc").rglob("*.py")):
        modules = {module for _, module in imports_of(path.read_text(encoding="utf-8"))}
        modules -= {"replica.text.addresses"}  # needs only the standard library
        assert not any(module.partition(".")[0] in {"synod", "replica", "bench", "deploy"} for module in modules), path
        assert path.name not in pure or not modules & IMPURE, path


def test_no_protocol_imports_the_registry():
    for path in sorted((ROOT / "replica/consensus").rglob("*.py")):
        modules = {module for _, module in imports_of(path.read_text(encoding="utf-8"))}
        assert not any("registry" in module for module in modules), path


@pytest.mark.parametrize(
    "statement",
    [
        "import time",
        "import random as dice",
        "from asyncio import sleep",
        "def f():\n    import socket",
        "from threading import Lock",
        "import grpc",
        "from replica.kv import commands",
        "from replica import storage",
        "import replica.node.telemetry.metrics",
        "import importlib\nimportlib.import_module('time')",
        "__import__('time')",
    ],
)
def test_a_forbidden_import_in_consensus_is_found(statement):
    assert violations("replica.consensus", statement)


@pytest.mark.parametrize(
    "statement",
    [
        "import msgspec",
        "from collections.abc import Mapping",
        "from replica.consensus.interface import Protocol",
        "from replica.consensus import quorums",
        "from . import messages",
    ],
)
def test_an_allowed_import_in_consensus_passes(statement):
    assert not violations("replica.consensus", statement)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("package", "absent"),
    [
        ("replica", {"click", "grpc", "lmdb", "msgspec", "synod", "uvloop"}),
        ("synod", {"asyncio", "click", "grpc", "msgspec", "numpy", "replica.client", "synod.cli", "synod.metadata"}),
        ("synod.metadata.api.fluent", {"fsspec", "lmdb", "numpy", "pandas", "pyarrow", "replica.node"}),
        ("replica.consensus", {"grpc", "lmdb", "uvloop"}),
        ("replica.driver.protocol_driver", {"grpc", "lmdb", "replica.storage", "uvloop"}),
        ("replica.kv", {"grpc", "lmdb", "uvloop"}),
        ("replica.simulation", {"grpc", "lmdb", "uvloop"}),
        ("replica.verification", {"grpc", "lmdb", "replica.kv", "uvloop"}),
        ("replica.client", {"lmdb", "prometheus_client", "replica.consensus", "replica.node", "uvloop"}),
        (
            "synod.metadata",
            {"lmdb", "optuna", "prometheus_client", "replica.consensus", "replica.node", "rich", "uvloop"},
        ),
        ("replica.rpc", {"grpc", "lmdb", "msgspec", "replica.consensus", "replica.wire", "uvloop"}),
        ("replica.storage", {"grpc", "lmdb"}),
    ],
)
def test_importing_a_package_loads_nothing_it_must_not(package, absent):
    program = f"import sys, {package}; print(*sorted({absent!r} & sys.modules.keys()))"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert result.stdout.split() == []


def test_the_tools_for_data_sets_load_on_first_use():
    program = (
        "import sys, synod; print('synod.datasets' in sys.modules, synod.exploration.diff.__name__, "
        "'synod.datasets.detection' in sys.modules)"
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert result.stdout.split() == ["False", "diff", "False"]
