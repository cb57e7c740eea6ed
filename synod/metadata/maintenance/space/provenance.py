"""Preserves provenance before a deletion: what a deleted run has linked to its inputs gets a record of them.

The records (`objects.input_records`) are written first, and are true whether or not the deletion follows. They must
cover every path that `query.impact` follows through a run, so the two modules change together. A record of anything but
data is accompanied by the records of what that was made from, because it may be deleted later without a trace.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple

from synod.metadata.backend import Backend
from synod.metadata.maintenance.space.planner import Step
from synod.metadata.model import FILE_TYPE, MODEL_TYPE, PURGED, AnyObject, Artifact, Execution
from synod.metadata.model.errors import NotFound
from synod.metadata.objects.input_records import (
    OF_CHILD,
    PUBLISHED_IN_TAG,
    PUBLISHED_TYPES,
    input_key,
    input_tag,
    is_named_data,
    recorded_inputs,
    run_key,
)
from synod.metadata.objects.tags import split_tags
from synod.metadata.runs.attempts.forks import read_link
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.index_keys import entry_owner
from synod.metadata.storage.keys import ALIAS, EdgeCode, trailing_id

CONCURRENCY: Final = 32


class _Reach(Enum):
    """Which inputs of an object count."""

    ARTIFACT = auto()
    """The artifact itself, and what it was made from."""
    RUN = auto()
    """All that bear on a run's outputs."""
    OWN = auto()
    """Those of a run itself, and of the run that it was forked from."""
    DESCENDANTS = auto()
    ANCESTORS = auto()
    RELATIVES = auto()
    """Those of its ancestors and, if it has logged none itself, of its siblings."""


class _Entry(NamedTuple):
    obj: AnyObject
    edges: dict[bytes, list[int]]
    tags: dict[str, str]

    def neighbours(self, code: bytes, *reaches: _Reach) -> list[tuple[int, _Reach]]:
        return [(other, reach) for other in self.edges.get(code, ()) for reach in reaches]


_Start = tuple[int, _Reach]


class ProvenanceKeeper:
    """Writes the records for one plan."""

    def __init__(self, backend: Backend, revision: int) -> None:
        self._backend, self._revision = backend, revision
        self._entries: dict[int, _Entry] = {}
        self._inputs: dict[_Start, set[str]] = {}

    async def preserve(self, steps: Sequence[Step], forks: Mapping[int, int]) -> None:
        """Record the inputs of a plan's runs on the objects that outlive them. ``forks`` has each fork's source."""
        runs = {step.node.obj.id: step.node for step in steps if isinstance(step.node.obj, Execution)}
        if not runs:
            return
        planned = {step.node.obj.id: step.node for step in steps}
        # A version that is purged now stays in the lineage, but leads nowhere unless something has used it.
        gone = {i for i, node in planned.items() if not node.neighbours(EdgeCode.CONSUMERS, EdgeCode.DEPENDENTS)}
        gone |= {identity for identity, node in planned.items() if not node.is_version}
        published = await self._read_published([node.obj for node in runs.values() if isinstance(node.obj, Execution)])
        wanted = [(fork, (source, _Reach.RUN), "") for fork, source in forks.items()]
        for run, node in runs.items():
            wanted += [(each, (run, _Reach.RUN), "") for each in (*node.neighbours(EdgeCode.OUTPUTS), *published[run])]
            wanted += [(child, (child, _Reach.RELATIVES), "") for child in node.neighbours(EdgeCode.CHILD_RUNS)]
            for parent in node.neighbours(EdgeCode.PARENT_RUN):
                wanted += [(parent, (run, reach), OF_CHILD) for reach in (_Reach.OWN, _Reach.DESCENDANTS)]
        records: dict[int, set[str]] = {}
        wanted = [each for each in wanted if each[0] not in gone]
        await self._load([identity for survivor, (start, _), _ in wanted for identity in (survivor, start)])
        for survivor, start, suffix in wanted:
            if survivor in self._entries and _needs_records(self._entries[survivor]):
                records.setdefault(survivor, set()).update(key + suffix for key in await self._read_inputs(start))
        await map_concurrently(partial(self._write, records), list(records), CONCURRENCY)

    async def _read_published(self, runs: Sequence[Execution]) -> dict[int, list[int]]:
        """Return the versions that were published inside each run."""
        backend, revision = self._backend, self._revision
        types = await backend.types.types_at(revision, "artifact")
        lookups = [
            (run.id, backend.keys.tagged_with(each.number, PUBLISHED_IN_TAG, run_key(run)))
            for run in runs
            for each in types
            if each.name in PUBLISHED_TYPES
        ]
        found: dict[int, list[int]] = {run.id: [] for run in runs}
        entries = await backend.db.fetch_prefixes([prefix for _, prefix in lookups], revision)
        for (identity, _), items in zip(lookups, entries, strict=True):
            found[identity] += [entry_owner(item.key) for item in items]
        return found

    async def _read_inputs(self, start: _Start) -> set[str]:
        """Return the keys of the inputs that are reached from an object, breadth first."""
        if start in self._inputs:
            return self._inputs[start]
        keys: set[str] = set()
        seen, level = {start}, {start}
        while level:
            await self._load([identity for identity, _ in level])
            following: set[_Start] = set()
            for identity, reach in level:
                if (entry := self._entries.get(identity)) is None:
                    continue
                keys.update(_keys_at(entry, reach))
                following.update(_sources(entry, reach))
                if reach is _Reach.OWN:
                    link = await read_link(self._backend, entry.tags, self._revision)
                    if link is not None and link.source is not None:
                        following.add((link.source.id, _Reach.RUN))
            level = following - seen
            seen |= level
        self._inputs[start] = keys
        return keys

    async def _load(self, ids: Sequence[int]) -> None:
        backend, revision = self._backend, self._revision
        wanted = [identity for identity in dict.fromkeys(ids) if identity not in self._entries]
        if not wanted:
            return
        objects, edges, tags = await asyncio.gather(
            backend.reader.read_stored(wanted, revision),
            backend.db.fetch_prefixes([backend.keys.edges_of(identity) for identity in wanted], revision),
            backend.tags.tags_at(wanted, revision),
        )
        for obj, items in zip(objects, edges, strict=True):
            if obj is None:
                continue
            entry = self._entries[obj.id] = _Entry(obj, {}, tags[obj.id])
            for item in items:
                if (code := backend.keys.edge_code(item.key)) != ALIAS:
                    entry.edges.setdefault(code, []).append(trailing_id(item.key))

    async def _write(self, records: dict[int, set[str]], identity: int) -> None:
        known = set(recorded_inputs(self._entries[identity].tags))
        values = records[identity] - known
        # An input of the run itself says more than the same input of a child, and they share a tag.
        values -= {value + OF_CHILD for value in values | known}
        if not values:
            return
        with suppress(NotFound):  # another client has deleted it
            for batch in split_tags({input_tag(value.removesuffix(OF_CHILD)): value for value in sorted(values)}):
                await self._backend.tags.tag(identity, batch)


def _needs_records(survivor: _Entry) -> bool:
    """Return False for the files and the purged checkpoints that nothing has used."""
    obj, is_used = survivor.obj, EdgeCode.CONSUMERS in survivor.edges or EdgeCode.DEPENDENTS in survivor.edges
    is_purged_model = isinstance(obj, Artifact) and (obj.type, obj.state) == (MODEL_TYPE, PURGED)
    return is_used or not (is_purged_model or obj.type == FILE_TYPE)


def _keys_at(entry: _Entry, reach: _Reach) -> Iterator[str]:
    """Yield the inputs that an object is, or has records of."""
    records = recorded_inputs(entry.tags)
    if reach is _Reach.DESCENDANTS:
        yield from (value.removesuffix(OF_CHILD) for value in records if value.endswith(OF_CHILD))
    elif reach is _Reach.OWN:
        yield from (value for value in records if not value.endswith(OF_CHILD))
    elif reach is _Reach.ARTIFACT and isinstance(entry.obj, Artifact):
        yield input_key(entry.obj)
        if not is_named_data(entry.obj):
            yield from records


def _sources(entry: _Entry, reach: _Reach) -> list[_Start]:
    """Return where the search continues. Versions of data are never deleted, so it ends at them."""
    match reach:
        case _Reach.ARTIFACT if is_named_data(entry.obj):
            return []
        case _Reach.ARTIFACT:
            return entry.neighbours(EdgeCode.PRODUCERS, _Reach.RUN) + entry.neighbours(EdgeCode.DEPENDENCIES, reach)
        case _Reach.RUN:
            return [(entry.obj.id, each) for each in (_Reach.OWN, _Reach.DESCENDANTS, _Reach.RELATIVES)]
        case _Reach.OWN:
            return entry.neighbours(EdgeCode.INPUTS, _Reach.ARTIFACT)
        case _Reach.DESCENDANTS:
            return entry.neighbours(EdgeCode.CHILD_RUNS, _Reach.OWN, reach)
        case _Reach.RELATIVES if EdgeCode.INPUTS not in entry.edges:
            return entry.neighbours(EdgeCode.PARENT_RUN, _Reach.OWN, _Reach.DESCENDANTS, reach)
        case _:
            return entry.neighbours(EdgeCode.PARENT_RUN, _Reach.OWN, _Reach.ANCESTORS)
