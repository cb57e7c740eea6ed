"""Copies experiments, and chooses the one experiment that MLflow gives each run."""

from __future__ import annotations

from typing import Final

from mlflow.entities import ViewType

from synod.metadata.lifecycle.trash import find_other_home
from synod.metadata.mlflow.entities import ACTIVE, to_pairs
from synod.metadata.mlflow.validation import EXPERIMENT_TAG_CHARACTERS_MAX
from synod.metadata.model import DEFAULT_EXPERIMENT, AnyObject, Context, is_deleted
from synod.metadata.to_mlflow.limits import fit_pairs, property_tags
from synod.metadata.to_mlflow.source import SourceStore, uid_of
from synod.metadata.to_mlflow.target import UID_TAG, TargetServer, all_pages, to_dict

FALLBACK_NAME: Final = "Default"


class ExperimentCopier:
    """An experiment whose name the server has already is merged into that one."""

    def __init__(self, source: SourceStore, target: TargetServer) -> None:
        self._source, self._target, self._client = source, target, target.client
        found = list(all_pages(self._client.search_experiments, ViewType.ALL))
        self.existing: list[str] = [each.experiment_id for each in found]
        self._by_name = {each.name: each for each in found}
        self._by_uid = {each.tags.get(UID_TAG): each for each in found}
        self._ids: dict[int, str] = {}

    def copy(self, experiment: Context) -> None:
        """Create an experiment unless the server has it, and set its tags."""
        target, label, uid = self._target, experiment.label, uid_of(experiment)
        there = self._by_uid.get(uid) or self._by_name.get(experiment.name)
        if there is not None and there.lifecycle_stage != ACTIVE:
            target.report.failed.append(f"{label} is deleted in MLflow, so its runs are not copied: restore it there")
            return
        copy = there.experiment_id if there else self._client.create_experiment(experiment.name, tags={UID_TAG: uid})
        self._ids[experiment.id] = copy
        target.report.count("experiments", is_new=there is None)
        if there is not None and there.name != experiment.name:
            target.note_for(label)(f"it keeps the name {there.name!r} in MLflow")
        tags = property_tags(experiment.custom | experiment.properties)
        tags |= to_dict(to_pairs(self._source.metadata.tags(experiment, at=self._source.revision)))
        for key, value in fit_pairs("tag", tags, EXPERIMENT_TAG_CHARACTERS_MAX, target.note_for(label)).items():
            if there is None or there.tags.get(key) != value:
                with target.skipping(f"{label}: the tag {key!r}"):
                    self._client.set_experiment_tag(copy, key, value)

    def choose_for(self, obj: AnyObject) -> str | None:
        """Return the server's experiment for an object, or None if that has failed. ``default`` is the last choice."""
        live = [each for each in self._source.experiments_of(obj) if not is_deleted(each)]
        if not live:
            return self.fallback()
        chosen = find_other_home(live) or live[0]
        for other in live:
            if other is not chosen and other.name != DEFAULT_EXPERIMENT:
                self._target.note_for(obj.label)(f"it is in {chosen.name!r}, and cannot also be in {other.name!r}")
        return self._ids.get(chosen.id)

    def fallback(self) -> str:
        """Return the server's experiment for what has none."""
        there = self._client.get_experiment_by_name(FALLBACK_NAME)
        return str(there.experiment_id if there else self._client.create_experiment(FALLBACK_NAME))
