"""Every tutorial and every operator's guide shows output, which a test of every change compares with real output."""

import ast
import functools
import re

import pytest

from tests.support.docs import DOCS, examples, is_shown, split_session

NAVIGATION = (DOCS.parent / "mkdocs.yml").read_text()
PAGES = re.findall(r"\S+\.md", NAVIGATION.partition("- Tutorials:")[2].partition("- Program:")[0])
COMPARES = re.compile(r"""(?:mark\.manual|examples)\(["']([^"']+)""")
"""A test compares a page's output if its marker gives the page to a `Reader`, or if it reads the page's examples."""

STATUS = """\
cluster 7d37d01312c34b8f8064117cb381bd67, protocol multipaxos, version 0.7.0, feature level 6
REPLICA  ENDPOINT        ROLE      LEADER  EPOCH  APPLIED  DECIDED  REVISION  SYNC    READY  PROBLEM
1        127.0.0.1:7001  follower  2       1      43       43       40        inline  yes
"""


def pages_compared_by(source):
    """Return the pages that a module's tests compare, without the tests that only the nightly run has."""
    statements = ast.parse(source).body
    module_marks = "".join(text for text in map(ast.unparse, statements) if text.startswith("pytestmark"))
    tests = [ast.unparse(each) for each in statements if getattr(each, "name", "").startswith("test_")]
    nightly = re.compile(r"mark\.(slow|docker|emulator|skip)\b")
    return {page for test in tests if not nightly.search(module_marks + test) for page in COMPARES.findall(test)}


@functools.cache
def compared_pages():
    sources = (path.read_text() for path in (DOCS.parent / "tests").rglob("test_*.py"))
    return {page for source in sources if COMPARES.search(source) for page in pages_compared_by(source)}


def test_the_pages_are_the_tutorials_and_the_guides_for_operators():
    assert {"tutorials/operator.md", "how-to/cluster.md", "how-to/large-requests.md"} <= set(PAGES)


@pytest.mark.parametrize("page", PAGES)
def test_a_page_shows_output_that_a_test_compares(page):
    assert any(example.output for example in examples(page)), "add a console block: see tests/README.md"
    assert page in compared_pages(), "compare its output in a test that is neither slow nor needs Docker"


def test_a_nightly_test_does_not_count():
    test = '@pytest.mark.manual("a.md")\nasync def test_a(reader): ...'
    assert pages_compared_by(test) == {"a.md"}
    assert pages_compared_by(f"@pytest.mark.slow\n{test}") == set()
    assert pages_compared_by(f"pytestmark = [pytest.mark.docker]\n{test}") == set()


def test_a_session_is_split_into_commands_and_their_output():
    assert split_session("$ a \\\n  b\n$ c\none\ntwo\n") == [("a \\\n  b", ""), ("c", "one\ntwo\n")]


@pytest.mark.parametrize(
    ("shown", "printed"),
    [("7d37", "0a1b"), ("7001", "23914"), ("follower  2", "leader  1"), ("43       43", "7  8"), ("inline", "thread")],
)
def test_what_varies_is_tolerated(shown, printed):
    assert is_shown(STATUS.replace(shown, printed), STATUS)


@pytest.mark.parametrize(
    ("shown", "printed"),
    [
        ("multipaxos", "raft"),
        ("READY", "SERVING"),
        ("follower", "candidate"),
        ("40", "41"),
        ("yes", "no"),
        ("yes", "yes  warning: a slow disk"),
        ("yes\n", "yes\na further line\n"),
    ],
)
def test_other_differences_are_noticed(shown, printed):
    assert not is_shown(STATUS.replace(shown, printed), STATUS)


def test_an_ellipsis_stands_for_whole_lines():
    assert is_shown("one\ntwo\nthree\n", "one\n...\n")
    assert not is_shown("one\ntwo\nthree\n", "...\ntwo\n")
