"""A command that backs up, restores or deletes never takes the local store for a cluster that has failed."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

import synod
from deploy.cluster import Cluster
from replica.client import Unavailable
from replica.files.cluster_directory import is_in_service
from synod.cli import main
from synod.cli.connection import DEFAULT_ENDPOINTS

pytestmark = pytest.mark.heavy

STRICT = [
    "md backup directory",
    "md restore saved",
    "md export file",
    "md import exported",
    "md delete 1",
    "md purge 1",
    "md prune 1 --keep 1",
    "md gc",
    "md alias net@production --remove",
    "md tag 1 --remove note",
    "md relocate old new",
    "md upgrade",
]


@pytest.fixture
def store_of(tmp_path, monkeypatch):
    """Return a function that tells which store a command connects to. No connection is made."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.delenv("SYNOD_ENDPOINTS", raising=False)
    monkeypatch.delenv("SYNOD_CLUSTER", raising=False)
    with synod.connect("memory:") as store:
        synod.Metadata(store).backup("saved")
    Path("exported").touch()
    Path("home/store/data").mkdir(parents=True)

    def refuse(endpoints, **_options):
        raise Unavailable(f"<{endpoints}>")

    def run(command):
        result = CliRunner().invoke(main, command, catch_exceptions=False)
        assert result.exit_code == 5, result.output
        return result.stderr.partition("<")[2].partition(">")[0]

    monkeypatch.setattr("synod.cli.local_store._is_listening", lambda _endpoints: False)
    monkeypatch.setattr("replica.client.connect", refuse)
    return run


def write_layout(directory, text):
    Path(directory).mkdir(parents=True, exist_ok=True)
    Path(directory, "cluster.json").write_text(text)


def test_only_harmless_commands_fall_back_beside_a_failed_cluster(store_of):
    write_layout("data/cluster", json.dumps({"in_service": True, "replicas": [{"process": 0}]}))
    assert {command: store_of(command) for command in STRICT} == dict.fromkeys(STRICT, DEFAULT_ENDPOINTS)
    assert store_of("md runs") == store_of("md gc --endpoints local:") == "local:"
    write_layout("data/cluster", json.dumps({"in_service": False, "replicas": [{"process": 0}]}))
    assert {command: store_of(command) for command in STRICT} == dict.fromkeys(STRICT, "local:")


def test_a_backup_never_takes_the_local_store_unasked(store_of):
    assert store_of("backup file") == store_of("backup directory --all") == DEFAULT_ENDPOINTS


@pytest.mark.parametrize("layout", ['{"replicas": [{"process": 0}, {"process": 4711}]}', '{"repl', "[]"])
def test_the_crash_of_an_earlier_release_or_a_damaged_layout_counts_as_a_failure(store_of, monkeypatch, layout):
    monkeypatch.setenv("SYNOD_CLUSTER", "elsewhere")
    write_layout("elsewhere", layout)
    assert store_of("md gc") == DEFAULT_ENDPOINTS


def test_a_cluster_is_in_service_until_it_is_brought_down(tmp_path):
    cluster = Cluster.create(directory := tmp_path / "cluster", replicas=1, base_port=0)
    try:
        cluster.up()
        cluster.kill(1)
        assert is_in_service(directory)
    finally:
        cluster.down()
    assert not is_in_service(directory)
