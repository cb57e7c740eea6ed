"""An option that weakens a guarantee says so: once where it is set, in the log and in the status."""

import pytest
from click.testing import CliRunner

from replica.client import connect
from synod.cli import main

MEMBERS = ",".join(f"{each}=127.0.0.1:710{each}" for each in (1, 2, 3))


def synod(*arguments):
    done = CliRunner().invoke(main, list(map(str, arguments)), catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done


@pytest.mark.parametrize(
    ("protocol", "setting", "warning"),
    [
        ("multipaxos", "durability=none", "not synced"),
        ("fpaxos", "protocol.options=q2=1", "acknowledged by 1 of 3"),
        ("fpaxos", "protocol.options=q1=3", "acknowledged by 1 of 3"),
        ("fpaxos", "protocol.options=q2=3", "may need 3 of 3"),
        ("abd", "protocol.options=q2=1", "acknowledged by 1 of 3"),
        ("raft", "reads=lease", "may be stale"),
        ("raft", "protocol.options=pre_vote=false", "may depose it"),
        ("raft", "protocol.options=check_quorum=false", "lost its quorum"),
        ("raft", "protocol.options=pre_vote=true", ""),
        ("fpaxos", "protocol.options=q2=2", ""),
        ("wpaxos", "durability=sync", ""),
    ],
)
def test_checking_a_configuration_warns_once(tmp_path, protocol, setting, warning):
    replica = ("--cluster", "c", "--replica", 1, "--data", tmp_path, "--members", MEMBERS, "--protocol", protocol)
    leases = ("--set", "protocol.options=lease_s=0.3") * (setting == "reads=lease")
    printed = synod("serve", "--check-config", *replica, *leases, "--set", setting).stderr
    assert warning in printed
    assert printed.count("Warning") == bool(warning)


@pytest.mark.heavy
def test_a_cluster_warns_for_as_long_as_it_has_the_option(tmp_path):
    folder, endpoints = ("--folder", tmp_path / "cluster"), ("--endpoints", f"@{tmp_path}/cluster/endpoints")
    assert synod("cluster", "up", *folder, "--base-port", 0, "--durability", "none").stderr.count("not synced") == 1
    try:
        assert synod("protocol", "switch", *folder, "fpaxos", "--option", "q2=1").stderr.count("by 1 of 3") == 1
        assert "by 1 of 3" in synod("status", *endpoints).stdout
        assert "by 1 of 3" not in synod("protocol", "switch", *folder, "raft", "--reset").stderr
        assert synod("status", *endpoints, "--timeout", 30).stdout.count("not synced") == 3
        log = (tmp_path / "cluster/replica-1/log").read_text()
        assert (log.count("not synced"), log.count("by 1 of 3")) == (1, 1)
    finally:
        synod("cluster", "down", *folder)


def test_an_embedded_store_is_silent(tmp_path, capfd):
    with connect(f"file:{tmp_path}/store?durability=none") as store:
        store.put("key", "")
        assert not store.status()[0].warnings
    assert not capfd.readouterr().err
