"""The layout of lineage graphs."""

import random
from itertools import pairwise

import pytest

from synod.console.plots.lineage_layout import HEIGHT, WIDTH, arrange
from synod.metadata import Artifact, Edge, Lineage


def lineage(count, pairs):
    nodes = {each: Artifact(id=each, type="T") for each in range(1, count + 1)}
    edges = tuple(Edge(source=a, target=b, kind="dependency") for a, b in pairs)
    return Lineage(root=1, direction="both", nodes=nodes, edges=edges, depth={}, cut=frozenset(), revision=1)


@pytest.mark.parametrize("seed", range(10))
def test_nodes_are_right_of_their_predecessors_and_do_not_overlap(seed):
    chance = random.Random(seed)
    count = chance.randrange(2, 40)
    pairs = {tuple(sorted(chance.sample(range(1, count + 1), 2))) for _ in range(2 * count)}
    drawing = arrange(lineage(count, pairs))
    places = {node.of.id: (node.x, node.y) for node in drawing.nodes}
    assert len(places) == count
    assert all(places[a][0] + WIDTH < places[b][0] for a, b in pairs)
    rows = sorted(places.values())
    assert all(a[0] != b[0] or a[1] + HEIGHT < b[1] for a, b in pairwise(rows))
    assert all(0 <= x <= drawing.width - WIDTH and 0 <= y <= drawing.height - HEIGHT for x, y in places.values())


def test_a_cycle_is_drawn_all_the_same():
    assert len(arrange(lineage(3, [(1, 2), (2, 3), (3, 1)])).nodes) == 3
