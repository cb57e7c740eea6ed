"""Logged models: what MLflow 3 creates for each ``log_model`` call."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from synod.metadata.backend import Backend
from synod.metadata.metrics.names import parse_series_name
from synod.metadata.mlflow.api.entities import Metric, Pair, json_number
from synod.metadata.mlflow.api.errors import MlflowError, invalid, not_found
from synod.metadata.mlflow.api.experiments import ExperimentStore, require_active
from synod.metadata.mlflow.api.mapping import artifact_uri_in
from synod.metadata.mlflow.api.models import mapping
from synod.metadata.mlflow.api.models.entities import LoggedModel, LoggedModelData, LoggedModelInfo, ModelStatus
from synod.metadata.mlflow.api.models.mapping import LoggedDetails
from synod.metadata.mlflow.api.runs import RunStore
from synod.metadata.mlflow.api.validation import remove_tag, validate_count, validate_length
from synod.metadata.model import (
    DEFAULT_EXPERIMENT,
    DELETED_PROPERTY,
    LIVE,
    LOGGED_MODEL_TYPE,
    Artifact,
    Context,
    Execution,
    Point,
    is_deleted,
    now_ms,
)
from synod.metadata.model.errors import NotFound, WrongState
from synod.metadata.model.homes import find_other_home
from synod.metadata.model.identifiers import MODEL_PREFIX, mlflow_experiment_id, mlflow_home_id
from synod.metadata.model.redaction import without_url_secrets
from synod.metadata.objects.params import PARAMS_MAX, VALUE_BYTES_MAX, decode_param, read_params, write_params
from synod.metadata.objects.properties import validate_name
from synod.metadata.objects.spellings import parse_param, spelling_of
from synod.metadata.objects.tags import split_tags
from synod.metadata.runs.lifecycle.experiments import read_experiment, read_experiments, read_experiments_of_all
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.file_access import StoreAccess
from synod.metadata.storage.file_paths import confined_directory, parse_path
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.locations import Locations, proxied_path, proxied_uri

NAME_CHARACTERS_MAX: Final = 500

DESCRIBED_AT_ONCE: Final = 16
"""Models whose points are read concurrently."""

_NOT_IN_NAMES: Final = "/:.%\"'"


class LoggedModelStore:
    """Creates, changes and reads logged models. Every method raises `MlflowError` for an invalid request."""

    def __init__(self, backend: Backend, experiments: ExperimentStore, locations: Locations, runs: RunStore) -> None:
        self._backend, self._db = backend, backend.db
        self._experiments = experiments
        self._locations = locations
        self._runs = runs
        self.is_root_shared = False
        """Whether stores under other key prefixes use the artifact root too."""

    async def create(
        self,
        experiment_id: str,
        name: str = "",
        *,
        model_type: str = "",
        source_run_id: str = "",
        params: Sequence[Pair] = (),
        tags: Sequence[Pair] = (),
    ) -> LoggedModel:
        """Create a pending model in an experiment. Without a name it gets one."""
        if any(each in name for each in _NOT_IN_NAMES):
            raise invalid(f"Invalid model name {name!r}: it must not contain any of {' '.join(_NOT_IN_NAMES)}")
        for what, text in (("name", name), ("model_type", model_type), ("source_run_id", source_run_id)):
            validate_length(f"The parameter {what}", text, NAME_CHARACTERS_MAX)
        native_tags, texts = mapping.validate_tag_sizes(tags), _validate_params(params)
        first_params, *other_params = split_tags(texts)
        model_id = f"m-{uuid.uuid4().hex}"
        await self._backend.types.define_built_in(LOGGED_MODEL_TYPE)
        await self._backend.files.identity.ensure()  # by which a copy of the store knows that it shares the directory
        serial = await self._db.serial()

        async def write(txn: TransactionBuilder, experiment: Context) -> Artifact:
            experiment = await self._choose_experiment(txn, experiment, source_run_id)
            details = LoggedDetails(
                artifact_uri=self._choose_uri(require_active(experiment), model_id),
                model_type=model_type,
                source_run_id=source_run_id,
            )
            created = await self._backend.writer.add_artifact(
                txn,
                LOGGED_MODEL_TYPE,
                serial,
                name=name or f"model-{model_id[2:10]}",
                external_id=MODEL_PREFIX + model_id,
                custom=mapping.details_property(details),
                uri=self._locations.to_native(details.artifact_uri),
            )
            await self._backend.writer.link(txn, "member", created.id, experiment.id)
            await self._backend.tags.write_first(txn, created.id, native_tags)
            await self._add_params(first_params, txn, created.id)
            return created

        created = await self._experiments.transact("create logged model", experiment_id, write)
        await self._backend.tags.write_others(created.id, native_tags)
        for batch in other_params:
            await self.write_params(created.id, batch)
        return (await self.describe([created], self._db.newest_revision))[0]

    def _choose_uri(self, experiment: Context, model_id: str) -> str:
        """Return a new model's URI: in its experiment's location, unless the proxy might refuse uploads there."""
        name, prefix = f"models/{model_id}/artifacts", self._backend.keys.prefix.decode()
        uri = artifact_uri_in(experiment, name, self._experiments.directory)
        if (path := proxied_path(uri)) is None:
            return uri
        group = parse_path(f"/{path}")
        is_movable = group is None or not (group.inner or parse_path(group.root))
        if is_movable and StoreAccess(prefix).may_upload(path, is_root_shared=self.is_root_shared):
            return uri
        return proxied_uri(f"{confined_directory(prefix)}{mlflow_experiment_id(experiment)}/{name}")

    async def _choose_experiment(self, txn: TransactionBuilder, named: Context, run_id: str) -> Context:
        """Return the experiment for a run's new model. A client may still name a ``default`` that has spared it."""
        if named.name != DEFAULT_EXPERIMENT or not is_deleted(named):
            return named
        run = await self._runs.find_for_update(txn, run_id)
        if run is None or is_deleted(run):
            return named
        home = find_other_home(await read_experiments(self._backend, run.id, txn.revision))
        return named if home is None else await read_experiment(self._backend, txn, home.id)

    async def resolve(self, model_id: str, *, allow_deleted: bool = True, at: int | None = None) -> Artifact:
        """Return the artifact of a logged model."""
        try:
            found = await self._backend.reader.by_external_id(MODEL_PREFIX + model_id, at=at)
        except NotFound:
            found = None
        if (
            not isinstance(found, Artifact)
            or found.type != LOGGED_MODEL_TYPE
            or (not allow_deleted and await self.is_in_trash(found, at))
        ):
            raise _missing_model(model_id)
        return found

    async def is_in_trash(self, model: Artifact, at: int | None) -> bool:
        """Return True if a model or its experiment is deleted. ``default`` spares it together with its run."""
        revision = await self._db.revision() if at is None else at
        if is_deleted(model):
            return True
        deleted = [each.name for each in await read_experiments(self._backend, model.id, revision) if is_deleted(each)]
        if deleted != [DEFAULT_EXPERIMENT]:
            return bool(deleted)
        runs = await self._db.read_ids(self._db.keys.edges_of(model.id, EdgeCode.PRODUCERS), revision)
        experiments = await read_experiments_of_all(self._backend, [model.id, *runs], revision)
        return not any(map(find_other_home, experiments.values()))

    async def info(self, model_id: str, at: int | None = None) -> LoggedModelInfo:
        """Return the attributes of a model that is not deleted, without its tags and experiment."""
        return mapping.to_logged_info(await self.resolve(model_id, allow_deleted=False, at=at), {})

    async def output_uri(self, run: Execution, path: str, at: int | None = None) -> str | None:
        """Return the URI of the files at ``runs:/RUN/PATH`` if the path begins with the name of a model of the run.

        MLflow 3 keeps those outside the run's directory. Of several with one name, its client takes the newest.
        """
        name, slash, rest = path.partition("/")
        outputs = await self._backend.reader.neighbours(run, EdgeCode.OUTPUTS, at, Artifact)
        models = [
            each for each in outputs if (each.type, each.name) == (LOGGED_MODEL_TYPE, name) and not is_deleted(each)
        ]
        newest = max(models, key=lambda each: (each.create_time_ms, each.id), default=None)
        return None if newest is None else mapping.to_logged_info(newest, {}).artifact_uri + slash + rest

    async def get(self, model_id: str, *, allow_deleted: bool = False) -> LoggedModel:
        """Return a model with its parameters and points."""
        revision = await self._db.revision()
        found = await self.resolve(model_id, allow_deleted=allow_deleted, at=revision)
        return (await self.describe([found], revision))[0]

    async def describe(self, models: Sequence[Artifact], revision: int) -> list[LoggedModel]:
        """Return MLflow's view of logged models."""
        ids = [each.id for each in models]
        tags, params, experiment_ids, metrics = await asyncio.gather(
            self._backend.tags.tags_at(ids, revision),
            read_params(self._db, ids, revision),
            self.experiment_ids(ids, revision),
            map_concurrently(partial(self._read_metrics, revision=revision), models, DESCRIBED_AT_ONCE),
        )
        return [
            LoggedModel(
                mapping.to_logged_info(each, tags[each.id], experiment_id),
                LoggedModelData([Pair(key, str(value)) for key, value in params[each.id].items()], points),
            )
            for each, experiment_id, points in zip(models, experiment_ids, metrics, strict=True)
        ]

    async def experiment_ids(self, ids: Sequence[int], revision: int) -> list[str]:
        """Return MLflow's id of the experiment of each model."""
        experiments = await read_experiments_of_all(self._backend, ids, revision)
        return [mlflow_home_id(experiments[each]) for each in ids]

    async def _read_metrics(self, model: Artifact, revision: int) -> list[Metric]:
        info = mapping.to_logged_info(model, {})
        found: list[Metric] = []
        for name in await self._backend.points.metric_names(model, at=revision):
            key, run_id, dataset, digest = parse_series_name(name, info.source_run_id or None)
            found += [
                Metric(key, json_number(each.value), each.time_ms, each.step, info.model_id, dataset, digest, run_id)
                async for each in self._backend.points.metric(model, name, at=revision)
            ]
        return found

    async def finalize(self, model_id: str, status: ModelStatus) -> LoggedModel:
        """Set the status."""

        def with_status(model: Artifact) -> dict[str, Any]:
            details = mapping.details_of(model, LoggedDetails) or LoggedDetails()
            return mapping.details_property(msgspec.structs.replace(details, status=status))

        updated = await self._update(model_id, with_status)
        return (await self.describe([updated], self._db.newest_revision))[0]

    async def delete(self, model_id: str) -> None:
        """Soft-delete a model. Its files and the versions that were registered from it stay."""
        await self._update(model_id, lambda _: {DELETED_PROPERTY: now_ms()})

    async def set_tags(self, model_id: str, tags: Sequence[Pair]) -> None:
        """Set tags."""
        for batch in split_tags(mapping.validate_tag_sizes(tags)):
            await self._transact("tag", model_id, partial(self._backend.tags.write_tags, tags=batch))

    async def delete_tag(self, model_id: str, key: str) -> None:
        """Remove a tag that the model has."""
        if mapping.is_reserved_tag(key):
            raise not_found(f"No tag with key {key!r} found for model with ID {model_id!r}.")
        await self._transact("tag", model_id, partial(remove_tag, self._backend, name=key))

    async def log_params(self, model_id: str, params: Sequence[Pair]) -> None:
        """Add parameters. One that the model has must keep its value."""
        for batch in split_tags(_validate_params(params)):
            await self._transact("log parameters", model_id, partial(self._add_params, batch))

    async def write_params(self, identity: int, texts: Mapping[str, str]) -> None:
        """Like `log_params`, by native id."""
        for batch in split_tags(texts) if texts else ():
            await self._db.transact("log parameters", partial(self._add_params, batch, identity=identity))

    async def log_metrics(self, model_id: str, run_id: str, metrics: Iterable[Metric]) -> None:
        """Add any number of a run's points to a model. Idempotent."""
        model = await self.resolve(model_id)
        await self._backend.appender.append_distinct(
            model.id, to_series(metrics, run_id, mapping.to_logged_info(model, {}).source_run_id)
        )

    async def write_metrics(
        self, txn: TransactionBuilder, model_id: str, run_id: str, metrics: Iterable[Metric]
    ) -> None:
        """Like `log_metrics`, within a transaction."""
        model = await self._read_for_update(txn, model_id)
        series = to_series(metrics, run_id, mapping.to_logged_info(model, {}).source_run_id)
        await self._backend.appender.write_distinct(txn, model.id, series)

    async def _read_for_update(self, txn: TransactionBuilder, model_id: str) -> Artifact:
        external = await txn.get(self._db.keys.external(MODEL_PREFIX + model_id))
        model = None if external is None else await self._backend.writer.read_for_update(txn, int(external.value))
        if not isinstance(model, Artifact) or model.type != LOGGED_MODEL_TYPE:
            raise _missing_model(model_id)
        return model

    async def _transact(
        self, action: str, model_id: str, write: Callable[[TransactionBuilder, int], Awaitable[None]]
    ) -> None:
        async def build(txn: TransactionBuilder) -> None:
            await write(txn, (await self._read_for_update(txn, model_id)).id)

        await self._db.transact(action, build)

    async def _update(self, model_id: str, custom: Callable[[Artifact], dict[str, Any]]) -> Artifact:
        async def build(txn: TransactionBuilder) -> Artifact:
            before = await self._read_for_update(txn, model_id)
            if before.state != LIVE:
                raise WrongState(f"{before.label} is {before.state} and cannot be changed")
            return await self._backend.assets.rewrite(txn, before, custom=before.custom | custom(before))

        return await self._db.transact("update", build)

    async def _add_params(self, texts: Mapping[str, str], txn: TransactionBuilder, identity: int) -> None:
        """Write the missing parameters. A value is stored as a number only if that preserves its spelling."""
        await txn.require_object(self._db.keys, identity)
        values = {name: text if spelling_of(text) else parse_param(text) for name, text in texts.items()}
        keys = [] if identity in txn.created else [self._db.keys.param(identity, name) for name in texts]
        await txn.prefetch(keys)
        for key in keys:
            if (item := await txn.get(key)) is not None:
                name, stored = decode_param(item.value)
                if str(stored) != str(values.pop(name)):
                    raise MlflowError("BAD_REQUEST", f"The parameter {name!r} is {stored!r} and cannot be changed.")
        write_params(self._db, txn, identity, values)


def to_series(metrics: Iterable[Metric], run_id: str, source_run_id: str | None) -> dict[str, list[Point]]:
    """Group a run's points of one model by the native metrics that hold them."""
    series: dict[str, list[Point]] = {}
    for metric in metrics:
        point = Point(metric.step or 0, float(metric.value), metric.timestamp)
        series.setdefault(mapping.series_name(metric, run_id, source_run_id), []).append(point)
    return series


def _missing_model(model_id: str) -> MlflowError:
    return not_found(f"Logged model with ID '{model_id}' not found.")


def _validate_params(params: Sequence[Pair]) -> dict[str, str]:
    validate_count("parameters", len(params), PARAMS_MAX)
    for each in params:
        validate_name("the key of a parameter", each.key)
        if len((each.value or "").encode()) > VALUE_BYTES_MAX:
            raise invalid(f"The parameter {each.key!r} exceeds the maximum length of {VALUE_BYTES_MAX} bytes.")
    return without_url_secrets({each.key: each.value or "" for each in params})
