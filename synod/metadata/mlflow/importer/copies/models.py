"""Applies what was changed in the copies of logged models and registered models to their originals."""

from __future__ import annotations

import math
from typing import get_args

import msgspec

from replica.client.errors import PermissionDenied
from synod.metadata.mlflow.api import MlflowError
from synod.metadata.mlflow.api.entities import DELETED, Metric
from synod.metadata.mlflow.api.models.entities import LoggedModel, ModelStatus
from synod.metadata.mlflow.api.models.mapping import VERSIONS_TAG, series_name
from synod.metadata.mlflow.importer.copies.fields import CopyMerges, report_deleted_copy
from synod.metadata.mlflow.importer.copies.limits import MODEL_TAG_CHARACTERS_MAX, names_by_key, point_key, to_plain_key
from synod.metadata.mlflow.importer.copies.marks import UID_TAG, without_marks
from synod.metadata.mlflow.importer.copies.recognition import DELETED_HERE, OwnCopies
from synod.metadata.mlflow.importer.job import ImportJob, is_point
from synod.metadata.mlflow.importer.source import Row, metric_value
from synod.metadata.model import LOGGED_MODEL_TYPE, Artifact, Asset, Context, Point, is_deleted, now_ms
from synod.metadata.model.errors import MetadataError
from synod.metadata.objects.tags import TAG_BYTES_MAX
from synod.metadata.storage.transaction import TransactionBuilder


class ModelCopyImporter:
    """Imports the changes of models, without their versions and aliases."""

    def __init__(self, job: ImportJob, copies: OwnCopies, merges: CopyMerges) -> None:
        self._job, self._copies, self._merges = job, copies, merges

    async def import_registered(self, row: Row) -> str | None:
        """Import a model's name, description and tags. Returns its name here, or None if it is deleted."""
        job, given, models = self._job, str(row["name"]), self._job.backend.models
        value = await job.read(job.keys.asset(self._copies.original("registered_models", given) or 0))
        if value is None:
            job.leave("registered_models", DELETED_HERE)
            return None
        asset, tags = msgspec.msgpack.decode(value, type=Asset), job.source.pairs("registered_model_tags", name=given)
        (head,) = await models.heads([asset], await job.metadata.revision())
        merge = await self._merges.open(f"the model {asset.name!r}", tags, "model", row["creation_time"])
        ours = given if given in names_by_key([asset.name], "model") else to_plain_key("model", asset.name)
        merge.compare({"name": ours}, {"name": given})
        merge.compare_tags(head.tags, tags, MODEL_TAG_CHARACTERS_MAX)
        merge.compare_description(head.tags, row["description"])
        changes = await merge.begin()

        async def touch(txn: TransactionBuilder) -> Context:
            return await models.touch(txn, await job.store.registry.models.read_for_update(txn, asset.name), now_ms())

        if merge.tags:
            await job.write_tags((await models.transact("import", touch)).id, merge.tags)
        name = await self._rename(asset.name, given) if "name" in changes else asset.name
        await merge.baseline.commit()
        job.count("models", there=1)
        job.imported("registered_models")
        job.imported("registered_model_tags", len(tags))
        return name

    async def _rename(self, name: str, new_name: str) -> str:
        try:
            await self._job.store.registry.models.rename(name, new_name)
        except (MlflowError, MetadataError, PermissionDenied) as error:
            self._job.conflict(f"the model {name!r} keeps its name: {error}")
            return name
        self._job.count("names", updated=1)
        return new_name

    async def import_logged(self) -> None:
        """Import the status and tags of logged models, and their new parameters and points."""
        await self._job.each(self._job.source.scan("logged_model_tags", tag_key=UID_TAG), self._import_logged)

    async def _import_logged(self, tag: Row) -> None:
        job, given = self._job, tag["model_id"]
        identity, row = self._copies.original("logged_models", given), job.source.first("logged_models", model_id=given)
        if identity is None or row is None:
            return
        if not isinstance(here := await job.stored(identity), Artifact) or is_deleted(here):
            job.leave("logged_models", DELETED_HERE)
            return
        tags = job.source.pairs("logged_model_tags", "tag_key", "tag_value", model_id=given)
        job.imported("logged_models")
        job.imported("logged_model_tags", tags.pop(VERSIONS_TAG, None) is not None)  # each server keeps its own list
        if here.type != LOGGED_MODEL_TYPE:  # the copy only holds a version's files, so what it has gained is left out
            job.imported("logged_model_tags", len(tags) - len(without_marks(tags)))
            return
        job.imported("logged_model_tags", len(tags))
        job.count("artifacts", there=1)
        (model,) = await job.store.logged_models.describe([here], await job.metadata.revision())
        await self._update_logged(identity, model, row, tags)
        await self._add_points(identity, model, given)

    async def _update_logged(self, identity: int, model: LoggedModel, row: Row, tags: dict[str, str]) -> None:
        job, given, label = self._job, row["model_id"], f"the logged model {model.info.model_id}"
        if row["lifecycle_stage"] == DELETED:
            report_deleted_copy(job, label)
        merge = await self._merges.open(label, tags, given)
        merge.compare(
            {"status": model.info.status}, {"status": dict(enumerate(get_args(ModelStatus))).get(row["status"])}
        )
        ours = {each.key: each.value or "" for each in model.info.tags if each.key != VERSIONS_TAG}
        merge.compare_tags(ours, tags, TAG_BYTES_MAX)
        if status := (await merge.begin()).get("status"):
            await job.store.logged_models.finalize(model.info.model_id, status)
            job.count("artifacts", updated=1)
        await job.write_tags(identity, merge.tags)
        # A logged model never loses a parameter or a point, so those that it lacks are new.
        params = job.source.pairs("logged_model_params", "param_key", "param_value", model_id=given)
        known = names_by_key([each.key for each in model.data.params], "logged model's parameter")
        added = {key: text for key, text in job.storable("logged_model_params", params).items() if key not in known}
        await job.store.logged_models.write_params(identity, added)
        job.count("parameters", added=len(added), there=len(params.keys() & known))
        await merge.baseline.commit()

    async def _add_points(self, identity: int, model: LoggedModel, given: str) -> None:
        job, table = self._job, "logged_model_metrics"
        names = names_by_key({each.key for each in model.data.metrics})
        known = {(each.key, point_key(each.step, each.timestamp, float(each.value))) for each in model.data.metrics}
        async for rows in job.source.batches(table, given):
            added = []
            for row in rows:
                point = Point(row["metric_step"], metric_value(row["metric_value"]), row["metric_timestamp_ms"])
                keys = names.get(row["metric_name"], [str(row["metric_name"])])
                labels = Metric(keys[0], 0, 0, None, None, row["dataset_name"], row["dataset_digest"])
                name = series_name(labels, job.source.reference_to_run(row["run_id"]) or "", model.info.source_run_id)
                if not is_point(name, point.step, point.time_ms):
                    job.leave(table, "points whose step or name is out of range")
                    continue
                job.imported(table)
                values = (point.value, math.nan) if point.value == 0 else (point.value,)  # this table has 0 for NaN
                if known.isdisjoint(
                    (key, point_key(point.step, point.time_ms, each)) for key in keys for each in values
                ):
                    added.append((name, point))
            await job.add_points(identity, added, fresh=True)
