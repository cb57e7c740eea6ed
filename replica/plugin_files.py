"""Imports a plug-in that is given as a file, together with its *neighbours*: the modules in the same directory.

The directory is never added to ``sys.path``. Only the import statements of the plug-in and of its neighbours see it,
and only for a name that no other module has. So a stray ``queue.py`` hides nothing, and two plug-ins in different
directories each get their own ``helper.py``. A file is one module, whether it is named as a plug-in or imported.
"""

from __future__ import annotations

import ast
import builtins
import sys
from collections.abc import Iterator, Sequence
from functools import lru_cache
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec, spec_from_file_location
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Final

MODULE_PREFIX: Final = "synod_protocol_"
"""The name of such a module is this, followed by its path in hexadecimal."""


def import_file(path: str | Path) -> ModuleType:
    """Return the module of a Python file. Raises `OSError` if it is unreadable, or whatever its code raises."""
    return import_module(_module_name(_absolute(path)))


def builtins_beside(path: str | Path) -> dict[str, Any]:
    """Return the ``__builtins__`` with which code can import the neighbours of ``path``."""
    directory = _absolute(path).parent

    def import_with_neighbours(
        name: str,
        globals: Any = None,  # noqa: A002 - the parameters of `__import__`
        locals: Any = None,  # noqa: A002
        fromlist: Sequence[str] = (),
        level: int = 0,
    ) -> ModuleType:
        top, dot, rest = name.partition(".")
        neighbour = None if level else _find_neighbour(directory, top)
        if neighbour is not None:
            name = _module_name(neighbour) + dot + rest
        return builtins.__import__(name, globals, locals, fromlist, level)

    return vars(builtins) | {"__import__": import_with_neighbours}


def neighbours_of(path: str | Path) -> list[Path]:
    """Return the files and package directories beside ``path`` that it imports, directly or through each other."""
    plugin = _absolute(path)
    found, pending = {plugin}, [plugin]
    while pending:
        for name in imported_names(pending.pop()):
            neighbour = _find_neighbour(plugin.parent, name)
            if neighbour is not None and neighbour not in found:
                found.add(neighbour)
                pending.append(neighbour)
    return sorted(found - {plugin})


def python_files(path: Path) -> list[Path]:
    """Return the Python files under a directory, or else the file itself."""
    if not path.is_dir():
        return [path]
    return sorted(file for file in path.rglob("*.py") if file.is_file())  # an editor's lock file is a dangling link


def imported_names(path: Path) -> Iterator[str]:
    """Yield the top-level name of each absolute import statement in a file or a package, without running it."""
    for file in python_files(path):
        yield from _parse_imports(file.read_bytes())


@lru_cache(maxsize=256)
def _parse_imports(source: bytes) -> tuple[str, ...]:
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError):
        return ()  # importing it reports that
    names = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            names.append(node.module)
    return tuple(dict.fromkeys(name.partition(".")[0] for name in names))


def _find_neighbour(directory: Path, name: str) -> Path | None:
    """Return the file or directory that ``name`` refers to, unless an ordinary import would find that name."""
    if name in sys.modules:
        return None
    package, file = directory / name, directory / f"{name}.py"
    if file.is_file() and not (package / "__init__.py").is_file():
        neighbour = file
    elif package.is_dir():
        neighbour = package
    else:
        return None
    return neighbour if find_spec(name) is None else None


def _absolute(path: str | Path) -> Path:
    return Path(path).parent.resolve() / Path(path).name


def _module_name(path: Path) -> str:
    if _Finder not in sys.meta_path:
        sys.meta_path.insert(0, _Finder)
    return MODULE_PREFIX + str(path).encode(errors="surrogateescape").hex()


class _Finder:
    """Finds the modules whose names encode a path, and their submodules."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None = None, _target: object = None, /) -> ModuleSpec | None:
        top, dot, _ = name.partition(".")
        if not top.startswith(MODULE_PREFIX):
            return None
        try:
            root = Path(bytes.fromhex(top.removeprefix(MODULE_PREFIX)).decode(errors="surrogateescape"))
        except ValueError:
            return None  # an ordinary module with such a name
        if dot:
            spec = PathFinder.find_spec(name, path)
            if spec is not None and isinstance(spec.loader, SourceFileLoader):
                spec.loader = _Loader(name, spec.loader.path, root)
            return spec
        is_package = root.suffix != ".py" and root.is_dir()
        file = root / "__init__.py" if is_package else root
        if is_package and not file.is_file():
            spec = ModuleSpec(name, None, is_package=True)
            spec.submodule_search_locations = [str(root)]
            return spec
        loader: Any = _Loader(name, str(file), root)  # the stubs still ask for `load_module`, which Python 3.15 lacks
        return spec_from_file_location(name, file, loader=loader)


class _Loader(SourceFileLoader):
    """Runs a source file so that it can import the neighbours of ``root``."""

    def __init__(self, name: str, path: str, root: Path) -> None:
        super().__init__(name, path)
        self._root = root

    def get_code(self, fullname: str) -> CodeType:
        # Never cached bytecode, which misses an edit within the same second. A protocol's assertions are its
        # invariants, so they stay under PYTHONOPTIMIZE.
        return compile(self.get_data(self.get_filename(fullname)), self.path, "exec", dont_inherit=True, optimize=0)

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__builtins__"] = builtins_beside(self._root)
        super().exec_module(module)
