"""`make check` keeps the tests where the source is, and their helpers out of test modules."""

import runpy
from pathlib import Path

import pytest

from tests.support.file_names import make

CHECKS = runpy.run_path(str(Path(__file__).parents[2] / "scripts/check_tests.py"))


@pytest.mark.parametrize(
    ("directory", "findings"),
    [("unit/kv", 0), ("unit/replica", 0), ("faults", 0), ("unit", 1), ("unit/kv/other", 1), ("integration/other", 1)],
)
def test_a_module_lies_in_the_directory_of_a_package(tmp_path, directory, findings):
    files = dict.fromkeys(["replica/__init__.py", "replica/kv/__init__.py", f"tests/{directory}/test_a.py"], b"")
    assert len(list(CHECKS["misplaced_modules"](make(tmp_path / "project", files)))) == findings


@pytest.mark.parametrize(
    ("source", "findings"),
    [
        (b"from .support import latest_run", 0),
        (b"from .test_b import helper", 1),
        (b"from tests.unit import (\n    test_b,\n)", 1),
        (b"def test():\n    import tests.test_b", 1),
    ],
)
def test_no_test_module_is_imported(tmp_path, source, findings):
    assert len(list(CHECKS["imports_of_tests"](make(tmp_path / "project", {"tests/test_a.py": source})))) == findings
