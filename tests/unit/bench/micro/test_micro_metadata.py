"""Tests of the workloads of the metadata benchmarks."""

from collections import Counter
from contextlib import suppress
from itertools import islice

import pytest

from bench.micro.micro_metadata.databases import SQLite
from bench.micro.micro_metadata.organisation import candidates
from bench.micro.micro_metadata.scale import LAYER, fill
from bench.micro.micro_metadata.workload import metadata_mix, steps
from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check


@pytest.mark.heavy
async def test_the_loaded_graph_is_consistent():
    """On a small graph, the checker finds every name, index entry and edge endpoint."""
    artifacts, reported = LAYER + 200, []
    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        linked = await fill(md, artifacts, 5 * artifacts, lambda made, links: reported.append((made, links)))
        report = await check(store)
        assert not report.count, report.faults
        assert (report.edges, report.entries, report.names) == (linked, artifacts, artifacts + 100)
        assert report.objects == artifacts + artifacts // 10 + 100
        # A transaction takes some ten artifacts; one each would be slow.
        assert report.records < artifacts / 5
        assert reported[0] == (0, 0)
        assert reported[-1][0] == artifacts - 10
        last = await md.by_name("Step", f"step {artifacts - 1}")
        result = await md.lineage(last, direction="up", hops=2)
        assert {node.name.removeprefix("step ") for node in result.nodes.values() if node.name} > {f"{artifacts - 1}"}
        assert len(result.nodes) == 12


def test_every_system_gets_the_same_operations():
    one, again, other = (list(islice(steps(worker, 0), 2000)) for worker in (3, 3, 4))
    assert one == again != other
    assert one[0].kind == "create-run"
    for kind, share in metadata_mix().mix.items():
        assert abs(sum(each.kind == kind for each in one) / len(one) - share) < 0.05


def test_the_sql_workload_counts_what_it_stores(tmp_path):
    database = SQLite(str(tmp_path / "metadata.sqlite"))
    database.prepare("INTEGER PRIMARY KEY")
    made, runs, experiments = Counter[str](), list[int](), database.experiments()
    assert len(experiments) == metadata_mix().keys
    for step in islice(steps(0, 0), 200):
        created = database.apply(step, runs[-1] if runs else 0, experiments[step.experiment], "w", made)
        runs += [created] if created else []
    assert database.audit() == dict(made)
    assert made["runs"] == len(runs)
    database.close()


@pytest.mark.parametrize("capacity", [0, 1, 70, 250, 999, 4100, 10_000])
def test_the_search_for_the_most_trainings_ends_within_a_fifth_of_the_capacity(capacity):
    search = candidates(250, 5000)
    tried = [next(search)]
    with suppress(StopIteration):
        while True:
            tried.append(search.send(tried[-1] <= capacity))
    assert len(tried) == len(set(tried)) <= 10
    assert min(capacity, 5000) / 1.2 <= max((count for count in tried if count <= capacity), default=0) <= 5000
