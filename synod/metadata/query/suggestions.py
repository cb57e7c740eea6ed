"""Refuses orders and conditions whose results would mislead, explains empty results, and suggests what was meant."""

from __future__ import annotations

import difflib
import math
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from synod.metadata.backend import Backend
from synod.metadata.model import CANCELED, COMPLETE, FAILED, MODEL_TYPE, RUNNING, AnyObject, is_model_version
from synod.metadata.model.errors import FilterError, logger
from synod.metadata.model.identifiers import PARENT_TAG
from synod.metadata.objects.spellings import parse_param
from synod.metadata.query.plan import QueryPlan
from synod.metadata.query.syntax import Condition, Field, Node, conditions_in
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.keys import type_number, type_range

NOUNS: Final = {"metrics": "metric", "params": "parameter", "tags": "tag", "custom": "custom property"}

NAMES_MAX: Final = 50_000
"""Maximum number of names that are compared with the unknown one."""

HINT_ENTRIES_MAX: Final = 10_000
"""Maximum number of stored metrics or parameters that are read to explain an empty result."""

SHOWN_MAX: Final = 5

_STATES: Final = {"FINISHED": COMPLETE, "KILLED": CANCELED, "CANCELLED": CANCELED, "COMPLETED": COMPLETE} | {
    state: state for state in (RUNNING, COMPLETE, FAILED, CANCELED)
}
"""The states of a run, by MLflow's names and other common spellings in upper case."""


def check_conditions(node: Node | None, source: str) -> None:
    """Raise `FilterError` for a condition that would select other objects than its author means."""
    for each in conditions_in(node):
        if problem := _describe_mlflow_term(each) or _describe_quoted_number(each):
            raise FilterError(problem, source, each.field.position)


def _describe_mlflow_term(condition: Condition) -> str:
    """Explain a state or tag that runs have only in another spelling, or return ""."""
    field = condition.field.entity, condition.field.key
    if field == ("tags", "mlflow.runName"):
        return "use the field name, because only MLflow's API has the tag mlflow.runName"
    if field == ("tags", PARENT_TAG):
        return "use child_runs(), because only runs from MLflow's clients have the tag mlflow.parentRunId"
    if field == ("", "state") and not condition.operator.endswith("LIKE"):
        for given in condition.constants:
            if (state := _STATES.get(given.upper(), given)) != given:
                return f"use {state!r}, because no run has the state {given!r}"
    return ""


def _describe_quoted_number(condition: Condition) -> str:
    """Explain ``params.depth > '3'``, which no parameter meets that is a number or spells one, or return ""."""
    value, is_order = condition.value, condition.operator in {"<", "<=", ">", ">="}
    if condition.field.entity == "params" and is_order and isinstance(value, str):
        return f"write {value} without quotes to compare numbers" if type(parse_param(value)) in {int, float} else ""
    return ""


async def check_order(
    backend: Backend, plan: QueryPlan, found: Sequence[AnyObject], order: str | Sequence[str], *, is_shown: bool = False
) -> None:
    """Raise `FilterError` if the query is ordered by a name that no object of its types has.

    A metric that only objects outside the selection have is an error too, because the first result would pass for the
    best. That is waived if the metric ``is_shown``, as in a table, whose reader sees that the column is empty.
    The store is read only when none of the objects found has a value, so a correct order costs nothing.
    """
    for at, source in enumerate([order] if isinstance(order, str) else order):
        field = plan.orders[at].field
        if found and not any(plan.has_value(each, at) for each in found):
            await check_field(backend, plan, field, source)
            if field.entity == "metrics" and at == 0 and not is_shown:
                problem = f"none of the selected runs has the metric {field.key!r}, unless it is NaN"
                raise FilterError(problem, source, field.position)


async def warn_of_unknown_names(backend: Backend, plan: QueryPlan) -> None:
    """Log a warning for each metric or parameter that a filter compares, and that no object of its types has.

    This reads the store, so call it only to explain an empty result. In a large store it gives up without a warning.
    """
    compared = {(each.field.entity, each.field.key): each.field for each in conditions_in(plan.node) if each.constants}
    for field in compared.values():
        if field.entity not in {"metrics", "params"}:
            continue
        if problem := await _describe_unknown(backend, plan, field, entries_max=HINT_ENTRIES_MAX):
            logger.warning("the filter matches nothing, and %s", problem)


async def check_field(backend: Backend, plan: QueryPlan, field: Field, source: str) -> None:
    """Raise `FilterError` if no object of the query's types has a metric, parameter, tag or custom property."""
    if (problem := await _describe_unknown(backend, plan, field)) is None:
        return
    order, _, direction = source.rpartition(" ")
    if direction.upper() in {"ASC", "DESC"}:
        problem += f"; {order!r} sorts ascending and {'-' + order!r} descending"
    raise FilterError(problem, source, field.position)


async def _describe_unknown(
    backend: Backend, plan: QueryPlan, field: Field, *, entries_max: float = math.inf
) -> str | None:
    """Return a message with similar names if no object of the query's types has the field.

    Returns None if one has it, or if more than ``entries_max`` entries would have to be read to find out.
    """
    if field.entity not in NOUNS:
        return None
    if field.entity == "metrics" and any(field.key in typedef.metrics for typedef in plan.types):
        return None  # declared, and not logged yet
    known: set[str] = set()
    entries = 0
    async for name in _names(backend, plan, field.entity):
        entries += 1
        if name == field.key or entries > entries_max:
            return None
        if len(known) < NAMES_MAX:
            known.add(name)
    return f"no {NOUNS[field.entity]} is called {field.key!r} ({_suggest(field.key, known)})"


def _suggest(name: str, known: set[str]) -> str:
    near = difflib.get_close_matches(name, known, SHOWN_MAX) or sorted(each for each in known if name in each)
    if near:
        return f"did you mean {' or '.join(map(repr, near[:SHOWN_MAX]))}?"
    more = ", …" if len(known) > SHOWN_MAX else ""
    return f"available: {', '.join(sorted(known)[:SHOWN_MAX]) or 'none'}{more}"


async def _names(backend: Backend, plan: QueryPlan, namespace: str) -> AsyncIterator[str]:
    db, tails, keys, revision = backend.db, backend.summaries.tails, backend.keys, plan.revision
    prefix = {"metrics": keys.summaries, "params": keys.params, "tags": keys.tags, "custom": keys.objects}[namespace]
    unmerged = await tails.owners(revision) if namespace == "metrics" else []
    for typedef in plan.types:
        if namespace == "metrics" and typedef.name == MODEL_TYPE:
            async for page in db.scan(*type_range(keys.objects, typedef.number), revision):
                stored = list(filter(is_model_version, map(decode_object, page)))
                for version in await VersionMetrics(backend).complete(stored, revision):
                    for name in version.metrics:
                        yield name
        for owner in (each for each in unmerged if type_number(each) == typedef.number):
            for name in (await tails.read(owner, revision)).names:
                yield name
        async for page in db.scan(*type_range(prefix, typedef.number), revision):
            for item in page:
                if namespace == "custom":
                    for name in _dotted(decode_object(item).custom):
                        yield name
                else:
                    yield msgspec.msgpack.decode(item.value)[0]  # summaries, parameters and tags begin with their name


def _dotted(values: Mapping[str, Any], prefix: str = "") -> Iterator[str]:
    for name, value in values.items():
        yield prefix + name
        if isinstance(value, dict):
            yield from _dotted(value, f"{prefix}{name}.")
