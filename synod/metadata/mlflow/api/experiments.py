"""Experiments: contexts of type ``synod.experiment``, with MLflow's ids, tags, lifecycle and search."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, TypeVar
from urllib.parse import unquote, urlparse

import msgspec

from synod.metadata.backend import Backend
from synod.metadata.mlflow.api import mapping
from synod.metadata.mlflow.api.entities import ACTIVE, Experiment, Pair, ViewType, in_view, to_pairs
from synod.metadata.mlflow.api.errors import MlflowError, already_exists, invalid, not_found
from synod.metadata.mlflow.api.filters import ATTRIBUTE, TEXT, Grammar, parse_filter, parse_order_by
from synod.metadata.mlflow.api.mapping import DEFAULT_EXPERIMENT_NAME
from synod.metadata.mlflow.api.paging import paginate, validate_max_results
from synod.metadata.mlflow.api.validation import (
    EXPERIMENT_NAME_CHARACTERS_MAX,
    EXPERIMENT_TAG_CHARACTERS_MAX,
    LOCATION_CHARACTERS_MAX,
    refuse_url_secret,
    remove_tag,
    require,
    validate_length,
    validate_pairs,
)
from synod.metadata.model import EXPERIMENT, Context, is_deleted, now_ms
from synod.metadata.model.errors import AlreadyExists, NotFound
from synod.metadata.model.identifiers import DEFAULT_EXPERIMENT_ID, EXPERIMENT_PREFIX, mlflow_experiment_id
from synod.metadata.objects.properties import validate_name
from synod.metadata.query.evaluator import select
from synod.metadata.query.syntax import LISTS, NULLS, NUMERIC, Field, Order
from synod.metadata.runs.lifecycle.experiments import experiments_among, read_experiment, write_experiment
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.transaction import TransactionBuilder

R = TypeVar("R")

GRAMMAR: Final = Grammar(
    operators={
        "attribute.name": TEXT,
        "attribute.experiment_id": LISTS | {"=", "!="},
        "attribute.creation_time": NUMERIC,
        "attribute.last_update_time": NUMERIC,
        "tag": TEXT | NULLS,
    },
    orders=frozenset(f"attribute.{each}" for each in ("name", "experiment_id", "creation_time", "last_update_time")),
)

_ATTRIBUTES: Final[Mapping[str, Callable[[Context], Any]]] = {
    "name": lambda each: each.name,
    "experiment_id": lambda each: int(mlflow_experiment_id(each)),
    "creation_time": lambda each: each.create_time_ms,
    "last_update_time": lambda each: each.update_time_ms,
}

_ID: Final = Field(ATTRIBUTE, "experiment_id")
_DEFAULT_ORDER: Final = (Order(Field(ATTRIBUTE, "creation_time"), descending=True), Order(_ID))
_DEFAULT_SUFFIX: Final = " (MLflow)"
_DEFAULT_EXTERNAL_ID: Final = EXPERIMENT_PREFIX + DEFAULT_EXPERIMENT_ID


def normalize_id(experiment_id: str) -> str:
    """Return the canonical form of an experiment id. Raises `MlflowError` unless it is an integer."""
    if not re.fullmatch(r"\s*[+-]?[0-9]{1,19}\s*", experiment_id):
        raise invalid(f"Invalid experiment ID {experiment_id[:80]!r}: it must be an integer.")
    return str(int(experiment_id))


def require_active(experiment: Context) -> Context:
    """Return an experiment unless it is deleted. Raises `MlflowError`."""
    if is_deleted(experiment):
        raise invalid(
            f"The experiment {mlflow_experiment_id(experiment)} must be in the 'active' state. "
            "Current state is deleted: restore it first."
        )
    return experiment


class ExperimentStore:
    """Reads and writes experiments. The default experiment is virtual, with the native id 0, until the first write."""

    def __init__(self, backend: Backend) -> None:
        self.directory = ""
        """Where in the artifact root new runs and models go by default: empty, or a path with a final slash."""
        self._backend, self._db, self._keys = backend, backend.db, backend.keys

    async def resolve(self, experiment_id: str, at: int | None = None) -> Context:
        """Return the context of an experiment, in any lifecycle stage. Raises `MlflowError`."""
        experiment = await self.find(experiment_id, await self._db.at(at))
        if experiment is None:
            raise _missing_experiment(experiment_id)
        return experiment

    async def find(self, experiment_id: str, revision: int) -> Context | None:
        """Like `resolve`, at a revision; returns None if there is no such experiment."""
        wanted = normalize_id(experiment_id or DEFAULT_EXPERIMENT_ID)
        item = await self._db.get_key(self._keys.external(EXPERIMENT_PREFIX + wanted), revision)
        if item is None and wanted == DEFAULT_EXPERIMENT_ID:
            return await self._virtual_default(revision)
        (found,) = await self._backend.reader.read_stored([abs(int(item.value if item else wanted))], revision)
        if isinstance(found, Context) and found.type == EXPERIMENT and mlflow_experiment_id(found) == wanted:
            return found
        return None

    async def ensure(self, experiment_id: str) -> Context:
        """Like `resolve`, but store the default experiment if it is still virtual."""
        if (experiment := await self.resolve(experiment_id)).id:
            return experiment
        await self._backend.types.define_built_in(EXPERIMENT)
        return await self._db.transact("create experiment", lambda txn: self._ensure_in(txn, experiment_id))

    async def transact(
        self, action: str, experiment_id: str, write: Callable[[TransactionBuilder, Context], Awaitable[R]]
    ) -> R:
        """Commit a transaction that depends on an experiment, and stores it if it is virtual. Raises `MlflowError`."""
        await self._backend.types.define_built_in(EXPERIMENT)

        async def build(txn: TransactionBuilder) -> R:
            return await write(txn, await self._ensure_in(txn, experiment_id))

        return await self._db.transact(action, build)

    async def _ensure_in(self, txn: TransactionBuilder, experiment_id: str, time_ms: int = 0) -> Context:
        wanted = normalize_id(experiment_id or DEFAULT_EXPERIMENT_ID)
        external = await txn.get(self._keys.external(EXPERIMENT_PREFIX + wanted))
        if external is None and wanted == DEFAULT_EXPERIMENT_ID:
            typedef, name = await self._backend.types.type_in(txn, "context", EXPERIMENT), DEFAULT_EXPERIMENT_NAME
            while await txn.get(self._keys.name(typedef.number, name)) is not None:
                name += _DEFAULT_SUFFIX
            fields = {"name": name, "external_id": _DEFAULT_EXTERNAL_ID}
            times = dict.fromkeys(("create_time_ms", "update_time_ms"), time_ms or now_ms())
            return await write_experiment(self._backend, txn, await self._db.serial(), **fields, **times)
        experiment = await self.read_for_update(txn, abs(int(external.value if external else wanted)))
        if mlflow_experiment_id(experiment) != wanted:
            raise _missing_experiment(experiment_id)
        return experiment

    async def get(self, experiment_id: str) -> Experiment:
        """Return an experiment by id. Raises `MlflowError`."""
        require("experiment_id", experiment_id)
        revision = await self._db.revision()
        return (await self._with_tags([await self.resolve(experiment_id, revision)], revision))[0]

    async def get_by_name(self, name: str) -> Experiment:
        """Return an experiment by name. Raises `MlflowError`."""
        revision = await self._db.revision()
        found = await self._by_name(require("experiment_name", name), revision)
        found = found or await self.find(DEFAULT_EXPERIMENT_ID, revision)
        if found is None or found.name != name:
            raise not_found(f"Could not find experiment with name {name!r}.")
        return (await self._with_tags([found], revision))[0]

    async def create(self, name: str, artifact_location: str = "", tags: Sequence[Pair] = ()) -> str:
        """Create an experiment and return its id. Raises `MlflowError`."""
        _validate_name(name)
        _validate_location(artifact_location)
        values = validate_pairs("tag", tags, EXPERIMENT_TAG_CHARACTERS_MAX)
        time_ms = now_ms()
        experiment = Experiment(
            experiment_id="",
            name=name,
            artifact_location=artifact_location,
            lifecycle_stage=ACTIVE,
            creation_time=time_ms,
            last_update_time=time_ms,
            tags=to_pairs(values),
        )
        return mlflow_experiment_id(await self.insert(experiment, with_default=True))

    async def insert(self, experiment: Experiment, *, with_default: bool = False) -> Context:
        """Store an experiment with the given id, times and stage. Raises `MlflowError` if its name or id is taken."""
        tags = {each.key: each.value or "" for each in experiment.tags}
        await self._backend.types.define_built_in(EXPERIMENT)
        serial = await self._db.serial()

        async def build(txn: TransactionBuilder) -> Context:
            if with_default:  # so that it claims its name first, and is the older one
                await self._ensure_in(txn, DEFAULT_EXPERIMENT_ID, experiment.creation_time - 1)
            created = await write_experiment(self._backend, txn, serial, **mapping.experiment_fields(experiment))
            await self._backend.tags.write_first(txn, created.id, tags)
            return created

        try:
            created = await self._db.transact("create experiment", build)
        except AlreadyExists:
            raise already_exists(f"Experiment(name={experiment.name}) already exists, possibly deleted.") from None
        await self._backend.tags.write_others(created.id, tags)
        return created

    async def rename(self, experiment_id: str, name: str) -> None:
        """Rename an active experiment. Raises `MlflowError`."""
        _validate_name(name)

        async def write(txn: TransactionBuilder, before: Context) -> None:
            if is_deleted(before):
                raise MlflowError("INVALID_STATE", "Cannot rename a non-active experiment: restore it first.")
            after = msgspec.structs.replace(before, name=name, update_time_ms=now_ms())
            await self._backend.writer.replace(txn, before, after)

        try:
            await self.transact("rename experiment", require("experiment_id", experiment_id), write)
        except AlreadyExists:
            raise already_exists(f"Experiment(name={name}) already exists, possibly deleted.") from None

    async def set_tag(self, experiment_id: str, tag: Pair) -> None:
        """Set a tag of an active experiment. Raises `MlflowError`."""
        tags = validate_pairs("tag", [tag], EXPERIMENT_TAG_CHARACTERS_MAX)
        await self._write_active(experiment_id, partial(self._backend.tags.write_tags, tags=tags))

    async def delete_tag(self, experiment_id: str, key: str) -> None:
        """Delete a tag of an active experiment. Raises `MlflowError`."""
        await self._write_active(experiment_id, partial(remove_tag, self._backend, name=require("key", key)))

    async def search(
        self, source: str, order_by: Sequence[str], view: ViewType, max_results: int, token: str | None
    ) -> tuple[list[Experiment], str | None]:
        """Return a page of experiments, and the token of the next. Raises `MlflowError`."""
        validate_max_results(max_results)
        conditions = [
            each.map_constants(lambda text: int(normalize_id(text))) if each.field == _ID else each
            for each in parse_filter(source, GRAMMAR)
        ]
        orders = [*(parse_order_by(order_by, GRAMMAR) or _DEFAULT_ORDER), Order(_ID, descending=True)]
        revision = await self._db.revision()
        found = [each for each in await self.all(revision) if in_view(view, deleted=is_deleted(each))]
        for condition in sorted(conditions, key=lambda each: each.field.entity != ATTRIBUTE):
            key = condition.field.key
            if condition.field.entity == ATTRIBUTE:
                found = select(found, map(_ATTRIBUTES[key], found), condition)
            else:
                tags = await self._backend.tags.tags_at([each.id for each in found], revision)
                found = select(found, [tags[each.id].get(key) for each in found], condition)
        keys = [(_ATTRIBUTES[each.field.key], each.descending) for each in orders]
        page, token = paginate(found, keys, max_results, token)
        return await self._with_tags(page, revision), token

    async def all(self, revision: int) -> list[Context]:
        """Return all experiments."""
        found: list[Context] = []
        if (typedef := await self._backend.types.find_type("context", EXPERIMENT, revision)) is not None:
            async for page in self._db.scan(*self._keys.objects_of(typedef.number), revision):
                found += [each for each in map(decode_object, page) if isinstance(each, Context)]
        if not any(each.external_id == _DEFAULT_EXTERNAL_ID for each in found):
            found.append(await self._virtual_default(revision))
        return found

    async def read_for_update(self, txn: TransactionBuilder, identity: int) -> Context:
        """Read an experiment, and require that it is unchanged at commit. Raises `MlflowError`."""
        try:
            return await read_experiment(self._backend, txn, identity)
        except NotFound:
            raise _missing_experiment(str(identity)) from None

    async def _virtual_default(self, revision: int) -> Context:
        name = DEFAULT_EXPERIMENT_NAME
        while await self._by_name(name, revision) is not None:  # a native experiment has the name
            name += _DEFAULT_SUFFIX
        return Context(id=0, type=EXPERIMENT, name=name, external_id=_DEFAULT_EXTERNAL_ID)

    async def _by_name(self, name: str, revision: int) -> Context | None:
        typedef = await self._backend.types.find_type("context", EXPERIMENT, revision)
        ids = await self._backend.reader.ids_by_name([typedef] if typedef else [], [name], revision)
        return next(iter((await experiments_among(self._backend, ids, revision)).values()), None)

    async def _with_tags(self, found: Sequence[Context], revision: int) -> list[Experiment]:
        tags = await self._backend.tags.tags_at([each.id for each in found], revision)
        return [mapping.to_experiment(each, tags[each.id]) for each in found]

    async def _write_active(
        self, experiment_id: str, write: Callable[[TransactionBuilder, int], Awaitable[None]]
    ) -> None:
        await self.transact(
            "tag", require("experiment_id", experiment_id), lambda txn, found: write(txn, require_active(found).id)
        )


def _missing_experiment(experiment_id: str) -> MlflowError:
    return not_found(f"No Experiment with id={experiment_id} exists.")


def _validate_name(name: str) -> str:
    if not require("name", name).strip():
        raise invalid(f"Invalid experiment name: {name[:80]!r}.")
    validate_length("The name of an experiment", name, EXPERIMENT_NAME_CHARACTERS_MAX)
    return validate_name("the name of an experiment", name)


def _validate_location(location: str) -> str:
    validate_length("The artifact location", location, LOCATION_CHARACTERS_MAX)
    refuse_url_secret("The artifact location", location)
    try:
        parts = urlparse(location)
    except ValueError as error:
        raise invalid(f"Invalid artifact location {location!r}: {error}.") from None
    if parts.fragment or parts.params or parts.scheme == "runs" or ".." in unquote(parts.query):
        raise invalid(f"Invalid artifact location {location!r}: runs:/ URIs, fragments and params are not allowed.")
    return location
