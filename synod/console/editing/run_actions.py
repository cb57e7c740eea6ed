"""Rename, move, delete and restore a selection of runs: a confirmation page, then the change of each run."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from starlette.datastructures import ImmutableMultiDict
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from replica.client.errors import NotCommitted, PermissionDenied, SynodError, Unauthenticated, Unavailable
from replica.text.plurals import counted
from synod.console.editing.deletion import delete_permanently
from synod.console.pages.query_params import parse_ids
from synod.console.pages.table_query import ROWS, ROWS_MAX, TableQuery
from synod.console.pages.tables import list_experiments
from synod.console.rendering import redirect, render_page
from synod.console.web.forms import local_path, read_form, referring_path
from synod.metadata import AsyncMetadata, Execution, NotFound
from synod.metadata.model import AnyObject
from synod.metadata.runs.lifecycle.belongings import read_children
from synod.metadata.runs.lifecycle.editing import begin_move, complete_moves, rename_run
from synod.metadata.runs.lifecycle.experiments import read_experiments_of_all
from synod.metadata.runs.lifecycle.trash import set_run_deleted
from synod.metadata.storage.batching import map_concurrently

ACTIONS: Final = ("rename", "move", "delete", "restore", "purge")

CHANGED_MAX: Final = 10_000
"""Runs that one action changes."""

RENAMED_MAX: Final = ROWS

IN_FLIGHT_MAX: Final = 16

Form = ImmutableMultiDict[str, str]


async def change_runs(request: Request) -> Response:
    """Ask for confirmation, or apply the confirmed action.

    The selection is the form's ``runs``, or with ``all`` everything that the URL's table query matches. That query
    names a revision, so a run that was created meanwhile is not affected.
    """
    form = await read_form(request)
    action = request.path_params["what"]
    if action not in ACTIONS:
        raise HTTPException(404, "Nothing was changed: unknown action")
    metadata: AsyncMetadata = request.state.visitor.metadata
    runs = await _selection(request, form, RENAMED_MAX if action == "rename" else CHANGED_MAX)
    back = local_path(form["next"]) if "next" in form else referring_path(request)
    if action == "purge":
        return await delete_permanently(request, form, runs, back)
    if "confirmed" not in form:
        choices, children = [], []
        if action == "move":
            revision = await metadata.revision()
            choices, children = await list_experiments(metadata, revision), await _children(metadata, runs, revision)
        return render_page(
            request,
            "change_runs.html",
            action=action,
            runs=runs,
            every="all" in form,
            choices=choices,
            children=children,
            back=back,
        )
    if action == "move":
        return await _move(request, form, runs, back)
    backend = metadata.backend
    if action == "rename":
        names = {run.id: form.get(f"name-{run.id}", "").strip() for run in runs}
        runs = [run for run in runs if names[run.id] not in {"", run.name}]
        failures = await _apply(runs, lambda identity: rename_run(backend, identity, names[identity]))
    else:
        failures = await _apply(runs, partial(set_run_deleted, backend, deleted=action == "delete"))
    return _respond(request, runs, failures, back)


async def _move(request: Request, form: Form, runs: Sequence[Execution], back: str) -> Response:
    metadata: AsyncMetadata = request.state.visitor.metadata
    if not (target := form.get("experiment", "").strip()):
        raise HTTPException(400, "Nothing was changed: name an experiment")
    choices = form.getlist("children")
    if not choices or not {"0", "1"}.issuperset(choices):
        raise HTTPException(400, "Nothing was changed: children must be 1 or 0")
    failures = await _apply(runs, partial(begin_move, metadata.backend, experiment=target, children="1" in choices))
    if len(failures) == len(runs):
        return _respond(request, runs, failures, back)
    await complete_moves(metadata.backend)
    return _respond(request, runs, failures, back)


async def _children(metadata: AsyncMetadata, runs: Sequence[Execution], revision: int) -> list[AnyObject]:
    """Return the runs that a move would take along, beyond the selection."""
    experiments = await read_experiments_of_all(metadata.backend, [run.id for run in runs], revision)
    groups: dict[frozenset[int], list[int]] = {}
    for identity, own in experiments.items():
        groups.setdefault(frozenset(each.id for each in own), []).append(identity)
    found = await map_concurrently(
        lambda own: read_children(metadata.backend, groups[own], own, revision), list(groups)
    )
    ids = sorted({child for children in found for child in children} - experiments.keys())
    return [each for each in await metadata.backend.reader.objects_at(ids, revision) if each is not None]


def _respond(request: Request, runs: Sequence[Execution], failures: list[tuple[Execution, str]], back: str) -> Response:
    if not failures:
        return redirect(request, back)
    title = f"{len(runs) - len(failures)} of {counted(len(runs), 'run')} were changed"
    return render_page(request, "problem.html", status=409, title=title, text="", failures=failures, back=back)


async def _selection(request: Request, form: Form, most: int) -> list[Execution]:
    metadata: AsyncMetadata = request.state.visitor.metadata
    if "all" in form:
        query = TableQuery.parse(request, "execution")
        page = await query.find(metadata, most, at=await metadata.backend.db.at(query.at or None))
        if page.next:
            raise HTTPException(400, f"Nothing was changed: this action takes at most {most:,} runs. Narrow the filter")
        found = list(page)
    else:
        ids = parse_ids("runs", form.getlist("runs"), min(most, ROWS_MAX))
        found = [
            each
            for each in await metadata.backend.reader.objects_at(ids, await metadata.revision())
            if each is not None
        ]
        if len(found) < len(ids):
            raise NotFound("a selected run no longer exists; reload the table")
    runs = [each for each in found if isinstance(each, Execution)]
    if not runs or len(runs) < len(found):
        raise HTTPException(400, "Nothing was changed: select one or more runs")
    return runs


async def _apply(runs: Sequence[Execution], change: Callable[[int], Awaitable[object]]) -> list[tuple[Execution, str]]:
    """Change each run, and return those that failed with the reasons. Stops if the store is unavailable."""
    failures: list[tuple[Execution, str]] = []
    for start in range(0, len(runs), IN_FLIGHT_MAX):
        batch = runs[start : start + IN_FLIGHT_MAX]
        results = await asyncio.gather(*(change(run.id) for run in batch), return_exceptions=True)
        errors = [(run, each) for run, each in zip(batch, results, strict=True) if isinstance(each, BaseException)]
        for run, error in errors:
            denied = isinstance(error, PermissionDenied | Unauthenticated) and not start
            if denied or not isinstance(error, SynodError):
                raise error
            failures.append((run, str(error)))
        if any(isinstance(error, Unavailable) or not isinstance(error, NotCommitted) for _, error in errors):
            return failures + [(run, "not attempted") for run in runs[start + IN_FLIGHT_MAX :]]
    return failures
