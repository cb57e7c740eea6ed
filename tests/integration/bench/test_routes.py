"""One generator spreads its load over real replicas, by their own counters."""

import shutil

import pytest

from bench.report.request_shares import request_shares
from bench.report.views import experiments_of
from bench.results import read_results
from bench.runs.attribution import read
from deploy import Cluster
from tests.integration.bench.runs_support import synod_bench

pytestmark = pytest.mark.heavy

NEEDS_ETCD = pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed")


@pytest.mark.parametrize(
    ("options", "shares"),
    [
        ("--protocol mencius", [1 / 3] * 3),
        *(
            pytest.param(options, shares, marks=pytest.mark.slow)
            for options, shares in [
                ("--protocol epaxos --replicas 5", [0.2] * 5),
                ("--protocol n2paxos", [1 / 3] * 3),
                ("--protocol mencius --pinned", [1, 0, 0]),
                ("--protocol mencius --replicas 5 --topology wan3 --clients ohio", [0.5, 0, 0, 0.5, 0]),
                ("--protocol raft --consistency stale --set writes=0", [1 / 3] * 3),
                ("--target gateway --consistency stale --set writes=0", [1 / 3] * 3),
            ]
        ),
        pytest.param(
            "--target etcd --consistency stale --set writes=0", [1 / 3] * 3, marks=[NEEDS_ETCD, pytest.mark.slow]
        ),
    ],
)
def test_equally_near_replicas_get_equal_shares(tmp_path, options, shares):
    words = f"run --rate 200 --seconds 2 --warm-up 0.5 --set keys=20 --no-ceilings --no-report {options}".split()
    # On a busy machine, Mencius's logs may reach their homes only during the run, which redirects a session.
    for results in (tmp_path / str(attempt) for attempt in range(5)):
        output = synod_bench(*words, "--into", str(results)).output
        [view] = experiments_of(read_results(results))
        if not any(run.summary.failovers for run in view.points[0].usable):
            break
    assert list(request_shares(view.points[0]).values()) == pytest.approx(shares, rel=0.1, abs=0.01), output


@pytest.mark.slow
def test_the_users_of_a_metadata_mix_stay_at_different_replicas(tmp_path):
    words = "run --protocol mencius --workload training --in-flight 3 --seconds 4 --no-report"
    synod_bench(*words.split(), "--into", str(tmp_path))
    [view] = experiments_of(read_results(tmp_path))
    assert min(request_shares(view.points[0]).values()) > 0.1  # a user's calls differ in their requests


@pytest.mark.slow
def test_a_running_cluster_gets_equal_shares(tmp_path):
    cluster = Cluster.create(tmp_path / "cluster", base_port=0, protocol="mencius")
    cluster.up()
    try:
        words = "run --rate 300 --seconds 3 --set keys=20 --no-ceilings --no-report"
        synod_bench(
            *words.split(), "--endpoints", "synod://" + ",".join(cluster.endpoints), "--into", str(tmp_path / "results")
        )
        counts = [read(entry).requests for entry in cluster.layout.replicas]
    finally:
        cluster.down()
    assert min(counts) > 0.85 * sum(counts) / 3  # the reads after the run use one session
    [view] = experiments_of(read_results(tmp_path / "results"))
    assert request_shares(view.points[0]) == pytest.approx(dict.fromkeys(cluster.endpoints, 1 / 3), rel=0.1)


PLUGIN = """
from tests.support.line_store import LineClient, LineStore

class Client(LineClient):
    async def _ask(self, line):
        with open({directory!r} + "/door-" + self.url.split(":")[2], "a") as log:
            log.write(".")
        return await LineClient(self.url.rpartition(":")[0], consistency="", timeout_s=1, options={{}})._ask(line)

class Store(LineStore):
    client = Client

    def url(self, region):
        return super().url(region) + ":main"

    def nearest_urls(self, region):
        return [LineStore.url(self, region) + ":" + door for door in "abc"]
"""


@pytest.mark.parametrize(("options", "doors"), [("", "abc"), pytest.param("--pinned", "a", marks=pytest.mark.slow)])
def test_a_plugin_gets_equal_shares_at_the_urls_that_it_lists(tmp_path, options, doors):
    (tmp_path / "doors.py").write_text(PLUGIN.format(directory=str(tmp_path)))
    words = f"run --replicas 1 --rate 100 --seconds 1 --warm-up 0 --set keys=5 --no-ceilings --no-report {options}"
    output = synod_bench(
        *words.split(), "--target", f"{tmp_path}/doors.py:Store", "--into", str(tmp_path / "out")
    ).output
    counts = [path.stat().st_size for path in sorted(tmp_path.glob("door-?"))]
    assert counts == pytest.approx([sum(counts) / len(doors)] * len(doors), abs=2)
    [view] = experiments_of(read_results(tmp_path / "out"))
    shares = {f"URL {number}": count / sum(counts) for number, count in enumerate(counts, 1)}
    assert request_shares(view.points[0]) == pytest.approx(shares, rel=0.1)
    assert "URL 1: " in output
