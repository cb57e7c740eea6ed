"""Copies logged models, and makes one for the files of each version that has none."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from mlflow import entities

from synod.filestore.errors import NoData
from synod.metadata.mlflow.api.entities import Metric
from synod.metadata.mlflow.api.models.mapping import VERSIONS_TAG, to_logged_info
from synod.metadata.mlflow.exporter.experiments import ExperimentCopier
from synod.metadata.mlflow.exporter.files import Destination, FileCopier
from synod.metadata.mlflow.exporter.imports import ImportedFields, ImportReader
from synod.metadata.mlflow.exporter.recorder import Recorder
from synod.metadata.mlflow.exporter.runs import PAIRS_PER_BATCH, RunCopy
from synod.metadata.mlflow.exporter.source import SourceStore, SourceVersion, uid_of
from synod.metadata.mlflow.exporter.target import (
    DATA_TAG,
    FILES_TAG,
    IS_COPY,
    POINTS_PER_BATCH,
    TargetServer,
    find_copy,
    to_dict,
)
from synod.metadata.mlflow.importer.copies.limits import fingerprint, fit_digest, fit_keys
from synod.metadata.mlflow.importer.copies.marks import STORE_TAG, UID_TAG
from synod.metadata.model import LOGGED_MODEL_TYPE, Artifact, asset_name_of
from synod.metadata.objects.file_registry import lists_files
from synod.metadata.objects.tags import TAG_BYTES_MAX
from synod.metadata.storage.batching import batched

_FINAL_STATUSES: Final = {"LOGGED_MODEL_READY": "READY", "LOGGED_MODEL_UPLOAD_FAILED": "FAILED"}
_STATUSES: Final = {"PENDING": "LOGGED_MODEL_PENDING"} | {short: full for full, short in _FINAL_STATUSES.items()}
_NOT_IN_NAMES: Final = re.compile(r"""[/:.%"']""")


class LoggedModelCopier:
    """A logged model needs no run, so it can hold the files of a version whose run is gone."""

    def __init__(
        self,
        source: SourceStore,
        target: TargetServer,
        experiments: ExperimentCopier,
        runs: Mapping[str, RunCopy],
        models: Sequence[Artifact],
    ) -> None:
        self._source, self._target, self._client = source, target, target.client
        self._experiments, self._runs = experiments, runs
        self.ids: dict[str, str] = {}
        """The new ids, by those in Synod's MLflow API."""
        self._copies: dict[int, Any] = {}
        search = self._client.search_logged_models
        self._existing = {each.tags[UID_TAG]: each for each in target.search_all(search, IS_COPY)}
        others = [to_logged_info(each, {}).model_id for each in models if uid_of(each) not in self._existing]
        self._existing |= {each.model_id: each for each in target.search_ids(search, "model_id", others)}

    def find(self, model: Artifact) -> None:
        """Let other copies refer to a logged model that this export leaves out, if the server has it already."""
        model_id = to_logged_info(model, {}).model_id
        if there := self._existing.get(uid_of(model)) or self._existing.get(model_id):
            self._copies[model.id], self.ids[model_id] = there, there.model_id

    def create(self, model: Artifact) -> None:
        """Create an empty logged model unless the server has it."""
        target, info = self._target, to_logged_info(model, {})
        run = self._runs.get(info.source_run_id or "")
        there = self._existing.get(uid_of(model)) or self._existing.get(info.model_id)
        if (
            not there
            and self._source.imports(ImportReader.database_of, "logged_models", info.model_id) in target.databases
        ):
            target.note_removed(model.label)
            return
        copy = self._copies[model.id] = there or self._create(model, info.name, run, info.model_type)
        self.ids[info.model_id] = copy.model_id
        target.report.count("logged models", is_new=there is None)
        if info.source_run_id and not copy.source_run_id:
            target.note_for(model.label)("the link to its run, which is not copied")

    def fill(self, model: Artifact) -> None:
        """Bring a logged model's copy up to date."""
        if (copy := self._copies.get(model.id)) is None:
            return
        entity, report = self._source.logged_model(model), self._target.report
        is_original, problems = copy.model_id == entity.info.model_id, report.problems
        imported = self._source.imports(ImportReader.of_logged_model, model) if is_original else None
        is_changed = copy.tags.get(DATA_TAG) != fingerprint(entity)
        tags = to_dict(entity.info.tags)
        tags.pop(VERSIONS_TAG, None)  # the server keeps that list itself
        is_twin = is_original and UID_TAG in copy.tags  # as in `RunCopier.fill`
        recorder = self._recorder(self._client.get_logged_model(copy.model_id) if is_twin else copy)
        if recorder.is_first and not is_original:
            recorder.note_tags(copy.tags)
            recorder.note({"status": _STATUSES.get(str(copy.status))})
        if not is_original:
            recorder.note_equal_tags(tags, copy.tags, TAG_BYTES_MAX)
            recorder.note_equal("status", entity.info.status, _STATUSES.get(str(copy.status)))
        if is_changed or is_original:
            self._copy_tags(model, tags, copy, imported, recorder)
        recorder.save()
        if is_changed:
            self._copy_params(model, to_dict(entity.data.params), copy)
            self._copy_points(model, entity.data.metrics, copy.model_id)
            if report.problems == problems:
                self._client.set_logged_model_tags(copy.model_id, {DATA_TAG: fingerprint(entity)})
        self._copy_files(model, copy, imported)
        if self._finalize(model, copy, _FINAL_STATUSES.get(entity.info.status), imported):
            recorder.note({"status": entity.info.status})
            recorder.save()

    def _recorder(self, copy: Any) -> Recorder:
        return self._target.recorder(
            copy.tags, lambda key, value: self._client.set_logged_model_tags(copy.model_id, {key: value})
        )

    def holder_of(self, version: SourceVersion) -> Any:
        """Return the server's logged model for a version's files. If those fail, a later export adds them."""
        artifact, run = version.artifact, self._runs.get(version.entity.run_id or "")
        there = self._existing.get(uid_of(artifact))
        if there is None and version.logged_model in self._copies:
            return self._copies[version.logged_model]
        copy = there or self._create(artifact, asset_name_of(artifact), run, None)
        with self._target.skipping(f"the files of {artifact.label}", is_failure=True):
            self._copy_files(artifact, copy, None)
            self._finalize(artifact, copy, "READY", None)
        if STORE_TAG not in copy.tags:  # an empty record says whose copy an earlier release has made
            self._recorder(copy).save()
        return copy

    def new_id(self, label: str, old: str, holder: str = "") -> str:
        """Return the server's id for one in an ``MLmodel``. Its ``holder`` stands in for a missing logged model."""
        if old in self._runs:
            return self._runs[old].id
        if old in self.ids:
            return self.ids[old]
        if not old.startswith("m-") or any(
            self._target.search_ids(self._client.search_logged_models, "model_id", [old])
        ):
            return old  # the client needs no run to load or evaluate a model
        if not holder:
            self._target.note_for(label)(
                f"an MLmodel among its files names the logged model {old}, which is not copied"
            )
        return holder or old

    def _create(self, model: Artifact, name: str, run: RunCopy | None, model_type: str | None) -> Any:
        experiment = run.experiment if run else self._experiments.choose_for(model) or self._experiments.fallback()
        name, tags = _NOT_IN_NAMES.sub("_", name), self._target.marks(uid_of(model))
        return self._target.write_once(
            lambda: self._client.create_logged_model(experiment, name, run and run.id, tags, model_type=model_type),
            lambda: find_copy(self._client.search_logged_models, experiment, uid_of(model)),
        )

    def _copy_params(self, model: Artifact, params: dict[str, str], copy: Any) -> None:
        target, client = self._target, self._client

        def write(pairs: Sequence[tuple[str, str]]) -> None:
            target.write_once(
                lambda: client.log_model_params(copy.model_id, dict(pairs)),
                lambda: dict(pairs).keys() <= client.get_logged_model(copy.model_id).params.keys(),
            )

        keys = fit_keys("logged model's parameter", params, target.note_for(model.label), target.collate, copy.params)
        missing = [(key, params[name]) for name, key in keys.items() if key not in copy.params]
        for batch in batched(missing, PAIRS_PER_BATCH):
            target.write_batch(batch, write, lambda pair: f"{model.label}: params.{pair[0]}")

    def _copy_tags(
        self, model: Artifact, tags: dict[str, str], copy: Any, imported: ImportedFields | None, recorder: Recorder
    ) -> None:
        def write(pairs: Sequence[tuple[str, str]]) -> None:
            self._client.set_logged_model_tags(copy.model_id, dict(pairs))
            recorder.note_tags(dict(pairs))

        self._target.write_batch(
            self._target.changed_tags(
                model.label, imported, tags, copy.tags, TAG_BYTES_MAX, recorder=recorder, kind="logged model's tag"
            ),
            write,
            lambda pair: f"{model.label}: tags.{pair[0]}",
        )

    def _copy_points(self, model: Artifact, points: list[Metric], copy: str) -> None:
        """Log a model's points through their runs. The server ignores those that it has."""
        for run_id in dict.fromkeys(each.run_id for each in points):
            if (run := self._runs.get(run_id or "")) is None:
                self._target.note_for(model.label)(f"its points from the run {run_id}, which is not copied")
                continue
            keys = self._metric_keys(model, {each.key for each in points if each.run_id == run_id}, run)
            metrics = (
                entities.Metric(
                    keys[each.key],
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

    def _metric_keys(self, model: Artifact, names: set[str], run: RunCopy) -> dict[str, str]:
        """Return the keys of a model's metrics, whose points also join the curves of a run."""
        target = self._target
        present = () if target.collate is str else self._client.get_run(run.id).data.metrics
        return fit_keys("metric", names, target.note_for(model.label), target.collate, present)

    def _copy_files(self, model: Artifact, copy: Any, imported: ImportedFields | None) -> None:
        source, target = self._source, self._target
        if (files := source.files_of(model)) is not None:
            upload = partial(self._client.log_model_artifacts, copy.model_id)
            destination = Destination(model.label, copy.artifact_location, copy.tags.get(FILES_TAG), upload, imported)
            new_id = partial(self.new_id, model.label, holder=copy.model_id)
            try:
                if mark := FileCopier(source, target, destination).copy(files, new_id):
                    self._client.set_logged_model_tags(copy.model_id, {FILES_TAG: mark})
            except NoData:
                if model.type != LOGGED_MODEL_TYPE or lists_files(model):
                    raise
                target.note_for(model.label)("no files were found for it")  # it may never have had any

    def _finalize(self, model: Artifact, copy: Any, status: str | None, imported: ImportedFields | None) -> bool:
        """Set a final status, and return True if that took a write."""
        if status is None or not self._target.should_write(
            model.label, imported, "status", status, str(copy.status), is_exported=False
        ):
            return False
        self._client.finalize_logged_model(copy.model_id, status)
        return True
