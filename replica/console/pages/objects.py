"""One run, artifact or experiment: what it is, what it reached, and what it has to do with."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from replica.console.columns import MANIFEST
from replica.console.rendering import address, address_of, page
from replica.metadata import AsyncMetadata, Edge
from replica.metadata.model import AnyObject
from replica.metadata.objects.tags import NOTE

NEIGHBOURS_MAX: Final = 200
"""Neighbours of one sort that are listed; the rest are counted."""

WORDS: Final = {
    ("input", True): "Used by",
    ("input", False): "Inputs",
    ("output", True): "Outputs",
    ("output", False): "Made by",
    ("dependency", True): "What was made of it",
    ("dependency", False): "Made of",
    ("member", True): "Experiments",
    ("member", False): "Members",
    ("part", True): "Part of",
    ("part", False): "Child runs",
    ("parent", True): "Lies within",
    ("parent", False): "Contains",
}
"""What an edge is to the object at its source (True) and at its target."""


class Group(msgspec.Struct, frozen=True, kw_only=True):
    """Neighbours of one sort, with their roles."""

    title: str
    items: list[tuple[str, AnyObject]]
    more: int


async def show(request: Request) -> Response:
    """The page of an object."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    identity = request.path_params["id"]
    at = request.query_params.get("at", "")
    revision = await metadata.at(int(at) if at.isdecimal() and at != "0" else None)
    found = await metadata.get(identity, at=revision)
    if request.url.path != address_of(found):
        return RedirectResponse(address(address_of(found), {"at": at}))
    edges, metrics, aliases, tags, params = await asyncio.gather(
        metadata.edges(identity, at=revision),
        metadata.metric_names(identity, at=revision),
        _aliases(metadata, found, revision),
        metadata.tags(identity, at=revision),
        metadata.params(identity, at=revision),
    )
    return page(
        request,
        "object.html",
        title=found.label,
        of=found,
        groups=await _groups(metadata, found, edges, revision),
        metrics=metrics,
        aliases=aliases,
        note=tags.pop(NOTE, ""),
        tags=tags,
        params=params,
        properties={name: value for name, value in (found.custom | found.properties).items() if name != MANIFEST},
        revision=revision,
        at=at,
    )


async def _aliases(metadata: AsyncMetadata, found: AnyObject, revision: int) -> list[str]:
    return sorted(await metadata.aliases(found, at=revision)) if found.kind == "artifact" else []


async def _groups(metadata: AsyncMetadata, of: AnyObject, edges: Sequence[Edge], revision: int) -> list[Group]:
    """Neighbours by what they are to the object."""
    sorted_edges: dict[str, list[tuple[str, int]]] = {title: [] for title in WORDS.values()}
    for edge in edges:
        here = edge.source == of.id
        sorted_edges[WORDS[edge.kind, here]].append((edge.role, edge.target if here else edge.source))
    groups = []
    for title, some in sorted_edges.items():
        if not some:
            continue
        some.sort(key=lambda each: -each[1])
        listed = some[:NEIGHBOURS_MAX]
        others = await metadata.objects_at([identity for _, identity in listed], revision)
        items = [(role, other) for (role, _), other in zip(listed, others, strict=True) if other is not None]
        groups.append(Group(title=title, items=items, more=len(some) - len(listed)))
    return groups
