"""Tests that a suite's files are found, and that its settings and options take effect or are refused."""

from contextlib import nullcontext

import pytest
from click.testing import CliRunner

from bench import cli
from bench.runs.load_checks import require_effective_loads
from bench.runs.planning import plan_suite
from bench.suites.config import SuiteError, available_suites, load_suite, parse_suite
from bench.workloads.config import WorkloadError, load_workload
from deploy.emulation.topology import TopologyError, load_topology

pytestmark = pytest.mark.heavy

TOPOLOGY = '[regions]\nnames = ["a", "b.c"]\n[round_trip_ms]\na.b.c = 64\n'


@pytest.fixture
def bench(monkeypatch, tmp_path):
    """Return a function that gives the suite that a command would run, or else its error message."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("bench.targets.etcd.installed_version", lambda: "3.5")
    monkeypatch.setattr(cli, "prepare_image", lambda *_: None)

    def invoke(command):
        suites = []
        monkeypatch.setattr(cli, "execute", lambda suite, *_, **__: suites.append(suite))
        output = CliRunner().invoke(cli.bench, command, catch_exceptions=False).output
        return suites[0] if suites else output

    return invoke


def test_pairs_of_regions_need_no_quotes(tmp_path):
    path = tmp_path / "net.toml"
    path.write_text(TOPOLOGY + "[links.a.b.c]\nloss = 0.5\n")
    link = load_topology(str(path)).link_between("b.c", "a")
    assert (link.delay_ms, link.loss) == (32, 0.5)
    path.write_text(TOPOLOGY + '"a.b.c" = 1')
    with pytest.raises(TopologyError, match="given twice"):
        load_topology(str(path))


def test_files_are_found_beside_the_suite_and_then_in_the_working_directory(tmp_path, monkeypatch):
    lab = tmp_path.resolve() / "lab"
    lab.mkdir()
    for name in ("net.toml", "load.toml", "machines", "mine.py", "../outer.toml", "wan3"):
        (lab / name).touch()
    (lab / "suite.toml").write_text("""
        targets = [{ protocol = "mine.py:P", label = "net.toml", cluster = { topology = "net.toml" } }]
        [[experiments]]
        name = "e"
        workload = "load.toml"
        cluster = { topology = "net.toml", hosts = "machines" }
        sweep = { axis = "cluster.topology", values = ["net.toml", "outer.toml", "wan3"] }
    """)
    for directory, prefix in ((tmp_path, f"{lab}/"), (lab, "")):
        monkeypatch.chdir(directory)
        suite = load_suite(str(lab / "suite.toml"))
        (target,), (experiment,) = suite.targets, suite.experiments
        assert (target.protocol, target.label) == (f"{prefix}mine.py:P", "net.toml")
        assert target.cluster["topology"] == experiment.cluster.topology == f"{prefix}net.toml"
        assert (experiment.workload, experiment.cluster.hosts) == (f"{prefix}load.toml", f"{prefix}machines")
        assert experiment.sweep is not None
        assert experiment.sweep.values == [f"{prefix}net.toml", "outer.toml", "wan3"]


@pytest.mark.parametrize("name", ["demo", "metadata", "demo --leader b.c --clients a"])
def test_a_suite_runs_on_another_topology(bench, tmp_path, name):
    (tmp_path / "net.toml").write_text(TOPOLOGY)
    assert {plan.shape.topology for plan in plan_suite(bench(f"suite {name} --topology net.toml")).plans} == {
        "net.toml"
    }


def test_a_topology_that_a_sweep_would_override_is_refused(bench, tmp_path):
    (tmp_path / "s.toml").write_text('[[experiments]]\nname="e"\nsweep={axis="cluster.topology", values=["lan"]}')
    assert "sets the topology by point" in bench("suite s.toml --protocol raft --topology wan3")


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("run --target etcd --batch-max 1", "batch_max has no effect on etcd"),
        ("run --target etcd --option q2=1", "options has no effect on etcd: set it under [[targets]]"),
        ("run --target bare --target etcd --sync-mode thread", "sync_mode has no effect on bare or etcd"),
        ("run --target instant --replicas 5", "replicas has no effect on instant"),
        ("run --target etcd --no-batching", "batching has no effect on etcd"),
        ("suite batching --target etcd", "batch_max has no effect on etcd"),
        ("run --image mine", "--image needs"),
        ("run --driver docker --etcd-image mine", "--etcd-image needs"),
        ("run --check-perf", "--check-perf needs"),
    ],
)
def test_an_option_that_no_target_honours_is_refused(bench, command, message):
    assert message in bench(command)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--rate 30 --in-flight 1,4", "in_flight has no effect"),
        ("--set distribution.exponent=2", "the keys are uniform"),
        ("--set distribution.kind=normal --set distribution.deviation=50", "fractions of the key space"),
    ],
)
def test_a_load_that_is_not_what_it_seems_is_refused(bench, options, message):
    with pytest.raises(SuiteError, match=message):
        require_effective_loads(plan_suite(bench(f"run {options}")).plans)


def test_a_setting_that_some_run_uses_or_that_the_user_has_overridden_is_accepted(bench):
    sweep = {"axis": "workload.distribution.kind", "values": ["uniform", "zipfian"]}
    experiment = {"name": "e", "changes": {"distribution.exponent": 2}, "sweep": sweep}
    for suite in (
        parse_suite({"targets": [{"protocol": "raft"}], "experiments": [experiment]}),
        bench("run --rate 30 --workload hotspot"),
        bench("run --workload hotspot --set distribution.kind=uniform"),
        *(bench(f"suite {name} --repetitions 1") for name in available_suites() if name != "variants"),
        bench("suite variants --repetitions 1 --driver process --shaping auto"),
    ):
        require_effective_loads(plan_suite(suite).plans)


@pytest.mark.parametrize(
    ("links", "is_unused"),
    [("", False), ("[link]\njitter_ms = 2", True), ("[link]\nloss = 0.1", True), ('[links."a.a"]\nloss = 0.1', False)],
)
def test_link_defaults_in_a_single_region_are_refused(bench, tmp_path, links, is_unused):
    topology = tmp_path / "lan.toml"
    topology.write_text(f'[regions]\nnames = ["a"]\n{links}')
    with pytest.raises(SuiteError, match=r'links."a.a"') if is_unused else nullcontext():
        require_effective_loads(plan_suite(bench(f"run --topology {topology}")).plans)


@pytest.mark.usefixtures("bench")
@pytest.mark.parametrize(
    ("target", "cluster", "reason"),
    [
        ("etcd", {"batch_max": 1}, "no setting cluster.batch_max"),
        ("gateway", {"consistency": "log"}, "no reads by log"),
        ("synod", {"consistency": "lease"}, "no reads by lease with these options"),
        ("bare", {"driver": "docker"}, "only with --driver process"),
        ("instant", {"topology": "wan3"}, "without a topology"),
    ],
)
def test_a_target_that_cannot_honour_a_setting_is_skipped(target, cluster, reason):
    targets = [{"protocol": "raft"}, {"target": target, "protocol": "raft", "cluster": cluster}]
    (skipped,) = plan_suite(
        parse_suite({"targets": targets, "experiments": [{"name": "e", "workload": "writes"}]})
    ).skipped
    assert reason in skipped.reason


def test_a_suite_compares_a_tuned_synod_with_etcd(bench, tmp_path):
    (tmp_path / "s.toml").write_text("""
        targets = [{ target = "gateway" }, { target = "etcd", cluster = { options = { election-timeout = 2500 } } }]
        experiments = [{ name = "e", cluster = { batch_max = 8, options = { lease_s = 0.4 } } }]
    """)
    for command in ("suite s.toml", "suite s.toml --target etcd"):
        suite = bench(command)
        assert not plan_suite(suite).skipped
        assert suite.experiments[0].cluster.node == {}, "the gateway's setting must not reach other targets"


def test_no_built_in_suite_is_refused(bench):
    assert [bench(f"suite {name}").name for name in available_suites()] == available_suites()


@pytest.mark.parametrize(
    ("options", "labels"),
    [
        ("--target simulated", ["mine", "epaxos, simulated"]),
        ("--target synod", ["mine", "epaxos"]),
        ("--target synod --target simulated", ["mine, simulated", "epaxos, simulated", "mine", "epaxos"]),
        ("--target synod --target simulated --protocol multipaxos", ["mine", "mine, simulated"]),
    ],
)
def test_another_kind_of_cluster_runs_the_suites_protocols(bench, tmp_path, options, labels):
    (tmp_path / "s.toml").write_text("""
        targets = [{ label = "mine", cluster = { batch_max = 7 } }, { protocol = "epaxos" }, { target = "etcd" }]
        experiments = [{ name = "e" }]
    """)
    plans = plan_suite(bench(f"suite s.toml --repetitions 1 {options}")).plans
    assert [plan.label for plan in plans] == labels
    assert {plan.shape.batch_max for plan in plans if plan.label.startswith("mine")} == {7}


def test_protocol_files_of_the_same_name_are_labelled_with_their_paths(bench, tmp_path):
    for version in ("v1", "v2"):
        (tmp_path / version).mkdir()
        (tmp_path / version / "mine.py").write_text("from replica.consensus.raft import PROTOCOL")
    suite = bench("run --target simulated --protocol v1/mine.py:PROTOCOL,v2/mine.py:PROTOCOL,raft --repetitions 1")
    labels = [plan.label for plan in plan_suite(suite).plans]
    assert labels == ["v1/mine, simulated", "v2/mine, simulated", "raft, simulated"]


@pytest.mark.parametrize(
    ("command", "refusal"),
    [
        ("run --saturate --rate 50,500", "--saturate begins at --rate"),
        ("suite s.toml --protocol raft", "add --target simulated"),
        ("suite s.toml --leader ohio", "--leader is overridden in experiment e by a target's cluster.leader"),
        ("suite s.toml --seconds 2", "--seconds is overridden in experiment e by its sweep"),
        ("suite s.toml --protocol raft --target simulated", ""),
        ("suite wan --protocol raft --leader ohio --seconds 2", ""),
        ("run --target etcd --protocol raft --rate 5 --arrivals constant --batch-max 8", ""),
        ("run --saturate --no-batching", ""),
    ],
)
def test_an_option_that_another_setting_overrides_is_refused(monkeypatch, tmp_path, command, refusal):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(cli, "execute", lambda *_, **__: 0)
    (tmp_path / "s.toml").write_text("""
        targets = [
            { target = "simulated", protocol = "raft", cluster = { leader = "virginia" } },
            { target = "simulated", protocol = "multipaxos" },
        ]
        experiments = [{ name = "e", sweep = { axis = "load.seconds", values = [1.0] } }, { name = "f" }]
    """)
    result = CliRunner().invoke(cli.bench, command)
    assert (result.exit_code, refusal in result.stderr) == (2 if refusal else 0, True)


@pytest.mark.parametrize("option", ["--seconds", "--scale"])
def test_the_refusal_to_shorten_a_trace_names_the_option(monkeypatch, tmp_path, option):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(cli, "execute", lambda *_, **__: 0)
    (tmp_path / "calls.csv").write_text("time,operation,key,value_size\n0,get,a,\n1,get,b,\n")
    result = CliRunner().invoke(cli.bench, f"run --workload calls.csv --target simulated {option} 0.5")
    assert (result.exit_code, f"{option} has no effect on a trace" in result.stderr) == (2, True)


def test_a_saturation_search_begins_at_the_given_rate(bench):
    assert bench("run --saturate --rate 5000").experiments[0].load.saturation.first == 5000


@pytest.mark.parametrize(
    ("target", "experiment", "known"),
    [
        ({"options": {}}, {}, "target, protocol, label, cluster"),
        ({"cluster": {"replica": 3}}, {}, "replicas, topology"),
        ({}, {"load": {"saturation": {"start": 1}}}, "first, factor"),
        ({}, {"changes": {"value.size": 1}}, "kind, bytes"),
    ],
)
def test_an_unknown_field_is_refused_with_the_valid_ones(target, experiment, known):
    with pytest.raises(SuiteError, match=rf"unknown field \w+ \(available: {known}"):
        plan_suite(parse_suite({"targets": [target], "experiments": [{"name": "e", **experiment}]}))


def test_a_value_in_place_of_a_table_lists_the_fields_of_the_table():
    with pytest.raises(WorkloadError, match=r"distribution: expected object, got str \(a table with the fields kind, "):
        load_workload("uniform", {"distribution": "zipfian"})
