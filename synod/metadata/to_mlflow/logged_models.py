"""Copies logged models, and makes one for the files of each version that has none."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from mlflow import entities

from synod.datasets.content import NoData
from synod.metadata.batching import batched
from synod.metadata.mlflow.entities import Metric
from synod.metadata.mlflow.models.mapping import VERSIONS_TAG
from synod.metadata.model import LOGGED_MODEL_TYPE, Artifact, asset_name_of
from synod.metadata.objects.file_registry import lists_files
from synod.metadata.to_mlflow.experiments import ExperimentCopier
from synod.metadata.to_mlflow.limits import fingerprint, fit_digest
from synod.metadata.to_mlflow.runs import RunCopy
from synod.metadata.to_mlflow.source import SourceStore, SourceVersion, fingerprint_files, uid_of
from synod.metadata.to_mlflow.target import (
    DATA_TAG,
    FILES_TAG,
    POINTS_PER_BATCH,
    UID_TAG,
    TargetServer,
    all_pages,
    to_dict,
)

_FINAL_STATUSES: Final = {"LOGGED_MODEL_READY": "READY", "LOGGED_MODEL_UPLOAD_FAILED": "FAILED"}
_NOT_IN_NAMES: Final = re.compile(r"""[/:.%"']""")


class LoggedModelCopier:
    """A logged model needs no run, so it can hold the files of a version whose run is gone."""

    def __init__(
        self, source: SourceStore, target: TargetServer, experiments: ExperimentCopier, runs: Mapping[str, RunCopy]
    ) -> None:
        self._source, self._target, self._client = source, target, target.client
        self._experiments, self._runs = experiments, runs
        self.ids: dict[str, str] = {}
        """The new ids, by those in Synod's MLflow API."""
        self._copies: dict[int, Any] = {}
        self._existing = {
            key: model
            for experiment in experiments.existing
            for model in all_pages(self._client.search_logged_models, [experiment])
            for key in (model.tags.get(UID_TAG), model.model_id)
        }

    def copy(self, model: Artifact) -> None:
        """Create a logged model unless the server has it, and bring it up to date."""
        entity, report = self._source.logged_model(model), self._target.report
        info, run = entity.info, self._runs.get(entity.info.source_run_id or "")
        there = self._existing.get(uid_of(model)) or self._existing.get(info.model_id)
        copy = self._copies[model.id] = there or self._create(model, info.name, run, info.model_type)
        self.ids[info.model_id] = copy.model_id
        report.count("logged models", is_new=there is None)
        if copy.tags.get(DATA_TAG) != fingerprint(entity):
            problems = report.problems
            if params := {key: value for key, value in to_dict(entity.data.params).items() if key not in copy.params}:
                self._client.log_model_params(copy.model_id, params)
            if tags := {key: value for key, value in to_dict(info.tags).items() if key != VERSIONS_TAG}:
                self._client.set_logged_model_tags(copy.model_id, tags)
            self._copy_points(model, entity.data.metrics, copy.model_id)
            if report.problems == problems:
                self._client.set_logged_model_tags(copy.model_id, {DATA_TAG: fingerprint(entity)})
        self._copy_files(model, copy, _FINAL_STATUSES.get(info.status))

    def holder_of(self, version: SourceVersion) -> Any:
        """Return the server's logged model for a version's files. If those fail, a later export adds them."""
        if version.logged_model in self._copies:
            return self._copies[version.logged_model]
        artifact, run = version.artifact, self._runs.get(version.entity.run_id or "")
        copy = self._existing.get(uid_of(artifact)) or self._create(artifact, asset_name_of(artifact), run, None)
        with self._target.skipping(f"the files of {artifact.label}", is_failure=True):
            self._copy_files(artifact, copy, "READY")
        return copy

    def _create(self, model: Artifact, name: str, run: RunCopy | None, model_type: str | None) -> Any:
        experiment = run.experiment if run else self._experiments.choose_for(model) or self._experiments.fallback()
        return self._client.create_logged_model(
            experiment, _NOT_IN_NAMES.sub("_", name), run and run.id, {UID_TAG: uid_of(model)}, model_type=model_type
        )

    def _copy_points(self, model: Artifact, points: list[Metric], copy: str) -> None:
        """Log a model's points through their runs. The server ignores those that it has."""
        for run_id in dict.fromkeys(each.run_id for each in points):
            if (run := self._runs.get(run_id or "")) is None:
                self._target.note_for(model.label)(f"its points from the run {run_id}, which is not copied")
                continue
            metrics = (
                entities.Metric(
                    each.key,
                    float(each.value),
                    each.timestamp,
                    each.step or 0,
                    model_id=copy,
                    dataset_name=each.dataset_name,
                    dataset_digest=each.dataset_digest and fit_digest(each.dataset_digest),
                )
                for each in points
                if each.run_id == run_id
            )
            with self._target.skipping(f"{model.label}: its points"):
                for batch in batched(metrics, POINTS_PER_BATCH):
                    self._client.log_batch(run.id, batch, synchronous=True)

    def _copy_files(self, model: Artifact, copy: Any, status: str | None) -> None:
        files = self._source.files_of(model)
        if files is not None and fingerprint_files(files) != copy.tags.get(FILES_TAG):
            try:
                with self._source.downloaded(files) as directory:
                    self._client.log_model_artifacts(copy.model_id, directory)
            except NoData:
                if model.type != LOGGED_MODEL_TYPE or lists_files(model):
                    raise
                self._target.note_for(model.label)("no files were found for it")  # it may never have had any
            else:
                self._client.set_logged_model_tags(copy.model_id, {FILES_TAG: fingerprint_files(files)})
        if status is not None and status != str(copy.status):
            self._client.finalize_logged_model(copy.model_id, status)
