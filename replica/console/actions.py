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
from replica.metadata.lifecycle.trash import set_experiment_deleted
from replica.metadata.mlflow.store import MlflowStore
from replica.metadata.model import EXPERIMENT, MODEL_TYPE, is_deleted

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


async def _note(store: MlflowStore, identity: int, fields: Mapping[str, str]) -> None:
    await store.metadata.tag(
        identity, {note_tag(await store.metadata.tags(identity)): fields.get("text", "").strip() or None}
    )


async def _model_alias(store: MlflowStore, identity: int, fields: Mapping[str, str]) -> None:
    found = await store.metadata.get(identity)
    if not (isinstance(found, Artifact) and found.type == MODEL_TYPE and found.version and found.name):
        raise HTTPException(400, "Nothing was changed: this is not a version of a model")
    word = fields.get("alias", "").strip().removeprefix("@")
    await store.metadata.backend.aliases.set_alias(f"{found.name.rpartition('@')[0]}@{word}", found)


async def _restore_experiment(store: MlflowStore, identity: int, _fields: Mapping[str, str]) -> None:
    found = await store.metadata.get(identity)
    if not (isinstance(found, Context) and found.type == EXPERIMENT and is_deleted(found)):
        raise HTTPException(400, "Nothing was changed: this is not a deleted experiment")
    await set_experiment_deleted(store.metadata.backend, found.id, deleted=False)


ACTIONS: Final[dict[str, Action]] = {
    "alias": lambda store, ref, form: store.metadata.alias(form.get("alias", "").strip(), ref),
    "remove-alias": lambda store, ref, form: store.metadata.alias(form.get("alias", ""), None, if_current=ref),
    "model-alias": _model_alias,
    "stage": lambda store, ref, form: store.metadata.backend.models.set_stage(ref, form.get("stage", "")),
    "restore-experiment": _restore_experiment,
    "archive": lambda store, ref, _: store.metadata.archive(ref),
    "unarchive": lambda store, ref, _: store.metadata.unarchive(ref),
    "tag": lambda store, ref, form: store.metadata.tag(ref, {form.get("name", "").strip(): form.get("value", "")}),
    "remove-tag": lambda store, ref, form: store.metadata.tag(ref, {form.get("name", ""): None}),
    "note": _note,
}
