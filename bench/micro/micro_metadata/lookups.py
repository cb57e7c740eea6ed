"""Benchmark searches of logged models, model versions and spans, against ``mlflow server`` with PostgreSQL.

The requests are those of MLflow's UI, sent in alternating rounds. Each round first writes traces, so a search never
meets an unchanged store. The first round builds the console's index, and is reported apart. So is the first count
of spans in each round, for which the console reads the files of the new traces.
"""

from __future__ import annotations

import argparse
import random
from functools import partial
from typing import Any, Final

from bench.micro.micro_metadata import traces
from bench.micro.micro_metadata.paced_calls import call_api
from bench.micro.micro_metadata.rounds import timing_table

START_MS: Final = 1_700_000_000_000

REGISTERED_MODELS: Final = 20
CALLS: Final = 3
"""Of each case in a round."""

_TRACES: Final = {"locations": [{"type": "MLFLOW_EXPERIMENT", "mlflow_experiment": {"experiment_id": "0"}}]}
_COUNT: Final = {"experiment_ids": ["0"], "aggregations": [{"aggregation_type": "COUNT"}]}
_BEST: Final = {"max_results": 1, "order_by": [{"field_name": "metrics.accuracy", "ascending": False}]}
_RUN: Final = "0" * 31 + "7"


def _rest(method: str, route: str, fields: dict[str, Any], compared: str) -> tuple[str, int, dict[str, Any]]:
    return "rest", CALLS, {"method": method, "route": route, "fields": fields, "compared": compared}


_versions = partial(_rest, "GET", "2.0/mlflow/model-versions/search", compared="source")
_chart = partial(_rest, "POST", "3.0/mlflow/traces/metrics", compared="COUNT")
_COUNT_SPANS: Final = _chart({**_COUNT, "view_type": "SPANS", "metric_name": "span_count"})

CASES: Final = {
    "best logged model": _rest("POST", "2.0/mlflow/logged-models/search", {"experiment_ids": ["0"], **_BEST}, "name"),
    "the version of one run": _versions({"filter": f"run_id = '{_RUN}'"}),
    "newest 10 versions": _versions({"max_results": 10}),
    "10 registered models": _rest("GET", "2.0/mlflow/registered-models/search", {"max_results": 10}, "name"),
    "count traces": _chart({**_COUNT, "view_type": "TRACES", "metric_name": "trace_count"}),
    "count spans, 100 new": ("rest", 1, _COUNT_SPANS[2]),
    "count spans": _COUNT_SPANS,
    "search a word": _rest(
        "POST", "3.0/mlflow/traces/search", {**_TRACES, "filter": "trace.text LIKE '%question7x%'"}, "trace_id"
    ),
}


def add_options(parser: argparse.ArgumentParser) -> None:
    traces.add_options(parser)
    parser.set_defaults(traces=5000, driver="psycopg")
    parser.add_argument("--logged-models", type=int, default=250)
    parser.add_argument("--versions", type=int, default=300)


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Return the results, their table, and whether both servers gave the same answers."""
    cases, same = traces.compare_servers(options, CASES, partial(_fill, options))
    sizes = {"logged_models": options.logged_models, "versions": options.versions, "traces": options.traces}
    title = ", ".join(f"{count} {name.replace('_', ' ')}" for name, count in sizes.items())
    return {**sizes, "cases": cases}, timing_table(title, cases), same


def _fill(options: argparse.Namespace, url: str) -> None:
    """Create logged models with one metric, and versions that each name another run."""
    rng = random.Random(1)

    def post(route: str, **fields: Any) -> Any:
        return call_api(url, route, fields)

    run_id = post("runs/create", experiment_id="0", start_time=START_MS)["run"]["info"]["run_id"]
    for number in range(options.logged_models):
        model = post("logged-models", experiment_id="0", name=f"checkpoint-{number}", source_run_id=run_id)["model"]
        point = {"key": "accuracy", "value": rng.random(), "timestamp": START_MS, "step": number}
        post("runs/log-batch", run_id=run_id, metrics=[point | {"model_id": model["info"]["model_id"]}])
    for number in range(REGISTERED_MODELS):
        post("registered-models/create", name=f"m{number:02}")
    for number in range(options.versions):
        name = f"m{number % REGISTERED_MODELS:02}"
        post("model-versions/create", name=name, source=f"s3://bucket/{number}", run_id=f"{number:032x}")
