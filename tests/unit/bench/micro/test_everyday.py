"""The arithmetic of the benchmark of everyday tasks, the order of its rows, and its refusal of wrong results."""

import argparse
import json
import sys
from types import SimpleNamespace

import pytest

from bench.figures import micro_tables
from bench.micro.everyday import runner
from bench.micro.everyday.report import Cost, Row, to_json, worst_first
from bench.micro.everyday.runner import run_group
from bench.micro.everyday.task import Command, Group, Task, nothing


def row_of(name, own, peer=None, sizes=(100, 1000)):
    """Return a row with these CPU seconds at the usual and the large size."""
    costs = {"Synod": [Cost(cpu_s, 0, 300, 50) for cpu_s in own]}
    costs |= {"etcd": [Cost(cpu_s, 0, 120) for cpu_s in peer]} if peer else {}
    return Row(name, "list {} keys", sizes, "etcd" if peer else "", costs)


def test_rows_are_ranked_by_how_far_their_ratio_or_their_growth_exceeds_its_target():
    rows = [
        row_of("idle", (0, 1), (0, 0)),
        row_of("fine", (2, 10), (2, 20)),
        row_of("slow", (1, 6), (1, 2)),
        row_of("sizeless", (1, 90), (1, 90), sizes=(0, 0)),
        row_of("quadratic", (1, 60)),
        Row("failed", "", (100, 1000), "etcd", error="wrong"),
        row_of("superlinear", (1, 20), (4, 40)),
    ]
    printed = json.loads(json.dumps([to_json(row) for row in worst_first(rows)]))
    assert [(row["name"], row["ratio"], row["growth"]) for row in printed] == [
        ("failed", None, None),
        ("quadratic", None, 60),
        ("slow", 3, 6),
        ("superlinear", 0.5, 20),
        ("sizeless", 1, None),
        ("fine", 0.5, 5),
        ("idle", None, None),
    ]
    table = micro_tables.everyday(SimpleNamespace(output={"rows": printed, "skipped": ["SKIPPED MLflow"]}))
    assert table.splitlines()[3:5] == [
        "| quadratic | list 1,000 keys | – | 60.00 | – | 60.0× | 300 | – | 50 |",
        "| slow | list 1,000 keys | etcd | 6.00, 2.00 | 3.00× | 6.0×, 2.0× | 300, 120 | 2.50× | 50 |",
    ]
    assert "SKIPPED MLflow" in table


@pytest.mark.skipif(sys.platform != "linux", reason="reads the peak memory of other processes in /proc")
def test_a_task_has_no_figures_if_either_system_fails_or_gives_another_result():
    right, wrong, failing = Command("echo {size}", int), Command("echo 2", int), Command("false")
    steps = {"right": (right, right), "large": (wrong, right), "peer": (right, wrong), "status": (failing, None)}
    group = Group("etcd", nothing, nothing, [Task(name, "", 40, nothing, *both) for name, both in steps.items()])
    rows = run_group(group, argparse.Namespace(scale=0.5, seed=1, replicas=1, mlflow=""), has_peer=True)
    assert [(row.error, list(map(len, row.costs.values()))) for row in rows] == [
        ("", [2, 2]),
        ("Synod, size 20: TaskFailed: the result is 2, and not 20", []),
        ("etcd, size 20: TaskFailed: the result is 2, and not 20", []),
        ("Synod, size 20: TaskFailed: false exited with status 1: ", []),
    ]


def test_a_repeated_group_gives_the_median_of_each_size_and_the_longest_iteration_of_all(monkeypatch):
    costs = {2: [(9, 1), (1, 70), (2, 1)], 20: [(30, 5), (10, 5), (80, 90)]}
    directories = set()

    def measure(site, _step, facts, **_):
        directories.add(site.directory)
        cpu_s, iteration_ms = costs[facts["size"]].pop()
        return facts["size"], Cost(cpu_s, 0, 100, iteration_ms)

    monkeypatch.setattr(runner, "_measure", measure)
    group = Group("etcd", nothing, nothing, [Task("cli-any", "", 20, nothing, nothing)], repetitions=3)
    (row,) = run_group(group, argparse.Namespace(scale=1, seed=1, replicas=1, mlflow=""), has_peer=False)
    assert row.costs == {"Synod": [Cost(2, 0, 100, 70), Cost(30, 0, 100, 90)]}
    assert len(directories) == 6


def test_the_runs_whose_costs_are_divided_are_neighbours_with_no_other_work_between_them(monkeypatch):
    events = []

    def record(kind, site, size):
        events.append((kind, site.system, size))
        return size

    monkeypatch.setattr(
        runner, "_measure", lambda site, _, facts, **__: (record("run", site, facts["size"]), Cost(facts["size"], 0, 1))
    )

    def task(name):
        def given(site, size):
            return {"stored": record("given", site, size)}

        return Task(name, "", 20, given, nothing, nothing, lambda site, facts: record("read", site, facts["output"]))

    group = Group("etcd", nothing, nothing, [task("cli-first"), task("cli-second")])
    rows = run_group(group, argparse.Namespace(scale=1, seed=1, replicas=1, mlflow=""), has_peer=True)
    assert [kind for kind, *_ in events] == (["given"] * 4 + ["run"] * 4 + ["read"] * 4) * 2
    order = [("etcd", 2), ("Synod", 2), ("Synod", 20), ("etcd", 20)]
    assert [(system, size) for kind, system, size in events if kind == "run"] == order + order[::-1]
    assert [(row.growth(), row.growth("etcd")) for row in rows] == [(10, 10)] * 2
