"""Which objects downstream of a version have used it, and which have only used its repair. These rules do no I/O.

Suppose that ``iris@1.0.0`` has the annotation ``labels``, and was repaired as ``iris@1.0.1``. Run A read
``iris@1.0.0``. Run B read ``iris@1.0.1`` with ``labels``. Run C read only ``labels``. All three are downstream of
``iris@1.0.0``. A and C used it, because an annotation stands for its data. B used only the repair, because it had other
data for the annotation.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from synod.datasets.interfaces import REPAIR
from synod.metadata.model import DATASET_REFERENCE_TYPE, AnyObject, Artifact
from synod.metadata.model.results import Lineage

VIA_MAX: Final = 8
"""Of a longer path, only the end is named."""

DELETED_RUN: Final = "(a deleted run)"
"""Stands in ``via`` for a run of which only the record of its inputs is left."""

TO_PARENT: Final = "part"
TO_CHILD: Final = "parent"
"""The kinds that this search gives to the two directions between a parent run and its child."""

Paths = dict[int, tuple[str, ...]]
"""The objects that a traversal has reached, each with the names of the artifacts on its way."""


class GraphFacts(NamedTuple):
    """What the rules need to know beyond the downstream graph. Each is a set of ids."""

    annotations: set[int]
    """The annotations and splits."""
    with_other_version: set[int]
    """Their readers that have also read another version of the data."""
    children_with_inputs: set[int]
    """The child runs that have logged inputs of their own."""


class Uses(NamedTuple):
    """The objects downstream of a version, by what they have used."""

    of_version: Paths
    of_repairs_only: Paths
    repairs: list[int]


class _Visit(NamedTuple):
    identity: int
    via_child: bool
    """True if the search has climbed from a child run to its parent, and has only moved among runs since."""
    path: tuple[str, ...]


def find_uses(graph: Lineage, facts: GraphFacts) -> Uses:
    """Divide the objects downstream of the graph's root."""
    nodes, root = graph.nodes, graph.root

    def leads_to_repair(_source: int, target: int) -> bool:
        return REPAIR in nodes[target].custom and nodes[target].type == nodes[root].type

    repairs = _reach(graph, leads_to_repair, facts.children_with_inputs)
    with_repaired_data = {edge.target for edge in graph.edges if edge.source in repairs}

    def passes_through_repair(source: int, target: int) -> bool:
        return source != root or target in repairs

    def is_use(source: int, target: int) -> bool:
        if target in repairs:
            return False
        has_other_data = target in facts.with_other_version or target in with_repaired_data
        return not (source in facts.annotations and has_other_data)

    of_version = _reach(graph, is_use, facts.children_with_inputs)
    of_repairs = _reach(graph, passes_through_repair, facts.children_with_inputs)
    return Uses(of_version, {each: path for each, path in of_repairs.items() if each not in of_version}, list(repairs))


def _reach(graph: Lineage, follows: Callable[[int, int], bool], children_with_inputs: Collection[int]) -> Paths:
    """Return the shortest paths from the root, along the edges whose source and target ``follows`` accepts.

    A use spreads from a run to its parent and its children. But suppose that trial 1 of a sweep read the version, and
    trial 2 logged other data. The sweep used the version, and trial 2 did not. So a use that a parent has from one
    child passes only to those children that have no inputs of their own.
    """
    edges = defaultdict(list)
    for edge in graph.edges:
        if follows(edge.source, edge.target):
            edges[edge.source].append(edge)
    paths: Paths = {}
    seen = {(graph.root, False)}  # a run may be visited twice: through a child, and directly
    queue = deque([_Visit(graph.root, via_child=False, path=())])
    while queue:
        identity, via_child, path = queue.popleft()
        source = graph.nodes[identity]
        if identity != graph.root and isinstance(source, Artifact) and source.type != DATASET_REFERENCE_TYPE:
            path = (*path, name_of(source))
        for edge in edges[identity]:
            leads_to_sibling = via_child and edge.kind == TO_CHILD
            if leads_to_sibling and edge.target in children_with_inputs:
                continue
            arrives_via_child = edge.kind == TO_PARENT or leads_to_sibling
            if (edge.target, arrives_via_child) in seen:
                continue
            seen.add((edge.target, arrives_via_child))
            longer = (*path, DELETED_RUN) if edge.role == DELETED_RUN else path
            paths.setdefault(edge.target, longer[-VIA_MAX:])
            queue.append(_Visit(edge.target, arrives_via_child, longer[-VIA_MAX:]))
    paths.pop(graph.root, None)
    return paths


def name_of(node: AnyObject) -> str:
    """Return what an object is called in a result."""
    return node.name or node.label
