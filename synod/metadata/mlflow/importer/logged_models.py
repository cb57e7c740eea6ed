"""Import of MLflow 3's logged models, which keep their ids."""

from __future__ import annotations

from typing import Any, Final, get_args

from msgspec.structs import replace

from synod.metadata.mlflow.api.entities import ACTIVE, DELETED, Metric
from synod.metadata.mlflow.api.models import mapping
from synod.metadata.mlflow.api.models.entities import ModelStatus
from synod.metadata.mlflow.importer.artifacts import ArtifactCopier
from synod.metadata.mlflow.importer.baselines import Baselines, Fields, Merge, prefixed
from synod.metadata.mlflow.importer.copies.recognition import OwnCopies
from synod.metadata.mlflow.importer.experiments import ExperimentImporter
from synod.metadata.mlflow.importer.job import ImportJob, fingerprint, shorten
from synod.metadata.mlflow.importer.moves import has_moved
from synod.metadata.mlflow.importer.registry import RegistryImporter
from synod.metadata.mlflow.importer.source import Row, metric_value
from synod.metadata.model import DELETED_PROPERTY, LOGGED_MODEL_TYPE, Artifact, Point, is_deleted, now_ms
from synod.metadata.model.identifiers import MODEL_PREFIX, mlflow_experiment_id
from synod.metadata.objects.properties import merge_properties

POINTS_TABLE: Final = "logged_model_metrics"


class LoggedModelImporter:
    """Imports logged models with their parameters, tags and points."""

    def __init__(
        self,
        job: ImportJob,
        baselines: Baselines,
        experiments: ExperimentImporter,
        registry: RegistryImporter,
        copier: ArtifactCopier,
        *,
        copies: OwnCopies,
    ) -> None:
        self._job, self._baselines, self._copies = job, baselines, copies
        self._experiments = experiments
        self._registry = registry
        self._copier = copier

    async def import_models(self) -> None:
        """Import all logged models, and soft-delete those that ``mlflow gc`` has removed."""
        await self._job.each(self._job.source.scan("logged_models"), self._import_model)
        async for merge in self._baselines.imported("logged_models"):
            if self._job.source.first("logged_models", model_id=merge.identity) is None:
                await self._remove(merge)

    async def _import_model(self, row: Row) -> None:
        job, source, model_id = self._job, self._job.source, str(row["model_id"])
        experiment = self._experiments.context(row["experiment_id"])
        if experiment is None or self._copies.original("logged_models", model_id) is not None:
            return
        params = source.pairs("logged_model_params", "param_key", "param_value", model_id=model_id)
        params = job.storable("logged_model_params", params)
        tags, record = self._copies.split_tags(
            "logged_model_tags", source.pairs("logged_model_tags", "tag_key", "tag_value", model_id=model_id)
        )
        tags = self._registry.with_names(self._registry.with_names(tags, mapping.VERSIONS_TAG))
        location = str(row["artifact_location"] or "")
        uri, _ = await self._copier.copy(location, f"{mlflow_experiment_id(experiment)}/models/{model_id}/artifacts")
        details = mapping.LoggedDetails(
            artifact_uri=uri,
            status=dict(enumerate(get_args(ModelStatus))).get(row["status"], "LOGGED_MODEL_STATUS_UNSPECIFIED"),
            model_type=row["model_type"],
            source_run_id=source.reference_to_run(row["source_run_id"]),
            status_message=row["status_message"],
        )
        updated_ms = row["last_updated_timestamp_ms"] or 0
        deleted = {DELETED_PROPERTY: updated_ms} if row["lifecycle_stage"] == DELETED else {}
        theirs = _to_fields(details, tags, deleted=bool(deleted))
        points, checksum = source.totals(POINTS_TABLE, model_id)
        content = fingerprint(details, theirs, params, updated_ms, points, checksum)
        merge = await self._baselines.load("logged_models", model_id)
        here = await job.by_external_id(MODEL_PREFIX + model_id)
        fresh = here is None
        if fresh and record.exists and merge.content:
            job.leave("logged_models", "logged models that were imported before and then deleted here")
            return
        job.count("artifacts", added=fresh, there=not fresh)
        job.imported("logged_models")
        if here is None:
            merge.reset()
        elif merge.content == content and not merge.is_behind(record):
            job.count("points", there=points)
            job.imported(POINTS_TABLE, points)
            await merge.commit(content)
            return
        else:
            former = prefixed("tags", tags) | {"status": "LOGGED_MODEL_PENDING"}
            await merge.adopt(job.origin_key("logged model", model_id), fingerprint(here.id, params, tags), former)
            merge.rebase(record)
        ours = await self._fields(here) if isinstance(here, Artifact) else {}
        changes = await merge.begin(f"the logged model {model_id}", ours, theirs)
        if here is None:
            fields = {
                "name": shorten(str(row["name"] or "")) or None,
                "external_id": MODEL_PREFIX + model_id,
                "custom": mapping.details_property(details) | deleted,
                "uri": job.store.locations.to_native(uri),
                "create_time_ms": row["creation_timestamp_ms"] or 0,
                "update_time_ms": updated_ms,
            }
            here = await job.create(Artifact, LOGGED_MODEL_TYPE, fields, member_of=experiment.id)
        else:
            assert isinstance(here, Artifact)
            await self._update(here, changes, row, uri)
        await merge.write_tags(here.id, ours, changes)
        complete = await self._add_data(here.id, model_id, params, details.source_run_id, fresh=fresh)
        await merge.commit(content if complete else b"")

    async def _add_data(
        self, identity: int, model_id: str, params: dict[str, str], run_id: str | None, *, fresh: bool
    ) -> bool:
        """Add the missing parameters and points, and return True if none is left out."""
        job = self._job
        ours = {} if fresh else await job.metadata.params(identity)
        missing = {key: value for key, value in params.items() if key not in ours}
        await job.store.logged_models.write_params(identity, missing)
        job.count("parameters", added=len(missing), there=len(params) - len(missing))

        def to_point(row: Row) -> tuple[str, Point]:
            labels = Metric(str(row["metric_name"]), 0, 0, None, None, row["dataset_name"], row["dataset_digest"])
            name = mapping.series_name(labels, job.source.reference_to_run(row["run_id"]) or "", run_id)
            return name, Point(row["metric_step"], metric_value(row["metric_value"]), row["metric_timestamp_ms"])

        return await job.import_points(POINTS_TABLE, model_id, identity, to_point, fresh=fresh)

    async def _fields(self, here: Artifact) -> dict[str, Any]:
        return _to_fields(_details(here), await self._job.metadata.tags(here), deleted=is_deleted(here))

    async def _update(self, here: Artifact, changes: Fields, row: Row, uri: str) -> None:
        """Apply a new status or lifecycle stage, and the URI of files that were moved or copied."""
        details = replace(
            _details(here), **{name: changes[name] for name in ("status", "status_message") if name in changes}
        )
        files, time_ms = here.uri, max(here.update_time_ms, row["last_updated_timestamp_ms"] or 0)
        if has_moved(details.artifact_uri, uri, row["artifact_location"]):
            details, files = replace(details, artifact_uri=uri), self._job.store.locations.to_native(uri)
        custom = here.custom | mapping.details_property(details)
        if "lifecycle_stage" in changes:
            custom = merge_properties(
                custom, {DELETED_PROPERTY: time_ms if changes["lifecycle_stage"] == DELETED else None}
            )
        if (custom, time_ms) != (here.custom, here.update_time_ms):
            await self._job.rewrite(here, custom=custom, uri=files, update_time_ms=time_ms)
            self._job.count("artifacts", updated=1)

    async def _remove(self, merge: Merge) -> None:
        job, label = self._job, f"the logged model {merge.identity}"
        if not isinstance(here := await job.by_external_id(MODEL_PREFIX + merge.identity), Artifact):
            await merge.forget()
        elif not is_deleted(here) and merge.may_remove(label, changed=merge.is_changed(await self._fields(here))):
            await job.rewrite(here, custom=here.custom | {DELETED_PROPERTY: now_ms()})
            await merge.retire({"lifecycle_stage": DELETED})
            job.count("artifacts", removed=1)


def _details(model: Artifact) -> mapping.LoggedDetails:
    return mapping.details_of(model, mapping.LoggedDetails) or mapping.LoggedDetails()


def _to_fields(details: mapping.LoggedDetails, tags: dict[str, str], *, deleted: bool) -> dict[str, Any]:
    status = {"status": details.status, "status_message": details.status_message}
    return status | {"lifecycle_stage": DELETED if deleted else ACTIVE} | prefixed("tags", tags)
