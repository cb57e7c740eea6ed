"""Applies what was changed in the copies of runs to their originals."""

from __future__ import annotations

from synod.metadata.mlflow.api.entities import DELETED, Run
from synod.metadata.mlflow.api.mapping import RUN_NAME_TAG, SPELLING, STATES, USER_TAG
from synod.metadata.mlflow.api.validation import TAG_CHARACTERS_MAX
from synod.metadata.mlflow.importer.artifacts import ArtifactCopier
from synod.metadata.mlflow.importer.baselines import Fields, Merge, select
from synod.metadata.mlflow.importer.copies.fields import CopyMerge, CopyMerges, report_deleted_copy
from synod.metadata.mlflow.importer.copies.limits import names_by_key
from synod.metadata.mlflow.importer.copies.marks import ALL_FILES, UID_TAG, ExportRecord
from synod.metadata.mlflow.importer.copies.points import import_new_points
from synod.metadata.mlflow.importer.copies.recognition import DELETED_HERE, OwnCopies
from synod.metadata.mlflow.importer.job import ImportJob, fingerprint, is_name, shorten
from synod.metadata.mlflow.importer.run_links import RunLinks
from synod.metadata.mlflow.importer.source import Row
from synod.metadata.model.errors import AlreadyExists
from synod.metadata.model.identifiers import PARENT_TAG
from synod.metadata.objects.params import put_params
from synod.metadata.objects.spellings import parse_param, spelling_of


class RunCopyImporter:
    """Imports a copy's name, status, parent and tags, and its new parameters, points, links and files."""

    def __init__(
        self, job: ImportJob, copies: OwnCopies, merges: CopyMerges, links: RunLinks, copier: ArtifactCopier
    ) -> None:
        self._job, self._copies, self._merges = job, copies, merges
        self._links, self._copier = links, copier

    async def import_runs(self) -> None:
        """Import the changes of all copies."""
        await self._job.each(self._job.source.scan("tags", key=UID_TAG), self._import_run)

    async def _import_run(self, tag: Row) -> None:
        job, given = self._job, tag["run_uuid"]
        identity, row = self._copies.original("runs", given), job.source.first("runs", run_uuid=given)
        if identity is None or row is None:
            return
        run = (await job.store.reader.read([identity], await job.store.reader.revision())).get(identity)
        if run is None or run.info.lifecycle_stage == DELETED:
            job.leave("runs", DELETED_HERE)
            return
        label, tags = f"the run {run.info.run_id}", job.source.pairs("tags", run_uuid=given)
        job.count("executions", there=1)
        job.imported("runs")
        job.imported("tags", len(tags))
        if row["lifecycle_stage"] == DELETED:
            report_deleted_copy(job, label)
        merge, record = await self._merges.open(label, tags, given), self._copies.record(tags)
        await self._update(identity, run, row, tags, merge)
        await self._links.write(
            identity, await self._links.read(given, lambda field: record.has(field) or not record.exists)
        )
        content = await self._add_points(identity, given, record, merge.baseline)
        await self._add_files(identity, row, record, merge.baseline)
        await merge.baseline.commit(content)

    async def _update(self, identity: int, run: Run, row: Row, tags: dict[str, str], merge: CopyMerge) -> None:
        job, info = self._job, run.info
        ours, theirs = {USER_TAG: info.user_id} | {each.key: each.value or "" for each in run.data.tags}, dict(tags)
        if not ours[USER_TAG]:
            del ours[USER_TAG]
        if PARENT_TAG in theirs:
            theirs[PARENT_TAG] = job.source.reference_to_run(theirs[PARENT_TAG]) or ""
        ours.pop(RUN_NAME_TAG, None)
        name = theirs.pop(RUN_NAME_TAG, "") or row["name"]
        merge.compare(
            {"run_name": info.run_name or None, "status": info.status, "end_time": info.end_time or None},
            {"run_name": name, "status": row["status"], "end_time": row["end_time"] or None},
        )
        merge.compare_tags(ours, theirs, TAG_CHARACTERS_MAX)
        params = job.storable("params", job.source.pairs("params", run_uuid=row["run_uuid"]))
        merge.compare_additions("params", names_by_key([each.key for each in run.data.params]), params)
        changes = await merge.begin()
        await self._write_attributes(info.run_id, changes)
        if PARENT_TAG in merge.tags:  # before the tag, by which a repeated import sees that this is still due
            parent = merge.tags[PARENT_TAG]
            await job.backend.db.transact("import", lambda txn: job.store.runs.write_parent(txn, identity, parent))
        await job.write_tags(identity, merge.tags)
        added = {key: params[key] for key in select("params", changes)}
        spellings = {
            SPELLING + key: text for key, text in added.items() if spelling_of(text) and is_name(SPELLING + key)
        }
        await job.write_tags(identity, spellings)
        await put_params(job.backend.db, "import", identity, {key: parse_param(text) for key, text in added.items()})
        job.count("parameters", added=len(added), there=len(params) - len(added))

    async def _write_attributes(self, run_id: str, changes: Fields) -> None:
        status = changes["status"] if changes.get("status") in STATES else None
        end_time, name = changes.get("end_time"), shorten(changes.get("run_name") or "")
        if status or end_time or name:
            try:
                await self._job.store.runs.update(run_id, status, end_time, name)
                self._job.count("executions", updated=1)
            except AlreadyExists as error:
                self._job.conflict(f"the run {run_id} keeps its own name and status: {error.reason}")

    async def _add_points(self, identity: int, given: str, record: ExportRecord, baseline: Merge) -> bytes:
        """Add the new points, unless the last import has read the same ones. Returns their fingerprint."""
        job = self._job
        count, checksum = job.source.totals("metrics", given)
        if (content := fingerprint(count, checksum)) == baseline.content:
            job.count("points", there=count)
            job.imported("metrics", count)
            return content

        def was_here(key: str) -> bool:
            return not record.exists or record.has(f"metrics.{key}") or baseline.has_added(f"metrics.{key}")

        baseline.note_added(f"metrics.{key}" for key in await import_new_points(job, given, identity, was_here))
        return content

    async def _add_files(self, identity: int, row: Row, record: ExportRecord, baseline: Merge) -> None:
        """Copy the files that no export has uploaded and no import has copied. Either may have been deleted since."""
        if not self._copier.enabled:
            return
        if not record.exists or record.has(ALL_FILES):
            self._job.report.left_out["directories of exported runs, in which new files cannot be recognized"] += 1
            return
        uri, files = await self._copier.copy(
            str(row["artifact_uri"] or ""),
            f"{row['experiment_id']}/{row['run_uuid']}/artifacts",
            lambda name: not (record.has(f"files.{name}") or baseline.has_added(f"files.{name}")),
        )
        await self._copier.record(identity, uri, files)
        baseline.note_added(f"files.{each.name}" for each in files)
