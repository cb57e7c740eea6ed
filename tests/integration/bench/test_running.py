"""Tests of `synod bench run --endpoints` against clusters that the benchmark did not start."""

import shutil
import signal
import subprocess
import sys

import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.load.clients import Credentials
from bench.results import read_results
from bench.targets import TargetError, key_space
from deploy import Cluster
from replica.client import connect
from synod.cli import main as synod
from tests.support.nodes import eventually, free_addresses

BRIEF = ("--seconds", "3", "--warm-up", "0", "--in-flight", "4", "--no-ceilings", "--no-report")

OTHERS = {b"bench/open": b"1", b"synod-bench": b"2", b"synod-bench/mine/x": b"3", b"synod-bench0": b"4"}


def synod_bench(*arguments, status=0, **environment):
    done = CliRunner().invoke(bench, [*map(str, arguments)], env=environment, catch_exceptions=False)
    assert done.exit_code == status, done.output
    return done.output


def measure(directory, endpoints, *arguments, **environment):
    synod_bench("run", "--endpoints", endpoints, "--into", directory, *BRIEF, *arguments, **environment)
    runs = read_results(directory).runs
    assert [run.verdict.answer for run in runs] == ["ok"] * len(runs)
    assert all(run.verdict.checked for run in runs)
    return runs


def start(directory, **settings):
    cluster = Cluster.create(directory / "cluster", base_port=0, **{"replicas": 1, **settings})
    cluster.up()
    return cluster


@pytest.fixture(scope="module")
def endpoints(tmp_path_factory):
    cluster = start(tmp_path_factory.mktemp("running"), node={"etcd": {"enabled": True}})
    try:
        with connect(cluster.endpoints[0]) as store:
            for key, value in OTHERS.items():
                store.put(key, value)
        yield cluster.endpoints[0]
    finally:
        cluster.down()


def contents(endpoints):
    with connect(endpoints) as store:
        return {item.key: item.value for item in store.range()}


@pytest.mark.slow
def test_loaded_data_is_reused_with_a_sound_verdict_until_it_is_cleaned(tmp_path, endpoints):
    # Conditions on versions and scans would both expose state that the history lacks.
    mix = ("mix.read=0.2", "mix.transaction=0.3", "mix.scan=0.2", "mix.insert=0.2", "mix.add=0.1")
    workload = tmp_path / "mixed.toml"
    workload.write_text("\n".join(["keys=400", "transactions.conditional=true", "scans.length=5", *mix]))
    arguments = ("--workload", workload, "--reuse", "kept")
    (first,) = measure(tmp_path / "first", endpoints, *arguments)
    assert (first.deployment.protocol, first.deployment.replicas) == ("multipaxos", 1)
    with connect(endpoints) as store:
        store.put("synod-bench/kept/0000000007", b"left by an earlier run")
    measure(tmp_path / "second", endpoints, *arguments)
    assert "kept: 400 keys of 128 bytes, idle" in synod_bench("clean", "--endpoints", endpoints)
    synod_bench("clean", "kept", "--endpoints", endpoints)
    assert contents(endpoints) == OTHERS


@pytest.mark.slow
def test_reuse_rewrites_only_the_keys_that_are_checked(tmp_path, endpoints):
    arguments = ("--set", "keys=30000", "--set", "writes=0", "--reuse", "large")
    measure(tmp_path / "first", endpoints, *arguments)
    with connect(endpoints) as store:
        loaded = store.put(b"bench/open", b"1").revision
        measure(tmp_path / "second", endpoints, *arguments)
        items = list(store.range(b"synod-bench/large/"))
    assert len(items) == 30000
    assert sum(item.mod_revision > loaded for item in items) < 6000
    synod_bench("clean", "large", "--endpoints", endpoints)


@pytest.mark.heavy
def test_keys_that_no_benchmark_wrote_are_neither_used_nor_cleaned(tmp_path, endpoints):
    arguments = ("--endpoints", endpoints)
    assert "no benchmark wrote" in synod_bench("run", *arguments, "--into", tmp_path, "--reuse", "mine", status=1)
    assert "nothing was removed" in synod_bench("clean", "mine", *arguments, status=1)
    assert contents(endpoints) == OTHERS


def test_a_write_that_is_applied_after_the_keys_were_deleted_is_removed_too(endpoints, monkeypatch):
    """An interrupt kills the generators while their writes are queued, and a write that timed out may yet commit."""
    space = key_space.KeySpace(endpoints=endpoints, rpc="session", credentials=Credentials(), name="late")
    clear, late = key_space.KeySpace.clear, [b"synod-bench/late/0/0000000001"]

    def clear_then_apply(*arguments):
        deleted = clear(*arguments)
        with connect(endpoints) as store:
            while late:
                store.put(late.pop(), b"1")
        return deleted

    monkeypatch.setattr(key_space.KeySpace, "clear", clear_then_apply)
    monkeypatch.setattr(key_space, "DRAIN_S", 0.0)
    space.claim(1)
    space.remove(space.read_claim())
    assert contents(endpoints) == OTHERS


@pytest.mark.parametrize("rpc", ["session", "etcd"])
@pytest.mark.parametrize("idle", [False, True])
def test_of_two_benchmarks_that_start_at_once_only_one_gets_the_name(endpoints, monkeypatch, rpc, idle):
    space = key_space.KeySpace(endpoints=endpoints, rpc=rpc, credentials=Credentials(), name="contended")
    if idle:
        space.write_claim(key_space.Claim(loaded="some keys"))
    rivals = [key_space.Claim(host="elsewhere", process=1)]

    def rival_comes_first():
        while rivals:
            space.write_claim(rivals.pop())
        return "here"

    monkeypatch.setattr(key_space.socket, "gethostname", rival_comes_first)
    monkeypatch.setattr(key_space, "DRAIN_S", 0.0)
    try:
        with pytest.raises(TargetError, match="in use by a benchmark on elsewhere"):
            space.claim(2)
    finally:
        space.remove(space.read_claim())


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM, signal.SIGHUP])
async def test_the_keys_are_removed_however_the_benchmark_ends(tmp_path, endpoints, number):
    command = [sys.executable, "-m", "synod.cli", "bench", "run", "--endpoints", endpoints, "--into", str(tmp_path)]
    command += ["--rate", "200", "--seconds", "600", "--target", "gateway"]
    with subprocess.Popen(command, preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL)) as process:  # noqa: ASYNC220, PLW1509
        try:
            await eventually(lambda: len(contents(endpoints)) > len(OTHERS) + 10, "the load", 120)
            process.send_signal(number)
            await eventually(lambda: contents(endpoints) == OTHERS, "the clean-up", 120)
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (("--endpoints", "127.0.0.1:1", "--fault", "1s kill leader"), "--fault is for a cluster that the benchmark"),
        (("--reuse", "x"), "--reuse needs --endpoints"),
        (("--endpoints", "127.0.0.1:1", "--reuse", "../x"), "letters, digits"),
        (("--endpoints", "https://127.0.0.1:1"), "--tls-authority"),
        (("--endpoints", ""), "it is empty"),
    ],
)
def test_options_that_do_not_fit_are_refused(arguments, said):
    assert said in synod_bench("run", *arguments, status=2)


def test_an_unreachable_cluster_is_reported_before_anything_is_written(tmp_path):
    output = synod_bench("run", "--endpoints", free_addresses(1)[0], "--into", tmp_path / "results", status=1)
    assert "no cluster can be used at" in output
    assert not (tmp_path / "results").exists()


@pytest.mark.slow
@pytest.mark.parametrize("target", ["synod", "gateway"])
def test_mutual_tls_and_a_token_limited_to_the_prefix_suffice_and_the_token_is_not_stored(
    tmp_path, monkeypatch, target
):
    tokens = tmp_path / "tokens.toml"
    made = CliRunner().invoke(synod, ["token", str(tokens), "--name", "b", "--role", "write", "--prefix", "lab/"])
    token = made.stdout.strip()
    admin = CliRunner().invoke(synod, ["token", str(tokens), "--name", "a", "--role", "admin"]).stdout.strip()
    monkeypatch.setenv("SYNOD_TOKEN", admin)
    cluster = start(tmp_path, tls=True, node={"etcd": {"enabled": True}, "security": {"tokens": str(tokens)}})
    try:
        access = cluster.access
        tls = ("--tls-authority", access.authority, "--tls-certificate", access.certificate, "--tls-key", access.key)
        arguments = (*tls, "--target", target, "--token", token)
        monkeypatch.setattr(sys, "argv", ["synod", *arguments])
        denied = synod_bench("run", "--endpoints", cluster.endpoints[0], "--into", tmp_path / "x", *arguments, status=1)
        assert "synod-bench/" in denied
        measure(tmp_path / "results", cluster.endpoints[0], *arguments, "--prefix", "lab/")
    finally:
        cluster.down()
    assert not [path for path in (tmp_path / "results").rglob("*.json*") if token in path.read_text()]


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["epaxos", "abd"])
def test_a_protocol_without_ranges_is_cleaned_key_by_key(tmp_path, protocol):
    cluster = start(tmp_path, replicas=3, protocol=protocol)
    try:
        endpoints = ",".join(cluster.endpoints)
        output = synod_bench("run", "--endpoints", endpoints, "--into", tmp_path / "r", *BRIEF, "--set", "keys=20")
        prefix = output.split("using the keys under ")[1].split()[0]
        with connect(endpoints) as store:
            assert [store.get(f"{prefix}0/{number:010d}") for number in range(20)] == [None] * 20
        assert "total order" in synod_bench("run", "--endpoints", endpoints, "--reuse", "x", status=2)
    finally:
        cluster.down()


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("etcd") or not shutil.which("etcdctl"), reason="etcd is not installed")
def test_etcd_is_detected_and_a_user_can_log_in(tmp_path):
    cluster = start(tmp_path, system="etcd")
    (address,) = cluster.endpoints

    def etcdctl(command):
        arguments = ["etcdctl", "--endpoints", address, *command.split()]
        return subprocess.run(arguments, check=True, capture_output=True, text=True).stdout

    try:
        etcdctl("put other 1")
        runs = measure(tmp_path / "open", address, "--in-flight", "1,8")
        assert [run.deployment.target for run in runs] == ["running-etcd"] * 2
        assert etcdctl("get --from-key --keys-only a").split() == ["other"]
        for command in (
            "user add root:secret",
            "user grant-role root root",
            "role add lab",
            "role grant-permission lab --prefix readwrite synod-bench/",
            "user add lab:password",
            "user grant-role lab lab",
            "auth enable",
        ):
            etcdctl(command)
        for name in ("first", "second"):
            measure(tmp_path / name, address, "--user", "lab", "--reuse", "kept", SYNOD_TOKEN="password")
    finally:
        cluster.down()
