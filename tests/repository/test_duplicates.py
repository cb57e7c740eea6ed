"""CI leaves out a test module of the last release only if it runs the very same tests anyway."""

from pathlib import Path

import pytest

from tests.support.duplicates import find_duplicates
from tests.support.file_names import make

MODULE = "tests/unit/test_one.py"
IMPORT, TEST = b"from tests.support import helper\n", b"def test(): assert helper.LIMIT\n"
RELEASE = {
    MODULE: IMPORT + TEST,
    "tests/support/helper.py": b"from .limits import LIMIT",
    "tests/support/limits.py": b"LIMIT = 1",
    "tests/support/unrelated.py": b"",
}


def duplicates(directory, released, current):
    return find_duplicates(make(directory / "release", released), make(directory / "checkout", current))


@pytest.mark.parametrize(
    ("path", "source", "is_duplicate"),
    [
        ("tests/support/unrelated.py", b"changed = True", True),
        (MODULE, IMPORT + b"import pytest\n@pytest.mark.heavy\n" + TEST, True),
        (MODULE, IMPORT + b"import pytest\npytestmark = pytest.mark.heavy  # sweeps\n" + TEST, True),
        (MODULE, IMPORT + b"import pytest\n@pytest.mark.slow\n" + TEST, False),
        (MODULE, IMPORT + b"import pytest\npytestmark = [pytest.mark.heavy, pytest.mark.slow]\n" + TEST, False),
        (MODULE, IMPORT + b"def test(): pass", False),
        ("tests/support/limits.py", b"LIMIT = 2", False),
        ("tests/unit/conftest.py", b"collect_ignore = ['test_one.py']", False),
    ],
)
def test_only_a_change_to_what_a_module_loads_makes_it_run_again(tmp_path, path, source, is_duplicate):
    assert duplicates(tmp_path, RELEASE, RELEASE | {path: source}) == [Path(MODULE)] * is_duplicate


@pytest.mark.parametrize(
    ("current", "is_duplicate"),
    [
        (b"from replica.kv import a\nfrom synod.cli import b\npatch('synod.cli.LIMIT', a, b)", True),
        (b"from replica.kv import a\nfrom synod.console import b\npatch('synod.cli.LIMIT', a, b)", False),
    ],
)
def test_the_new_path_of_a_moved_package_is_no_change(tmp_path, current, is_duplicate):
    released = b"from replica.cli import b\nfrom replica.kv import a\npatch('replica.cli.LIMIT', a, b)"
    assert duplicates(tmp_path, {MODULE: released}, {MODULE: current}) == [Path(MODULE)] * is_duplicate


@pytest.mark.parametrize(("limit", "is_duplicate"), [(b"1", True), (b"2", False)])
def test_a_module_is_followed_when_it_or_its_helper_moves(tmp_path, limit, is_duplicate):
    test = b"\ndef test(): assert LIMIT"
    current = {
        "tests/unit/kv/test_renamed.py": b"from .limits import LIMIT" + test,
        "tests/unit/kv/limits.py": b"LIMIT = " + limit,
    }
    assert duplicates(tmp_path, {MODULE: b"LIMIT = 1" + test}, current) == [Path(MODULE)] * is_duplicate


def test_a_deleted_module_runs_again(tmp_path):
    assert duplicates(tmp_path, RELEASE, {path: RELEASE[path] for path in RELEASE.keys() - {MODULE}}) == []


def test_a_module_that_may_read_the_checkout_runs_again(tmp_path):
    files = RELEASE | {"tests/support/limits.py": b"LIMIT = open(__file__ + '.txt').read()"}
    assert duplicates(tmp_path, files, files) == []


def test_a_fixture_is_reached_by_the_name_that_it_is_given(tmp_path):
    def files(value):
        fixture = b'@pytest.fixture(name="limit")\ndef other(): return ' + value
        return {MODULE: b"def test(limit): assert limit", "tests/unit/conftest.py": fixture}

    assert duplicates(tmp_path, files(b"1"), files(b"2")) == []
