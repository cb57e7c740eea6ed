"""Equally near proposers get equal shares of the load, however many generator processes there are."""

import asyncio
import os

import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.load.plugins import PluginClient
from bench.load.spreading import Rotation, SpreadClient
from bench.results import read_results, write_run
from replica.consensus.registry import BUILT_IN, find_protocol
from replica.kv.operations import Get, Put

IS_SHORT = bool(os.environ.get("SHORT_SWEEPS"))
PROPOSING = [
    name
    for name in BUILT_IN
    if (offered := find_protocol(name).capabilities).routing != "leader" or offered.follower_writes
]
IN_CI = {("mencius", 5), ("epaxos", 3), ("n2paxos", 3), ("wpaxos", 3)}
SIZES = [
    pytest.param(name, replicas, marks=[pytest.mark.slow] * ((name, replicas) not in IN_CI))
    for name in PROPOSING
    for replicas in (3, 5, 9)
]


def simulate(directory, options):
    words = f"run --target simulated --no-report --sample 0 --into {directory} {options}".split()
    result = CliRunner().invoke(bench, words, catch_exceptions=False)
    [run] = read_results(directory).runs
    assert run.usable, result.output
    return run, " ".join(result.output.split())


def shares_of(run):
    counts = [each.requests for each in run.resources if each.replica]
    return [count / sum(counts) for count in counts]


@pytest.mark.heavy
@pytest.mark.parametrize(("protocol", "replicas"), SIZES)
def test_shares_and_throughput_do_not_depend_on_the_number_of_generators(tmp_path, protocol, replicas):
    options = f"--protocol {protocol} --replicas {replicas} --workload writes --no-batching --in-flight 20"
    options += f" --seconds {0.15 if IS_SHORT else 0.4} --warm-up 0.1 --set keys=1000"
    one, five = (simulate(tmp_path / str(count), f"{options} --processes {count}")[0] for count in (1, 5))
    for run in (one, five):
        assert shares_of(run) == pytest.approx([1 / replicas] * replicas, rel=0.1)
    assert one.summary.throughput == pytest.approx(five.summary.throughput, rel=0.1)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("options", "shares"),
    [
        ("--protocol mencius --in-flight 1", [1 / 3] * 3),
        ("--protocol mencius --in-flight 2 --pinned", [1, 0, 0]),
        ("--protocol epaxos --replicas 5 --topology wan3 --clients ohio --rate 300", [0.5, 0, 0, 0.5, 0]),
        ("--protocol raft --consistency stale --set writes=0 --rate 300", [1 / 3] * 3),
        ("--protocol raft --topology wan3 --leader ohio --set writes=1 --rate 300", [1, 0, 0]),
        (
            "--protocol raft --replicas 6 --topology wan3 --leader ohio --clients california --set writes=0 --rate 300",
            [0, 0, 0.5, 0, 0, 0.5],
        ),
    ],
)
def test_only_ties_are_spread(tmp_path, options, shares):
    run, output = simulate(tmp_path, f"{options} --set keys=50 --seconds 0.5 --warm-up 0.3")
    assert shares_of(run) == pytest.approx(shares, abs=0.02)
    assert ", ".join(f"{replica}: {share:.0%}" for replica, share in enumerate(shares_of(run), 1)) in output


@pytest.mark.heavy
def test_a_comparison_with_an_older_result_names_the_correction(tmp_path):
    for name in ("old", "new"):
        run, _ = simulate(tmp_path / name, "--protocol mencius --rate 100 --seconds 0.2 --warm-up 0")
    run.sessions = 0
    write_run(tmp_path / "old", run)
    output = CliRunner().invoke(bench, ["compare", str(tmp_path / "old"), str(tmp_path / "new"), "--json"]).output
    assert "not ranked (a load generator of 0.11.0 and earlier used only one of its equally near replicas)" in output


class Member(PluginClient):
    def __init__(self, *, is_down=False):
        super().__init__("", consistency="stale", timeout_s=5.0, options={})
        self.is_down, self.calls, self.errors = is_down, [], 0

    async def open(self):
        self.calls.append("open")

    async def get(self, key):
        self.calls.append("get")
        if self.is_down:
            raise ConnectionError

    async def put(self, key, value):
        self.calls.append("put")

    delete = close = get

    def outcome(self, error):
        self.errors += 1
        return "fail"


async def test_reads_take_turns_while_writes_go_to_the_leader_and_an_error_reaches_its_own_client():
    leader, up, down = Member(), Member(), Member(is_down=True)
    client = SpreadClient(Rotation([up, down], leader))
    await client.open()
    futures = [client.issue(operation) for operation in [Get(b"k"), Put(b"k", b"v")] * 4]
    errors = [each for each in await asyncio.gather(*futures, return_exceptions=True) if isinstance(each, Exception)]
    assert [client.outcome(error) for error in errors] == ["fail"] * 2
    assert (leader.calls, up.calls) == (["open", *["put"] * 4], ["open", "get", "get"])
    assert (leader.errors, up.errors, down.errors) == (0, 0, 2)
