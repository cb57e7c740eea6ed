"""Import of runs, which keep their ids.

When a run is complete here, a fingerprint of its rows is recorded, and a later import skips it unless they changed.
A run of the type ``MLflowRun``, from an earlier release, is completed in place.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from replica.metadata.mlflow import mapping
from replica.metadata.mlflow.entities import ACTIVE, DELETED, RunInfo, to_pairs
from replica.metadata.mlflow.mapping import ARTIFACT_URI, PARENT_TAG, RUN_NAME_TAG, SPELLING
from replica.metadata.model import RUNNING, Context, EdgeKind, Execution, Point
from replica.metadata.objects.params import batches, write_params
from replica.metadata.objects.tags import decode_tag
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.tracking.lifecycle import RUN_PROPERTIES
from replica.metadata.transfer.mlflow.artifacts import ArtifactCopier
from replica.metadata.transfer.mlflow.experiments import ExperimentImporter
from replica.metadata.transfer.mlflow.job import ImportJob, fingerprint, is_name, is_point, shorten
from replica.metadata.transfer.mlflow.source import Row, metric_value, run_id_here

FORMER_PREFIX: Final = "mlflow:"
"""Earlier releases gave a run this and its id as the external id."""


class _Link(NamedTuple):
    kind: EdgeKind
    artifact: int
    role: str


class RunImporter:
    """Imports runs with their parameters, tags, points, inputs and outputs."""

    def __init__(self, job: ImportJob, experiments: ExperimentImporter, copier: ArtifactCopier) -> None:
        self._job, self._db, self._keys = job, job.backend.db, job.keys
        self._experiments = experiments
        self._copier = copier
        self._new_ids = 0

    async def import_runs(self) -> None:
        """Import all runs."""
        await self._job.each(self._job.source.scan("runs"), self._import_run)
        if self._new_ids:
            self._job.report.renamed.append(f"{self._new_ids} runs have new ids, because theirs are not UUIDs")

    async def link_parents(self) -> None:
        """Link the nested runs that were imported before their parents."""
        await self._job.each(self._job.source.scan("tags", key=PARENT_TAG), self._link_parent)

    async def _import_run(self, row: Row) -> None:
        job, source, given = self._job, self._job.source, row["run_uuid"]
        experiment = self._experiments.context(row["experiment_id"])
        if experiment is None:
            return
        tags = job.storable("tags", source.pairs("tags", run_uuid=given))
        params = job.storable("params", source.pairs("params", run_uuid=given))
        if PARENT_TAG in tags:
            tags[PARENT_TAG] = source.reference_to_run(tags[PARENT_TAG]) or ""
        tags |= {
            SPELLING + key: text
            for key, text in params.items()
            if mapping.spelling_of(text) and is_name(SPELLING + key)
        }
        run_id, experiment_id = run_id_here(given), mapping.experiment_id_of(experiment)
        self._new_ids += run_id != given
        location = str(row["artifact_uri"] or "")
        uri, files = await self._copier.copy(location, f"{experiment_id}/{run_id}/artifacts")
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
        links = await self._links(given)
        points, checksum = source.point_totals(given)
        origin = job.origin_key("run", run_id)
        content = fingerprint(info, tags, params, links, points, checksum, [each.digest for each in files])
        job.imported("runs")
        if await job.read(origin) == content:
            job.count("executions", there=1)
            job.count("parameters", there=len(params))
            job.count("points", there=points)
            job.imported("metrics", points)
            return
        run, fresh = await self._store(info, tags, experiment, row["deleted_time"] or 0, copied=uri != location)
        await self._add_params(run.id, params, fresh=fresh)
        left = job.report.tables["metrics"].left
        await job.add_points(run.id, self._points(given), fresh=fresh)
        await self._add_links(run.id, links)
        await self._copier.record(run.id, uri, files)
        if job.report.tables["metrics"].left == left:  # otherwise a repeated import has to count them again
            await job.record(origin, content)

    async def _store(
        self, info: RunInfo, tags: dict[str, str], experiment: Context, deleted_time: int, *, copied: bool
    ) -> tuple[Execution, bool]:
        """Create a run, or complete the one that is here. Returns it, and True if it is new."""
        job = self._job
        here = await job.by_external_id(info.run_id) or await job.by_external_id(FORMER_PREFIX + info.run_id)
        job.count("executions", added=here is None, there=here is not None)
        if here is None:
            job.count("tags", added=len(tags))
            return await job.store.runs.insert(info, tags, deleted_time), True
        assert isinstance(here, Execution)
        fields = mapping.run_fields(info, deleted_time)
        if here.external_id != info.run_id:
            await self._upgrade(here, fields, experiment)
        else:
            if here.state == RUNNING and fields["state"] != RUNNING and not mapping.is_deleted(here):
                await job.store.runs.update(info.run_id, info.status, info.end_time, None)
            if copied and here.custom.get(ARTIFACT_URI, info.artifact_uri) != info.artifact_uri:
                here = await job.store.runs.resolve(info.run_id)
                await job.rewrite(here, custom=here.custom | {ARTIFACT_URI: info.artifact_uri})
        ours = await job.store.runs.info(info.run_id)
        fields = {
            name: getattr(ours, name) != getattr(info, name) for name in ("run_name", "status", "lifecycle_stage")
        }
        job.keep(f"the run {info.run_id}", await job.add_tags(here.id, tags), **fields)
        return here, False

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
        wrong = [each.id for each in contexts if (each.external_id or "").startswith(mapping.EXPERIMENT_PREFIX)]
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
            await self._job.store.runs.write(txn, before, after)
            for key in self._keys.run_markers(before.id) if after.state == RUNNING else ():
                txn.put(key)
            for key in [key for each in wrong for key in self._keys.edge("member", before.id, each)]:
                txn.delete(key)
            await backend.writer.link(txn, "member", before.id, experiment.id)

        await self._db.transact("import", build, reading=True)

    async def _add_params(self, identity: int, params: dict[str, str], *, fresh: bool) -> None:
        ours = {} if fresh or not params else await self._job.metadata.params(identity)
        missing = {key: mapping.parse_param(text) for key, text in params.items() if key not in ours}
        for batch in batches(missing):

            async def build(txn: TransactionBuilder, batch: dict[str, Any] = batch) -> None:
                await txn.require_object(self._keys, identity)
                write_params(self._db, txn, identity, batch)

            await self._db.transact("import", build)
        self._job.count("parameters", added=len(missing), there=len(params) - len(missing))

    def _points(self, run_id: str) -> Iterator[tuple[str, Point]]:
        for row in self._job.source.stream("metrics", "key, step", run_uuid=run_id):
            if is_point(row["key"], row["step"], row["timestamp"]):
                self._job.imported("metrics")
                yield row["key"], Point(row["step"], metric_value(row["value"], is_nan=row["is_nan"]), row["timestamp"])
            else:
                self._job.leave("metrics", "points whose step or name is out of range")

    async def _links(self, run_id: str) -> list[_Link]:
        """Return a run's inputs and outputs."""
        job, source = self._job, self._job.source
        links: dict[tuple[str, int], _Link] = {}
        for row in source.rows("inputs", destination_type="RUN", destination_id=run_id):
            if (dataset := await self._experiments.dataset(row["source_id"])) is not None:
                tags = source.pairs("input_tags", "name", input_uuid=row["input_uuid"])
                links["input", dataset] = _Link("input", dataset, mapping.input_role(to_pairs(tags)))
                job.imported("inputs")
                job.imported("input_tags", len(tags))
        for way in ("INPUT", "OUTPUT"):
            for row in source.rows("inputs", source_type=f"RUN_{way}", source_id=run_id):
                if (
                    model := await job.read(self._keys.external(f"{mapping.MODEL_PREFIX}{row['destination_id']}"))
                ) is None:
                    continue
                role = mapping.output_role(row["step"] or 0) if way == "OUTPUT" else "model"
                link = _Link("output" if way == "OUTPUT" else "input", int(model), role)
                links.setdefault(link[:2], link)
                job.imported("inputs")
        return list(links.values())

    async def _add_links(self, run: int, links: list[_Link]) -> None:
        for link in links:
            ends = (link.artifact, run) if link.kind == "input" else (run, link.artifact)
            await self._job.link(link.kind, *ends, link.role)

    async def _link_parent(self, row: Row) -> None:
        job = self._job
        child = await job.read(self._keys.external(run_id_here(row["run_uuid"])))
        if child is None or await self._db.read_ids(self._keys.edges_of(int(child), b"rw"), 0):
            return

        async def build(txn: TransactionBuilder) -> None:
            parent = decode_tag(await txn.get(self._keys.tag(int(child), PARENT_TAG)))
            await job.store.runs.write_parent(txn, int(child), parent)

        await self._db.transact("import", build, reading=True)
