"""Print pytest's options that leave out those test modules of the last release which this checkout has unchanged.

`.ci/run` runs the current tests and the release's on the same code, so such a module would run twice. It is a duplicate
if some current module runs the same statements: its own, and those that it reaches by name in its conftest files and in
what they all import from ``tests``. So it does not matter where a module or a helper lives. Nor do comments, the marker
``heavy``, or the paths of moved packages. A module that may read the checkout's other files, such as the manual or a
stored sample, is never a duplicate.
"""

import ast
import re
import tempfile
from functools import cache
from pathlib import Path
from typing import NamedTuple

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


def _without_heavy(marks):
    return [each for each in marks if ast.unparse(each) != "pytest.mark.heavy"]


class _HeavyMarkRemover(ast.NodeTransformer):
    """Undoes the marking of modules and functions. Any other difference, a marked parameter too, counts as a change."""

    def visit_FunctionDef(self, node):
        node.decorator_list = _without_heavy(node.decorator_list)
        return node

    def visit_AsyncFunctionDef(self, node):
        return self.visit_FunctionDef(node)

    def visit_Assign(self, node):
        if ast.unparse(node.targets[0]) != "pytestmark":
            return node
        marks = node.value.elts if isinstance(node.value, ast.List) else [node.value]
        node.value = ast.List(_without_heavy(marks), ast.Load())
        return node if node.value.elts else None


class _Statement(NamedTuple):
    text: str
    defines: frozenset
    """The names through which it is reached; none if it acts merely by being loaded."""
    words: frozenset


def _defined_names(node, text):
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        names = {node.name, *re.findall(r"fixture\([^)]*name='(\w+)'", text)}
    elif isinstance(node, ast.Assign):
        names = {each.id for target in node.targets for each in ast.walk(target) if isinstance(each, ast.Name)}
    else:
        names = set()
    is_implicit = "autouse=True" in text or any(name.startswith(("pytest_", "collect_ignore")) for name in names)
    return frozenset() if is_implicit else frozenset(names)


@cache
def _statements(source):
    """Return a file's top-level statements. An import counts for each name, unless that only comes from ``tests``."""
    tree, found = ast.parse(with_current_paths(source)), []
    for node in _HeavyMarkRemover().visit(tree).body:
        if isinstance(node, ast.Import | ast.ImportFrom):
            origin = "." * getattr(node, "level", 0) + (getattr(node, "module", "") or "")
            is_helper = origin.partition(".")[0] in {"", "tests"} and isinstance(node, ast.ImportFrom)
            for each in node.names:
                if each.asname or not is_helper:
                    name = each.asname or each.name.partition(".")[0]
                    text = f"import {'' if is_helper else origin} {each.name} as {name}"
                    found.append(_Statement(text, frozenset({name}), frozenset({each.name} if is_helper else ())))
        elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
            text = ast.unparse(node)
            found.append(_Statement(text, _defined_names(node, text), frozenset(re.findall(r"\w+", text))))
    return found


@cache
def _loaded_with(path, source):
    """Return the files, existing or not, that are loaded with a module. Programs within its strings count too."""
    modules = re.findall(r"\btests(?:\.\w+)+", source)
    for dots, name, members in re.findall(r"\bfrom (\.*)([\w.]*) import (\([^)]*\)|.*)", source):
        package = ".".join([*path.parts[: -len(dots)], name]).rstrip(".") if dots else name
        if package.partition(".")[0] == "tests":
            modules += [package, *(f"{package}.{member}" for member in re.findall(r"\w+", members))]
    files = {Path(module.replace(".", "/") + suffix) for module in modules for suffix in (".py", "/__init__.py")}
    return files | {parent / name for parent in path.parents[:-1] for name in ("__init__.py", "conftest.py")}


def _sources(root):
    paths = {path.relative_to(root) for path in root.glob("tests/**/*.py")} - HARNESS
    return {path: (root / path).read_text("utf-8") for path in paths}


def _test_names(source):
    return frozenset(re.findall(r"^\s*(?:async )?def (test\w*)", source, re.MULTILINE))


def _reached(module, sources):
    """Return the statements that a module's tests may run. Any word counts as a use of all that has this name."""
    files, unread = {module}, [module]
    while unread:
        path = unread.pop()
        loaded = (_loaded_with(path, sources[path]) & sources.keys()) - files
        files |= loaded
        unread += loaded
    by_name, pending = {}, []
    for path in files:
        for each in _statements(sources[path]):
            is_collected = any(name.lower().startswith(("test", "pytestmark")) for name in each.defines)
            if path == module if is_collected else not each.defines:
                pending.append(each)
            for name in each.defines - {"pytestmark"}:
                by_name.setdefault(name, []).append(each)
    reached = set()
    while pending:
        each = pending.pop()
        reached.add(each.text)
        for name in each.words & by_name.keys():
            pending += by_name.pop(name)
    return reached


def find_duplicates(release, checkout):
    """Return the test modules of the tree ``release`` that ``checkout`` repeats, as relative paths."""
    released, current = _sources(release), _sources(checkout)
    successors = {_test_names(source): path for path, source in current.items() if path.match("test_*.py")}

    def is_duplicate(module):
        successor = successors.get(_test_names(released[module]))
        if successor is None:
            return False
        before = _reached(module, released)
        return before == _reached(successor, current) and not any(map(_READS_CHECKOUT.search, before))

    return sorted(path for path in released if path.match("test_*.py") and is_duplicate(path))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        extract_commit(Path(directory), PREVIOUS, "tests")
        print(*(f"--ignore={path}" for path in find_duplicates(Path(directory), ROOT)))  # noqa: T201
