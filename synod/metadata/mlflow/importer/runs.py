"""Import of runs, which keep their ids.

When a run is complete here, a fingerprint of its rows is recorded, and a later import skips it unless they changed.
A run of the type ``MLflowRun``, from an earlier release, is completed in place.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from replica.text.plurals import counted
from synod.metadata.mlflow.api import mapping
from synod.metadata.mlflow.api.entities import ACTIVE, DELETED, RunInfo
from synod.metadata.mlflow.api.mapping import RUN_NAME_TAG, SPELLING
from synod.metadata.mlflow.importer.artifacts import ArtifactCopier
from synod.metadata.mlflow.importer.baselines import Baselines, Fields, Merge, hash_file, prefixed
from synod.metadata.mlflow.importer.copies.marks import ExportRecord, without_marks
from synod.metadata.mlflow.importer.copies.points import import_new_points
from synod.metadata.mlflow.importer.copies.recognition import OwnCopies
from synod.metadata.mlflow.importer.experiments import ExperimentImporter
from synod.metadata.mlflow.importer.job import ImportJob, fingerprint, is_name, shorten
from synod.metadata.mlflow.importer.moves import has_moved
from synod.metadata.mlflow.importer.registry import RegistryImporter
from synod.metadata.mlflow.importer.run_links import RunLinks
from synod.metadata.mlflow.importer.source import Row, metric_value, run_id_here
from synod.metadata.model import (
    ARTIFACT_URI,
    DELETED_PROPERTY,
    END_TIME,
    RUN_TYPE,
    RUNNING,
    SCHEDULED,
    Context,
    Execution,
    Point,
    is_deleted,
)
from synod.metadata.model.errors import AlreadyExists
from synod.metadata.model.identifiers import EXPERIMENT_PREFIX, PARENT_TAG, mlflow_experiment_id
from synod.metadata.objects.params import put_params
from synod.metadata.objects.properties import merge_properties
from synod.metadata.objects.spellings import parse_param, spelling_of
from synod.metadata.objects.tags import decode_tag
from synod.metadata.objects.types import RUN_PROPERTIES
from synod.metadata.runs.lifecycle.experiments import experiments_of, write_membership
from synod.metadata.runs.lifecycle.states import report_state
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder

FORMER_PREFIX: Final = "mlflow:"
"""Earlier releases gave a run this and its id as the external id."""

_MUTABLE: Final = ("run_name", "status", "end_time", "lifecycle_stage", "experiment_id")


class RunImporter:
    """Imports runs with their parameters, tags, points, inputs and outputs."""

    def __init__(
        self,
        job: ImportJob,
        baselines: Baselines,
        experiments: ExperimentImporter,
        registry: RegistryImporter,
        copier: ArtifactCopier,
        *,
        copies: OwnCopies,
        links: RunLinks,
    ) -> None:
        self._copies, self._links = copies, links
        self._job, self._db, self._keys = job, job.backend.db, job.keys
        self._experiments = experiments
        self._baselines, self._registry, self._copier = baselines, registry, copier
        self._new_ids = 0

    async def import_runs(self) -> None:
        """Import all runs, and soft-delete those that ``mlflow gc`` has removed."""
        await self._job.each(self._job.source.scan("runs"), self._import_run)
        async for merge in self._baselines.imported("runs"):
            if self._job.source.first("runs", run_uuid=merge.identity) is None:
                await self._remove(merge)
        if self._new_ids:
            self._job.report.renamed.append(
                counted(
                    self._new_ids,
                    "run has a new id, because its own is not a UUID",
                    "runs have new ids, because theirs are not UUIDs",
                )
            )

    async def link_parents(self) -> None:
        """Link the nested runs that were imported before their parents."""
        await self._job.each(self._job.source.scan("tags", key=PARENT_TAG), self._link_parent)

    async def _import_run(self, row: Row) -> None:
        job, source, given = self._job, self._job.source, row["run_uuid"]
        experiment = self._experiments.context(row["experiment_id"])
        if experiment is None or self._copies.original("runs", given) is not None:
            return
        merge, pairs = await self._baselines.load("runs", given), source.pairs("tags", run_uuid=given)
        is_absent = pairs != without_marks(pairs) and await job.by_external_id(run_id_here(given)) is None
        if is_absent and merge.content:  # an export has changed its rows, which is no reason to bring it back
            job.leave("runs", "runs that were imported before and then deleted here")
            return
        tags, record = self._copies.split_tags("tags", self._registry.with_names(pairs))
        if is_absent:  # no export has written to it: a user has started it with the tags of a copy
            record = self._copies.record({})
        await self._import_rows(row, experiment, tags, record, merge)

    async def _import_rows(
        self, row: Row, experiment: Context, tags: dict[str, str], record: ExportRecord, merge: Merge
    ) -> None:
        """Import a run, except what this store's exports have added to it."""
        job, source, given = self._job, self._job.source, row["run_uuid"]
        params = job.storable("params", source.pairs("params", run_uuid=given))
        params = {key: text for key, text in params.items() if not record.has(f"params.{key}")}
        if PARENT_TAG in tags:
            tags[PARENT_TAG] = source.reference_to_run(tags[PARENT_TAG]) or ""
        tags |= {SPELLING + key: text for key, text in params.items() if spelling_of(text) and is_name(SPELLING + key)}
        run_id, experiment_id = run_id_here(given), mlflow_experiment_id(experiment)
        self._new_ids += run_id != given
        location = str(row["artifact_uri"] or "")
        uri, files = await self._copier.copy(
            location, f"{experiment_id}/{run_id}/artifacts", lambda name: not record.has(f"files.{name}")
        )
        name = str(tags.pop(RUN_NAME_TAG, "") or row["name"] or "")
        if shorten(name) != name:
            job.conflict(f"the name of the run {run_id} is too long, and was cut")
        info = RunInfo(
            run_id=run_id,
            run_name=shorten(name),
            experiment_id=experiment_id,
            user_id=str(row["user_id"] or ""),
            status=row["status"] if row["status"] in mapping.STATES else "FINISHED",
            start_time=row["start_time"] or 0,
            end_time=row["end_time"],
            artifact_uri=uri,
            lifecycle_stage=DELETED if row["lifecycle_stage"] == DELETED else ACTIVE,
        )
        links = await self._links.read(given, record.has)
        points, checksum = source.totals("metrics", given)
        content = fingerprint(info, tags, params, links, points, checksum, [each.digest for each in files])
        job.imported("runs")
        await merge.adopt(job.origin_key("run", run_id), content, _to_fields(info, tags))
        if merge.content == content and not merge.is_behind(record):
            await merge.commit(content)
            job.count("executions", there=1)
            job.count("parameters", there=len(params))
            job.count("points", there=points)
            job.imported("metrics", points)
            return
        merge.rebase(record)
        run, fresh = await self._store(info, tags, experiment, row, merge)
        await self._add_params(run.id, params, fresh=fresh)
        if record.exists:
            await import_new_points(job, given, run.id, lambda key: record.has(f"metrics.{key}"))
        complete = record.exists or await job.import_points("metrics", given, run.id, _to_point, fresh=fresh)
        await self._links.write(run.id, links)
        await self._copier.record(run.id, uri, files)
        # A repeated import has to count the points that are left out again.
        await merge.commit(content if complete else b"", (hash_file(each.name, each.digest) for each in files))

    async def _store(
        self, info: RunInfo, tags: dict[str, str], experiment: Context, row: Row, merge: Merge
    ) -> tuple[Execution, bool]:
        """Create a run, or update the one that is here. Returns it, and True if it is new."""
        job, label, deleted_time = self._job, f"the run {info.run_id}", row["deleted_time"] or 0
        here = await job.by_external_id(info.run_id) or await job.by_external_id(FORMER_PREFIX + info.run_id)
        job.count("executions", added=here is None, there=here is not None)
        if here is None:
            job.count("tags", added=len(tags))
            merge.reset()
            await merge.begin(label, {}, _to_fields(info, tags))
            return await job.store.runs.insert(info, tags, deleted_time), True
        assert isinstance(here, Execution)
        if here.external_id != info.run_id:
            await self._upgrade(here, mapping.run_fields(info, deleted_time), experiment)
        current = await job.store.runs.info(info.run_id)
        ours = _to_fields(current, await job.metadata.tags(here))
        if merge.is_first and here.state == RUNNING:  # without a baseline, an end is still no conflict
            ours["status"] = None
        changes = await merge.begin(label, ours, _to_fields(info, tags))
        attributes: dict[str, Any] = {name: changes[name] for name in _MUTABLE if name in changes}
        if has_moved(current.artifact_uri, info.artifact_uri, row["artifact_uri"]):
            attributes["artifact_uri"] = info.artifact_uri
        if attributes:
            await self._update(here.id, attributes, experiment, deleted_time)
        if f"tags.{PARENT_TAG}" in changes:  # `link_parents` adds the new edge
            await self._db.transact("import", lambda txn: job.store.runs.write_parent(txn, here.id, None))
        await merge.write_tags(here.id, ours, changes)
        return here, False

    async def _update(self, identity: int, attributes: Fields, experiment: Context, deleted_time: int) -> None:
        """Change attributes of a run in any lifecycle stage."""
        backend, writer = self._job.backend, self._job.backend.writer

        async def build(txn: TransactionBuilder) -> None:
            before = await writer.read_for_update(txn, identity)
            assert isinstance(before, Execution)
            current = mapping.to_run_info(before, await experiments_of(backend, txn, identity))
            fields = mapping.run_fields(
                replace(current, **attributes), before.custom.get(DELETED_PROPERTY, deleted_time)
            )
            cleared = dict.fromkeys((DELETED_PROPERTY, ARTIFACT_URI, END_TIME, SCHEDULED))
            fields["custom"] = merge_properties(before.custom, cleared | fields["custom"])
            fields["properties"] = merge_properties(before.properties, {"duration_s": None} | fields["properties"])
            if before.type != RUN_TYPE:  # its names are unique, and it may not declare a duration
                fields["properties"] = before.properties
                if before.name is None:
                    fields["custom"][mapping.RUN_NAME] = fields.pop("name") or ""
            fields["name"] = fields.get("name") or before.name
            after = replace(before, **fields)
            if after.state == before.state:
                await writer.replace(txn, before, after)
            else:
                await report_state(backend, txn, before, after)
            if "experiment_id" in attributes:
                await write_membership(backend, txn, identity, experiment.id)

        try:
            await self._db.transact("import", build, reading=True)
            self._job.count("executions", updated=1)
        except AlreadyExists as error:  # its new name
            self._job.conflict(f"the run {identity} keeps its own values of {', '.join(attributes)}: {error.reason}")

    async def _remove(self, merge: Merge) -> None:
        job, run_id = self._job, run_id_here(merge.identity)
        if (here := await job.by_external_id(run_id)) is None:
            await merge.forget()
        elif not is_deleted(here):
            ours = _to_fields(await job.store.runs.info(run_id), await job.metadata.tags(here))
            if merge.may_remove(f"the run {run_id}", changed=merge.is_changed(ours)):
                await job.store.runs.delete(here.id)
                await merge.retire({"lifecycle_stage": DELETED})
                job.count("executions", removed=1)

    async def _upgrade(self, former: Execution, fields: dict[str, Any], experiment: Context) -> None:
        """Give a run that an earlier release imported its id, state and experiment. It keeps its type and name."""
        backend = self._job.backend
        if (
            not fields["properties"].keys()
            <= (await backend.types.learn_type("execution", former.type)).properties.keys()
        ):
            declared = {name: RUN_PROPERTIES[name] for name in fields["properties"]}
            await self._job.metadata.define_type(former.type, kind="execution", properties=declared)
        # That release put the runs of a second database into the first one's experiment with the same id.
        contexts = await backend.reader.contexts_of(former)
        wrong = [each.id for each in contexts if (each.external_id or "").startswith(EXPERIMENT_PREFIX)]
        name = {mapping.RUN_NAME: fields["name"]} if fields["name"] and former.name is None else {}

        async def build(txn: TransactionBuilder) -> None:
            before = await backend.writer.read_for_update(txn, former.id)
            assert isinstance(before, Execution)
            after = replace(
                before,
                external_id=fields["external_id"],
                properties=before.properties | fields["properties"],
                custom=before.custom | fields["custom"] | name,
                state=fields["state"],
                error="",
                update_time_ms=fields["update_time_ms"],
            )
            txn.delete(self._keys.external(before.external_id or ""))
            txn.put(self._keys.external(fields["external_id"]), b"%d" % before.id)
            await report_state(backend, txn, before, after)
            for key in [key for each in wrong for key in self._keys.edge("member", before.id, each)]:
                txn.delete(key)
            await backend.writer.link(txn, "member", before.id, experiment.id)

        await self._db.transact("import", build, reading=True)

    async def _add_params(self, identity: int, params: dict[str, str], *, fresh: bool) -> None:
        ours = {} if fresh or not params else await self._job.metadata.params(identity)
        missing = {key: parse_param(text) for key, text in params.items() if key not in ours}
        await put_params(self._db, "import", identity, missing)
        self._job.count("parameters", added=len(missing), there=len(params) - len(missing))

    async def _link_parent(self, row: Row) -> None:
        job = self._job
        child = await job.read(self._keys.external(run_id_here(row["run_uuid"])))
        if child is None or await self._db.read_ids(self._keys.edges_of(int(child), EdgeCode.PARENT_RUN), 0):
            return

        async def build(txn: TransactionBuilder) -> None:
            parent = decode_tag(await txn.get(self._keys.tag(int(child), PARENT_TAG)))
            await job.store.runs.write_parent(txn, int(child), parent)

        await self._db.transact("import", build, reading=True)


def _to_point(row: Row) -> tuple[str, Point]:
    return row["key"], Point(row["step"], metric_value(row["value"], is_nan=row["is_nan"]), row["timestamp"])


def _to_fields(info: RunInfo, tags: dict[str, str]) -> dict[str, Any]:
    attributes = {name: getattr(info, name) for name in _MUTABLE}
    return attributes | {"end_time": info.end_time or None} | prefixed("tags", tags)
