"""Applies what was changed in the copies of versions to their originals."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from synod.metadata.assets.file_tree import is_within
from synod.metadata.assets.stages import STAGES, stage_of
from synod.metadata.assets.versions import next_version
from synod.metadata.mlflow.importer.artifacts import ArtifactCopier
from synod.metadata.mlflow.importer.copies.fields import CopyMerges, report_deleted_copy
from synod.metadata.mlflow.importer.copies.limits import MODEL_TAG_CHARACTERS_MAX
from synod.metadata.mlflow.importer.copies.marks import PLACEHOLDER, UID_TAG
from synod.metadata.mlflow.importer.copies.recognition import DELETED_HERE, OwnCopies
from synod.metadata.mlflow.importer.job import ImportJob
from synod.metadata.mlflow.importer.schema import DELETED_STAGE
from synod.metadata.mlflow.importer.source import Row
from synod.metadata.model import MODEL_STAGE_TAG, PURGED, Artifact, asset_name_of, now_ms
from synod.metadata.storage.pin_records import PointerName
from synod.metadata.storage.transaction import TransactionBuilder


class ModelVersions(NamedTuple):
    """The versions of a model of the source, once its copies are imported."""

    originals: dict[str, Artifact]
    """By the number of the copy."""
    others: list[Row]
    """Those that were created in MLflow."""
    outliving: set[int]
    """The originals whose copies are deleted."""


class VersionCopyImporter:
    """Imports the stages, descriptions and tags of copies."""

    def __init__(self, job: ImportJob, copies: OwnCopies, merges: CopyMerges, copier: ArtifactCopier) -> None:
        self._job, self._copies, self._merges, self._copier = job, copies, merges, copier

    async def import_versions(
        self, name: str, rows: Sequence[Row], tags: Mapping[int, dict[str, str]]
    ) -> ModelVersions:
        """Import the copies among the versions of the model that has a name here."""
        job, found = self._job, ModelVersions({}, [], set())
        if not self._copies:
            return found._replace(others=list(rows))
        asset = await job.backend.assets.asset(name)
        for row in rows:
            own = tags.get(row["version"], {})
            identity = self._copies.original("model_versions", (row["name"], row["version"]))
            here = await job.stored(identity) if identity else None
            if isinstance(here, Artifact) and here.asset == asset.id:
                found.originals[str(row["version"])] = here
                if here.state == PURGED:
                    job.leave("model_versions", DELETED_HERE)
                    continue
                if row["current_stage"] == DELETED_STAGE:
                    report_deleted_copy(job, f"the model version {here.name}")
                    found.outliving.add(here.id)
                else:
                    await self._update(here, row, own)
                job.count("artifacts", there=1)
            elif own.get(UID_TAG) != PLACEHOLDER or row["version"] >= next_version(asset, "schema").schema:
                found.others.append(row)
                continue
            job.imported("model_versions")
            job.imported("model_version_tags", len(own))
        return found

    async def _update(self, here: Artifact, row: Row, tags: dict[str, str]) -> None:
        job, our_tags = self._job, await self._job.metadata.tags(here)
        ours, theirs = stage_of(here, our_tags.get(MODEL_STAGE_TAG)), row["current_stage"]
        merge = await self._merges.open(f"the model version {here.name}", tags, row["version"], row["creation_time"])
        merge.compare({"current_stage": ours}, {"current_stage": theirs})
        merge.compare_tags(our_tags, tags, MODEL_TAG_CHARACTERS_MAX)
        merge.compare_description(our_tags, row["description"])

        async def build(txn: TransactionBuilder) -> None:
            await job.backend.models.write_stages(txn, {here.id: theirs}, now_ms())

        if "current_stage" in await merge.begin() and theirs in STAGES:
            pointers = [PointerName.parse(asset_name_of(here), each) for each in (ours, theirs)]
            if not await job.keeps_protected(pointers, here):
                await job.backend.db.transact("import", build, reading=True)
                job.count("stages", updated=1)
        await job.write_tags(here.id, merge.tags)
        await merge.baseline.commit()

    async def locate_files(self, uri: str, model_id: str | None, run_id: str | None, inner: str | None) -> str | None:
        """Return the location of a new version that was registered from the files of a copy, or else None.

        It gets the server's files, because those of the original may have changed since, or be deleted. ``inner`` is
        the path in a ``runs:`` URI.
        """
        source, copies = self._job.source, self._copies
        is_in_run = model_id is None and copies.original("runs", run_id) is not None
        if is_in_run and inner:  # MLflow 3 takes the run's newest logged model of that name
            name, _, rest = inner.partition("/")
            if models := source.rows("logged_models", source_run_id=run_id, name=name):
                model_id, inner = models[-1]["model_id"], rest
        if model_id and (is_in_run or copies.original("logged_models", model_id) is not None):
            row, column, path = (
                source.first("logged_models", model_id=model_id),
                "artifact_location",
                f"models/{model_id}",
            )
        elif is_in_run:
            row, column, path = source.first("runs", run_uuid=run_id), "artifact_uri", str(run_id)
        else:
            return None
        if row is None:
            return None
        directory = self._copier.moves.locate(row[column])
        if inner is None and not uri.startswith("models:"):
            if not is_within(uri, directory):
                return None
            inner = uri.removeprefix(directory)
        part = (inner or "").strip("/")
        copied, _ = await self._copier.copy(
            directory, f"{row['experiment_id']}/{path}/artifacts", lambda each: is_within(each, part)
        )
        return f"{copied}/{part}".rstrip("/")
