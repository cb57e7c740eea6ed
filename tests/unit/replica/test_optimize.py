"""Tests that behaviour does not depend on ``PYTHONOPTIMIZE``, which strips assertions and docstrings."""

import ast
import os
import py_compile
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.imports import statements_of

ROOT = Path(__file__).resolve().parents[3]

PURE_CALLS = {
    *("abs", "all", "any", "dict", "isinstance", "len", "list", "map", "max", "min", "range", "set", "sorted", "sum"),
    *("get", "isidentifier", "items", "keys", "values"),
    *("_tokens", "_weight", "at", "coordinates", "find", "has_executed", "next_step", "phase2"),
}
"""The functions and methods that an assertion may call, because they change nothing."""

OPTIMIZED_TESTS = (
    "tests/unit/kv/test_leases.py::test_a_revoked_lease_takes_its_keys_with_it_at_one_revision",
    "tests/unit/kv/test_leases.py::test_a_lease_gets_the_id_that_was_asked_for_or_the_next_that_is_free",
    "tests/unit/consensus/composition/test_sealing.py",
    "tests/unit/consensus/chain/test_chain.py",
    "tests/unit/consensus/test_building_blocks.py::test_terms_never_decrease_and_the_floor_stays",
    "tests/unit/replica/test_optimize.py::test_commands_have_help",
    "tests/unit/replica/test_optimize.py::test_the_assertions_of_a_protocol_file_run",
)

# pytest rewrites the assertions of test modules into plain statements. Their helpers need the import hook.
PYTEST = """
import sys, pytest
from replica.unoptimized import UnoptimizedFinder
sys.meta_path.insert(0, UnoptimizedFinder("tests"))
sys.exit(pytest.main(["-W", "ignore:assertions not in test modules", *sys.argv[1:]]))
"""

CANARIES = """
import sys
from tests.support.nodes import eventually

def test_canary():
    assert sys.flags.optimize != 2

async def test_canary_in_a_helper():
    await eventually(iter([False, True]).__next__, "canary", timeout_s=-1)
"""


def run_optimized(*arguments, cwd=ROOT):
    environment = {**os.environ, "PYTHONOPTIMIZE": "2", "PYTEST_ADDOPTS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(
        [sys.executable, *arguments], cwd=cwd, env=environment, capture_output=True, text=True, check=False
    )


def side_effects(source):
    """Yield the line of each assertion whose condition may change something."""
    for statement in statements_of(ast.parse(source)):
        for node in ast.walk(statement.test) if isinstance(statement, ast.Assert) else ():
            match node:
                case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)) if name in PURE_CALLS:
                    pass
                case ast.Call() | ast.NamedExpr() | ast.Await() | ast.Yield() | ast.YieldFrom():
                    yield statement.lineno


@pytest.mark.heavy
def test_no_assertion_has_a_side_effect():
    suspects = [
        f"{path.relative_to(ROOT)}:{line}"
        for package in ("synod", "replica", "bench", "deploy")
        for path in (ROOT / package).rglob("*.py")
        if "assert " in (source := path.read_text(encoding="utf-8"))
        for line in side_effects(source)
    ]
    assert not suspects, "move the call out of the assertion, or add it to PURE_CALLS if it changes nothing"


@pytest.mark.parametrize("condition", ["not leases.pop(1).keys", "any(p.fire() for p in parts)", "(x := 1)", "await x"])
def test_a_side_effect_is_found(condition):
    assert list(side_effects(f"assert len(x)\nassert {condition}")) == [2]


def test_commands_have_help():
    from deploy.commands.security import token
    from synod.cli import main

    assert main.help
    assert token.help


def test_the_assertions_of_a_protocol_file_run(tmp_path):
    from replica.consensus.registry import find_protocol

    (tmp_path / "mine.py").write_text("assert False, 'my invariant'")
    with pytest.raises(AssertionError, match="my invariant"):
        find_protocol(f"{tmp_path}/mine.py:PROTOCOL")


@pytest.mark.heavy
def test_part_of_the_suite_passes_when_optimized_and_false_assertions_still_fail(tmp_path):
    canaries = tmp_path / "test_canaries.py"
    canaries.write_text(CANARIES)
    plugins = ["-p", "asyncio", "-p", "timeout", "-p", "no:cacheprovider"]
    options = ["-c", "pyproject.toml", f"--basetemp={tmp_path / 'inner'}", "-q", "-m", "not slow"]
    result = run_optimized("-c", PYTEST, *plugins, *options, *OPTIMIZED_TESTS, canaries)
    output = result.stdout + result.stderr
    assert sorted(re.findall(r"^FAILED \S*::(\w+)", output, re.MULTILINE)) == [
        "test_canary",
        "test_canary_in_a_helper",
    ], output
    assert "AssertionError: not within -1 s: canary" in output
    assert re.search(r"^2 failed, \d\d+ passed(, \d+ deselected)? in ", output, re.MULTILINE), output


def test_stripped_bytecode_is_ignored_and_other_packages_stay_optimized(tmp_path):
    for package in ("ours", "theirs"):
        (tmp_path / package).mkdir()
        (tmp_path / package / "module.py").write_text("debug = __debug__")
        py_compile.compile(tmp_path / package / "module.py", optimize=2)
    program = (
        "import sys, replica; sys.meta_path.insert(0, replica.unoptimized.UnoptimizedFinder('ours'));"
        "import ours.module, theirs.module; print(ours.module.debug, theirs.module.debug)"
    )
    assert run_optimized("-c", program, cwd=tmp_path).stdout == "True False\n"


@pytest.mark.heavy
@pytest.mark.parametrize("module", ["bench.output", "deploy.cluster", "synod.cli"])
def test_the_hook_is_in_place_whichever_package_is_imported_first(module):
    assert run_optimized("-c", f"import {module}; print(bool({module}.__doc__))").stdout == "True\n"
