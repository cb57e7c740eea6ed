"""Copies runs with their parameters, tags, curves, inputs and files."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
from mlflow import entities
from mlflow.exceptions import MlflowException

from synod.metadata.mlflow.api.entities import ACTIVE, Run
from synod.metadata.mlflow.api.mapping import RUN_NAME_TAG
from synod.metadata.mlflow.api.validation import TAG_CHARACTERS_MAX
from synod.metadata.mlflow.exporter.experiments import ExperimentCopier
from synod.metadata.mlflow.exporter.files import Destination, FileCopier
from synod.metadata.mlflow.exporter.imports import ImportedFields, ImportReader
from synod.metadata.mlflow.exporter.recorder import Recorder
from synod.metadata.mlflow.exporter.source import SourceStore, uid_of
from synod.metadata.mlflow.exporter.target import (
    DATA_TAG,
    FILES_TAG,
    IS_COPY,
    POINTS_PER_BATCH,
    TargetServer,
    find_copy,
    is_refusal,
    to_dict,
)
from synod.metadata.mlflow.importer.copies.limits import (
    PARAM_CHARACTERS_MAX,
    fingerprint,
    fit_digest,
    fit_keys,
    fit_pairs,
    names_by_key,
    point_key,
    property_tags,
)
from synod.metadata.mlflow.importer.copies.marks import (
    ALL_FILES,
    OWN_TAGS,
    RUN_ID_TAG,
    UID_TAG,
    is_run_copy,
    link_field,
)
from synod.metadata.model import RESERVED, Execution, Point
from synod.metadata.model.identifiers import PARENT_TAG
from synod.metadata.runs.lifecycle.belongings import TREATMENTS, Belonging
from synod.metadata.storage.batching import batched

DIGEST_TAG: Final = RESERVED + "digest"
"""On an input: its digest, if that is longer than MLflow allows."""

NAME_CHARACTERS_MAX: Final = 250

PAIRS_PER_BATCH: Final = 20
"""So many of the longest values fit in a request."""


class RunCopy(NamedTuple):
    """A run on the server, and its fingerprints."""

    id: str
    experiment: str
    is_active: bool
    data: str | None
    files: str | None
    artifact_uri: str
    marks: dict[str, str]


def _to_copy(run: Any) -> RunCopy:
    info, tags = run.info, run.data.tags
    is_active = info.lifecycle_stage == ACTIVE
    marks = {key: value for key, value in tags.items() if key.startswith(OWN_TAGS)}
    return RunCopy(
        info.run_id, info.experiment_id, is_active, tags.get(DATA_TAG), tags.get(FILES_TAG), info.artifact_uri, marks
    )


class RunCopier:
    """All runs are created before any is filled, because runs and logged models refer to each other's new ids."""

    def __init__(
        self, source: SourceStore, target: TargetServer, experiments: ExperimentCopier, runs: Sequence[Execution]
    ) -> None:
        self._source, self._target, self._client = source, target, target.client
        self._experiments = experiments
        self.copies: dict[str, RunCopy] = {}
        """By the id that the run has in Synod's MLflow API."""
        search = partial(self._client.search_runs, run_view_type=entities.ViewType.ALL)
        self._existing = {
            each.data.tags[UID_TAG]: _to_copy(each)
            for each in target.search_all(search, IS_COPY)
            if is_run_copy(each.data.tags[UID_TAG], each.info.start_time)
        }
        # A run that was imported from this server has kept its id, and its original is its copy.
        others = [run.mlflow_id for run in runs if uid_of(run) not in self._existing]
        for original in target.search_ids(search, "attributes.run_id", others):
            self._existing[original.info.run_id] = _to_copy(original)

    def find(self, run: Execution) -> None:
        """Let other copies refer to a run that this export leaves out, if the server has it already."""
        copy = self._existing.get(uid_of(run)) or self._existing.get(run.mlflow_id)
        if copy is not None and copy.is_active:
            self.copies[run.mlflow_id] = copy

    def create(self, run: Execution) -> None:
        """Create an empty run unless the server has it."""
        if (experiment := self._experiments.choose_for(run)) is None:
            return
        copy = self._existing.get(uid_of(run)) or self._existing.get(run.mlflow_id)
        is_new, note = copy is None, self._target.note_for(run.label)
        if copy is None:
            if self._source.imports(ImportReader.database_of, "runs", run.mlflow_id) in self._target.databases:
                self._target.note_removed(run.label)
                return
            copy = self._create(run, experiment, run.name)
        if not copy.is_active:
            note("its copy is deleted in MLflow, and stays so")
            return
        if copy.experiment != experiment:
            note("MLflow cannot move a run, so its copy stays in its former experiment")
        self._target.report.count("runs", is_new=is_new)
        self.copies[run.mlflow_id] = copy

    def _create(self, run: Execution, experiment: str, name: str | None) -> RunCopy:
        tags = self._target.marks(uid_of(run)) | {RUN_ID_TAG: run.mlflow_id}
        if user := run.properties.get("user"):
            tags["mlflow.user"] = str(user)
        try:
            created = self._target.write_once(
                lambda: self._client.create_run(experiment, run.create_time_ms, tags, name),
                lambda: find_copy(self._client.search_runs, experiment, uid_of(run)),
            )
        except MlflowException as error:
            shorter = (name or "").encode("ascii", "replace").decode()[:NAME_CHARACTERS_MAX]
            if name and len(name) > NAME_CHARACTERS_MAX:
                shorter = name[:NAME_CHARACTERS_MAX]
            if not is_refusal(error) or not name or shorter == name:
                raise
            # Some databases limit its length or its characters. `fill` tries the real name again, and reports it.
            return self._create(run, experiment, shorter)
        return _to_copy(created)

    def fill(self, run: Execution, model_ids: Mapping[str, str], new_id: Callable[[str, str], str]) -> None:
        """Bring a run's copy up to date, given the new ids of the logged models and `LoggedModelCopier.new_id`."""
        if (copy := self.copies.get(run.mlflow_id)) is None:
            return
        source, target, note = self._source, self._target, self._target.note_for(run.label)
        if source.count_attempts(run) > 1:
            note(TREATMENTS["export"][Belonging.ATTEMPTS])
        imported = source.imports(ImportReader.of_run, run) if copy.id == run.mlflow_id else None
        entity, shared = source.run(run), source.shared_curves(run)
        tags = self._tags_of(run, entity)
        # Only a fork has another fingerprint than in release 0.9.0, which left out its beginning.
        data = fingerprint(entity, tags, source.point_bytes(run), *shared.items())
        is_due = data != copy.data or imported is not None
        there = self._client.get_run(copy.id) if is_due else None
        # Imports up to 0.10.0 made a twin of each copy. This export may just have written its original's record there.
        marks = copy.marks if there is None else there.data.tags
        recorder = target.recorder(marks, partial(self._client.set_tag, copy.id, synchronous=True))
        if recorder.is_first and imported is None:
            _note_all(recorder, there or self._client.get_run(copy.id))
        if there is not None:
            if imported is None:
                _note_equal(recorder, entity, tags, there)
            problems = target.report.problems
            self._copy_params(run, to_dict(entity.data.params), there, recorder)
            written = self._copy_tags(run, tags, there, imported, recorder)
            if PARENT_TAG in written:  # an import compares the parent's id in Synod
                written[PARENT_TAG] = to_dict(entity.data.tags)[PARENT_TAG]
            _note_tags(recorder, written)
            names = {*shared, *(each.key for each in entity.data.metrics)} if data != copy.data else set()
            for name, key in fit_keys("metric", names, note, target.collate, there.data.metrics).items():
                with target.skipping(f"{run.label}: the metric {name!r}"):
                    has_sent = self._copy_curve(run, name, key, there, shared.get(name, []))
                    recorder.note_added([f"metrics.{key}"] if has_sent or imported is None else [])
            self._copy_inputs(run, entity, there, recorder)
            self._link_models(run, entity, there, model_ids, recorder)
            recorder.note(self._copy_status(run, entity, there, imported))
            recorder.save()
            if target.report.problems == problems and data != copy.data:  # or the next export has to list them again
                self._client.set_tag(copy.id, DATA_TAG, data, synchronous=True)
        recorder.save()
        if (files := source.files_of(run)) is not None:
            upload = partial(self._client.log_artifacts, copy.id)
            copier = FileCopier(
                source,
                target,
                Destination(run.label, copy.artifact_uri, copy.files, upload, imported, recorder.save_files),
            )
            if mark := copier.copy(files, partial(new_id, run.label)):
                self._client.set_tag(copy.id, FILES_TAG, mark, synchronous=True)

    def _copy_status(
        self, run: Execution, entity: Run, there: Any, imported: ImportedFields | None
    ) -> dict[str, object]:
        """Returns the fields that it has written."""
        status, end_time = entity.info.status, entity.info.end_time
        ours, theirs = str(status), there.info.status
        if ours == theirs and end_time:
            ours, theirs = f"{ours} at {end_time}", f"{theirs} at {there.info.end_time}"
        if not self._target.should_write(run.label, imported, "status", ours, theirs, is_exported=False):
            return {}
        if end_time:
            self._client.set_terminated(there.info.run_id, status, end_time)
            return {"status": status, "end_time": end_time}
        self._client.update_run(there.info.run_id, status)
        return {"status": status}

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

    def _copy_params(self, run: Execution, params: dict[str, str], there: Any, recorder: Recorder) -> None:
        target, sent = self._target, there.data.params
        params = fit_pairs(
            "parameter", params, PARAM_CHARACTERS_MAX, target.note_for(run.label), target.collate, present=sent
        )
        changed = [entities.Param(key, value) for key, value in params.items() if sent.get(key) != value]
        recorder.note_added(f"params.{key}" for key in self._log_pairs(run, there.info.run_id, "params", changed))

    def _copy_tags(
        self, run: Execution, tags: dict[str, str], there: Any, imported: ImportedFields | None, recorder: Recorder
    ) -> dict[str, str]:
        changed = self._target.changed_tags(
            run.label, imported, tags, there.data.tags, TAG_CHARACTERS_MAX, recorder=recorder
        )
        return self._log_pairs(run, there.info.run_id, "tags", [entities.RunTag(*each) for each in changed])

    def _log_pairs(self, run: Execution, copy: str, field: str, pairs: Sequence[Any]) -> dict[str, str]:
        """Log parameters or tags, and return those that the server has accepted."""
        accepted: dict[str, str] = {}

        def write(some: Sequence[Any]) -> None:
            self._client.log_batch(copy, **{field: some}, synchronous=True)
            accepted.update((each.key, each.value) for each in some)

        for batch in batched(pairs, PAIRS_PER_BATCH):
            self._target.write_batch(batch, write, lambda each: f"{run.label}: {field}.{each.key}")
        return accepted

    def _copy_curve(self, run: Execution, name: str, key: str, there: Any, shared: Sequence[Point]) -> bool:
        """Send the points that the server lacks, with a fork's ``shared`` beginning. Returns True if there were any."""
        copy, note = there.info.run_id, self._target.note_for(run.label)
        history = self._client.get_metric_history(copy, key) if key in there.data.metrics else []
        sent = {point_key(each.step, each.timestamp, each.value) for each in history}
        logged = [*shared, *self._source.metadata.metric(run, name, at=self._source.revision)]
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
        return not sent.issuperset(points)

    def _copy_inputs(self, run: Execution, entity: Run, there: Any, recorder: Recorder) -> None:
        for used in entity.inputs.dataset_inputs:
            dataset, tags = used.dataset, to_dict(used.tags)
            digest = fit_digest(dataset.digest) or fingerprint(dataset.source)  # MLflow requires one
            if dataset.digest not in {"", digest}:
                tags[DIGEST_TAG] = dataset.digest
            fitted = entities.Dataset(**msgspec.structs.asdict(dataset) | {"digest": digest})
            labels = [entities.InputTag(*each) for each in tags.items()]
            with self._target.skipping(f"{run.label}: the input {dataset.name!r}"):
                inputs = [entities.DatasetInput(fitted, labels)]
                self._link(there, recorder, ("dataset", dataset.name, digest), self._client.log_inputs, datasets=inputs)

    def _link_models(
        self, run: Execution, entity: Run, there: Any, model_ids: Mapping[str, str], recorder: Recorder
    ) -> None:
        used = [each.model_id for each in entity.inputs.model_inputs]
        steps = {each.model_id: each.step for each in entity.outputs.model_outputs} if entity.outputs else {}
        for model in dict.fromkeys([*used, *steps]):
            if (copy := model_ids.get(model)) is None:
                self._target.note_for(run.label)(f"the link to the logged model {model}, which is not copied")
                continue
            with self._target.skipping(f"{run.label}: the link to the logged model {model}"):
                if model in used:
                    self._link(
                        there,
                        recorder,
                        ("input", copy),
                        self._client.log_inputs,
                        models=[entities.LoggedModelInput(copy)],
                    )
                if model in steps:
                    output = entities.LoggedModelOutput(copy, steps[model])
                    self._link(there, recorder, ("output", copy), self._client.log_outputs, models=[output])

    def _link(
        self, there: Any, recorder: Recorder, link: tuple[str, ...], log: Callable[..., object], **arguments: object
    ) -> None:
        """Log one of `_links_of` unless the run has it."""
        run_id = there.info.run_id
        if link not in _links_of(there):
            recorder.note_added([link_field(*link)])
            self._target.write_once(
                lambda: log(run_id, **arguments), lambda: link in _links_of(self._client.get_run(run_id))
            )
        elif UID_TAG in there.data.tags:  # an interrupted export may have logged it
            recorder.note_added([link_field(*link)])


def _note_all(recorder: Recorder, copy: Any) -> None:
    """Note everything that a copy has."""
    _note_tags(recorder, copy.data.tags)
    recorder.note({"status": copy.info.status, "end_time": copy.info.end_time or None})
    recorder.note_added(f"params.{key}" for key in copy.data.params)
    recorder.note_added(f"metrics.{key}" for key in copy.data.metrics)
    recorder.note_added(link_field(*link) for link in _links_of(copy))
    if FILES_TAG in copy.data.tags:
        recorder.note_added([ALL_FILES])


def _note_equal(recorder: Recorder, entity: Run, tags: Mapping[str, str], copy: Any) -> None:
    """Note the values of a run that its copy has already."""
    ours, theirs = dict(tags), copy.data.tags
    recorder.note_equal("run_name", ours.pop(RUN_NAME_TAG, None), theirs.get(RUN_NAME_TAG))
    if ours.pop(PARENT_TAG, "") == theirs.get(PARENT_TAG):
        parent = to_dict(entity.data.tags).get(PARENT_TAG)  # an import compares its id in Synod
        recorder.note_equal(f"tags.{PARENT_TAG}", parent, parent)
    recorder.note_equal_tags(ours, theirs, TAG_CHARACTERS_MAX)
    recorder.note_equal("status", entity.info.status, copy.info.status)
    recorder.note_equal("end_time", entity.info.end_time or None, copy.info.end_time)
    params = names_by_key([each.key for each in entity.data.params])
    recorder.note_added(f"params.{key}" for key in copy.data.params if key in params)


def _note_tags(recorder: Recorder, tags: Mapping[str, str]) -> None:
    recorder.note_tags({key: value for key, value in tags.items() if key != RUN_NAME_TAG})
    if RUN_NAME_TAG in tags:
        recorder.note({"run_name": tags[RUN_NAME_TAG]})


def _links_of(run: Any) -> set[tuple[str, ...]]:
    """Return the inputs and outputs of a run on the server."""
    return {
        *(("dataset", each.dataset.name, each.dataset.digest) for each in run.inputs.dataset_inputs),
        *(("input", each.model_id) for each in run.inputs.model_inputs),
        *(("output", each.model_id) for each in run.outputs.model_outputs),
    }
