"""Copies registered models with their versions, stages and aliases.

Programs load ``models:/net/7``, so a version keeps its number. MLflow only counts upwards, so a *placeholder* takes the
number of each purged version. Placeholders are deleted last: a search does not show deleted versions, and a resumed
export must know the next number.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from synod.metadata.assets.models import is_prompt
from synod.metadata.mlflow.models.entities import RegisteredModel
from synod.metadata.model import RESERVED
from synod.metadata.storage.file_paths import parse_path
from synod.metadata.to_mlflow.limits import fit_pairs, property_tags
from synod.metadata.to_mlflow.logged_models import LoggedModelCopier
from synod.metadata.to_mlflow.runs import RunCopy
from synod.metadata.to_mlflow.source import SourceStore, SourceVersion, uid_of
from synod.metadata.to_mlflow.target import UID_TAG, TargetServer, all_pages, to_dict

PLACEHOLDER: Final = "placeholder"
TAG_CHARACTERS_MAX: Final = 100_000


class RegistryCopier:
    """A model of the same name with other versions is left alone, since its aliases may be in production."""

    def __init__(
        self, source: SourceStore, target: TargetServer, runs: Mapping[str, RunCopy], logged: LoggedModelCopier
    ) -> None:
        self._source, self._target, self._client = source, target, target.client
        self._runs, self._logged = runs, logged
        self._models = {each.name: each for each in all_pages(self._client.search_registered_models)}
        self._versions: dict[str, list[Any]] = {}
        for version in all_pages(self._client.search_model_versions):
            self._versions.setdefault(version.name, []).append(version)

    def copy(self, model: RegisteredModel) -> None:
        """Create a model unless the server has it, and bring it up to date."""
        label, report = f"the model {model.name!r}", self._target.report
        if is_prompt(to_dict(model.tags)):
            report.left_out.append(f"the prompt {model.name!r}")
            return
        # A model or a version that was imported from this server has its original's creation time.
        uid, there = str(model.creation_timestamp), self._models.get(model.name)
        if (
            there
            and self._versions.get(model.name)
            and uid not in {there.tags.get(UID_TAG), str(there.creation_timestamp)}
        ):
            report.failed.append(f"{label}: MLflow has another model of that name: rename one of them")
            return
        copy = there or self._client.create_registered_model(model.name, {UID_TAG: uid})
        report.count("models", is_new=there is None)
        tags = fit_pairs("tag", to_dict(model.tags), TAG_CHARACTERS_MAX, self._target.note_for(label))
        for key, value in (tags | {UID_TAG: uid}).items() - copy.tags.items():
            self._client.set_registered_model_tag(model.name, key, value)
        if model.description and model.description != copy.description:
            self._client.update_registered_model(model.name, model.description)
        numbers = self._copy_versions(model.name)
        for each in model.aliases:
            if each.version in numbers and str(copy.aliases.get(each.alias)) != numbers[each.version]:
                with self._target.skipping(f"{label}: the alias {each.alias!r}"):
                    self._client.set_registered_model_alias(model.name, each.alias, numbers[each.version])
        for alias in sorted(copy.aliases.keys() - {each.alias for each in model.aliases}):
            self._target.note_for(label)(f"the alias {alias!r} exists only in MLflow, and stays there")

    def _copy_versions(self, name: str) -> dict[str, str]:
        """Return the number of each version's copy."""
        existing, numbers = self._versions.setdefault(name, []), {}
        copies = {each.tags.get(UID_TAG): each for each in existing}
        originals = {(str(each.version), each.creation_timestamp): each for each in existing}
        for version in self._source.versions(name):
            artifact = version.artifact
            with self._target.skipping(artifact.label, is_failure=True):
                original = originals.get((artifact.version, artifact.create_time_ms))
                source = {} if original else self._locate_files(version)
                there = original or copies.get(uid_of(artifact))
                copy = there or self._create(version, source, existing)
                self._target.report.count("versions", is_new=there is None)
                numbers[artifact.version] = str(copy.version)
                self._update(version, copy)
        for each in existing:
            if each.tags.get(UID_TAG) == PLACEHOLDER:
                self._client.delete_model_version(name, each.version)
        return numbers

    def _locate_files(self, version: SourceVersion) -> dict[str, Any]:
        """Copy a version's files, and return the arguments that register them. A mere reference stays one."""
        artifact, source = version.artifact, version.entity.source
        is_remote = "://" in source and not source.startswith("file:")
        if is_remote and not artifact.digest and parse_path(artifact.uri) is None:
            self._target.note_for(artifact.label)("its files are outside the store, so its copy refers to them too")
            run = self._runs.get(version.entity.run_id or "")
            return {"source": source, "run_id": run and run.id}
        holder = self._logged.holder_of(version)
        return {"source": f"models:/{holder.model_id}", "model_id": holder.model_id, "run_id": holder.source_run_id}

    def _create(self, version: SourceVersion, source: dict[str, Any], existing: list[Any]) -> Any:
        entity = version.entity
        highest = max((int(each.version) for each in existing), default=0)
        while highest + 1 < int(entity.version):
            existing.append(self._client.create_model_version(entity.name, **source, tags={UID_TAG: PLACEHOLDER}))
            highest = int(existing[-1].version)
        tags = {UID_TAG: uid_of(version.artifact)}
        existing.append(self._client.create_model_version(entity.name, **source, tags=tags, run_link=entity.run_link))
        return existing[-1]

    def _update(self, version: SourceVersion, copy: Any) -> None:
        artifact, entity, note = version.artifact, version.entity, self._target.note_for(version.artifact.label)
        if str(copy.version) != entity.version:
            note(f"its number is taken in MLflow, where it is version {copy.version}")
        # MLflow takes a model's metric only as a point of a run, which would change that run's curve.
        tags = {f"{RESERVED}metrics.{name}": repr(value) for name, value in artifact.metrics.items()}
        tags |= {f"{RESERVED}metric_origins.{name}": origin for name, origin in artifact.metric_origins.items()}
        tags |= {f"{RESERVED}metric_datasets.{name}": dataset for name, dataset in artifact.metric_datasets.items()}
        metadata, revision = self._source.metadata, self._source.revision
        for name in metadata.summaries([artifact], at=revision)[artifact.id]:
            if (count := sum(1 for _ in metadata.metric(artifact, name, at=revision))) > 1:
                note(f"all but the last of the {count} points of {name!r}")
        if artifact.step is not None:
            tags[f"{RESERVED}step"] = str(artifact.step)
        tags |= property_tags(artifact.custom) | to_dict(entity.tags)
        for key, value in fit_pairs("tag", tags, TAG_CHARACTERS_MAX, note).items() - copy.tags.items():
            self._client.set_model_version_tag(entity.name, copy.version, key, value)
        if entity.description and entity.description != copy.description:
            self._client.update_model_version(entity.name, copy.version, entity.description)
        if entity.current_stage != copy.current_stage:
            self._client.transition_model_version_stage(entity.name, copy.version, entity.current_stage)
