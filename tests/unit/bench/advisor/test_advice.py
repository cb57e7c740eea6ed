"""`synod advise --for` without measurements."""

import shlex
from pathlib import Path

import pytest

from bench.workloads.config import available_workloads, load_workload
from deploy.commands.options import parse_option
from replica.consensus.registry import available

pytestmark = pytest.mark.heavy

WAN3 = "--for metadata --topology wan3"

PLUG_IN = """
from msgspec.structs import replace
from replica.consensus.multipaxos import PROTOCOL as BASE
GOOD = replace(BASE, name="good")
WEAK = replace(BASE, name="weak", capabilities=replace(BASE.capabilities, exactly_once=False))
"""


def ranked(advice):
    return {entry["protocol"] for entry in advice["ranking"]}


def choice(advice):
    return tuple(advice["recommended"][field] for field in ("protocol", "leader", "options"))


def write_topology(names, trip_ms=40, replicas=()):
    trips = "".join(f"'{one}.{other}' = {trip_ms}\n" for one in names for other in names if one < other)
    Path("net.toml").write_text(f"[regions]\nnames = {names}\nreplicas = {list(replicas)}\n[round_trip_ms]\n{trips}")


@pytest.mark.parametrize("purpose", ["metadata", "etcd"])
def test_every_protocol_is_ranked_or_dropped_with_a_reason(ask, purpose):
    advice = ask(f"--for {purpose} --topology wan3")
    assert sorted([*ranked(advice), *advice["dropped"]]) == list(available())
    assert {"bodega", "chain", "mencius", "raft"} <= ranked(advice)
    assert advice["dropped"]["epaxos"] == "no total order of writes"


def test_craq_is_ranked_with_and_without_leases_each_with_its_deviations(ask):
    leased, plain = ask("--for metadata --topology wan3 --workload serving --protocol craq")["ranking"]
    assert (leased["options"], plain["options"]) == ({"view_lease_s": 1.0}, {})
    assert ["clock drift" in str(entry["concessions"]) for entry in (leased, plain)] == [True, False]
    assert ["no read is local" in str(entry["deviations"]) for entry in (leased, plain)] == [False, True]


def test_a_key_value_workload_needs_only_what_it_uses(ask):
    assert {"abd", "epaxos", "wpaxos"} <= ranked(ask("--for kv --topology wan3"))
    advice = ask("--for kv --topology wan3 --workload transactions")
    assert "epaxos" in ranked(advice)
    assert advice["dropped"]["wpaxos"] == "no multi-key transactions"


def test_plug_ins_are_selected_by_their_capabilities(ask):
    Path("mine.py").write_text(PLUG_IN)
    Path("broken.py").write_text("1 / 0")
    here = Path.cwd()
    advice = ask(f"{WAN3} --protocol {here}/mine.py:GOOD,{here}/mine.py:WEAK,{here}/broken.py:P")
    assert choice(advice) == (f"{here}/mine.py:GOOD", "ohio", {})
    assert advice["recommended"]["rough"]
    assert advice["dropped"][f"{here}/mine.py:WEAK"] == "no exactly-once retries"
    assert "division by zero" in advice["dropped"][f"{here}/broken.py:P"]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("wan3", ("multipaxos", "ohio", {})),
        ("lan --workload training", ("multipaxos", "local", {})),
        ("wan3 --clients california=30,ohio --protocol raft", ("raft", "california", {})),
        ("wan3 --leader virginia --protocol raft", ("raft", "virginia", {})),
        ("wan3 --workload serving", ("bodega", "ohio", {})),
        ("wan3 --workload serving --no-trust-clocks", ("multipaxos", "ohio", {})),
        ("wan3 --survive-regions 0 --survive-replicas 0 --min-gain-ms 5", ("fpaxos", "ohio", {"q1": 3, "q2": 1})),
        ("wan5 --clients ohio", ("fpaxos", "ohio", {"q1": 4, "q2": 2})),
        ("wan5 --clients ohio --survive-regions 2", ("multipaxos", "ohio", {})),
        ("wan3 --replicas 6 --clients ohio --protocol fpaxos", ("fpaxos", "ohio", {"q1": 4, "q2": 3})),
        ("offices --clients london --workload sweep", ("multipaxos", "frankfurt", {})),
    ],
)
def test_the_recommendation_follows_clients_workload_and_failures(ask, arguments, expected):
    assert choice(ask(f"--for metadata --topology {arguments}")) == expected


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[] if load_workload(name).calls else [pytest.mark.slow])
        for name in available_workloads()
    ],
)
def test_three_zones_get_multipaxos_for_every_shipped_workload(ask, name):
    Path("zones.txt").write_text("a b 0.7\na c 1.1\nb c 0.9\n")
    advice = ask(f"--for {'metadata' if load_workload(name).calls else 'kv'} --topology zones.txt --workload {name}")
    assert advice["recommended"]["protocol"] == "multipaxos"


@pytest.mark.parametrize(
    ("thresholds", "recommended", "alternatives"),
    [
        ("", "bodega", []),
        ("--min-gain-ms 500", "multipaxos", ["bodega"]),
        ("--min-gain-percent 99", "multipaxos", ["bodega"]),
    ],
)
def test_a_drawback_needs_a_gain_in_time_and_in_proportion(ask, thresholds, recommended, alternatives):
    advice = ask(f"--for metadata --topology offices --workload serving --protocol multipaxos,bodega {thresholds}")
    assert (advice["recommended"]["protocol"], advice["baseline"]["protocol"]) == (recommended, "multipaxos")
    assert [entry["protocol"] for entry in advice["alternatives"]] == alternatives


def test_an_alternative_is_printed_with_its_price(invoke):
    output = invoke(f"{WAN3} --survive-regions 0 --survive-replicas 0 --protocol multipaxos,fpaxos").output
    assert "fpaxos q1=3 q2=1, leader in ohio saves 9.2 ms (21%)" in output
    assert "survive fewer failures" in output


def test_unequal_directions_are_predicted_by_their_sum(ask):
    means_ms = []
    for there, back in ((70, 70), (20, 120)):
        Path("net.txt").write_text(f"a b {there}\nb a {back}\na c 150\nb c 150\n")
        advice = ask("--for metadata --topology net.txt --protocol multipaxos --leader a --clients a,b")
        means_ms.append(advice["recommended"]["predicted"]["mean_ms"])
    assert means_ms[0] == pytest.approx(means_ms[1])


def test_a_sequencer_is_not_assumed_to_be_in_the_first_region(ask):
    write_topology(["a", "b", "c", "d", "e"])
    regions_ms = ask("--for kv --topology net.toml --protocol sdpaxos")["recommended"]["predicted"]["regions_ms"]
    assert regions_ms["a"] == pytest.approx(regions_ms["e"])


def test_long_links_get_longer_timeouts(ask):
    write_topology(["a", "b", "c"], trip_ms=1000)
    advice = ask("--for metadata --topology net.toml")
    assert ranked(advice) == ranked(ask(WAN3))
    assert advice["recommended"]["options"]["election_timeout_min_s"] == 1.5


def test_replicas_must_be_in_known_regions(invoke):
    write_topology(["a", "b"], replicas=["a", "c"])
    assert "regions.replicas: 'c' is not one of a, b" in invoke("--for kv --topology net.toml").output


@pytest.mark.parametrize("region", ["1", "<i>[/b] $(x) $"])
def test_a_region_name_stays_text(invoke, region):
    write_topology([region, "y", "z"])
    output = invoke(f"--for kv --topology net.toml --protocol raft --leader '{region}' --into out", picture=True).output
    assert parse_option(shlex.split(output.splitlines()[-1])[-1]) == ("leader_region", region)
    assert "<i>" not in Path("out/advice.html").read_text(encoding="utf-8")
    assert Path("out/advice.png").read_bytes().startswith(b"\x89PNG")


def test_the_price_names_the_assumption_about_clocks(ask):
    assert any("clock drift" in line for line in ask(f"{WAN3} --workload serving")["price"])


def test_the_decision_tree_warns_about_capabilities(invoke, ask):
    assert "Warning: epaxos cannot hold the metadata store" in invoke("--consensus --wan --no-locality").output
    assert ask("--consensus --lan --write-heavy")["warnings"] == []


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--for kv", "needs a network"),
        ("--measure", "--measure needs --for"),
        (f"{WAN3} --wan", "belongs to the decision tree"),
        (f"{WAN3} --all", "--all needs --measure"),
        (f"{WAN3} --rate 5", "does not apply"),
        (f"{WAN3} --workload uniform", "needs a mix of metadata calls"),
        (f"{WAN3} --survive-regions 2", "needs a cluster of 5 regions"),
        (f"{WAN3} --replicas 5 --survive-replicas 3", "needs a cluster of 7 replicas"),
        (f"{WAN3} --replicas 4 --survive-regions 1", "survive the loss of only 0 regions"),
        (f"{WAN3} --replicas 1000000000", "1 to 15 replicas"),
        (f"{WAN3} --leader mars", "no replica in 'mars'"),
        (f"{WAN3} --protocol epaxos", "no protocol qualifies"),
        (f"{WAN3} --clients mars", "no region 'mars'"),
        (f"{WAN3} --clients ohio,ohio", "more than once"),
        *((f"{WAN3} --clients ohio={weight}", "the weight of ohio") for weight in ("", "0", "-1", "nan", "inf", "x")),
    ],
)
def test_bad_input_is_refused_before_anything_is_written(invoke, tmp_path, arguments, message):
    result = invoke(arguments)
    assert result.exit_code
    assert message in result.output
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(("replicas", "holder"), [(2, "replica"), (4, "region")])
def test_durability_is_traded_for_latency_only_on_request_and_at_a_stated_price(ask, replicas, holder):
    arguments = f"{WAN3} --replicas {replicas} --protocol multipaxos,fpaxos"
    advice = ask(arguments)
    assert f"only one {holder}" in advice["dropped"]["fpaxos"]
    assert not any("Only one" in line for line in advice["price"])
    advice = ask(f"{arguments} --survive-{holder}s 0 --min-gain-ms 0 --min-gain-percent 0")
    assert advice["recommended"]["protocol"] == "fpaxos"
    assert any(f"Only one {holder}" in line for line in advice["price"])


def test_the_price_warns_of_a_majority_in_one_region(ask):
    write_topology(["a", "b"])
    assert any("Only one region" in line for line in ask("--for metadata --topology net.toml")["price"])


def test_a_region_needs_a_name(invoke):
    write_topology(["", "b", "c"])
    assert "needs a name" in invoke("--for kv --topology net.toml").output


def test_long_links_get_a_longer_suspicion_timeout(ask):
    write_topology(["a", "b", "c"], trip_ms=1000)
    assert choice(ask("--for kv --topology net.toml --protocol wpaxos"))[2] == {"suspicion_timeout_s": 2.0}
