"""Line counts and dependencies of the built-in protocols, for `synod protocol --lines`.

Comments, docstrings, blank lines and the `planted` modules (deliberate bugs for testing) are not counted.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

PACKAGE: Final = "replica.consensus"
CONTRACT: Final = "interface"
"""Used by every protocol, and therefore not listed."""


class Part(msgspec.Struct):
    """A package or module directly under `replica.consensus`."""

    name: str
    protocols: list[str]
    """The protocols that it implements; empty for a shared part."""
    lines: int = 0
    uses: set[str] = set()
    used_by: list[str] = []


def parts_of(directory: Path, references: dict[str, str]) -> list[Part]:
    """Measure the parts in ``directory``. ``references`` maps protocol names to ``MODULE:ATTRIBUTE``."""
    parts: dict[str, Part] = {}
    for path in sorted(directory.rglob("*.py")):
        place = path.relative_to(directory)
        name = place.parts[0].removesuffix(".py")
        if place.name == "planted.py" or name in {"__init__", "planting"}:
            continue
        protocols = [each for each, where in references.items() if where.partition(":")[0] == f"{PACKAGE}.{name}"]
        part = parts.setdefault(name, Part(name, protocols, uses=set(), used_by=[]))
        tree = ast.parse(path.read_bytes())
        part.lines += len(_lines(tree))
        part.uses.update(_imported(tree, depth=len(place.parts)))
    for part in parts.values():
        part.uses &= parts.keys() - {part.name, CONTRACT}
        for used in part.uses:
            parts[used].used_by.append(part.name)
    return list(parts.values())


def _lines(tree: ast.Module) -> set[int]:
    """Return the numbers of the lines that contain code."""
    found: set[int] = set()
    pending: list[ast.AST] = [tree]
    while pending:
        node = pending.pop()
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and isinstance(node.value.value, str):
            continue
        if isinstance(node, ast.expr | ast.stmt | ast.arg | ast.alias | ast.keyword):
            found.update((node.lineno, node.end_lineno or node.lineno))
        pending.extend(ast.iter_child_nodes(node))
    return found


def _imported(tree: ast.Module, *, depth: int) -> Iterator[str]:
    """Yield the parts that a module imports; ``depth`` is its depth below the package."""
    for node in ast.walk(tree):
        if not isinstance(node, ast.ImportFrom):
            continue
        module = node.module or ""
        if node.level == depth:
            yield from [module.split(".")[0]] if module else [each.name for each in node.names]
        elif not node.level and f"{module}.".startswith(f"{PACKAGE}."):
            inner = module.removeprefix(PACKAGE).strip(".")
            yield from [inner.split(".")[0]] if inner else [each.name for each in node.names]
