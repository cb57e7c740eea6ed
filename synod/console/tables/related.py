"""Reads of what pages show beside objects: metric summaries, parameters, tags and experiments."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from synod.console.tables.columns import SpelledNumber
from synod.metadata import AsyncMetadata, Context
from synod.metadata.metrics.summaries import summarize
from synod.metadata.model import AnyObject, MetricSummary
from synod.metadata.model.errors import StaleRevision
from synod.metadata.model.homes import choose_home
from synod.metadata.objects.params import read_params
from synod.metadata.objects.spellings import TextColumns, logged_text
from synod.metadata.query.indexed_related import IndexedRelatedReader
from synod.metadata.query.plan import RelatedData
from synod.metadata.query.syntax import Field
from synod.metadata.storage.keys import EdgeCode


async def read_summaries(
    metadata: AsyncMetadata, ids: Sequence[int], revision: int, names: Sequence[str] | None = None
) -> Mapping[int, Mapping[str, MetricSummary]]:
    """Return the summaries of all metrics, or of the named ones.

    A store of layout 1 has none, and viewing a page must not migrate it, so they are computed from the points.
    """
    try:
        return await metadata.summaries(ids, names=names, at=revision)
    except StaleRevision:
        return {each: await _summarize_points(metadata, each, revision, names) for each in ids}


async def _summarize_points(
    metadata: AsyncMetadata, identity: int, revision: int, names: Sequence[str] | None
) -> dict[str, MetricSummary]:
    summaries = {}
    for name in await metadata.metric_names(identity, at=revision) if names is None else names:
        if points := [point async for point in metadata.metric(identity, name, at=revision)]:
            of = summarize(name, points)
            summaries[name] = MetricSummary(
                last=of.last, step=of.step, min=of.min, min_step=of.min_step, max=of.max, max_step=of.max_step
            )
    return summaries


async def read_related(
    metadata: AsyncMetadata, items: Sequence[AnyObject], revision: int, fields: Iterable[Field] | None = None
) -> dict[int, RelatedData]:
    """Return the metrics, tags and parameters of objects: all, or at least those that ``fields`` name."""
    ids = [each.id for each in items]
    wanted = None if fields is None else list(fields)

    def names(namespace: str) -> list[str] | None:
        return None if wanted is None else list(dict.fromkeys(each.key for each in wanted if each.entity == namespace))

    def ids_for(namespace: str) -> list[int]:
        return [] if names(namespace) == [] else ids

    metrics, tags, params = await asyncio.gather(
        read_summaries(metadata, ids_for("metrics"), revision, names("metrics")),
        metadata.backend.tags.tags_at(ids_for("tags") or ids_for("params"), revision),
        read_params(metadata.backend.db, ids_for("params"), revision, names("params") or None),
    )
    return {
        each: RelatedData((), metrics.get(each, {}), tags.get(each, {}), params=params.get(each, {})) for each in ids
    }


async def read_columns(
    metadata: AsyncMetadata, context: int, items: Sequence[AnyObject], revision: int, fields: Sequence[Field]
) -> dict[int, RelatedData]:
    """Like `read_related`, from the derived index where possible. The objects are a table's, of a context or of 0."""
    runs = [each.id for each in items if each.kind == "execution"]
    known = await IndexedRelatedReader(metadata.backend).read(context, runs, revision, fields) if runs else {}
    return known | await read_related(metadata, [each for each in items if each.id not in known], revision, fields)


def for_display(items: Sequence[AnyObject], related: Mapping[int, RelatedData]) -> dict[int, RelatedData]:
    """Return the related data of a page's objects, with labels as text and other numbers in their logged spelling."""
    columns = TextColumns()
    for item in items:
        columns.add(related[item.id].params, related[item.id].tags)
    shown = {}
    for item in items:
        own = related[item.id]
        params = columns.convert(item, own.params, own.tags)
        spelled = {name: _with_spelling(name, value, own.tags) for name, value in params.items()}
        shown[item.id] = msgspec.structs.replace(own, params=spelled)
    return shown


def _with_spelling(name: str, value: Any, tags: Mapping[str, str]) -> Any:
    if not isinstance(value, float) or (text := logged_text(name, value, tags)) == str(value):
        return value
    number = SpelledNumber(value)
    number.text = text
    return number


async def read_experiments(metadata: AsyncMetadata, items: Sequence[AnyObject], revision: int) -> dict[int, Context]:
    """Return the home of each object that has one, or else its first context of any type."""
    memberships = await metadata.backend.reader.neighbour_ids([each.id for each in items], EdgeCode.CONTEXTS, revision)
    objects = await metadata.backend.reader.objects_at(
        {identity for ids in memberships.values() for identity in ids}, revision
    )
    contexts = {each.id: each for each in objects if isinstance(each, Context)}
    experiments = {}
    for member, ids in memberships.items():
        if own := [contexts[identity] for identity in ids if identity in contexts]:
            experiments[member] = choose_home(own) or own[0]
    return experiments
