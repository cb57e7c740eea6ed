"""Import of experiments and their data sets.

An experiment keeps its id unless that is taken. Active experiments with the same name are merged; if either is deleted,
the imported one is renamed.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from synod.metadata.mlflow.api import mapping
from synod.metadata.mlflow.api.entities import ACTIVE, DELETED, Dataset, Experiment
from synod.metadata.mlflow.api.validation import EXPERIMENT_TAG_CHARACTERS_MAX
from synod.metadata.mlflow.importer.artifacts import ArtifactCopier
from synod.metadata.mlflow.importer.baselines import Baselines, Merge, prefixed
from synod.metadata.mlflow.importer.copies.fields import CopyMerges, report_deleted_copy
from synod.metadata.mlflow.importer.copies.marks import ExportRecord
from synod.metadata.mlflow.importer.copies.recognition import OwnCopies
from synod.metadata.mlflow.importer.job import ImportJob, fingerprint, shorten
from synod.metadata.mlflow.importer.moves import has_moved
from synod.metadata.mlflow.importer.source import Row
from synod.metadata.model import (
    ARTIFACT_URI,
    DATASET_REFERENCE_TYPE,
    DELETED_PROPERTY,
    EXPERIMENT,
    NAME_BYTES_MAX,
    AnyObject,
    Artifact,
    Context,
    is_deleted,
    now_ms,
)
from synod.metadata.model.errors import NotFound, UnitTooLarge, UnknownType
from synod.metadata.model.identifiers import EXPERIMENT_PREFIX, mlflow_experiment_id
from synod.metadata.model.redaction import redact_urls
from synod.metadata.objects.properties import merge_properties
from synod.metadata.uploads.locations import proxied_path


class ExperimentImporter:
    """Imports experiments and data sets, and maps their ids."""

    def __init__(
        self, job: ImportJob, baselines: Baselines, copier: ArtifactCopier, copies: OwnCopies, merges: CopyMerges
    ) -> None:
        self._job, self._experiments = job, job.store.experiments
        self._baselines, self._copier = baselines, copier
        self._contexts: dict[str, Context] = {}
        self._copies, self._merges = copies, merges
        self.deferred_datasets: dict[str, Row] = {}
        """Those that an export may have made of native inputs, by id. They are imported once another run needs them."""
        self._importing = asyncio.Lock()

    def context(self, experiment_id: object) -> Context | None:
        """Return the experiment that has an id in the source, or None."""
        return self._contexts.get(str(experiment_id))

    async def import_experiments(self) -> None:
        """Import all experiments, then all data sets."""
        job = self._job
        rows = {self._origin(row).hex(): row for row in job.source.scan("experiments")}
        # Deletions and renames come first, because they free names.
        known = set()
        async for merge in self._baselines.imported("experiments"):
            if merge.identity in rows:
                known.add(merge.identity)
                await self._release_name(rows[merge.identity], merge)
            else:
                await self._remove(merge)
        ordered = [rows[each] for each in sorted(rows, key=lambda each: each not in known)]
        await job.each(ordered, self._import_experiment, width=1)
        await job.each(job.source.scan("datasets"), self._import_dataset, width=1)

    async def dataset(self, dataset_uuid: str) -> int | None:
        """Return the native id of the data set that has an id in the source, or None."""
        async with self._importing:
            row = self.deferred_datasets.get(dataset_uuid)
            if row is not None and await self._job.object_at(self._job.origin_key("dataset", dataset_uuid)) is None:
                await self._store_dataset(row)
        value = await self._job.read(self._job.origin_key("dataset", dataset_uuid))
        return None if value is None else int(value)

    def _origin(self, row: Row) -> bytes:
        created = row["creation_time"] or (row["name"], row["artifact_location"])
        return self._job.origin_key("experiment", str(row["experiment_id"]), created)

    async def _release_name(self, row: Row, merge: Merge) -> None:
        """Give an experiment a temporary name if MLflow has renamed it, because two may have swapped theirs."""
        here = await self._job.object_at(self._origin(row))
        if isinstance(here, Context) and merge.is_outdated("name", here.name, _name(row)):
            name = await self._free_name(_name(row), self._origin(row))
            await merge.log({"name": name})
            await self._job.rewrite(here, name=name)
            self._job.count("names", updated=1)

    async def _remove(self, merge: Merge) -> None:
        """Soft-delete an experiment that ``mlflow gc`` has removed, and free its name."""
        job, origin = self._job, bytes.fromhex(merge.identity)
        if not isinstance(here := await job.object_at(origin), Context):
            await merge.forget()
        elif merge.may_remove(f"the experiment {here.name!r}", changed=merge.is_changed(await self._fields(here))):
            changes = {"name": await self._free_name(here.name or "", origin), "lifecycle_stage": DELETED}
            await merge.log(changes)
            await job.rewrite(here, name=changes["name"], custom={DELETED_PROPERTY: now_ms()} | here.custom)
            await merge.retire(changes)
            job.count("contexts", removed=1)

    async def _fields(self, here: Context) -> dict[str, Any]:
        stage = DELETED if is_deleted(here) else ACTIVE
        return {"name": here.name, "lifecycle_stage": stage} | prefixed("tags", await self._job.metadata.tags(here))

    async def _update(self, here: Context, row: Row, tags: dict[str, str], record: ExportRecord) -> Context:
        """Apply what MLflow has changed. An experiment that was merged into another changes only its tags."""
        job, label, ours = self._job, f"the experiment {here.name!r}", await self._fields(here)
        merge = await self._baselines.load("experiments", self._origin(row).hex())
        merge.rebase(record)
        theirs = prefixed("tags", tags)
        stage = DELETED if row["lifecycle_stage"] == DELETED else ACTIVE
        if is_own := here.create_time_ms == (row["creation_time"] or 0):
            theirs = {"name": _name(row), "lifecycle_stage": stage} | theirs
            if merge.is_first or await self._named(_name(row)) is not None:
                ours["name"] = theirs["name"]
        elif stage != ours["lifecycle_stage"]:
            job.conflict(f"{label} keeps its own values of: lifecycle_stage")
        changes = await merge.begin(label, ours, theirs)
        time_ms = max(here.update_time_ms, row["last_update_time"] or 0)
        if is_own and (time_ms != here.update_time_ms or changes.keys() & {"name", "lifecycle_stage"}):
            deleted = {DELETED_PROPERTY: time_ms if stage == DELETED else None} if "lifecycle_stage" in changes else {}
            custom = merge_properties(here.custom, deleted)
            here = await job.rewrite(here, name=changes.get("name", here.name), custom=custom, update_time_ms=time_ms)
            job.count("contexts", updated=1)
        await merge.write_tags(here.id, ours, changes)
        await merge.commit()
        return here

    async def _import_experiment(self, row: Row) -> None:
        job, given, origin = self._job, str(row["experiment_id"]), self._origin(row)
        pairs = job.source.pairs("experiment_tags", experiment_id=row["experiment_id"])
        if (identity := self._copies.original("experiments", given)) and isinstance(
            own := await job.stored(identity), Context
        ):
            self._contexts[given] = await self._update_original(own, row, pairs)
            return
        known = await job.object_at(origin)
        here = known or await self._same_experiment(row)
        if (here is None or (identity == 0 and known is None)) and (reason := await self._why_needless(row, pairs)):
            job.leave("experiments", reason)
            return
        tags, record = self._copies.split_tags("experiment_tags", pairs)
        job.count("contexts", added=here is None, there=here is not None)
        if here is None:
            if await job.read(origin) is not None:  # it was deleted here
                await (await self._baselines.load("experiments", origin.hex())).forget()
            here = await self._create(row, origin)
        assert isinstance(here, Context)
        if here.create_time_ms == row["creation_time"]:
            here = await self._set_location(here, row, first=known is None)
        if known is None:
            await job.record(origin, b"%d" % here.id)
        here = await self._update(here, row, tags, record)
        merged = "merged into " if row["creation_time"] and here.create_time_ms != row["creation_time"] else ""
        if merged or (mlflow_experiment_id(here), here.name) != (given, row["name"]):
            job.report.renamed.append(
                f"experiment {given} {row['name']!r} is {merged}experiment {mlflow_experiment_id(here)} "
                f"{here.name!r} here"
            )
        self._contexts[given] = here
        job.imported("experiments")

    async def _update_original(self, here: Context, row: Row, tags: dict[str, str]) -> Context:
        """Apply what MLflow has changed in the copy of one of this store's experiments."""
        job, label = self._job, f"the experiment {here.name!r}"
        if row["lifecycle_stage"] == DELETED and not is_deleted(here):
            report_deleted_copy(job, label)
        elif is_deleted(here) and await self._has_new_content(row):
            job.conflict(
                f"{label} is marked as deleted here, and gets what was added in MLflow: restore it to see that"
            )
        merge = await self._merges.open(label, tags, self._origin(row).hex())
        merge.compare({"name": here.name}, {"name": _name(row)})
        merge.compare_tags(await job.metadata.tags(here), tags, EXPERIMENT_TAG_CHARACTERS_MAX)
        name = (await merge.begin()).get("name")
        if name and await self._named(name) is not None:
            job.conflict(f"{label} keeps its name, because another is called {name!r}")
        elif name:
            here = await job.rewrite(here, name=name)
            job.count("names", updated=1)
        await job.write_tags(here.id, merge.tags)
        await merge.baseline.commit()
        job.count("contexts", there=1)
        job.imported("experiments")
        job.imported("experiment_tags", len(tags))
        return here

    async def _why_needless(self, row: Row, tags: dict[str, str]) -> str | None:
        """Return why to skip an experiment that was deleted here since its export, or is every server's ``Default``."""
        copies = self._copies
        if copies.original("experiments", row["experiment_id"]) == 0 or copies.record(tags).exists:
            reason = "experiments that are not here, and hold nothing but this store's exports"
        elif copies and row["name"] == mapping.DEFAULT_EXPERIMENT_NAME and not tags:
            reason = f"the server's experiment {row['name']!r}, which holds nothing new"
        else:
            return None
        return None if await self._has_new_content(row) else reason

    async def _has_new_content(self, row: Row) -> bool:
        """Return True if an experiment has a run, a logged model or a trace that has never been in this store."""
        for table, column in (("runs", "run_uuid"), ("logged_models", "model_id"), ("trace_info", "request_id")):
            for each in self._job.source.scan(table, experiment_id=row["experiment_id"]):
                is_copy = self._copies.original(table, each[column]) is not None
                if not is_copy and (await self._baselines.load(table, each[column])).is_first:
                    return True
        return False

    async def _same_experiment(self, row: Row) -> AnyObject | None:
        """Return the experiment that an earlier release imported, or an active one with the same name."""
        same_id = await self._job.by_external_id(f"{EXPERIMENT_PREFIX}{row['experiment_id']}")
        if isinstance(same_id, Context) and same_id.create_time_ms == row["creation_time"]:
            return same_id
        named = await self._named(shorten(str(row["name"])))
        return None if named is None or is_deleted(named) or row["lifecycle_stage"] == DELETED else named

    async def _named(self, name: str) -> AnyObject | None:
        with suppress(NotFound, UnknownType):
            return await self._job.metadata.by_name(EXPERIMENT, name, kind="context")
        return None

    async def _free_name(self, name: str, origin: bytes) -> str:
        while await self._named(name) is not None:
            name = f"{shorten(name, NAME_BYTES_MAX - 8)}~{fingerprint(origin, name)[:6].decode()}"
        return name

    async def _create(self, row: Row, origin: bytes) -> Context:
        job, given, name = self._job, str(row["experiment_id"]), await self._free_name(_name(row), origin)
        valid = given.isascii() and given.isdecimal() and len(given) < 19 and str(int(given)) == given
        taken = await self._experiments.find(given, await job.metadata.revision()) if valid else None
        experiment = Experiment(
            experiment_id=given if valid and (taken is None or not taken.id) else "",
            name=name,
            artifact_location=self._location(row),
            lifecycle_stage=DELETED if row["lifecycle_stage"] == DELETED else ACTIVE,
            creation_time=row["creation_time"] or 0,
            last_update_time=row["last_update_time"] or row["creation_time"] or 0,
        )
        return await job.create(Context, EXPERIMENT, mapping.experiment_fields(experiment), origin)

    def _location(self, row: Row) -> str:
        """Return where new runs keep their files. When the files are copied, that is the artifact root."""
        location = redact_urls(self._copier.moves.locate(row["artifact_location"]))
        return "" if self._copier.directory or (self._copier.enabled and proxied_path(location) is None) else location

    async def _set_location(self, here: Context, row: Row, *, first: bool) -> Context:
        """Set the location of an experiment that an earlier release imported, or whose files were moved or copied."""
        stored, wanted = here.custom.get(ARTIFACT_URI), self._location(row)
        if stored is None and first and wanted not in {"", mapping.artifact_location_of(here)}:
            return await self._job.rewrite(here, custom=here.custom | {ARTIFACT_URI: wanted})
        if stored is not None and has_moved(stored, wanted, row["artifact_location"]):
            return await self._job.rewrite(here, custom=merge_properties(here.custom, {ARTIFACT_URI: wanted or None}))
        return here

    async def _import_dataset(self, row: Row) -> None:
        job, copies = self._job, self._copies
        runs = (each["destination_id"] for each in job.source.rows("inputs", source_id=row["dataset_uuid"]))
        if any(
            copies.original("runs", run) is not None or copies.record(job.source.pairs("tags", run_uuid=run)).exists
            for run in runs
        ):
            self.deferred_datasets[row["dataset_uuid"]] = row
        else:
            await self._store_dataset(row)
        job.imported("datasets", self.context(row["experiment_id"]) is not None)

    async def _store_dataset(self, row: Row) -> None:
        job, experiment = self._job, self.context(row["experiment_id"])
        if experiment is None:
            return
        name, digest, kind, source = (
            str(row[each] or "") for each in ("name", "digest", "dataset_source_type", "dataset_source")
        )
        dataset = Dataset(shorten(name), digest, kind, source, row["dataset_schema"], row["dataset_profile"])
        origin = job.origin_key("dataset", row["dataset_uuid"])
        fields = mapping.dataset_fields(mlflow_experiment_id(experiment), dataset)
        here = await job.by_external_id(fields["external_id"])
        job.count("artifacts", added=here is None, there=here is not None)
        while here is None:
            try:
                here = await job.create(Artifact, DATASET_REFERENCE_TYPE, fields, origin)
            except UnitTooLarge:
                largest = max(fields["custom"], key=lambda name: len(fields["custom"][name]))
                del fields["custom"][largest]
                job.report.left_out[f"the {largest} of a data set, which is too large"] += 1
        if await job.read(origin) != b"%d" % here.id:
            await job.record(origin, b"%d" % here.id)

    async def remove_former_datasets(self) -> None:
        """Delete the ``MLflowDataset`` artifacts of an earlier release, whose runs now use the imported data sets."""
        job = self._job
        for row in job.source.scan("datasets"):
            former = await job.by_external_id(f"mlflow:dataset:{row['dataset_uuid']}")
            if former is None or (current := await self.dataset(row["dataset_uuid"])) is None:
                continue
            for edge in await job.metadata.edges(former):
                if edge.kind == "input" and await job.read(job.keys.edge("input", current, edge.target)[0]) is not None:
                    await job.unlink("input", former.id, edge.target)
            await job.replace_former(former, current)


def _name(row: Row) -> str:
    return shorten(str(row["name"] or row["experiment_id"]))
