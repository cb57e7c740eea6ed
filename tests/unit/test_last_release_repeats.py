"""A release's test counts as a repeat only if nothing that it runs has changed."""

import pytest

from tests.last_release.repeats import find_repeats

MODULE = "tests/area/test_one.py"
RELEASE = {
    MODULE: '''
"""A module."""
import pytest
import tests.support.dotted
from synod import connect, runs
from tests.support import whole
from tests.support.helpers import helper as renamed
from .sibling import neighbour

LIMIT = 1
TABLE = {}
TABLE["key"] = "first"

def unused(): return "unused"

@pytest.mark.usefixtures("named")
@pytest.mark.parametrize("number", [10])
def test_it(store, outer, number):
    """A test."""
    from tests.support.late import late
    assert connect(renamed(), whole.part(), neighbour(), late(), tests.support.dotted.deep()) == LIMIT
''',
    "tests/area/conftest.py": """
from tests.support.fixtures import imported, shortcuts
def store(inner): return "store"
def inner(): return "inner"
def named(): return "by name"
def other(): return "other fixture"
@pytest.fixture(autouse=True)
def automatic(): return "automatic fixture"
""",
    "tests/conftest.py": "@pytest.fixture(autouse=True)\ndef everywhere(): return 'at the root'\ndef outer(): pass",
    "tests/support/fixtures.py": """
@pytest.fixture(autouse=True)
def imported(): return 'from elsewhere'
@pytest.fixture(autouse=True)
def shortcuts(): return 'accepted'
""",
    "tests/area/sibling.py": "def neighbour(): return 'next door'",
    "tests/support/helpers.py": "def helper(): return step()\ndef step(): return helper, 'a step'\nSPARE = 'spare'",
    "tests/support/whole.py": "def part(): return 'a part'",
    "tests/support/late.py": "def late(): return 'too late'",
    "tests/support/dotted.py": "def deep(): return 'deep down'",
}


def write_tree(root, old, new):
    assert any(old in text for text in RELEASE.values())
    for path, text in RELEASE.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text.replace(old, new))
    return root


def repeats_after(directory, old, new):
    release, checkout = write_tree(directory / "release", "", ""), write_tree(directory / "checkout", old, new)
    return find_repeats(release, checkout, [MODULE])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("A test.", "Reworded."),
        ("A module.", "Reworded."),
        ("LIMIT = 1", "LIMIT = (1)  # a comment"),
        ("LIMIT = 1", "LIMIT = 1\ndef test_new(): pass"),
        ("connect, runs", "connect"),
        ('"unused"', "0"),
        ("'spare'", "0"),
        ('"other fixture"', "0"),
        ("'accepted'", "0"),
    ],
)
def test_a_change_that_a_test_does_not_reach_leaves_it_a_repeat(tmp_path, old, new):
    assert repeats_after(tmp_path, old, new) == [f"{MODULE}::test_it"]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("test_it", "test_renamed"),
        ("== LIMIT", ">= LIMIT"),
        ("[10]", "[11]"),
        ("LIMIT = 1", "LIMIT = 2"),
        ("LIMIT = 1", "LIMIT = 1\nLIMIT = 2"),
        ("LIMIT = 1", "LIMIT = 1\npytestmark = pytest.mark.slow"),
        ("LIMIT = 1", "LIMIT = 1\npytest.importorskip('torch')"),
        ("LIMIT = 1", "LIMIT = 1\n@pytest.fixture(autouse=True)\ndef added(): pass"),
        ("LIMIT = 1", "LIMIT = 1\ndef outer(): return 'it hides the other'"),
        ("def other()", "collect_ignore = ['test_one.py']\ndef other()"),
        ("def other()", "def pytest_collection_modifyitems()"),
        ("'from elsewhere'", "0"),
        ("'at the root'", "0"),
        ('"first"', "0"),
        ("from synod import", "from replica import"),
        *((text, "0") for text in ('"store"', '"inner"', '"by name"', '"automatic fixture"')),
        *((text, "0") for text in ("'next door'", "'a step'", "'a part'", "'too late'", "'deep down'")),
    ],
)
def test_a_change_that_a_test_reaches_makes_it_run(tmp_path, old, new):
    assert repeats_after(tmp_path, old, new) == []


@pytest.mark.parametrize("source", ["__file__", "config.rootpath", "'-m tests.support.child'", "'tests/sample.json'"])
def test_a_test_that_may_read_its_tree_runs(tmp_path, source):
    tree = write_tree(tmp_path, "'a step'", source)
    assert find_repeats(tree, tree, [MODULE]) == []


def test_a_test_whose_module_is_gone_runs(tmp_path):
    assert find_repeats(write_tree(tmp_path / "release", "", ""), tmp_path / "empty", [MODULE]) == []
