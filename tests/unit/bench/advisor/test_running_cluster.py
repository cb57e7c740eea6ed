"""The advice for a running cluster, whose status is made up."""

from itertools import combinations

import pytest

from bench.advisor import command
from bench.advisor.live import LiveCluster


@pytest.fixture
def ask_about(ask, monkeypatch):
    def run(arguments, *, protocol="multipaxos", trip_ms=40.0, declared="abc", **options):
        cluster = LiveCluster(
            endpoints=("127.0.0.1:1",),
            protocol=protocol,
            options=options,
            leader="a",
            regions=dict(enumerate("abc", 1)),
            declared_regions=frozenset(declared),
            round_trips_ms=dict.fromkeys(combinations("abc", 2), trip_ms),
            feature_level=3,
            installed=frozenset({"multipaxos", "raft"}),
        )
        monkeypatch.setattr(command, "inspect_cluster", lambda endpoints, access: cluster)
        return ask(f"--for kv --endpoints 127.0.0.1:1 {arguments}")

    return run


def test_a_cluster_with_tls_is_restored_with_tls_and_on_this_machine(ask_about):
    procedure = ask_about("--protocol craq --tls-authority ca.pem")["procedures"][1]
    assert "--tls" in procedure["commands"][1].split()
    assert "on this machine" in procedure["title"]


def test_a_switch_does_not_shorten_timeouts(ask_about):
    advice = ask_about("--protocol raft", trip_ms=400.0, election_timeout_max_s="9.0")
    [switch] = advice["procedures"][1]["commands"]
    assert "election_timeout_min_s" in switch
    assert "election_timeout_max_s" not in switch


def test_a_cluster_with_weaker_quorums_does_not_have_the_configuration(ask_about):
    assert "already has" in ask_about("--protocol epaxos", protocol="epaxos")["procedures"][1]["title"]
    assert "already has" not in ask_about("--protocol epaxos", protocol="epaxos", f="0")["procedures"][1]["title"]


def test_undeclared_regions_are_called_an_assumption(ask_about):
    assert any("declares no region" in note for note in ask_about("--protocol raft", declared=[""])["notes"])
