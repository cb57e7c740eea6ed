"""Print pytest's options that leave out those test modules of the last release which this checkout has unchanged.

`.ci/run` runs the current tests and the release's on the same code, so such a module would run twice. It is a duplicate
if it, its conftest files and all that they import from ``tests`` differ at most in comments, the marker ``heavy``, the
paths of moved packages, and the order of adjacent imports. A module that may read the checkout's other files, such as
the manual or a stored sample, is never a duplicate.
"""

import ast
import re
import tempfile
from functools import cache
from itertools import groupby
from pathlib import Path

from tests.support.releases import PREVIOUS, extract_commit, with_current_paths

ROOT = Path(__file__).resolve().parents[2]

HARNESS = {
    # These select and run tests, and expect nothing of the code.
    Path("tests/conftest.py"),
    Path("tests/support/peers.py"),
    Path("tests/support/worker_tuning.py"),
    # These serve the tests marked `counts` or `docker`, which are not among the release's that CI runs.
    Path("tests/counts/__init__.py"),
    Path("tests/support/containers.py"),
}
"""The files that are not compared."""

_READS_CHECKOUT = re.compile(r"""__file__|rootpath|PROJECT|["'](?:docs/|examples/|tests[./])""")


class _HeavyMarkRemover(ast.NodeTransformer):
    """Undoes the marking of modules and functions. Any other difference, a marked parameter too, counts as a change."""

    def visit_Attribute(self, node):
        return None if node.attr == "heavy" and ast.unparse(node) == "pytest.mark.heavy" else node

    def visit_Import(self, node):
        return None if ast.unparse(node) == "import pytest" else node

    def visit_Assign(self, node):
        if ast.unparse(node.targets[0]) != "pytestmark":
            return node
        node.value = self.visit(node.value if isinstance(node.value, ast.List) else ast.List([node.value], ast.Load()))
        return node if node.value.elts else None


def _sort_imports(statements):
    for are_imports, adjacent in groupby(statements, lambda each: isinstance(each, ast.Import | ast.ImportFrom)):
        yield from sorted(adjacent, key=ast.dump if are_imports else lambda each: each.lineno)


def _normalize(source):
    tree = _HeavyMarkRemover().visit(ast.parse(with_current_paths(source)))
    for node in ast.walk(tree):
        if isinstance(getattr(node, "body", None), list):
            node.body = list(_sort_imports(node.body))
    return ast.dump(tree)


def _is_same_code(released, current):
    return released == current or _normalize(released) == _normalize(current)


def _loaded_with(path, source):
    """Return the files, existing or not, that are loaded with a module. Programs within its strings count too."""
    modules = re.findall(r"\btests(?:\.\w+)+", source)
    for dots, name, members in re.findall(r"\bfrom (\.*)([\w.]*) import (\([^)]*\)|.*)", source):
        package = ".".join([*path.parts[: -len(dots)], name]).rstrip(".") if dots else name
        if package.partition(".")[0] == "tests":
            modules += [package, *(f"{package}.{member}" for member in re.findall(r"\w+", members))]
    files = {Path(module.replace(".", "/") + suffix) for module in modules for suffix in (".py", "/__init__.py")}
    return files | {parent / name for parent in path.parents[:-1] for name in ("__init__.py", "conftest.py")}


def find_duplicates(release, checkout):
    """Return the test modules of the tree ``release`` that ``checkout`` repeats, as relative paths."""
    released, current = (
        {path.relative_to(root): path.read_text("utf-8") for path in root.glob("tests/**/*.py")}
        for root in (release, checkout)
    )
    compared = (released.keys() | current.keys()) - HARNESS

    @cache
    def dependencies_if_unchanged(path):
        if path not in released or path not in current or _READS_CHECKOUT.search(released[path]):
            return None
        return _loaded_with(path, released[path]) & compared if _is_same_code(released[path], current[path]) else None

    def is_duplicate(module):
        seen, pending = {module}, [module]
        while pending:
            dependencies = dependencies_if_unchanged(pending.pop())
            if dependencies is None:
                return False
            pending += dependencies - seen
            seen |= dependencies
        return True

    return sorted(path for path in released if path.match("test_*.py") and is_duplicate(path))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        extract_commit(Path(directory), PREVIOUS, "tests")
        print(*(f"--ignore={path}" for path in find_duplicates(Path(directory), ROOT)))  # noqa: T201
