"""Copies experiments, and chooses the one experiment that MLflow gives each run."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Final

from synod.metadata.mlflow.api.entities import ACTIVE, to_pairs
from synod.metadata.mlflow.api.validation import EXPERIMENT_TAG_CHARACTERS_MAX
from synod.metadata.mlflow.exporter.imports import ImportReader
from synod.metadata.mlflow.exporter.source import SourceStore, uid_of
from synod.metadata.mlflow.exporter.target import TargetServer, to_dict
from synod.metadata.mlflow.importer.copies.limits import property_tags, with_hash
from synod.metadata.mlflow.importer.copies.marks import UID_TAG
from synod.metadata.model import DEFAULT_EXPERIMENT, AnyObject, Context, is_deleted
from synod.metadata.model.homes import choose_home

FALLBACK_NAME: Final = "Default"


class ExperimentCopier:
    """An experiment whose name the server has already is merged into that one."""

    def __init__(self, source: SourceStore, target: TargetServer, excluded: Collection[int] = ()) -> None:
        self._excluded = excluded
        self._source, self._target, self._client = source, target, target.client
        found = list(target.experiments)
        self._by_name = {each.name: each for each in found}
        self._by_uid = {each.tags.get(UID_TAG): each for each in found}
        imported = source.imports(
            ImportReader.experiments, [(each.experiment_id, each.creation_time) for each in found]
        )
        self._originals = dict(zip(imported, found, strict=True))
        self._ids: dict[int, str] = {}

    def copy(self, experiment: Context) -> None:
        """Create an experiment unless the server has it, and set its tags."""
        target, label, uid = self._target, experiment.label, uid_of(experiment)
        original, name = self._originals.get(experiment.id), experiment.name or ""
        there = self._by_uid.get(uid) or original or self._by_name.get(name)
        if there is None and target.collate is not str:
            there = self._client.get_experiment_by_name(name)  # on MySQL, ``default`` is the server's ``Default``
            if there is not None and name != DEFAULT_EXPERIMENT:
                there, name = None, with_hash(name, name)
        if there is not None and there.lifecycle_stage != ACTIVE:
            target.report.failed.append(f"{label} is deleted in MLflow, so its runs are not copied: restore it there")
            return
        copy = self._ids[experiment.id] = there.experiment_id if there else self._create(name, target.marks(uid))
        target.report.count("experiments", is_new=there is None)
        if (name := there.name if there else name) != experiment.name:
            target.note_for(label)(f"it has the name {name!r} in MLflow")
        imported = None
        if there is not None and (there is original or there.creation_time == experiment.create_time_ms):
            imported = self._source.imports(ImportReader.of_experiment, experiment.id, (copy, there.creation_time))
        tags = property_tags(experiment.custom | experiment.properties)
        tags |= to_dict(to_pairs(self._source.metadata.tags(experiment, at=self._source.revision)))
        theirs = there.tags if there else {}
        recorder = target.recorder(theirs, partial(self._client.set_experiment_tag, copy))
        if recorder.is_first and (there is None or theirs.get(UID_TAG) == uid):
            recorder.note({"name": name})
            recorder.note_tags(theirs)
        if imported is None:
            recorder.note_equal_tags(tags, theirs, EXPERIMENT_TAG_CHARACTERS_MAX)
        for key, value in target.changed_tags(
            label, imported, tags, theirs, EXPERIMENT_TAG_CHARACTERS_MAX, recorder=recorder
        ):
            with target.skipping(f"{label}: the tag {key!r}"):
                self._client.set_experiment_tag(copy, key, value)
                recorder.note_tags({key: value})
        recorder.save()

    def _create(self, name: str, tags: dict[str, str]) -> str:
        return self._target.write_once(
            lambda: str(self._client.create_experiment(name, tags=tags)), lambda: self._find(name)
        )

    def _find(self, name: str) -> str | None:
        there = self._client.get_experiment_by_name(name)
        return None if there is None else str(there.experiment_id)

    def choose_for(self, obj: AnyObject) -> str | None:
        """Return the server's experiment for an object, or None if that has failed. ``default`` is the last choice."""
        experiments = self._source.experiments_of(obj)
        live = [each for each in experiments if not is_deleted(each) and each.id not in self._excluded]
        if (chosen := choose_home(live)) is None:
            if experiments and obj.kind == "execution":
                self._target.note_for(obj.label)(f"its experiment is in the trash, so it is in {FALLBACK_NAME!r}")
            return self.fallback()
        for other in live:
            if other is not chosen and other.name != DEFAULT_EXPERIMENT:
                self._target.note_for(obj.label)(f"it is in {chosen.name!r}, and cannot also be in {other.name!r}")
        return self._ids.get(chosen.id)

    def fallback(self) -> str:
        """Return the server's experiment for what has none."""
        return self._find(FALLBACK_NAME) or self._create(FALLBACK_NAME, {})
