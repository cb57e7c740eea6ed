"""Render a lineage graph as a text tree, as Graphviz DOT, or as SVG if Graphviz is installed.

Artifacts are boxes, executions are rounded and contexts dashed. Colour shows the state, and "…" marks a node at which
the traversal was cut off. Downstream is to the right.
"""

from __future__ import annotations

import html
import json
import shutil
import subprocess
from collections.abc import Mapping
from typing import Any, Final

from replica.client.errors import NotCommitted
from synod.metadata.model import SERIAL_BITS, AnyObject, Edge
from synod.metadata.model.results import Lineage
from synod.metadata.objects.file_registry import MANIFEST

LINES_MAX: Final = 10_000
"""Maximum number of lines in a tree."""

DRAWING_TIMEOUT_S: Final = 60.0
VALUE_CHARACTERS_MAX: Final = 24
VALUES_SHOWN: Final = 3

_STYLES: Final = {"artifact": "filled", "execution": "filled,rounded", "context": "filled,dashed"}

COLOURS: Final[Mapping[str, str]] = {
    "LIVE": "#dbeafe",
    "DRAFT": "#fef9c3",
    "PUBLISHED": "#dcfce7",
    "ARCHIVED": "#e5e7eb",
    "PURGED": "#ffffff",
    "RUNNING": "#fef9c3",
    "COMPLETE": "#ede9fe",
    "FAILED": "#fecaca",
    "CANCELED": "#e5e7eb",
}


class NoGraphviz(NotCommitted):
    """The Graphviz program ``dot`` is missing, or failed."""

    advice = "install Graphviz, or write the DOT source instead (--dot)"


def line(obj: AnyObject) -> str:
    """Describe an object in one line: label, id, state and the first properties."""
    state = getattr(obj, "state", "")
    values = " ".join(f"{name}={_abbreviate(value)}" for name, value in _first_properties(obj))
    quiet = state in {"", "LIVE", "COMPLETE"}
    return " ".join(part for part in (obj.label, f"({obj.id})", "" if quiet else state, values) if part)


def _first_properties(obj: AnyObject) -> list[tuple[str, Any]]:
    """Return the properties to show. The manifest is left out, because all manifests begin alike."""
    return sorted(item for item in obj.properties.items() if item[0] != MANIFEST)[:VALUES_SHOWN]


def tree(found: Lineage) -> list[str]:
    """Return the lines of a tree, from the root. A node that appears again is not expanded again."""
    lines = [line(found.nodes[found.root])]
    directions = {"up": ("up",), "down": ("down",), "both": ("up", "down")}[found.direction]
    for direction in directions:
        if len(directions) > 1:
            lines.append("↑ made from" if direction == "up" else "↓ made into")
        _append_branches(found, direction, lines)
    return lines


def _append_branches(found: Lineage, direction: str, lines: list[str]) -> None:
    adjacent: dict[int, list[tuple[Edge, int]]] = {}
    for edge in found.edges:
        here, there = (edge.target, edge.source) if direction == "up" else (edge.source, edge.target)
        adjacent.setdefault(here, []).append((edge, there))
    seen = {found.root}
    # A stack rather than recursion: a chain of models may be long.
    stack = [(edge, there, "", at == len(adjacent[found.root]) - 1) for at, (edge, there) in
             enumerate(adjacent.get(found.root, []))][::-1]  # fmt: skip
    while stack:
        edge, node, indent, last = stack.pop()
        if len(lines) >= LINES_MAX:
            lines.append("…")
            return
        again = node in seen
        role = f"[{edge.role}] " if edge.role else ""
        more = " (see above)" if again and adjacent.get(node) else " …" if node in found.cut else ""
        lines.append(f"{indent}{'└─ ' if last else '├─ '}{role}{line(found.nodes[node])}{more}")
        if again:
            continue
        seen.add(node)
        inner = indent + ("   " if last else "│  ")
        branches = adjacent.get(node, [])
        stack += [(each, there, inner, at == len(branches) - 1) for at, (each, there) in enumerate(branches)][::-1]


def dot(found: Lineage) -> str:
    """Return the lineage as Graphviz DOT source."""
    lines = [
        "digraph lineage {",
        '  rankdir=LR; bgcolor="white"; nodesep=0.25; ranksep=0.5;',
        '  node [fontname="Helvetica" fontsize=11 style="filled" color="#475569" margin="0.15,0.08"];',
        '  edge [fontname="Helvetica" fontsize=9 fontcolor="#334155" color="#64748b" arrowsize=0.7];',
        "  edge [headport=w tailport=e];",
    ]
    for identity, node in found.nodes.items():
        style = _STYLES[node.kind]
        fill = COLOURS.get(getattr(node, "state", ""), "#ffffff")
        width = ' penwidth="2.5"' if identity == found.root else ""
        label, tip = _label(node, identity in found.cut), _quote(line(node))
        lines.append(
            f'  n{identity} [shape=box style="{style}" fillcolor="{fill}"{width} label=<{label}> tooltip={tip}];'
        )
    for edge in found.edges:
        attributes = [f"label={_quote(edge.role)}"] if edge.role else []
        attributes += ["style=dashed"] if edge.kind == "dependency" else []
        lines.append(f"  n{edge.source} -> n{edge.target} [{' '.join(attributes)}];")
    return "\n".join([*lines, "}", ""])


def svg(graph: str) -> bytes:
    """Render DOT source as SVG. Raises `NoGraphviz`."""
    program = shutil.which("dot")
    if program is None:
        raise NoGraphviz("the Graphviz program dot is not on the PATH")
    try:
        drawn = subprocess.run(
            [program, "-Tsvg"], input=graph.encode(), capture_output=True, timeout=DRAWING_TIMEOUT_S, check=True
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise NoGraphviz(f"dot failed: {error}") from None
    return drawn.stdout


def _label(node: AnyObject, cut: bool) -> str:
    """Return a node's HTML-like Graphviz label: type, name, the first properties and state."""
    state = getattr(node, "state", "")
    parts = [f"<b>{_escape(node.type)}</b>", _escape(node.name or f"#{node.id & (1 << SERIAL_BITS) - 1}")]
    values = [f"{name} = {_abbreviate(value)}" for name, value in _first_properties(node)]
    parts += [f'<font point-size="9" color="#334155">{_escape(each)}</font>' for each in values]
    if state not in {"", "LIVE", "COMPLETE"}:
        parts.append(f'<font point-size="9"><i>{_escape(state)}</i></font>')
    return "<br/>".join([*parts, *(["…"] if cut else [])])


def _escape(text: str) -> str:
    return html.escape(_printable(text))


def _printable(text: str) -> str:
    """Replace the characters that XML cannot hold."""
    return "".join(each if each.isprintable() else "\N{REPLACEMENT CHARACTER}" for each in text)


def _abbreviate(value: object) -> str:
    text = f"{value:.6g}" if isinstance(value, float) else value if isinstance(value, str) else json.dumps(value)
    return text if len(text) <= VALUE_CHARACTERS_MAX else text[: VALUE_CHARACTERS_MAX - 1] + "…"


def _quote(text: str) -> str:
    escaped = _printable(text).replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
