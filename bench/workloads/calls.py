"""The calls of a metadata mix, their shares, and the order in which a user makes them.

A call without a prefix is one of the metadata library. ``mlflow_`` calls use MLflow's REST API and ``console_`` calls
load a page, both from a console in the user's region.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from random import Random
from typing import Final, Literal, TypeAlias, get_args

Call: TypeAlias = Literal[
    "start_run",
    "log_metrics",
    "log_model",
    "set_alias",
    "resolve_alias",
    "search_runs",
    "get_run",
    "read_metric",
    "lineage",
    "mlflow_start_run",
    "mlflow_log_metrics",
    "mlflow_set_alias",
    "mlflow_resolve_alias",
    "mlflow_search_runs",
    "mlflow_get_run",
    "mlflow_read_metric",
    "console_runs",
    "console_run",
    "console_curves",
    "console_models",
]

PRECEDING: Final = {"start_run": "end_run", "mlflow_start_run": "mlflow_end_run"}
"""A user ends its run before it starts the next. That is a call of its own, which a mix does not list."""

CALLS: Final[tuple[str, ...]] = tuple(name for call in get_args(Call) for name in (call, PRECEDING.get(call)) if name)

WRITING_CALLS: Final = frozenset(
    call
    for call in CALLS
    if call.removeprefix("mlflow_") in {"start_run", "end_run", "log_metrics", "log_model", "set_alias"}
)


def needs_console(calls: Iterable[str]) -> bool:
    """Return True if any of the calls is an HTTP request."""
    return any(call.startswith(("mlflow_", "console_")) for call in calls)


def call_shares(weights: Mapping[Call, float]) -> dict[str, float]:
    """Return each call's fraction of a mix, including the implied ends of runs."""
    implied = {name: weight for call, weight in weights.items() for name in (call, PRECEDING.get(call)) if name}
    total = math.fsum(implied.values())
    return {call: implied[call] / total for call in CALLS if implied.get(call)}


def call_sequence(weights: Mapping[Call, float], random: Random) -> Iterator[str]:
    """Yield calls forever by stride scheduling with random phases, so that even a short run has the mix's shares."""
    due = {call: random.random() / weight for call, weight in weights.items() if weight}
    while True:
        call = min(due, key=due.__getitem__)
        due[call] += 1 / weights[call]
        if call in PRECEDING:
            yield PRECEDING[call]
        yield call
