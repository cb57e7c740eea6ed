"""The facades, and which modules know the key layout."""

import ast
import importlib
import inspect
import pkgutil
import re
from pathlib import Path

import pytest

import synod.metadata
from synod.metadata import AsyncMetadata, Load, Metadata
from synod.metadata.api.live_run import LiveRun
from synod.metadata.model import Object


@pytest.mark.parametrize("facade", [AsyncMetadata, Metadata, Load])
def test_every_method_of_a_facade_has_its_own_name_and_a_docstring(facade):
    for name, method in inspect.getmembers(facade, inspect.isfunction):
        if not name.startswith("_"):
            assert method.__qualname__ == f"{facade.__name__}.{name}"
            assert method.__doc__
            assert next(iter(inspect.signature(method).parameters)) == "self"


def test_delegated_coroutines_are_coroutine_functions():
    assert inspect.iscoroutinefunction(AsyncMetadata.find)
    assert not inspect.iscoroutinefunction(AsyncMetadata.execution)


def test_only_errors_and_the_stored_objects_inherit_from_project_classes():
    assert issubclass(LiveRun, synod.SyncRun)  # the manual gives this as the type of what `start_run` returns
    for found in pkgutil.walk_packages(synod.metadata.__path__, "synod.metadata."):
        if ".examples." not in found.name:
            for _, cls in inspect.getmembers(importlib.import_module(found.name), inspect.isclass):
                if cls.__module__ == found.name and not issubclass(cls, Exception | Object) and cls is not LiveRun:
                    assert not any(base.__module__.startswith(("synod.", "replica.")) for base in cls.__mro__[1:]), cls


PACKAGE = Path(synod.metadata.__file__).parent
SOURCES = [
    path
    for directory in (PACKAGE, PACKAGE.parent / "console", PACKAGE.parent / "cli" / "md")
    for path in sorted(directory.rglob("*.py"))
    if PACKAGE / "storage" not in path.parents
]
BUILT_KEY = re.compile(r"(?:[\w.]+\.)?_?keys\.(?!values\(|items\(|keys\()\w+(?:\(.*\))?")
READ_KEY = re.compile(r"(?:.*\])?[\w.]*\.key|(?:\w+_)?key")
KEY_CODECS = {"hexadecimal", "encode_text", "encode_value"}
SPLITTERS = {"split", "rsplit", "partition", "rpartition", "index", "find", "removeprefix", "removesuffix", "decode"}


def key_handling(source):
    """Yield the expressions that build a key or take one apart, as far as their syntax shows it."""
    for function in ast.walk(ast.parse(source)):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        nodes = list(ast.walk(function))
        assigned = {
            ast.unparse(node.targets[0])
            for node in nodes
            if isinstance(node, ast.Assign) and BUILT_KEY.fullmatch(ast.unparse(node.value))
        }

        def is_built(node, assigned=assigned):
            return (text := ast.unparse(node)) in assigned or BUILT_KEY.fullmatch(text)

        def is_key(node):
            return is_built(node) or READ_KEY.fullmatch(ast.unparse(node))

        for node in nodes:
            match node:
                case ast.Subscript(key, ast.Slice(lower, upper)):  # a text's key may be cut to a limit
                    found = is_key(key) and (lower or not re.fullmatch(r"80|\w+_MAX", ast.unparse(upper or key)))
                case ast.BinOp(left, ast.Add(), ast.Constant(bytes())):
                    found = is_key(left)
                case ast.BinOp(left, ast.Add(), _):
                    found = is_built(left)
                case ast.BinOp(ast.Constant(bytes(template)), ast.Mod(), _):
                    found = template != b"%d"  # a value
                case ast.Call(ast.Name("len"), [argument]):
                    found = isinstance(argument, ast.Attribute | ast.Call) and is_built(argument)
                case ast.Call(ast.Attribute(key, method), arguments) if method in SPLITTERS:
                    found = is_key(key) and any(ast.unparse(each).startswith("b'") for each in arguments)
                case ast.Name(name) | ast.Attribute(_, name):
                    found = name in KEY_CODECS
                case _:
                    found = False
            if found:
                yield ast.unparse(node)


@pytest.mark.parametrize(
    "statement",
    [
        "int(item.key[-32:-16], 16)",
        "page[0].key[:16]",
        "key.partition(b'/=')",
        "item.key + b'0'",
        "self._keys.condemnations + group",
        "prefix = db.keys.rank_claims(1, 2); prefix + name",
        "len(keys.edges_of(0))",
        "b'%016x' % number",
        "hexadecimal(number)",
    ],
)
def test_the_search_for_key_handling_finds(statement):
    assert list(key_handling(f"def function(): {statement}"))


@pytest.mark.heavy
def test_only_storage_builds_keys_or_takes_them_apart():
    texts = {path: path.read_text() for path in SOURCES}
    suspects = {path: text for path, text in texts.items() if re.search(r"keys\.|KeyValue|storage\.", text)}
    assert not [(path.name, found) for path, text in suspects.items() for found in key_handling(text)]


def test_one_module_knows_chunks_and_one_appends_points():
    def modules_with(pattern):
        return {path.relative_to(PACKAGE.parent).as_posix() for path in SOURCES if re.search(pattern, path.read_text())}

    assert modules_with(r"keys\.metric\(|WINDOW_STEPS") == {"metadata/legacy/chunks.py"}
    assert modules_with(r"RowWriter\(|chunks\.prepare\(|_distinct\.write_distinct") == {"metadata/metrics/appender.py"}


def test_mlflows_api_writes_only_through_the_layers_below():
    direct_write = re.compile(r"txn\.(?:put|delete)\(|writer\.(?:create|write)\(|write_(?:run|state|stages|purge)\(")
    assert not [path.name for path in PACKAGE.glob("mlflow/api/**/*.py") if direct_write.search(path.read_text())]
