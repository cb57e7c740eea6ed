"""No module needs itself: who reads one file can go on to those that it imports, and comes to an end.

What is imported for types alone counts as well, and so does what a function imports when it is called: the reader has
to know it all the same.
"""

import ast
from collections.abc import Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def sources_of(*packages: str) -> dict[str, str]:
    """The text of each module, by its name; that of a package is its `__init__`."""
    return {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path.read_text("utf-8")
        for package in packages
        for path in sorted((ROOT / package).rglob("*.py"))
    }


def named_in(source: str, package: str) -> Iterator[str]:
    """Every name that is imported anywhere in the source of a module, in full. ``package`` is where the module lies."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            above = package.split(".")[: len(package.split(".")) - node.level + 1] if node.level else []
            whole = ".".join([*above, *([node.module] if node.module else [])])
            yield from (f"{whole}.{alias.name}" for alias in node.names)


def imports_among(sources: Mapping[str, str]) -> dict[str, set[str]]:
    """Which of the modules each of them imports."""
    packages = {name.rpartition(".")[0] for name in sources}
    found: dict[str, set[str]] = {}
    for module, source in sources.items():
        names = named_in(source, module if module in packages else module.rpartition(".")[0])
        # What is imported is a module, or else something in one.
        modules = {name if name in sources else name.rpartition(".")[0] for name in names}
        found[module] = modules & sources.keys() - {module}
    return found


def circle_in(imports: Mapping[str, set[str]]) -> list[str]:
    """Modules of which each imports the next, and the last is the first; none where there is no such circle."""
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as error:
        return list(reversed(error.args[1]))
    return []


def test_nothing_imports_in_a_circle():
    imports = imports_among(sources_of("synod", "replica", "deploy", "bench"))
    assert not circle_in(imports), "each of these imports the next"


def test_a_circle_is_found_however_it_is_imported():
    sources = {
        "house": "from house.roof import Roof",
        "house.roof": "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    from . import walls",
        "house.walls": "def build():\n    import house.ground",
        "house.ground": "from .roof import Roof",
        "garden": "import house",
    }
    assert set(circle_in(imports_among(sources))) == {"house.roof", "house.walls", "house.ground"}
    sources["house.ground"] = "import os"
    assert not circle_in(imports_among(sources))
