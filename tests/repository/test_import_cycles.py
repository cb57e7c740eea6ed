"""Checks that the source has no import cycles.

Imports under `TYPE_CHECKING` and inside functions count too, because a reader has to follow them as well.
"""

import ast
from collections.abc import Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

from tests.support.imports import statements_of

ROOT = Path(__file__).resolve().parents[2]


def sources_of(*packages: str) -> dict[str, str]:
    """Return each module's source by name. A package's source is its `__init__`."""
    return {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path.read_text("utf-8")
        for package in packages
        for path in sorted((ROOT / package).rglob("*.py"))
    }


def imported_names(source: str, package: str) -> Iterator[str]:
    """Yield the full name of everything that a module imports. ``package`` resolves relative imports."""
    for node in statements_of(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            above = package.split(".")[: len(package.split(".")) - node.level + 1] if node.level else []
            whole = ".".join([*above, *([node.module] if node.module else [])])
            yield from (f"{whole}.{alias.name}" for alias in node.names)


def import_graph(sources: Mapping[str, str]) -> dict[str, set[str]]:
    """Return the import graph of the given modules."""
    packages = {name.rpartition(".")[0] for name in sources}
    found: dict[str, set[str]] = {}
    for module, source in sources.items():
        names = imported_names(source, module if module in packages else module.rpartition(".")[0])
        # An imported name is either a module or a member of one.
        modules = {name if name in sources else name.rpartition(".")[0] for name in names}
        found[module] = modules & sources.keys() - {module}
    return found


def find_cycle(imports: Mapping[str, set[str]]) -> list[str]:
    """Return an import cycle, with its first module repeated at the end, or an empty list."""
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as error:
        return list(reversed(error.args[1]))
    return []


@pytest.mark.heavy
def test_there_are_no_import_cycles():
    imports = import_graph(sources_of("synod", "replica", "deploy", "bench"))
    assert not find_cycle(imports), "each of these imports the next"


def test_a_cycle_is_found_through_every_kind_of_import():
    sources = {
        "house": "from house.roof import Roof",
        "house.roof": "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    from . import walls",
        "house.walls": "def build():\n    import house.ground",
        "house.ground": "from .roof import Roof",
        "garden": "import house",
    }
    assert set(find_cycle(import_graph(sources))) == {"house.roof", "house.walls", "house.ground"}
    sources["house.ground"] = "import os"
    assert not find_cycle(import_graph(sources))
