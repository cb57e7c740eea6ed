"""Copies registered models with their versions, stages and aliases.

Programs load ``models:/net/7``, so a version keeps its number. MLflow only counts upwards, so a *placeholder* takes the
number of each purged version. Placeholders are deleted last: a search does not show deleted versions, and a resumed
export must know the next number.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from synod.metadata.assets.models import is_prompt
from synod.metadata.mlflow.api.models.entities import Alias, RegisteredModel
from synod.metadata.mlflow.api.models.mapping import VersionDetails, details_of
from synod.metadata.mlflow.exporter.imports import ImportedFields, ImportReader
from synod.metadata.mlflow.exporter.logged_models import LoggedModelCopier
from synod.metadata.mlflow.exporter.recorder import Recorder
from synod.metadata.mlflow.exporter.runs import RunCopy
from synod.metadata.mlflow.exporter.source import SourceStore, SourceVersion, uid_of
from synod.metadata.mlflow.exporter.target import TargetServer, all_pages, get_or_none, to_dict
from synod.metadata.mlflow.importer.copies.limits import (
    MODEL_TAG_CHARACTERS_MAX,
    fit_keys,
    property_tags,
    to_plain_key,
    with_hash,
)
from synod.metadata.mlflow.importer.copies.marks import NAME_TAG, PLACEHOLDER, UID_TAG, is_version_copy
from synod.metadata.model import DESCRIPTION_TAG, RESERVED, Artifact
from synod.metadata.storage.file_paths import parse_path

DESCRIPTION_FIELD: Final = f"tags.{DESCRIPTION_TAG}"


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

    def name_copies(self, models: Sequence[RegisteredModel]) -> dict[str, str]:
        """Return the name that each model has on the server. A copy keeps the one that an earlier export gave it."""
        names = fit_keys("model", [each.name for each in models], lambda _: None, self._target.collate, self._models)
        for model in models:
            plain = to_plain_key("model", model.name)
            for name in (plain, with_hash(plain, model.name)):
                if name in self._models and self._models[name].tags.get(NAME_TAG, name) == model.name:
                    names[model.name] = name
        return names

    def copy(self, model: RegisteredModel, name: str) -> None:
        """Create a model under a name unless the server has it, and bring it up to date."""
        label, target, client = f"the model {model.name!r}", self._target, self._client
        if is_prompt(to_dict(model.tags)):
            target.report.left_out.append(f"the prompt {model.name!r}")
            return
        # A model or a version that was imported from this server has its original's creation time.
        uid, there = str(model.creation_timestamp), self._models.get(name)
        is_original = there is not None and uid == str(there.creation_timestamp)
        if there and self._versions.get(name) and not is_original and uid != there.tags.get(UID_TAG):
            target.report.failed.append(f"{label}: MLflow has another model of that name: rename one of them")
            return
        context, versions = self._source.context_of(model), self._source.versions(model.name)
        if there is None and self._is_removed(model, context, versions):
            target.note_removed(label)
            return
        marks = target.marks(uid) if there is None else {UID_TAG: uid}
        if name != model.name:
            marks[NAME_TAG] = model.name
            target.note_for(label)(f"MLflow does not allow its name, which is {name!r} there")
        copy = there or target.write_once(
            lambda: client.create_registered_model(name, marks), lambda: get_or_none(client.get_registered_model, name)
        )
        target.report.count("models", is_new=there is None)
        imported = self._read_imported(model, context) if is_original else None
        recorder = target.recorder(copy.tags, partial(client.set_registered_model_tag, name))
        if recorder.is_first and not is_original and copy.tags.get(UID_TAG) == uid:
            self._note_model(recorder, copy, versions)
        if not is_original:
            recorder.note_equal_tags(to_dict(model.tags), copy.tags, MODEL_TAG_CHARACTERS_MAX)
            recorder.note_equal(DESCRIPTION_FIELD, model.description or None, copy.description)
        for key, value in target.changed_tags(
            label, imported, to_dict(model.tags) | marks, copy.tags, MODEL_TAG_CHARACTERS_MAX, recorder=recorder
        ):
            with target.skipping(f"{label}: the tag {key!r}"):
                client.set_registered_model_tag(name, key, value)
                recorder.note_tags({key: value})
        if self._should_describe(label, imported, model.description, copy, recorder):
            with target.skipping(f"{label}: its description"):
                client.update_registered_model(name, model.description)
                recorder.note({DESCRIPTION_FIELD: model.description})
        recorder.save()
        numbers = self._copy_versions(name, versions, is_original=is_original)
        ids = {each.artifact.version: each.artifact.id for each in versions}
        _record_equal_aliases(recorder, model, copy, ids, numbers)
        exported = {
            each.alias for each in model.aliases if recorder.has_written(f"aliases.{each.alias}", ids.get(each.version))
        }
        for alias in self._copy_aliases(model, copy, numbers, imported, exported):
            recorder.note({f"aliases.{alias.alias}": ids[alias.version]})
            recorder.save()

    def _note_model(self, recorder: Recorder, copy: Any, versions: Sequence[SourceVersion]) -> None:
        """Note everything that a model's copy has. The value of an alias is the id of the version here."""
        ids = {uid_of(each.artifact): each.artifact.id for each in versions}
        targets = {str(each.version): ids.get(each.tags.get(UID_TAG)) for each in self._versions.get(copy.name, ())}
        recorder.note({f"aliases.{alias}": targets.get(str(number)) for alias, number in copy.aliases.items()})
        recorder.note({"name": copy.name, DESCRIPTION_FIELD: copy.description or None})
        recorder.note_tags(copy.tags)

    def _read_imported(self, model: RegisteredModel, context: int) -> ImportedFields:
        return self._source.imports(ImportReader.of_model, context, model.name, [each.alias for each in model.aliases])

    def _came_from_server(self, table: str, identity: int) -> bool:
        return self._source.imports(ImportReader.database_of, table, identity) in self._target.databases

    def _is_removed(self, model: RegisteredModel, context: int, versions: Sequence[SourceVersion]) -> bool:
        """Return True if the server has deleted or renamed the original of a model that has nothing new in Synod."""
        if not self._came_from_server("registered_models", context):
            return False
        fields = {"name", *(f"aliases.{each.alias}" for each in model.aliases)}
        is_unwritten = fields <= self._read_imported(model, context).unwritten
        return is_unwritten and all(self._came_from_server("model_versions", each.artifact.id) for each in versions)

    def _should_describe(
        self, label: str, imported: ImportedFields | None, text: str | None, copy: Any, recorder: Recorder
    ) -> bool:
        is_exported = recorder.has_written(DESCRIPTION_FIELD, text)
        return bool(text) and self._target.should_write(
            label, imported, DESCRIPTION_FIELD, text, copy.description or None, is_exported=is_exported
        )

    def _copy_aliases(
        self,
        model: RegisteredModel,
        copy: Any,
        numbers: Mapping[str, str],
        imported: ImportedFields | None,
        exported: set[str],
    ) -> Iterator[Alias]:
        """Set the aliases that differ, and yield each once the server has it."""
        label, target = f"the model {model.name!r}", self._target
        note, theirs = target.note_for(label), {alias: str(number) for alias, number in copy.aliases.items()}
        spellings = {target.collate(alias): alias for alias in theirs}
        for each in model.aliases:
            alias, number = each.alias, numbers.get(each.version)
            if number is None:
                note(f"the alias {alias!r}, whose version is not copied")
            elif (other := spellings.setdefault(target.collate(alias), alias)) != alias:
                note(f"the alias {alias!r}, which MLflow's database takes for {other!r}")
            elif target.should_write(
                label, imported, f"aliases.{alias}", number, theirs.get(alias), is_exported=alias in exported
            ):
                with target.skipping(f"{label}: the alias {alias!r}"):
                    self._set_alias(copy.name, alias, number, theirs.get(alias))
                    yield each
        for alias in sorted(theirs.keys() - {each.alias for each in model.aliases}):
            note(f"the alias {alias!r} exists only in MLflow, and stays there")

    def _set_alias(self, name: str, alias: str, number: str, before: str | None) -> None:
        self._target.write_once(
            lambda: self._client.set_registered_model_alias(name, alias, number),
            lambda: str(self._client.get_registered_model(name).aliases.get(alias)) == number,
        )
        if name in self._models:
            origin = f"from version {before}" if before else "from no version"
            self._target.report.moved.append(f"{name}@{alias} {origin} to version {number}")

    def _copy_versions(self, name: str, versions: Sequence[SourceVersion], *, is_original: bool) -> dict[str, str]:
        """Return the number of each version's copy."""
        existing, numbers = self._versions.setdefault(name, []), {}
        copies = {each.tags.get(UID_TAG): each for each in existing if is_version_copy(each.source or "")}
        for version in versions:
            artifact = version.artifact
            # A colleague may also have added it to a model that was exported.
            is_imported = uid_of(artifact) not in copies and self._came_from_server("model_versions", artifact.id)
            original = _find_original(artifact, existing) if is_original or is_imported else None
            there = original or copies.get(uid_of(artifact))
            if there is None and is_imported and (is_original or self._was_in(name, artifact)):
                self._target.note_removed(artifact.label)
                continue
            with self._target.skipping(artifact.label, is_failure=True):
                source = {} if original else self._locate_files(version)
                copy = there or self._create(name, version, source)
                self._target.report.count("versions", is_new=there is None)
                numbers[artifact.version] = str(copy.version)
                self._update(
                    version, copy, self._source.imports(ImportReader.of_version, artifact) if original else None
                )
        for each in existing:
            if each.tags.get(UID_TAG) == PLACEHOLDER:
                self._delete(name, each.version)
        return numbers

    def _was_in(self, name: str, version: Artifact) -> bool:
        """Return False if a model's copy is newer than an imported version, as after a rename in Synod."""
        return name in self._models and bool(self._models[name].creation_timestamp <= version.create_time_ms)

    def _delete(self, name: str, number: str) -> None:
        self._target.write_once(
            lambda: self._client.delete_model_version(name, number),
            lambda: get_or_none(self._client.get_model_version, name, number) is None,
        )

    def _locate_files(self, version: SourceVersion) -> dict[str, Any]:
        """Copy a version's files, and return the arguments that register them. A mere reference stays one."""
        artifact, source = version.artifact, version.entity.source
        if details := details_of(artifact, VersionDetails):  # the source of a copy is only the name of its original
            source = details.storage_location or source
        if version.entity.run_id and version.entity.run_id not in self._runs:
            self._target.note_for(artifact.label)("the link to its run, which is not copied")
        is_remote = "://" in source and not source.startswith("file:")
        if is_remote and not artifact.digest and parse_path(artifact.uri) is None:
            self._target.note_for(artifact.label)("its files are outside the store, so its copy refers to them too")
            run = self._runs.get(version.entity.run_id or "")
            return {"source": source, "run_id": run and run.id}
        holder = self._logged.holder_of(version)
        return {"source": f"models:/{holder.model_id}", "model_id": holder.model_id, "run_id": holder.source_run_id}

    def _create(self, name: str, version: SourceVersion, source: dict[str, Any]) -> Any:
        while self._highest(name) + 1 < int(version.entity.version):
            self._add_version(name, PLACEHOLDER, source)
        return self._add_version(name, uid_of(version.artifact), source | {"run_link": version.entity.run_link})

    def _highest(self, name: str) -> int:
        return max((int(each.version) for each in self._versions[name]), default=0)

    def _add_version(self, name: str, uid: str, fields: dict[str, Any]) -> Any:
        def look() -> Any:
            found = all_pages(self._client.search_model_versions, f"version_number > {self._highest(name)}")
            return next((each for each in found if (each.name, each.tags.get(UID_TAG)) == (name, uid)), None)

        added = self._target.write_once(
            lambda: self._client.create_model_version(name, **fields, tags=self._target.marks(uid)), look
        )
        self._versions[name].append(added)
        return added

    def _update(self, version: SourceVersion, copy: Any, imported: ImportedFields | None = None) -> None:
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
        label, target, client, stage = artifact.label, self._target, self._client, entity.current_stage
        recorder = target.recorder(copy.tags, partial(client.set_model_version_tag, copy.name, copy.version))
        if recorder.is_first and imported is None:
            recorder.note({"current_stage": copy.current_stage, DESCRIPTION_FIELD: copy.description or None})
            recorder.note_tags(copy.tags)
        if imported is None:
            recorder.note_equal_tags(tags, copy.tags, MODEL_TAG_CHARACTERS_MAX)
            recorder.note_equal(DESCRIPTION_FIELD, entity.description or None, copy.description)
        recorder.note_equal("current_stage", stage, copy.current_stage)
        for key, value in target.changed_tags(
            label, imported, tags, copy.tags, MODEL_TAG_CHARACTERS_MAX, recorder=recorder
        ):
            with target.skipping(f"{label}: the tag {key!r}"):
                client.set_model_version_tag(copy.name, copy.version, key, value)
                recorder.note_tags({key: value})
        if self._should_describe(label, imported, entity.description, copy, recorder):
            with target.skipping(f"{label}: its description"):
                client.update_model_version(copy.name, copy.version, entity.description)
                recorder.note({DESCRIPTION_FIELD: entity.description})
        is_exported = recorder.has_written("current_stage", stage)
        if target.should_write(label, imported, "stage", stage, copy.current_stage, is_exported=is_exported):
            target.write_once(
                lambda: client.transition_model_version_stage(copy.name, copy.version, stage),
                lambda: client.get_model_version(copy.name, copy.version).current_stage == stage,
            )
            recorder.note({"current_stage": stage})
            if copy.name in self._models:
                target.report.moved.append(f"{copy.name}/{copy.version} from the stage {copy.current_stage} to {stage}")
        recorder.save()


def _record_equal_aliases(
    recorder: Recorder, model: RegisteredModel, copy: Any, ids: Mapping[str, int], numbers: Mapping[str, str]
) -> None:
    """Record the aliases that need no write, given each version's id here and its number on the server."""
    originals = {number: ids[version] for version, number in numbers.items()}
    for each in model.aliases:
        theirs = originals.get(str(copy.aliases.get(each.alias)))
        recorder.note_equal(f"aliases.{each.alias}", ids.get(each.version), theirs)
    recorder.save()


def _find_original(version: Artifact, existing: Sequence[Any]) -> Any:
    """Return the server's version from which one was imported. The import has renumbered it if its number was taken."""
    found = [each for each in existing if each.creation_timestamp == version.create_time_ms]
    return min(found, key=lambda each: str(each.version) != version.version, default=None)
