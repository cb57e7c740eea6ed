"""Copies runs with their parameters, tags, curves, inputs and files."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec
from mlflow import entities
from mlflow.exceptions import MlflowException

from synod.metadata.batching import batched
from synod.metadata.identifiers import PARENT_TAG
from synod.metadata.mlflow.entities import ACTIVE, Run
from synod.metadata.mlflow.validation import TAG_CHARACTERS_MAX
from synod.metadata.model import RESERVED, Execution
from synod.metadata.to_mlflow.experiments import ExperimentCopier
from synod.metadata.to_mlflow.limits import (
    PARAM_CHARACTERS_MAX,
    fingerprint,
    fit_digest,
    fit_keys,
    fit_pairs,
    point_key,
    property_tags,
)
from synod.metadata.to_mlflow.source import SourceStore, fingerprint_files, uid_of
from synod.metadata.to_mlflow.target import (
    DATA_TAG,
    FILES_TAG,
    POINTS_PER_BATCH,
    UID_TAG,
    TargetServer,
    all_pages,
    is_refusal,
    to_dict,
)

DIGEST_TAG: Final = RESERVED + "digest"
"""On an input: its digest, if that is longer than MLflow allows."""

PAIRS_PER_BATCH: Final = 20
"""So many of the longest values fit in a request."""


class RunCopy(NamedTuple):
    """A run on the server, and its fingerprints."""

    id: str
    experiment: str
    is_active: bool
    data: str | None
    files: str | None


def _to_copy(run: Any) -> RunCopy:
    info, tags = run.info, run.data.tags
    return RunCopy(
        info.run_id, info.experiment_id, info.lifecycle_stage == ACTIVE, tags.get(DATA_TAG), tags.get(FILES_TAG)
    )


class RunCopier:
    """All runs are created before any is filled, because runs and logged models refer to each other's new ids."""

    def __init__(self, source: SourceStore, target: TargetServer, experiments: ExperimentCopier) -> None:
        self._source, self._target, self._client = source, target, target.client
        self._experiments = experiments
        self.copies: dict[str, RunCopy] = {}
        """By the id that the run has in Synod's MLflow API."""
        self._existing: dict[str, RunCopy] = {}
        for experiment in experiments.existing:
            for run in all_pages(self._client.search_runs, [experiment], run_view_type=entities.ViewType.ALL):
                # A run that was imported from this server has kept its id, and its original is its copy.
                for key in filter(None, (run.data.tags.get(UID_TAG), run.info.run_id)):
                    self._existing[key] = _to_copy(run)

    def create(self, run: Execution) -> None:
        """Create an empty run unless the server has it."""
        if (experiment := self._experiments.choose_for(run)) is None:
            return
        copy = self._existing.get(uid_of(run)) or self._existing.get(run.mlflow_id)
        is_new, note = copy is None, self._target.note_for(run.label)
        if copy is None:
            tags = {UID_TAG: uid_of(run), RESERVED + "run_id": run.mlflow_id}
            if user := run.properties.get("user"):
                tags["mlflow.user"] = str(user)
            copy = _to_copy(self._client.create_run(experiment, run.create_time_ms, tags, run.name))
        if not copy.is_active:
            note("its copy is deleted in MLflow, and stays so")
            return
        if copy.experiment != experiment:
            note("MLflow cannot move a run, so its copy stays in its former experiment")
        self._target.report.count("runs", is_new=is_new)
        self.copies[run.mlflow_id] = copy

    def fill(self, run: Execution, model_ids: Mapping[str, str]) -> None:
        """Bring a run's copy up to date, given the new ids of the logged models."""
        if (copy := self.copies.get(run.mlflow_id)) is None:
            return
        if self._source.count_attempts(run) > 1:
            self._target.note_for(run.label)("its attempts, and the points that a resume has hidden")
        report, entity = self._target.report, self._source.run(run)
        tags = self._tags_of(run, entity)
        if (data := fingerprint(entity, tags, self._source.point_bytes(run))) != copy.data:
            problems, there = report.problems, self._client.get_run(copy.id)
            self._copy_pairs(run, to_dict(entity.data.params), tags, there)
            names = [each.key for each in entity.data.metrics]
            for name, key in fit_keys("metric", names, self._target.note_for(run.label)).items():
                with self._target.skipping(f"{run.label}: the metric {name!r}"):
                    self._copy_curve(run, name, key, there)
            self._copy_inputs(run, entity, there)
            self._link_models(run, entity, there, model_ids)
            if entity.info.status in {"RUNNING", "SCHEDULED"}:
                self._client.update_run(copy.id, entity.info.status)
            else:
                self._client.set_terminated(copy.id, entity.info.status, entity.info.end_time or run.update_time_ms)
            if report.problems == problems:  # otherwise the next export has to list them again
                self._client.set_tag(copy.id, DATA_TAG, data, synchronous=True)
        files = self._source.files_of(run)
        if files is not None and fingerprint_files(files) != copy.files:
            with self._source.downloaded(files) as directory:
                self._client.log_artifacts(copy.id, directory)
            self._client.set_tag(copy.id, FILES_TAG, fingerprint_files(files), synchronous=True)

    def _tags_of(self, run: Execution, entity: Run) -> dict[str, str]:
        tags = property_tags(run.custom | run.properties) | to_dict(entity.data.tags)
        if run.error:
            tags[RESERVED + "error"] = run.error
        if parent := tags.pop(PARENT_TAG, None):
            if parent in self.copies:
                tags[PARENT_TAG] = self.copies[parent].id
            else:
                self._target.note_for(run.label)("the link to its parent, which is not copied")
        return tags

    def _copy_pairs(self, run: Execution, params: dict[str, str], tags: dict[str, str], there: Any) -> None:
        note = self._target.note_for(run.label)
        for field, entity, pairs in (
            ("params", entities.Param, fit_pairs("parameter", params, PARAM_CHARACTERS_MAX, note)),
            ("tags", entities.RunTag, fit_pairs("tag", tags, TAG_CHARACTERS_MAX, note)),
        ):
            changed = [
                entity(key, value) for key, value in pairs.items() if getattr(there.data, field).get(key) != value
            ]
            for batch in batched(changed, PAIRS_PER_BATCH):
                self._log_pairs(run, there.info.run_id, field, batch)

    def _log_pairs(self, run: Execution, copy: str, field: str, batch: Sequence[Any]) -> None:
        try:
            self._client.log_batch(copy, **{field: batch}, synchronous=True)
        except MlflowException as error:
            if not is_refusal(error):
                raise
            for each in batch:  # one changed parameter makes the server refuse them all
                with self._target.skipping(f"{run.label}: {field}.{each.key}"):
                    self._client.log_batch(copy, **{field: [each]}, synchronous=True)

    def _copy_curve(self, run: Execution, name: str, key: str, there: Any) -> None:
        """Send the points that the server lacks."""
        copy, note = there.info.run_id, self._target.note_for(run.label)
        history = self._client.get_metric_history(copy, key) if key in there.data.metrics else []
        sent = {point_key(each.step, each.timestamp, each.value) for each in history}
        logged = list(self._source.metadata.metric(run, name, at=self._source.revision))
        points = {point_key(each.step, each.time_ms, each.value): each for each in logged}
        for batch in batched((point for known, point in points.items() if known not in sent), POINTS_PER_BATCH):
            metrics = [entities.Metric(key, each.value, each.time_ms, each.step) for each in batch]
            self._client.log_batch(copy, metrics, synchronous=True)
        if len(points) < len(logged):
            note(f"{len(logged) - len(points)} of the points of {name!r} repeat another's step, time and value")
        if any(math.isinf(each.value) for each in logged):
            note(f"MLflow stores the infinite values of {name!r} as the largest finite ones")
        if surplus := len(sent - points.keys()):
            note(f"MLflow cannot remove points, so {name!r} has {surplus} there that the run does not have")

    def _copy_inputs(self, run: Execution, entity: Run, there: Any) -> None:
        sent = {(each.dataset.name, each.dataset.digest) for each in there.inputs.dataset_inputs}
        for used in entity.inputs.dataset_inputs:
            dataset, tags = used.dataset, to_dict(used.tags)
            digest = fit_digest(dataset.digest) or fingerprint(dataset.source)  # MLflow requires one
            if (dataset.name, digest) in sent:
                continue
            if dataset.digest not in {"", digest}:
                tags[DIGEST_TAG] = dataset.digest
            fitted = entities.Dataset(**msgspec.structs.asdict(dataset) | {"digest": digest})
            labels = [entities.InputTag(*each) for each in tags.items()]
            with self._target.skipping(f"{run.label}: the input {dataset.name!r}"):
                self._client.log_inputs(there.info.run_id, [entities.DatasetInput(fitted, labels)])

    def _link_models(self, run: Execution, entity: Run, there: Any, model_ids: Mapping[str, str]) -> None:
        used = [each.model_id for each in entity.inputs.model_inputs]
        steps = {each.model_id: each.step for each in entity.outputs.model_outputs} if entity.outputs else {}
        inputs = {each.model_id for each in there.inputs.model_inputs}
        outputs = {each.model_id for each in there.outputs.model_outputs}
        for model in dict.fromkeys([*used, *steps]):
            if (copy := model_ids.get(model)) is None:
                self._target.note_for(run.label)(f"the link to the logged model {model}, which is not copied")
                continue
            if model in used and copy not in inputs:
                self._client.log_inputs(there.info.run_id, models=[entities.LoggedModelInput(copy)])
            if model in steps and copy not in outputs:
                self._client.log_outputs(there.info.run_id, [entities.LoggedModelOutput(copy, steps[model])])
