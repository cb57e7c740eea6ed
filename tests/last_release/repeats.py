"""Finds the tests of a release that this checkout has too, so that `make test` already runs them.

A test is a repeat if its definition is the same in both trees, and so is every definition that it reaches in either:
helpers, constants, imports, fixtures and hooks, except those in `ACCEPTED`. Docstrings and formatting do not count. A
test that may read a file of its tree, such as a page of the manual, is never a repeat.
"""

import ast
from collections import defaultdict
from functools import cache
from pathlib import PurePosixPath
from typing import NamedTuple

IMPLICIT = ""
"""The name of a module's statements that bind no single name, such as calls."""

ACCEPTED = {"shortcuts", "uvloop_for_the_shared_store", "private_home", "pytest_plugins"}
"""These apply to every test in their scope, and may differ. They set up the harness, and call no public API."""

DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
IMPORTS = (ast.Import, ast.ImportFrom)


class Symbol(NamedTuple):
    """A top-level name of a module, whose path is relative to the root of its tree."""

    module: PurePosixPath
    name: str


def find_repeats(release, checkout, modules):
    """Return the ids, without parameters, of the repeats in ``modules`` of the tree ``release``."""
    old, new = Tree(release), Tree(checkout)

    @cache
    def is_unchanged(symbol):
        return old.dumps(symbol) == new.dumps(symbol) and not any(map(_may_read_its_tree, old.mentions(symbol)))

    def is_repeat(test):
        return all(map(is_unchanged, old.reached_from(test) | new.reached_from(test)))

    return [
        f"{module}::{name}"
        for module in map(PurePosixPath, modules)
        for name in old.statements(module)
        if name.startswith("test_") and is_repeat(Symbol(module, name))
    ]


def _may_read_its_tree(word):
    return word in {"__file__", "rootpath"} or "tests." in word or "tests/" in word


class Tree:
    """The parsed test modules under one root."""

    def __init__(self, root):
        self._root = root
        self.statements, self.mentions = cache(self._parse), cache(self._mentions)
        self._imported, self._automatic = cache(self._find_imported), cache(self._find_automatic)

    def dumps(self, symbol):
        return [ast.dump(statement) for statement in self.statements(symbol.module).get(symbol.name, ())]

    def reached_from(self, test):
        """Return the symbols that a test may use. Any word may name a fixture, in the test's module or a conftest."""
        fixture_modules = [test.module, *(directory / "conftest.py" for directory in test.module.parents)]
        pending = [test, *(symbol for module in fixture_modules for symbol in self._automatic(module))]
        reached = set()
        while pending:
            if (symbol := pending.pop()) in reached:
                continue
            reached.add(symbol)
            pending += [Symbol(symbol.module, IMPLICIT), *self._imported(symbol)]
            for module in {symbol.module, *fixture_modules}:
                pending += [Symbol(module, name) for name in self.mentions(symbol) & self.statements(module).keys()]
        return reached

    def _find_automatic(self, module):
        """Return the symbols of a module that pytest applies to a test that does not name them."""
        symbols = [Symbol(module, name) for name in self.statements(module).keys() - ACCEPTED]
        return [symbol for symbol in symbols if any(map(self._is_automatic, [symbol, *self._imported(symbol)]))]

    def _is_automatic(self, symbol):
        if symbol.name == IMPLICIT or symbol.name.startswith(("pytestmark", "pytest_", "collect_ignore")):
            return True
        return any(isinstance(node, ast.keyword) and node.arg == "autouse" for node in self._nodes(symbol))

    def _parse(self, module):
        """Return a module's top-level statements by the name that they bind; none if it does not exist."""
        path, statements = self._root / module, defaultdict(list)
        if path.is_file():
            for statement in _without_docstrings(ast.parse(path.read_bytes())).body:
                for name, part in _bindings(statement):
                    statements[name].append(part)
        return dict(statements)

    def _nodes(self, symbol):
        statements = self.statements(symbol.module).get(symbol.name, ())
        return [node for statement in statements for node in ast.walk(statement)]

    def _mentions(self, symbol):
        """Return the names, arguments, attributes and strings in a symbol's statements."""
        fields = {ast.Name: "id", ast.arg: "arg", ast.Attribute: "attr", ast.Constant: "value"}
        words = [getattr(node, fields[type(node)]) for node in self._nodes(symbol) if type(node) in fields]
        return {word for word in words if isinstance(word, str)}

    def _find_imported(self, symbol):
        """Return what a symbol's statements import from test modules. A whole module stands for all its names."""
        imported = []
        for node in self._nodes(symbol):
            if isinstance(node, ast.Import):
                imported += [each for alias in node.names for each in self._all_of(alias.name.split("."))]
            elif isinstance(node, ast.ImportFrom):
                package = symbol.module.parts[: -node.level] if node.level else ()
                parts = [*package, *filter(None, (node.module or "").split("."))]
                for alias in node.names:
                    imported += self._all_of([*parts, alias.name])
                    imported += [each for each in self._all_of(parts) if each.name == alias.name]
        return imported

    def _all_of(self, parts):
        if parts[0] != "tests":
            return []
        modules = PurePosixPath(*parts).with_suffix(".py"), PurePosixPath(*parts, "__init__.py")
        return [Symbol(module, name) for module in modules for name in self.statements(module)]


def _without_docstrings(module):
    for node in ast.walk(module):
        if isinstance(node, (ast.Module, *DEFINITIONS)):
            node.body = [statement for statement in node.body if not _is_docstring(statement)]
    return module


def _is_docstring(statement):
    return isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)


def _bindings(statement):
    """Yield each name that a top-level statement binds, with the part of the statement that binds it."""
    if isinstance(statement, IMPORTS):
        for alias in statement.names:
            single = type(statement)(**dict(ast.iter_fields(statement)) | {"names": [alias]})
            yield (alias.asname or alias.name).partition(".")[0], single
    elif isinstance(statement, DEFINITIONS):
        yield statement.name, statement
    else:
        match statement:
            case ast.Assign(targets=[ast.Name(name)]) | ast.AnnAssign(target=ast.Name(name)):
                yield name, statement
            case _:
                yield IMPLICIT, statement
