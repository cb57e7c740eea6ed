"""A command refuses an option that it would ignore before it writes anything, and exits with 0 only after success."""

import shlex

import pytest
from click.testing import CliRunner

import synod
from deploy import Cluster
from deploy.drivers.base import free_ports
from synod.cli import main

STORE = "--endpoints memory:"


@pytest.mark.parametrize(
    ("command", "option"),
    [
        (f"auth create-token job {STORE}", "--password-stdin"),
        ("backup saved --prune --keep 1", "--data empty"),
        ("backup saved --prune --keep 1 --all", "--artifacts empty"),
        ("backup saved --prune --keep 1", "--no-quorum"),
        ("backup file --verify", "--revision 3"),
        ("backup saved --data empty", STORE),
        ("bench export empty", "--column 100"),
        ("bench run", "--arrivals constant"),
        ("bench run --no-batching", "--batch-max 8"),
        ("bench run --saturate", "--in-flight 8"),
        ("bench run --target gateway", "--protocol raft"),
        ("bench study --real", "--costs file"),
        ("certs new --client app", "--host db.example.org"),
        ("cluster up --folder new --base-port 0", "--image mine"),
        (f"console {STORE} --port 0", "--key file"),
        (f"console {STORE} --port 0", "--oidc-client-secret-file file"),
        (f"console {STORE} --port 0", "--webhook-ca-file file"),
        ("data check file", "--other-version"),
        ("data check file", "--record"),
        ("data check file --no-record", "--dataset iris@latest"),
        ("data check file --constraints file --constraints-only", "--limit 3"),
        ("data evaluate file file", "--rate 0.1"),
        ("data evaluate file file --choose", "--draws 3"),
        (f"data publish iris file --uri copy {STORE}", "--no-copy"),
        (f"md lineage 1 --json {STORE}", "--dot"),
        (f"md metrics 1 loss --json {STORE}", "--plot"),
        (f"md promotions net --watch {STORE}", "--limit 3"),
        ("md restore empty --list", "--run baseline"),
        ("md sync --list", "--independent"),
        ("member add --folder cluster", "--client 127.0.0.1:1"),
        ("member add --folder cluster", "--zone a"),
        ("member list --folder cluster", "--token secret"),
        ("member replace 1 --folder cluster", "--wait"),
        (f"migrate etcd file {STORE}", "--cacert file"),
        (f"migrate etcd missing {STORE}", "--skip-hash-check"),
        ("model figures --json", "--out new"),
        ("model predict --protocol raft --study", "--workload writes"),
        ("model predict --protocol raft --rate 100", "--in-flight 4"),
        (f"range --count {STORE}", "--limit 3"),
        ("restore empty --list", "--snapshot newest"),
        ("token tokens.toml --name job --role read", STORE),
    ],
)
def test_it_is_a_usage_error_that_names_the_option(command, option, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "empty").mkdir()
    (tmp_path / "file").touch()
    if "--folder cluster" in command:
        Cluster.create(tmp_path / "cluster", replicas=1, base_port=0)
    before = set(tmp_path.rglob("*"))
    result = CliRunner().invoke(main, shlex.split(f"{command} {option}"), catch_exceptions=False)
    assert result.exit_code == 2, result.output
    assert option.split()[0].removeprefix("--no") in result.stderr.splitlines()[-1]
    assert set(tmp_path.rglob("*")) == before


def test_top_fails_if_no_replica_answers():
    result = CliRunner().invoke(main, f"top --count 1 --timeout 0.1 --endpoints 127.0.0.1:{free_ports(1)[0]}")
    assert (result.exit_code, "no replica answers" in result.stderr) == (5, True)


def test_a_tag_is_not_both_set_and_removed():
    result = CliRunner().invoke(main, f"md tag 1 note=new --remove note {STORE}")
    assert (result.exit_code, "both set and removed" in result.stderr) == (2, True)


def test_the_spool_of_a_live_run_is_not_reported_as_discarded(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / "spool"))
    with synod.start_run("live", offline=True):
        result = CliRunner().invoke(main, ["md", "sync", "--discard", str(tmp_path / "spool")])
    assert (result.exit_code, "running" in result.stdout) == (5, True)
