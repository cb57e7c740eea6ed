"""The console's lineage page: a graph whose nodes link to their own lineage."""

from __future__ import annotations

from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from synod.console.pages.query_params import choice_param, integer_param
from synod.console.plots.lineage_layout import arrange
from synod.console.rendering import render_page
from synod.metadata import AsyncMetadata
from synod.metadata.model import FILE_TYPE
from synod.metadata.model.results import Lineage

NODES_MAX: Final = 300
"""Nodes that are drawn. Those with further neighbours are marked."""

HOPS: Final = 4


async def show(request: Request) -> Response:
    """Render the upstream and downstream lineage of an object."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    hops = integer_param(request, "hops", HOPS, least=1, most=100)
    direction = choice_param(request, "direction", ("both", "up", "down"))
    found = await metadata.lineage(
        request.path_params["id"],
        direction=direction,  # type: ignore[arg-type]
        hops=hops,
        nodes_max=NODES_MAX,
    )
    shown = found if choice_param(request, "files", ("used", "all")) == "all" else _without_unused_files(found)
    return render_page(
        request,
        "lineage.html",
        title=f"Lineage of {found.nodes[found.root].label}",
        root=found.nodes[found.root],
        drawing=arrange(shown),
        hidden=len(found.nodes) - len(shown.nodes),
        found=found,
        hops=hops,
        direction=direction,
        revision=found.revision,
    )


def _without_unused_files(graph: Lineage) -> Lineage:
    """Leave out logged files that lead nowhere: a run may have hundreds."""
    needed = {graph.root, *graph.cut, *(edge.source for edge in graph.edges)}
    nodes = {key: node for key, node in graph.nodes.items() if node.type != FILE_TYPE or key in needed}
    edges = tuple(edge for edge in graph.edges if edge.target in nodes)
    return msgspec.structs.replace(graph, nodes=nodes, edges=edges, depth={key: graph.depth[key] for key in nodes})
