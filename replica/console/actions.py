"""The console's write actions on one object (aliases, stages, tags, notes, archiving), authorized as the visitor."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from replica.console.columns import note_tag
from replica.console.forms import read_form, referring_path
from replica.console.rendering import redirect
from replica.metadata import Artifact, Context
from replica.metadata.mlflow.mapping import experiment_id_of
from replica.metadata.mlflow.store import MlflowStore
from replica.metadata.model import EXPERIMENT

Action = Callable[[MlflowStore, int, Mapping[str, str]], Awaitable[object]]


async def apply_action(request: Request) -> Response:
    """Apply a submitted form, and redirect to the page that it came from."""
    fields = await read_form(request)
    action = ACTIONS.get(request.path_params["what"])
    if action is None:
        raise HTTPException(404, "Nothing was changed: unknown action")
    await action(
        MlflowStore(request.state.visitor.metadata, request.app.state.artifacts.uri), request.path_params["id"], fields
    )
    return redirect(request, referring_path(request))


async def _alias(store: MlflowStore, identity: int, fields: Mapping[str, str]) -> None:
    await store.metadata.alias(fields.get("alias", "").strip(), identity)


async def _remove_alias(store: MlflowStore, identity: int, fields: Mapping[str, str]) -> None:
    await store.metadata.alias(fields.get("alias", ""), None, if_current=identity)


async def _archive(store: MlflowStore, identity: int, _fields: Mapping[str, str]) -> None:
    await store.metadata.archive(identity)


async def _unarchive(store: MlflowStore, identity: int, _fields: Mapping[str, str]) -> None:
    await store.metadata.unarchive(identity)


async def _tag(store: MlflowStore, identity: int, fields: Mapping[str, str]) -> None:
    await store.metadata.tag(identity, {fields.get("name", "").strip(): fields.get("value", "")})


async def _remove_tag(store: MlflowStore, identity: int, fields: Mapping[str, str]) -> None:
    await store.metadata.tag(identity, {fields.get("name", ""): None})


async def _note(store: MlflowStore, identity: int, fields: Mapping[str, str]) -> None:
    await store.metadata.tag(
        identity, {note_tag(await store.metadata.tags(identity)): fields.get("text", "").strip() or None}
    )


async def _model_version(store: MlflowStore, identity: int) -> tuple[str, str]:
    """Return the name of a version's model, and its number."""
    found = await store.metadata.get(identity)
    if not (isinstance(found, Artifact) and found.type == "synod.model" and found.version and found.name):
        raise HTTPException(400, "Nothing was changed: this is not a version of a model")
    return found.name.rpartition("@")[0], found.version


async def _model_alias(store: MlflowStore, identity: int, fields: Mapping[str, str]) -> None:
    name, number = await _model_version(store, identity)
    await store.registry.models.set_alias(name, fields.get("alias", "").strip().removeprefix("@"), number)


async def _stage(store: MlflowStore, identity: int, fields: Mapping[str, str]) -> None:
    await store.registry.versions.transition(*await _model_version(store, identity), fields.get("stage", ""))


async def _restore_experiment(store: MlflowStore, identity: int, _fields: Mapping[str, str]) -> None:
    found = await store.metadata.get(identity)
    if not (isinstance(found, Context) and found.type == EXPERIMENT):
        raise HTTPException(400, "Nothing was changed: this is not an experiment")
    await store.runs.set_experiment_deleted(experiment_id_of(found), deleted=False)


ACTIONS: Final[dict[str, Action]] = {
    "alias": _alias,
    "remove-alias": _remove_alias,
    "model-alias": _model_alias,
    "stage": _stage,
    "restore-experiment": _restore_experiment,
    "archive": _archive,
    "unarchive": _unarchive,
    "tag": _tag,
    "remove-tag": _remove_tag,
    "note": _note,
}
