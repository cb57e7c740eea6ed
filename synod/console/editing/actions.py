"""The console's write actions on one object (aliases, stages, tags, notes, archiving), authorized as the visitor."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from synod.console.rendering import object_url, redirect
from synod.console.tables.columns import note_tag
from synod.console.web.forms import read_form, referring_path
from synod.metadata import Artifact, AsyncMetadata, Context, Execution, InvalidValue
from synod.metadata.assets.aliases import PORTABLE_WORD, RESERVED_WORD
from synod.metadata.model import EXPERIMENT, MODEL_TYPE, asset_name_of, is_deleted
from synod.metadata.runs.lifecycle.trash import set_experiment_deleted

Action = Callable[[AsyncMetadata, int, Mapping[str, str]], Awaitable[object]]


async def apply_action(request: Request) -> Response:
    """Apply a submitted form, and redirect to the page that it came from, or to the run that it made."""
    fields = await read_form(request)
    action = ACTIONS.get(request.path_params["what"])
    if action is None:
        raise HTTPException(404, "Nothing was changed: unknown action")
    result = await action(request.state.visitor.metadata, request.path_params["id"], fields)
    return redirect(request, object_url(result) if isinstance(result, Execution) else referring_path(request))


async def _note(metadata: AsyncMetadata, identity: int, fields: Mapping[str, str]) -> None:
    await metadata.tag(identity, {note_tag(await metadata.tags(identity)): fields.get("text", "").strip() or None})


async def _shown_version(metadata: AsyncMetadata, identity: int, fields: Mapping[str, str]) -> Artifact:
    """Return a version of the model whose page has the form. A maintainer must not promote it to another."""
    found = await metadata.get(identity)
    if not (isinstance(found, Artifact) and found.type == MODEL_TYPE and found.version):
        raise HTTPException(400, "Nothing was changed: this is not a version of a model")
    if fields.get("model") not in {None, asset_name_of(found)}:
        raise HTTPException(409, f"Nothing was changed: this version is now called {found.name}. Reload the page")
    return found


async def _stage(metadata: AsyncMetadata, identity: int, fields: Mapping[str, str]) -> None:
    if "model" in fields:
        await _shown_version(metadata, identity, fields)
    await metadata.set_stage(identity, fields.get("stage", ""))


async def _model_alias(metadata: AsyncMetadata, identity: int, fields: Mapping[str, str]) -> None:
    found = await _shown_version(metadata, identity, fields)
    word = fields.get("alias", "").strip().removeprefix("@")
    if not PORTABLE_WORD.fullmatch(word) or RESERVED_WORD.fullmatch(word):
        raise InvalidValue(f"an alias has only letters, digits, _ and -, and does not read as a version, not {word!r}")
    await metadata.backend.aliases.set_alias(f"{asset_name_of(found)}@{word}", found)


async def _rollback(metadata: AsyncMetadata, identity: int, fields: Mapping[str, str]) -> None:
    """Roll back only if the target is still the one that the page showed; 0 stands for none."""
    await metadata.rollback(fields.get("name", ""), stage=fields.get("stage") or None, if_current=identity or None)


async def _restore_experiment(metadata: AsyncMetadata, identity: int, _fields: Mapping[str, str]) -> None:
    found = await metadata.get(identity)
    if not (isinstance(found, Context) and found.type == EXPERIMENT and is_deleted(found)):
        raise HTTPException(400, "Nothing was changed: this is not a deleted experiment")
    await set_experiment_deleted(metadata.backend, found.id, deleted=False)


async def _detach_attempt(metadata: AsyncMetadata, identity: int, fields: Mapping[str, str]) -> Execution:
    """The form names the attempt's time too, because a late spool renumbers the attempts after its own."""
    for attempt in await metadata.attempts(identity):
        if fields.get("attempt") == f"{attempt.number}@{attempt.time_ms}":
            return await metadata.detach_attempt(identity, attempt.number)
    raise HTTPException(409, "Nothing was changed: the run's attempts have changed. Reload the page")


def _rule(fields: Mapping[str, str]) -> dict[str, Any]:
    names = {name: fields.get(name, "").strip() or None for name in ("alias", "stage", "model")}
    return {**names, "models_only": bool(fields.get("models_only"))}


ACTIONS: Final[dict[str, Action]] = {
    "alias": lambda metadata, ref, form: metadata.alias(form.get("alias", "").strip(), ref),
    "remove-alias": lambda metadata, ref, form: metadata.alias(form.get("alias", ""), None, if_current=ref),
    "model-alias": _model_alias,
    "stage": _stage,
    "rollback": _rollback,
    "protect": lambda metadata, _, form: metadata.protect(**_rule(form)),
    "unprotect": lambda metadata, _, form: metadata.unprotect(**_rule(form)),
    "restore-experiment": _restore_experiment,
    "archive": lambda metadata, ref, _: metadata.archive(ref),
    "unarchive": lambda metadata, ref, _: metadata.unarchive(ref),
    "tag": lambda metadata, ref, form: metadata.tag(ref, {form.get("name", "").strip(): form.get("value", "")}),
    "remove-tag": lambda metadata, ref, form: metadata.tag(ref, {form.get("name", ""): None}),
    "note": _note,
    "detach-attempt": _detach_attempt,
}
