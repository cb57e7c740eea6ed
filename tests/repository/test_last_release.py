"""The runner of the last release's tests: what it imports, what it redirects, and what it leaves out."""

import subprocess
from pathlib import Path

import msgspec
import pytest

import replica
from tests.last_release.__main__ import CHANGES, build_tree, run_pytest
from tests.last_release.changes import Changes, LeftOut, read_changes, redirect_errors

MOVED = {
    "replica.kv.old": "replica.kv.features",
    "replica.kv.old:OLD_LEVEL": "replica.kv.features:SUPPORTED_LEVEL",
    "replica.kv.split": "",
    "replica.kv.split:LEVEL": "replica.kv.features:SUPPORTED_LEVEL",
    "replica.kv.split:Gone": "",
    "replica.aliases:AliasFinder.old": "parts.new",
}

REDIRECTED_TESTS = """
import subprocess, sys, types
from pathlib import Path
from unittest import mock
import pytest
from replica.aliases import AliasFinder
from replica.kv import features, old
from replica.kv.split import LEVEL, Gone

def test_a_module_and_its_names_are_the_new_ones():
    assert (old, old.OLD_LEVEL, LEVEL) == (features, features.SUPPORTED_LEVEL, features.SUPPORTED_LEVEL)

def test_a_patch_reaches_the_new_home(monkeypatch):
    with mock.patch("replica.kv.split.LEVEL", 98):
        assert features.SUPPORTED_LEVEL == 98
    assert features.SUPPORTED_LEVEL == LEVEL
    monkeypatch.setattr("replica.kv.split.LEVEL", 99)
    assert features.SUPPORTED_LEVEL == 99

def test_an_attribute_is_forwarded():
    finder = AliasFinder()
    finder.parts = types.SimpleNamespace()
    finder.old = 5
    assert (finder.old, finder.parts.new) == (5, 5)

def test_a_removed_name_fails_where_it_is_used():
    with pytest.raises(NotImplementedError, match="split:Gone was removed"):
        Gone()

def test_a_subprocess_has_the_redirects_and_the_new_code():
    program = "import replica.kv.old as old; print(old.__file__, end='')"
    for path in (subprocess.check_output([sys.executable, "-c", program], text=True, cwd="/"), old.__file__):
        assert Path(path).resolve() == Path(%r, "kv/features.py")

@pytest.mark.parametrize("number", [1, 2])
def test_corrected(number):
    assert number == 1
"""


def tree_with(directory, left_out):
    try:
        build_tree(directory, Changes(MOVED, [LeftOut(left_out, corrected_result="it was wrong")]))
    except subprocess.CalledProcessError:
        pytest.skip("the last release is not in this checkout's history")
    (directory / "tests/test_old.py").write_text(REDIRECTED_TESTS % str(Path(replica.__file__).resolve().parent))
    return directory


def test_the_entries_of_the_last_release_are_valid():
    assert redirect_errors(read_changes(CHANGES).moved) == []


@pytest.mark.heavy
def test_old_names_lead_to_the_new_code(tmp_path, capfd):
    assert run_pytest(tree_with(tmp_path, ["tests/test_old.py::test_corrected[2]"]), ["tests/test_old.py"]) == 0
    assert "6 passed, 1 deselected" in capfd.readouterr().out


@pytest.mark.heavy
def test_an_entry_that_matches_no_test_fails(tmp_path, capfd):
    stale = ["tests/test_old.py::test_correct", "tests/test_none.py::test_corrected"]
    tree = tree_with(tmp_path, [*stale, "tests/test_old.py::test_corrected"])
    assert run_pytest(tree, ["tests/test_old.py", "-n", "1"]) != 0
    output = capfd.readouterr().out
    assert all(f"{entry} is left out, but the release has no such test" in output for entry in stale)
    assert "5 passed, 2 errors" in output


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("synod:start_run", "synod:runs", "is public"),
        ("replica.metadata:Metadata.find", "backend.find", "is public"),
        ("replica.kv.long_keys", "replica.kv.features", "still imports"),
        ("replica.kv.old", "replica.kv.missing", "does not exist"),
        ("replica.kv.long_keys:Old", "replica.kv.features:Missing", "does not exist"),
        ("replica.kv.long_keys:Old", "replica.kv.features", "a name to MODULE:NAME"),
        ("replica.kv.old:Old", "", "needs an entry too"),
    ],
)
def test_a_wrong_redirect_is_refused(old, new, error):
    (found,) = redirect_errors({old: new})
    assert error in found


def test_a_redirect_cannot_replace_a_name_of_the_new_module():
    (found,) = redirect_errors(MOVED | {"replica.kv.old:LEVEL_2": "replica.kv.features:SUPPORTED_LEVEL"})
    assert "would hide" in found


@pytest.mark.parametrize(
    ("entry", "error"),
    [
        ('tests = ["a.py::test"]', "give one reason"),
        ('tests = ["a.py::test"]\nslow = "yes"', "unknown field"),
        ('tests = ["a.py"]\nprivate_name = "Old"', "name single tests"),
    ],
)
def test_only_single_tests_with_a_reason_are_left_out(tmp_path, entry, error):
    (tmp_path / "changes.toml").write_text(f"[[left_out]]\n{entry}")
    with pytest.raises(msgspec.ValidationError, match=error):
        read_changes(tmp_path / "changes.toml")
