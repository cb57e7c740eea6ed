"""Import of MLflow 3's logged models, which keep their ids."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import get_args

from msgspec.structs import replace

from replica.metadata.mlflow.entities import DELETED, Metric
from replica.metadata.mlflow.mapping import DELETED_TIME, MODEL_PREFIX, experiment_id_of, is_deleted
from replica.metadata.mlflow.models import mapping
from replica.metadata.mlflow.models.entities import ModelStatus
from replica.metadata.model import LOGGED_MODEL_TYPE, Artifact, Point
from replica.metadata.transfer.mlflow.artifacts import ArtifactCopier
from replica.metadata.transfer.mlflow.experiments import ExperimentImporter
from replica.metadata.transfer.mlflow.job import ImportJob, fingerprint, is_point, shorten
from replica.metadata.transfer.mlflow.registry import RegistryImporter
from replica.metadata.transfer.mlflow.source import Row, metric_value


class LoggedModelImporter:
    """Imports logged models with their parameters, tags and points."""

    def __init__(
        self, job: ImportJob, experiments: ExperimentImporter, registry: RegistryImporter, copier: ArtifactCopier
    ) -> None:
        self._job = job
        self._experiments = experiments
        self._registry = registry
        self._copier = copier

    async def import_models(self) -> None:
        """Import all logged models."""
        await self._job.each(self._job.source.scan("logged_models"), self._import_model)

    async def _import_model(self, row: Row) -> None:
        job, source, model_id = self._job, self._job.source, str(row["model_id"])
        experiment = self._experiments.context(row["experiment_id"])
        if experiment is None:
            return
        params = source.pairs("logged_model_params", "param_key", "param_value", model_id=model_id)
        params = job.storable("logged_model_params", params)
        tags = job.storable(
            "logged_model_tags", source.pairs("logged_model_tags", "tag_key", "tag_value", model_id=model_id)
        )
        self._rename_versions(tags)
        location = str(row["artifact_location"] or "")
        uri, _ = await self._copier.copy(location, f"{experiment_id_of(experiment)}/models/{model_id}/artifacts")
        details = mapping.LoggedDetails(
            artifact_uri=uri,
            status=dict(enumerate(get_args(ModelStatus))).get(row["status"], "LOGGED_MODEL_STATUS_UNSPECIFIED"),
            model_type=row["model_type"],
            source_run_id=source.reference_to_run(row["source_run_id"]),
            status_message=row["status_message"],
        )
        updated_ms = row["last_updated_timestamp_ms"] or 0
        deleted = {DELETED_TIME: updated_ms} if row["lifecycle_stage"] == DELETED else {}
        here = await job.by_external_id(MODEL_PREFIX + model_id)
        fresh = here is None
        job.count("artifacts", added=fresh, there=not fresh)
        job.imported("logged_models")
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
            await self._update(here, details, updated_ms, copied=uri != location)
        await job.add_points(here.id, self._points(model_id, details.source_run_id), fresh=fresh)
        origin, content = job.origin_key("logged model", model_id), fingerprint(here.id, params, tags)
        differing: list[str] = []
        if await job.read(origin) != content:
            ours = {} if fresh else await job.metadata.params(here.id)
            missing = {key: value for key, value in params.items() if key not in ours}
            await job.store.logged_models.write_params(here.id, missing)
            job.count("parameters", added=len(missing), there=len(params) - len(missing))
            differing = await job.add_tags(here.id, tags)
            await job.record(origin, content)
        job.keep(f"the logged model {model_id}", differing, lifecycle_stage=is_deleted(here) != bool(deleted))

    async def _update(self, here: Artifact, theirs: mapping.LoggedDetails, updated_ms: int, *, copied: bool) -> None:
        """Take over the status of a model that was pending, and the URI of files that were copied."""
        before = details = mapping.details_of(here, mapping.LoggedDetails) or theirs
        if details.status == "LOGGED_MODEL_PENDING":
            details = replace(details, status=theirs.status)
        if copied:
            details = replace(details, artifact_uri=theirs.artifact_uri)
        if details != before:
            await self._job.rewrite(
                here,
                custom=here.custom | mapping.details_property(details),
                uri=self._job.store.locations.to_native(details.artifact_uri),
                update_time_ms=max(here.update_time_ms, updated_ms),
            )

    def _rename_versions(self, tags: dict[str, str]) -> None:
        """Use the names that the models have here in the tag that lists the registered versions."""
        with suppress(KeyError, ValueError, TypeError, RecursionError):
            listed = json.loads(tags[mapping.VERSIONS_TAG])
            renamed = [each | {"name": self._registry.name_here(each["name"])} for each in listed]
            if renamed != listed:
                tags[mapping.VERSIONS_TAG] = json.dumps(renamed)

    def _points(self, model_id: str, source_run_id: str | None) -> Iterator[tuple[str, Point]]:
        job, table = self._job, "logged_model_metrics"
        for row in job.source.stream(table, "metric_name, metric_step", model_id=model_id):
            labels = Metric(str(row["metric_name"]), 0, 0, None, None, row["dataset_name"], row["dataset_digest"])
            name = mapping.series_name(labels, job.source.reference_to_run(row["run_id"]) or "", source_run_id)
            if is_point(name, row["metric_step"], row["metric_timestamp_ms"]):
                job.imported(table)
                yield name, Point(row["metric_step"], metric_value(row["metric_value"]), row["metric_timestamp_ms"])
            else:
                job.leave(table, "points whose step or name is out of range")
