"""A random store is exported, and MLflow's client gets the same answers from both servers.

`documented` applies the differences that the guide lists, and no others. ``EXPORT_STORES=50`` tries so many fresh
stores on SQLite, and three each on PostgreSQL and MySQL. ``SYNOD_TEST_MLFLOW_SEED`` repeats one.
"""

import ast
import random
import re
import sys

import pytest

from synod.metadata.model import is_deleted
from tests.integration.console.mlflow.differential_support import first_difference
from tests.integration.metadata.mlflow.exporter.answers import read_answers
from tests.integration.metadata.mlflow.exporter.random_stores import FIRST_SEED, STORES, make_calls, run_jobs

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

CASES = [pytest.param("sqlite", number, marks=pytest.mark.peers) for number in range(STORES or 1)]
CASES += [
    (name, first + n) for name, first in (("postgresql", 1000), ("mysql", 2000)) for n in range(3 if STORES else 1)
]

ADDED_TAGS = re.compile(r"synod\.(run_id|error|step|(export|properties|metrics|metric_origins|metric_datasets)\..*)")


def finite(text):
    return text.replace("inf", repr(sys.float_info.max))


def renamed(report, pattern):
    """Return the other names that the report gives in the lines which match."""
    found = filter(None, (re.fullmatch(pattern, line) for line in report["left_out"]))
    return [(match[1], ast.literal_eval(match[2])) for match in found]


def documented_run(site, report, run, ours, theirs):
    # A fork has its whole curves.
    for name, points in site.md.shared_metrics(run).items():
        shared = [(each.step, each.time_ms, repr(each.value)) for each in points]
        ours["curves"][name] = shared + ours["curves"].get(name, [])
        ours["metrics"][name] = max(ours["curves"][name])[2]
    # Infinite values are finite, and equal points are one.
    ours["metrics"] = {name: finite(value) for name, value in ours["metrics"].items()}
    for name, points in ours["curves"].items():
        ours["curves"][name] = sorted({(step, time_ms, finite(value)) for step, time_ms, value in points})
    # Names that the server does not take are adapted.
    for name, key in renamed(report, re.escape(run.label) + ": .* the metric '(.*)', which is (.*) there"):
        for field in ("metrics", "curves"):
            if name in ours[field] and name not in theirs[field] and key in theirs[field]:
                ours[field][key] = ours[field].pop(name)
    # It is only in its oldest experiment, other than ``default``.
    live = [each.name for each in site.md.contexts_of(run) if not is_deleted(each)]
    ours["experiment"] = min(live, key=lambda name: name == "default", default="Default")
    # Its user is also a tag.
    ours["tags"] = ({"mlflow.user": ours["user"]} if ours["user"] else {}) | ours["tags"]
    ours["user"] = ours["user"] or "unknown"


def documented(site, report, ours, theirs):
    """Change both servers' answers by the guide's list."""
    for run in site.store.runs():
        if run.mlflow_id in ours["runs"] and run.mlflow_id in theirs["runs"]:
            documented_run(site, report, run, ours["runs"][run.mlflow_id], theirs["runs"][run.mlflow_id])
    for model in ours["logged"].values():
        model["experiment"] = ours["runs"][model["run"]]["experiment"] if model["run"] else model["experiment"]
    # A value that the database refuses is reported and not copied. The column of a model's tags is that short.
    for name, key in renamed(report, "(?s)the model '(.*?)': the tag ('.*?'): MLflow refuses it: .*"):
        assert len(ours["models"][name]["tags"].pop(key)) > 5000
    for name, other in renamed(report, "the model '(.*)': .* its name, which is (.*) there"):
        ours["models"][other] = ours["models"].pop(name)
    for name, other in renamed(report, "synod.experiment:(.*): it has the name (.*) in MLflow"):
        ours["experiments"].setdefault(other, ours["experiments"].pop(name))
        for each in (*ours["runs"].values(), *ours["logged"].values()):
            each["experiment"] = other if each["experiment"] == name else each["experiment"]
    ours["experiments"].setdefault("Default", {"tags": {}})  # every server has it
    for each in (*ours["logged"].values(), *theirs["logged"].values()):
        each["tags"].pop("mlflow.modelVersions", None)
    versions = [each for model in theirs["models"].values() for each in model["versions"].values()]
    for each in (*versions, *(each for kind in theirs.values() for each in kind.values())):
        each["tags"] = {key: value for key, value in each["tags"].items() if not ADDED_TAGS.fullmatch(key)}


@pytest.mark.parametrize(("database", "number"), CASES)
def test_the_client_gets_the_same_answers_from_both_servers(site, number):
    seed = FIRST_SEED + number
    print(f"SYNOD_TEST_MLFLOW_SEED={seed}")  # noqa: T201 - shown with a failure
    run_jobs(site, random.Random(seed))
    make_calls(site, seed)
    report = site.export()
    assert "1 × the traces of an experiment" in report["left_out"]
    assert all(f"the prompt {each.name!r}" in report["left_out"] for each in site.ours.search_prompts())
    if number % 5 == 0:
        again = site.export()
        assert (again["added"], again["moved"], again["left_out"]) == ({}, [], report["left_out"])
    ours = read_answers(site.console)
    theirs = read_answers(site.server, ours["logged"])
    documented(site, report, ours, theirs)
    assert len(ours["runs"]) > 2
    assert not (difference := first_difference(theirs, ours)), f"seed {seed}: {difference}"
