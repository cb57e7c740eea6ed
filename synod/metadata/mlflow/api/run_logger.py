"""The logging calls of a run: metrics, parameters, tags, inputs and outputs.

Each call is idempotent, and each of its transactions requires that the run is active.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any, Final, TypeAlias
from weakref import WeakValueDictionary

import msgspec

from synod.metadata.backend import Backend
from synod.metadata.metrics.appender import Appender
from synod.metadata.metrics.series import STEP_MAX
from synod.metadata.mlflow.api import mapping
from synod.metadata.mlflow.api.entities import DatasetInput, Metric, ModelInput, ModelOutput, Pair
from synod.metadata.mlflow.api.errors import MlflowError, invalid, not_found
from synod.metadata.mlflow.api.mapping import RUN_NAME_TAG, SPELLING
from synod.metadata.mlflow.api.models.logged import LoggedModelStore, to_series
from synod.metadata.mlflow.api.runs import RunStore, validate_tag_names
from synod.metadata.mlflow.api.validation import (
    BATCH_ENTITIES_MAX,
    BATCH_PARAMS_MAX,
    BATCH_TAGS_MAX,
    PARAM_CHARACTERS_MAX,
    TAG_CHARACTERS_MAX,
    remove_tag,
    require,
    truncate_pairs,
    validate_count,
    validate_key,
    validate_length,
    validate_time,
)
from synod.metadata.model import DATASET_REFERENCE_TYPE, EdgeKind, Execution, Point
from synod.metadata.model.identifiers import MODEL_PREFIX, PARENT_TAG
from synod.metadata.model.redaction import redact_urls
from synod.metadata.objects.params import decode_param, write_params
from synod.metadata.objects.spellings import format_param, parse_param, spelling_of
from synod.metadata.objects.tags import TAG_BYTES_MAX, TRANSACTION_CHARACTERS, decode_tag, split_tags
from synod.metadata.runs.lifecycle.editing import ANCESTORS_MAX
from synod.metadata.runs.scores.logged_models import output_role
from synod.metadata.storage.transaction import OPERATIONS_MAX, TransactionBuilder

MODEL_HISTORY_TAG: Final = "mlflow.log-model.history"
MODEL_FIELDS: Final = ("run_id", "artifact_path", "utc_time_created", "flavors")

DATASET_CHARACTERS_MAX: Final = {"name": 500, "digest": 36, "source": 65_535}
INPUT_TAG_KEY_CHARACTERS_MAX: Final = 255
INPUT_TAG_CHARACTERS_MAX: Final = 500

RUN_OPERATIONS: Final = 16
"""Operations of a batch's transaction besides those of its items: for the run, its name and the audit record."""

_Write: TypeAlias = Callable[[TransactionBuilder, Execution], Awaitable[None]]


class _Batch(msgspec.Struct, frozen=True):
    """A validated ``log-batch`` request."""

    params: dict[str, str]
    points: dict[str, list[Point]]
    model_metrics: dict[str, list[Metric]]
    """The points that name a logged model, by its id."""
    tags: dict[str, str]

    def fits_transaction(self, appender: Appender) -> bool:
        """Return True if one transaction can hold the batch, whatever is stored."""
        operations = (
            RUN_OPERATIONS
            + sum(6 if spelling_of(text) else 2 for text in self.params.values())
            + appender.count_operations(self.points)
            + sum(2 + appender.count_operations(to_series(metrics, "", "")) for metrics in self.model_metrics.values())
            + 4 * len(self.tags)
            + (ANCESTORS_MAX + RUN_OPERATIONS if PARENT_TAG in self.tags else 0)
        )
        characters = sum(map(len, (*self.params.values(), *self.tags.values())))
        return operations <= OPERATIONS_MAX and characters <= TRANSACTION_CHARACTERS


class RunLogger:
    """Writes what a run logs."""

    def __init__(self, backend: Backend, runs: RunStore, models: LoggedModelStore) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._runs = runs
        self._appender = backend.appender
        self._models = models
        self._appending: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def log_batch(
        self, run_id: str, metrics: Sequence[Metric] = (), params: Sequence[Pair] = (), tags: Sequence[Pair] = ()
    ) -> None:
        """Validate a batch, then log its parameters, metrics and tags in that order. Raises `MlflowError`."""
        validate_count("params", len(params), BATCH_PARAMS_MAX)
        validate_count("tags", len(tags), BATCH_TAGS_MAX)
        validate_count("metrics, params and tags", len(metrics) + len(params) + len(tags), BATCH_ENTITIES_MAX)
        points = _to_points(metrics)
        param_values = truncate_pairs("param", params, PARAM_CHARACTERS_MAX)
        if len(param_values) < len(params):
            raise invalid("Duplicate parameter keys have been submitted: a batch may have one value for each key.")
        tag_values = truncate_pairs("tag", tags, TAG_CHARACTERS_MAX)
        validate_tag_names(tag_values)
        batch = _Batch(param_values, points, {}, tag_values)
        for metric in metrics:
            if metric.model_id:
                batch.model_metrics.setdefault(metric.model_id, []).append(metric)
        await self._db.open_nearby()
        # Concurrent appends to one run would conflict on its cursor.
        async with self._appending.setdefault(run_id, asyncio.Lock()) if points else nullcontext():
            await (self._log_whole if batch.fits_transaction(self._appender) else self._log_in_parts)(run_id, batch)

    async def _log_whole(self, run_id: str, batch: _Batch) -> None:
        def related(identity: int) -> list[bytes]:
            return [
                *(self._keys.param(identity, name) for name in batch.params),
                *self._appender.cursor_keys(identity, batch.points),
                *(self._keys.tag(identity, name) for name in batch.tags),
            ]

        async def build(txn: TransactionBuilder) -> MlflowError | None:
            run = await self._runs.read_active(txn, run_id, related)
            await self._write_params(batch.params, txn, run)
            await self._appender.write_distinct(txn, run.id, batch.points)
            try:
                for model_id, metrics in batch.model_metrics.items():
                    await self._models.write_metrics(txn, model_id, run_id, metrics)
            except MlflowError as error:  # what precedes an unknown model is stored, as in a larger batch
                return error
            await self._write_tags(batch.tags, txn, run)
            return None

        action = "log parameters" if batch.params else "tag" if batch.tags else None  # points have no audit record
        if error := await self._db.transact(action, build):
            raise error

    async def _log_in_parts(self, run_id: str, batch: _Batch) -> None:
        if batch.params:
            await self.log_params(run_id, batch.params)
        await self._appender.append_distinct(
            lambda txn, related: self._runs.read_active(txn, run_id, related), batch.points
        )
        for model_id, metrics in batch.model_metrics.items():
            await self._models.log_metrics(model_id, run_id, metrics)
        if batch.tags:
            await self.set_tags(run_id, batch.tags)

    async def log_params(self, run_id: str, params: Mapping[str, str]) -> None:
        """Add any number of validated parameters. If one already has another value, nothing is written."""
        batches = split_tags(params)
        if len(batches) > 1:
            txn = TransactionBuilder(self._db, reading=True)
            await self._new_params(txn, (await self._runs.read_active(txn, run_id)).id, params)
        for batch in batches:
            await self._transact("log parameters", run_id, partial(self._write_params, batch))

    async def set_tags(self, run_id: str, tags: Mapping[str, str]) -> None:
        """Set any number of validated tags."""
        for batch in split_tags(tags):
            await self._transact("tag", run_id, partial(self._write_tags, batch))

    async def _write_params(self, params: Mapping[str, str], txn: TransactionBuilder, run: Execution) -> None:
        if new := await self._new_params(txn, run.id, params):
            write_params(self._db, txn, run.id, {name: parse_param(new[name]) for name in new})
            spellings = {SPELLING + name: text for name, text in new.items() if spelling_of(text)}
            await self._backend.tags.write_tags(txn, run.id, spellings)

    async def _write_tags(self, tags: Mapping[str, str], txn: TransactionBuilder, run: Execution) -> None:
        stored = dict(tags)
        if (name := stored.pop(RUN_NAME_TAG, "")) and name != run.name:
            await self._backend.writer.replace(txn, run, msgspec.structs.replace(run, name=name))
        if PARENT_TAG in stored:
            await self._runs.write_parent(txn, run.id, stored[PARENT_TAG])
        await self._backend.tags.write_tags(txn, run.id, stored)

    async def delete_tag(self, run_id: str, key: str) -> None:
        """Delete a tag. The name of a run cannot be deleted, so that request has no effect. Raises `MlflowError`."""
        validate_tag_names({require("key", key): None})

        async def write(txn: TransactionBuilder, run: Execution) -> None:
            derived = key == RUN_NAME_TAG or (key == PARENT_TAG and await self._runs.write_parent(txn, run.id, None))
            if not derived or await txn.get(self._keys.tag(run.id, key)) is not None:
                await remove_tag(self._backend, txn, run.id, key)

        await self._transact("tag", run_id, write)

    async def log_model(self, run_id: str, model_json: str) -> None:
        """Append the description of a model to the run's history tag, as clients before MLflow 3 do."""
        entry = _model_history_entry(redact_urls(require("model_json", model_json)))

        async def write(txn: TransactionBuilder, run: Execution) -> None:
            try:
                history = json.loads(decode_tag(await txn.get(self._keys.tag(run.id, MODEL_HISTORY_TAG))) or "[]")
            except (ValueError, RecursionError):
                history = None
            if not isinstance(history, list):
                raise invalid(f"The tag {MODEL_HISTORY_TAG} is not a JSON list: delete it first.")
            if entry not in history:
                text = validate_length(f"The tag {MODEL_HISTORY_TAG}", json.dumps([*history, entry]), TAG_BYTES_MAX)
                await self._backend.tags.write_tags(txn, run.id, {MODEL_HISTORY_TAG: text})

        await self._transact("tag", run_id, write)

    async def log_inputs(self, run_id: str, datasets: Sequence[DatasetInput], models: Sequence[ModelInput]) -> None:
        """Record data sets and logged models as inputs. A data set keeps the tags of its first use by the run."""
        validate_count("data sets and models", len(datasets) + len(models), BATCH_ENTITIES_MAX)
        for each in datasets:
            _validate_input(each)
        if models or not datasets:
            await self._link_models(run_id, "input", {model.model_id: "model" for model in models})
        for used in datasets:
            await self._backend.types.define_built_in(DATASET_REFERENCE_TYPE)
            await self._link_dataset(run_id, used)

    async def log_outputs(self, run_id: str, models: Sequence[ModelOutput]) -> None:
        """Record logged models as outputs."""
        validate_count("models", len(models), BATCH_ENTITIES_MAX)
        roles = {each.model_id: output_role(validate_time("step", each.step)) for each in models}
        await self._link_models(run_id, "output", roles)

    async def _transact(self, action: str, run_id: str, write: _Write) -> None:
        async def build(txn: TransactionBuilder) -> None:
            await write(txn, await self._runs.read_active(txn, run_id))

        await self._db.transact(action, build)

    async def _new_params(self, txn: TransactionBuilder, identity: int, params: Mapping[str, str]) -> dict[str, str]:
        """Return the parameters that the run lacks. Raises `MlflowError` if another one would change."""
        await txn.prefetch(self._keys.param(identity, name) for name in params)
        new: dict[str, str] = {}
        for name, text in params.items():
            item = await txn.get(self._keys.param(identity, name))
            if item is None:
                new[name] = text
                continue
            spelling = decode_tag(await txn.get(self._keys.tag(identity, SPELLING + name)))
            if (old := format_param(decode_param(item.value)[1], spelling)) != text:
                raise invalid(
                    f"Changing param values is not allowed. Param with key={name!r} was already logged with "
                    f"value={old[:200]!r}, and the new value is {text[:200]!r}."
                )
        return new

    async def _link_dataset(self, run_id: str, used: DatasetInput) -> None:
        async def write(txn: TransactionBuilder, run: Execution) -> None:
            fields = mapping.dataset_fields(await self._runs.read_experiment_id(txn, run.id), used.dataset)
            item = await txn.get(self._keys.external(fields["external_id"]))
            if item is None:
                serial = await self._db.serial()
                dataset = (await self._backend.writer.add_artifact(txn, DATASET_REFERENCE_TYPE, serial, **fields)).id
            else:
                dataset = int(item.value)
                if await txn.get(self._keys.edge("input", dataset, run.id)[0]) is not None:
                    return
            await self._backend.writer.link(txn, "input", dataset, run.id, mapping.input_role(used.tags))
            txn.touched[run.id] = None

        await self._transact("put input", run_id, write)

    async def _link_models(self, run_id: str, kind: EdgeKind, roles: Mapping[str, str]) -> None:
        for batch in split_tags(roles):

            async def write(txn: TransactionBuilder, run: Execution, batch: dict[str, str] = batch) -> None:
                for model_id, role in batch.items():
                    item = await txn.get(self._keys.external(MODEL_PREFIX + require("model_id", model_id)))
                    if item is None or not model_id.startswith("m-"):
                        raise not_found(f"Logged model with ID {model_id[:80]!r} not found.")
                    ends = (int(item.value), run.id) if kind == "input" else (run.id, int(item.value))
                    await self._backend.writer.link(txn, kind, *ends, role)
                    txn.touched[run.id] = None

            await self._transact(f"put {kind}", run_id, write)


def _to_points(metrics: Sequence[Metric]) -> dict[str, list[Point]]:
    found: dict[str, list[Point]] = {}
    for each in metrics:
        if each.key not in found:
            found[validate_key("metric", each.key)] = []
        if bool(each.dataset_name) != bool(each.dataset_digest):
            raise invalid(f"The metric {each.key!r} must have both dataset_name and dataset_digest, or neither.")
        step = each.step or 0
        if not -STEP_MAX <= step <= STEP_MAX:
            raise invalid(f"Invalid step {step} of the metric {each.key!r}: it must be from {-STEP_MAX} to {STEP_MAX}.")
        try:
            value = float(each.value)
        except ValueError:
            raise invalid(f"Invalid value {str(each.value)[:80]!r} of the metric {each.key!r}: not a number.") from None
        found[each.key].append(Point(step, value, validate_time("timestamp", each.timestamp, 0)))
    return found


def _validate_input(used: DatasetInput) -> None:
    for name, most in DATASET_CHARACTERS_MAX.items():
        validate_length(f"The {name} of a data set", getattr(used.dataset, name), most)
    validate_count("tags of an input", len(used.tags), BATCH_TAGS_MAX)
    for tag in used.tags:
        validate_length("The key of an input tag", tag.key, INPUT_TAG_KEY_CHARACTERS_MAX)
        validate_length(f"The value of the input tag {tag.key!r}", tag.value or "", INPUT_TAG_CHARACTERS_MAX)


def _model_history_entry(model_json: str) -> dict[str, Any]:
    """Return the fields of an ``MLmodel`` file that the history keeps."""
    try:
        model = msgspec.json.decode(model_json, type=dict[str, Any])
    except (msgspec.MsgspecError, RecursionError) as error:
        raise invalid(f"Malformed model info: {error}.") from None
    if missing := [name for name in MODEL_FIELDS if name not in model]:
        raise invalid(f"Model json is missing mandatory fields: {', '.join(missing)}.")
    if not isinstance(model["flavors"], dict):
        raise invalid("Malformed model info: flavors must be an object.")
    flavors = {
        name: {key: value for key, value in flavor.items() if key != "config"} if isinstance(flavor, dict) else flavor
        for name, flavor in model["flavors"].items()
    }
    kept = {name: model[name] for name in (*MODEL_FIELDS[:-1], "model_uuid") if model.get(name) is not None}
    return {**kept, "flavors": flavors}
