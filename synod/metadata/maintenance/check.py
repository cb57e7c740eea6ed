"""Consistency checker for a metadata store, behind ``synod md check``.

It reads the whole store at one revision and reports every broken invariant: one-sided or dangling edges; missing, stale
or duplicate names, external ids and index entries; duplicate ids; gaps in version numbers; dangling aliases, drafts and
running-state keys; metrics without an owner; undecodable values. It is written from the documented layout,
independently of the code that writes. It keeps ids and edges in memory, but not objects. `pin_check` adds the aliases
and stages that differ from their pins, and `Claimant` the roots in which a copy lacks its claim.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter
from typing import Final

import msgspec

from replica.client import AsyncStore, KeyValue
from replica.text.plurals import counted
from synod.metadata.assets.promotion_log import decode_promotion
from synod.metadata.backend import Backend
from synod.metadata.maintenance.pin_check import find_pin_mismatches
from synod.metadata.metrics.check import PointChecker
from synod.metadata.metrics.summaries import WriterSummary
from synod.metadata.model import (
    DRAFT,
    FIRST_VERSION,
    LIVE,
    PURGED,
    RUNNING,
    AnyObject,
    Artifact,
    Asset,
    Execution,
    TypeDef,
    Version,
)
from synod.metadata.model.errors import MetadataError, StaleRevision
from synod.metadata.objects.file_registry import reference_of
from synod.metadata.objects.reader import decode_edge
from synod.metadata.objects.staging import staged_keys
from synod.metadata.storage.codec import decode_object, decode_type
from synod.metadata.storage.database import PREFIX, Database
from synod.metadata.storage.keys import ALIAS, KIND_AT_SOURCE, LAYOUT_3, leading_id, trailing_id, type_number
from synod.metadata.traces.check import record_faults

FAULTS_MAX: Final = 1000
"""Faults whose descriptions are kept; the rest are only counted."""

_KINDS_AT_ENDS: Final = {
    "input": ({"artifact"}, {"execution"}),
    "output": ({"execution"}, {"artifact"}),
    "dependency": ({"artifact"}, {"artifact"}),
    "member": ({"artifact", "execution"}, {"context"}),
    "parent": ({"context"}, {"context"}),
    "part": ({"execution"}, {"execution"}),
}


class Report(msgspec.Struct):
    """The result of a check: descriptions of the ``faults``, and counts of what was checked."""

    revision: int
    faults: list[str] = []
    count: int = 0
    """The number of faults, including those without a description."""
    types: int = 0
    objects: int = 0
    edges: int = 0
    names: int = 0
    entries: int = 0
    versions: int = 0
    aliases: int = 0
    records: int = 0
    chunks: int = 0
    summaries: int = 0
    tags: int = 0
    promotions: int = 0
    pin_mismatches: list[str] = []
    """Those of the faults that are protected aliases or stages which differ from their pins."""

    def add(self, text: str) -> None:
        """Record a fault."""
        self.count += 1
        if len(self.faults) < FAULTS_MAX:
            self.faults.append(text)

    def __str__(self) -> str:
        counts = (
            counted(self.types, "type"),
            counted(self.objects, "object"),
            counted(self.edges, "edge"),
            counted(self.names, "name"),
            counted(self.entries, "index entry", "index entries"),
            counted(self.versions, "version"),
            counted(self.aliases, "alias", "aliases"),
            counted(self.records, "audit record"),
            counted(self.chunks, "chunk") + " of metrics",
            counted(self.tags, "tag"),
        )
        faults = counted(self.count, "fault") if self.count else "no faults"
        return f"revision {self.revision}: {', '.join(counts)}: {faults}"


async def check(
    store: AsyncStore, *, prefix: str = PREFIX, at: int | None = None, present: Iterable[int] = ()
) -> Report:
    """Check the whole store at one revision. ``present`` lists ids that must exist, such as acknowledged writes."""
    backend = Backend(store, prefix=prefix)
    report = await _Checker(backend.db, Report(await backend.db.at(at))).run_checks(present)
    try:
        report.pin_mismatches = await find_pin_mismatches(backend, report.revision)
    except (msgspec.MsgspecError, ValueError, MetadataError) as error:
        if isinstance(error, StaleRevision):
            raise
        report.add(f"the protected aliases and stages cannot be compared with their pins: {error}")
    for fault in (*report.pin_mismatches, *(await backend.claimant.find_unclaimed()).values()):
        report.add(fault)
    return report


class _Checker:
    def __init__(self, db: Database, report: Report) -> None:
        self.db = db
        self.keys = db.keys
        self.report = report
        self.types: dict[int, TypeDef] = {}
        self.expected: set[bytes] = set()
        """Keys that the objects require; each is removed when it is found."""
        self.objects: dict[int, str] = {}
        """The kind of each object."""
        self.published: dict[int, tuple[int, str]] = {}
        self.indexed_since = math.inf
        """The revision from which on every new artifact has its file reference."""
        self.optional: set[bytes] = set()
        self.staged: set[bytes] = set()
        """Keys of unpublished outputs, which may or may not exist."""

    async def run_checks(self, present: Iterable[int]) -> Report:
        self.staged = await staged_keys(self.db, self.report.revision)
        if (layout := await self.db.get_key(self.keys.layout, self.report.revision)) and int(layout.value) >= LAYOUT_3:
            self.indexed_since = layout.mod_revision
        await self._visit_all(self.keys.types, self._type)
        await self._visit_all(self.keys.objects, self._object)
        await self._visit_all(self.keys.names, self._expected_key("name", "names"))
        await self._visit_all(self.keys.externals, self._expected_key("external id", "names"))
        await self._visit_all(self.keys.indexes, self._expected_key("index entry", "entries"))
        await self._visit_all(self.keys.drafts, self._expected_key("draft", ""))
        await self._visit_all(self.keys.running, self._expected_key("run marker", ""))
        await self._visit_all(self.keys.tombstones, self._expected_key("tombstone", ""))
        await self._visit_all(self.keys.references, self._expected_key("file reference", ""))
        self.expected -= self.optional
        await self._edges()
        await self._assets()
        for key in self.expected:
            self.report.add(f"{key!r} is missing")
        await self._metrics()
        await self._values()
        async for fault in record_faults(self.db, self.report.revision):
            self.report.add(fault)
        await self._visit_all(self.keys.audit, self._record)
        for identity in present:
            if identity not in self.objects:
                self.report.add(f"object {identity} was acknowledged but does not exist")
        return self.report

    async def _visit_all(self, prefix: bytes, visit: Callable[[KeyValue], None]) -> None:
        async for page in self.db.scan_prefix(prefix, self.report.revision):
            for item in page:
                if item.key in self.staged:
                    continue
                try:
                    visit(item)
                except (msgspec.MsgspecError, ValueError) as error:
                    self.report.add(f"{item.key!r} cannot be read: {error}")

    def _type(self, item: KeyValue) -> None:
        typedef = decode_type(item)
        self.report.types += 1
        if typedef.number in self.types:
            self.report.add(f"types {typedef.name!r} and {self.types[typedef.number].name!r} have the same number")
        if item.key != self.keys.type(typedef.kind, typedef.name):
            self.report.add(f"type {typedef.name!r} is stored at {item.key!r}")
        self.types[typedef.number] = typedef

    def _object(self, item: KeyValue) -> None:
        found = decode_object(item)
        self.report.objects += 1
        if item.key != self.keys.object(found.id):
            self.report.add(f"object {found.id} is stored at {item.key!r}")
        typedef = self.types.get(type_number(found.id))
        if typedef is None or typedef.name != found.type or typedef.kind != found.kind:
            self.report.add(
                f"object {found.id} says it is of type {found.type!r}, its id says {typedef and typedef.name!r}"
            )
            return
        self.objects[found.id] = found.kind
        for name in () if isinstance(found, Artifact) and found.asset else found.properties:
            if name not in typedef.properties:
                self.report.add(f"object {found.id} has a property {name!r} that {typedef.name!r} does not declare")
        if found.name is not None:
            self._expect(self.keys.name_entry(typedef, found.name, found.id), f"the name of {found.label}")
        if found.external_id is not None:
            self._expect(self.keys.external(found.external_id), f"the external id of {found.label}")
        self._expect_index_entries(typedef, found)
        if isinstance(found, Artifact):
            self._check_state(found)
        if isinstance(found, Execution) and found.state == RUNNING:
            self.expected.add(self.keys.run_markers(found.id)[0])

    def _expect_index_entries(self, typedef: TypeDef, found: AnyObject) -> None:
        if isinstance(found, Artifact) and found.state == PURGED:
            return
        for field in typedef.index:
            value = found.properties.get(field)
            if value is None and isinstance(found, Artifact):
                value = {"uri": found.uri, "digest": found.digest}.get(field) or None
            if value is not None:
                self.expected.add(self.keys.index_entry(typedef.number, field, value, found.id))

    def _check_state(self, found: Artifact) -> None:
        if needed := reference_of(found):
            self.expected.add(reference := self.keys.reference(needed.group, found.id))
            if found.created <= self.indexed_since:
                self.optional.add(reference)
        if found.state == PURGED:
            self.expected.add(self.keys.tombstone(found.id))
            if found.uri or found.properties or found.custom:
                self.report.add(f"{found.label} was purged and has content")
        if not found.asset and found.state == DRAFT:
            self.report.add(f"{found.label} is a draft without an asset")
        if found.asset and found.state == LIVE:
            self.report.add(f"{found.label} is a version and {LIVE}")
        if found.asset and found.state == DRAFT:
            self.expected.add(self.keys.draft(found.asset, found.id))
        if found.version:
            self.published[found.id] = found.asset, found.version

    def _expect(self, key: bytes, what: str) -> None:
        if key in self.expected:
            self.report.add(f"{what} is used twice")
        self.expected.add(key)

    def _expected_key(self, what: str, counter: str) -> Callable[[KeyValue], None]:
        def visit(item: KeyValue) -> None:
            if counter:
                setattr(self.report, counter, getattr(self.report, counter) + 1)
            if item.key in self.expected:
                self.expected.discard(item.key)
                if item.key.startswith((self.keys.names, self.keys.externals)) and int(item.value) not in self.objects:
                    self.report.add(f"{what} {item.key!r} leads to {item.value!r}, which does not exist")
            elif not self._building(item.key):
                self.report.add(f"{what} {item.key!r} is stale: no object requires it")

        return visit

    def _building(self, key: bytes) -> bool:
        """Return True for an entry of an index that is being backfilled, which may or may not exist."""
        return any(
            key.startswith(self.keys.index(typedef.number, field))
            for typedef in self.types.values()
            for field in typedef.building
        )

    async def _edges(self) -> None:
        forward: dict[tuple[int, int, str], str] = {}
        back: dict[tuple[int, int, str], str] = {}
        targets: set[tuple[int, bytes]] = set()

        def visit(item: KeyValue) -> None:
            here, code = leading_id(self.keys.edges, item.key), self.keys.edge_code(item.key)
            if code == ALIAS:
                targets.add((here, item.value))
                if item.key != self.keys.alias_at(here, item.value.decode()):
                    self.report.add(f"alias {item.value!r} is stored at {item.key!r}")
                return
            edge = decode_edge(here, code, trailing_id(item.key), item.value)
            if edge is None or item.key != self.keys.edge_at(here, code, trailing_id(item.key)):
                self.report.add(f"{item.key!r} is not an edge")
                return
            ends = forward if code in KIND_AT_SOURCE else back
            ends[edge.source, edge.target, edge.kind] = edge.role

        await self._visit_all(self.keys.edges, visit)
        self.report.edges = len(forward)
        for edge, role in forward.items():
            if edge not in back:
                self.report.add(f"edge {edge} is missing at its target")
            elif back[edge] != role:
                self.report.add(f"the ends of edge {edge} have different roles")
        for edge in back:
            if edge not in forward:
                self.report.add(f"edge {edge} is missing at its source")
        for source, target, kind in forward.keys() | back.keys():
            for identity, kinds in zip((source, target), _KINDS_AT_ENDS[kind], strict=True):
                if self.objects.get(identity) not in kinds:
                    self.report.add(f"the {kind} edge from {source} to {target} dangles at {identity}")
        self._cycles({(source, target) for source, target, kind in forward if kind == "parent"})
        await self._aliases(targets)

    def _cycles(self, parents: set[tuple[int, int]]) -> None:
        """Detect cycles by topological sort: repeatedly remove the contexts that have no parents."""
        sorter, remaining = TopologicalSorter[int](), {child for child, _ in parents}
        for child, parent in parents:
            sorter.add(child, parent)
        with suppress(CycleError):  # the sorter still yields all that is not in or below a cycle
            sorter.prepare()
        while free := sorter.get_ready():
            sorter.done(*free)
            remaining.difference_update(free)
        if remaining:
            self.report.add(f"contexts are their own ancestors: {sorted(remaining)[:10]}")

    async def _aliases(self, targets: set[tuple[int, bytes]]) -> None:
        pointing = {self.keys.alias(name.decode()): (identity, name) for identity, name in targets}

        def visit(item: KeyValue) -> None:
            self.report.aliases += 1
            found = pointing.pop(item.key, None)
            if found is None or found[0] != int(item.value):
                self.report.add(f"alias {item.key!r} points at {item.value!r}, which has no back reference")
            elif found[0] not in self.objects:
                self.report.add(f"alias {item.key!r} points at {item.value!r}, which does not exist")

        await self._visit_all(self.keys.aliases, visit)
        if len(targets) != self.report.aliases or pointing:
            self.report.add(f"objects have back references to missing aliases: {sorted(pointing)[:10]}")

    async def _assets(self) -> None:
        assets: dict[int, Asset] = {}
        names: set[bytes] = set()
        numbered: dict[int, list[tuple[Version, int]]] = {}

        def asset(item: KeyValue) -> None:
            found = msgspec.msgpack.decode(item.value, type=Asset)
            if found.id in assets or item.key != self.keys.asset(found.id):
                self.report.add(f"asset {found.name!r} is stored at {item.key!r}")
            assets[found.id] = found
            name = self.keys.asset_name(found.name)
            if name in names:
                self.report.add(f"the asset name {found.name!r} is used twice")
            names.add(name)

        def name(item: KeyValue) -> None:
            if item.key not in names or int(item.value) not in assets:
                self.report.add(f"asset name {item.key!r} is stale")
            names.discard(item.key)

        def version(item: KeyValue) -> None:
            self.report.versions += 1
            owner, parsed = leading_id(self.keys.versions, item.key), self.keys.parse_version(item.key)
            identity = int(item.value)
            of, text = self.published.pop(identity, (0, ""))
            if parsed is None or (of, Version.parse_stored(text)) != (owner, parsed):
                self.report.add(f"version {item.key!r} leads to {identity}, which is a different version")
            if parsed is not None:
                numbered.setdefault(owner, []).append((parsed, identity))

        def promotion(item: KeyValue) -> None:
            self.report.promotions += 1
            owner, record = leading_id(self.keys.promotions, item.key), decode_promotion(item.value)
            history, hint = (
                self.keys.promotion_history(owner, record.name, is_stage=record.is_stage),
                trailing_id(item.key),
            )
            if (owner and owner not in assets) or item.key != self.keys.promotion(history, hint):
                self.report.add(f"the move {item.key!r} is not in the history of an alias or stage")
            if not record.replaced <= hint < item.create_revision or item.version != 1:
                self.report.add(f"the move {item.key!r} was modified, or its hint is not before its commit")

        await self._visit_all(self.keys.assets, asset)
        await self._visit_all(self.keys.promotions, promotion)
        await self._visit_all(self.keys.asset_names, name)
        await self._visit_all(self.keys.versions, version)
        for key in names:
            self.report.add(f"{key!r} is missing")
        for identity in self.published:
            self.report.add(f"object {identity} is a version that its asset does not list")
        for identity in numbered.keys() - assets.keys():
            self.report.add(f"there are versions of asset {identity}, which does not exist")
        for each in assets.values():
            self._check_numbering(each, numbered.get(each.id, []))

    def _check_numbering(self, asset: Asset, versions: list[tuple[Version, int]]) -> None:
        before: Version | None = None
        for version, _ in versions:
            follows = (
                version == FIRST_VERSION
                if before is None
                else version in {before.next("schema"), before.next("revision"), before.next("patch")}
            )
            if not follows:
                self.report.add(f"version {version} of {asset.name!r} does not follow {before}")
            before = version
        last = versions[-1] if versions else (None, 0)
        if (asset.last, asset.last_id, asset.count) != (
            last[0].text(asset.kind) if last[0] else "",
            last[1],
            len(versions),
        ):
            self.report.add(f"asset {asset.name!r} says {asset.last!r} of {asset.count}, there are {len(versions)}")

    async def _metrics(self) -> None:
        checker = PointChecker(self.db, self.report.revision, self.objects, await self._unfinished(), self.report.add)
        await checker.run()
        self.report.chunks, self.report.summaries = checker.records, checker.metrics

    async def _unfinished(self) -> set[int]:
        """Return the objects whose points are being removed. `reap` or the next resume finishes an interrupted
        removal.
        """
        fences = await self.db.read_prefix(self.keys.fences, self.report.revision)
        deleted = await self.db.read_ids(self.keys.deletions, self.report.revision)
        return {*deleted, *(trailing_id(item.key) for item in fences if item.value)}

    async def _values(self) -> None:
        """Check the index entries of tags and metric statistics. Stale entries of statistics are allowed."""
        unfinished = await self._unfinished()
        expected: set[bytes] = set()
        tags: set[bytes] = set()

        def summary(item: KeyValue) -> None:
            owner, writer = leading_id(self.keys.summaries, item.key), trailing_id(item.key)
            if owner not in self.objects:  # a deletion removes the entries first
                return
            found = msgspec.msgpack.decode(item.value, type=WriterSummary)
            for name, value in (("last", found.last), ("min", found.min), ("max", found.max)):
                if value is not None and not math.isnan(value):
                    expected.add(self.keys.value_entry(f"{name}:{found.name}", value, owner, writer))

        def tag(item: KeyValue) -> None:
            self.report.tags += 1
            owner = leading_id(self.keys.tags, item.key)
            if owner not in self.objects and owner not in unfinished:
                self.report.add(f"tag {item.key!r} has no owner")
            name, text = msgspec.msgpack.decode(item.value, type=tuple[str, str])
            tags.add(self.keys.value_entry(f"tag:{name}", text, owner))

        def entry(item: KeyValue) -> None:
            self.report.entries += 1
            if not trailing_id(item.key) and item.key not in tags and item.key not in expected:
                self.report.add(f"index entry {item.key!r} is stale: no object requires it")
            expected.discard(item.key)
            tags.discard(item.key)

        def owned(item: KeyValue) -> None:
            owner = leading_id(self.keys.params, item.key)
            if owner not in self.objects and owner not in unfinished:
                self.report.add(f"{item.key!r} has no owner")

        await self._visit_all(self.keys.params, owned)
        await self._visit_all(self.keys.cursors, owned)
        await self._visit_all(self.keys.attempts, owned)
        await self._visit_all(self.keys.summaries, summary)
        await self._visit_all(self.keys.tags, tag)
        await self._visit_all(self.keys.values, entry)
        for key in expected | tags:
            self.report.add(f"{key!r} is missing")

    def _record(self, item: KeyValue) -> None:
        self.report.records += 1
        if leading_id(self.keys.audit, item.key) >= item.create_revision or item.version != 1:
            self.report.add(f"audit record {item.key!r} was modified, or its hint is not before its commit")
