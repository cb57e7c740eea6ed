"""One rule names the store, for the library and all commands, and no outage leads to another."""

import json
import shlex
import socket
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

import synod
from deploy.cluster import Cluster
from replica.client import InvalidArgument, Unavailable, WrongCluster
from replica.client.store_choice import StoreChoice, choice_path, read_choice, write_choice
from synod.cli import main
from synod.cli.connection import DEFAULT_ENDPOINTS
from synod.metadata.api.fluent import environment_connection

CHOSEN = StoreChoice(url="synod://127.0.0.1:1", cluster="chosen")
ABOUT_RUNS = ["md runs", "md gc", "md backup saved", "md delete 1", "md export file", "data read rows"]
ABOUT_KEYS = ["put a 1", "status", "backup file", "backup directory --all", "user list", "team list"]


@pytest.fixture(autouse=True)
def new_user(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.delenv("SYNOD_ENDPOINTS", raising=False)
    monkeypatch.delenv("SYNOD_CLUSTER", raising=False)
    monkeypatch.setattr("synod.cli.local_store._find_listener", lambda: "")  # the default ports are not the test's
    yield
    for layout in tmp_path.glob("**/cluster.json"):
        Cluster.open(layout.parent).down()


def run(command, status=0):
    result = CliRunner().invoke(main, shlex.split(command), catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result


@pytest.fixture
def stores_of(monkeypatch):
    """Return a function that tells to which stores some commands connect. Every store is down."""

    def refuse(_store, url, options, **_others):
        raise Unavailable(f"<{url}{options.cluster and f' as {options.cluster}'}>")

    monkeypatch.setattr("replica.client.Store.__init__", refuse)
    Path("home/store/data").mkdir(parents=True)
    return lambda commands: {run(command, 5).stderr.partition("<")[2].partition(">")[0] for command in commands}


def test_the_variable_comes_first_then_the_choice_and_last_the_default(stores_of, monkeypatch):
    assert (stores_of(ABOUT_RUNS), stores_of(ABOUT_KEYS)) == ({"local:"}, {DEFAULT_ENDPOINTS})
    assert environment_connection()[0].startswith("local:")
    write_choice(CHOSEN)
    assert stores_of(ABOUT_RUNS + ABOUT_KEYS) == {f"{CHOSEN.url} as chosen"}
    assert (environment_connection()[0], environment_connection()[1]["cluster"]) == (CHOSEN.url, "chosen")
    assert stores_of(["md runs --endpoints 127.0.0.1:1"]) == {"127.0.0.1:1"}
    monkeypatch.setenv("SYNOD_ENDPOINTS", CHOSEN.url)
    assert stores_of(ABOUT_RUNS + ABOUT_KEYS) == {CHOSEN.url}
    assert "cluster" not in environment_connection()[1]


def test_the_other_store_is_named_and_never_used(stores_of, monkeypatch):
    monkeypatch.setattr("synod.cli.local_store._find_listener", lambda: "127.0.0.1:7001")
    assert stores_of(["md runs"]) == {"local:"}
    assert "run `synod use 127.0.0.1:7001`" in run("md runs", 5).stderr
    write_choice(CHOSEN)
    assert "for the local store, pass --endpoints local:" in run("md runs", 5).stderr
    assert "`synod use 127.0.0.1:1` returns to the runs" in run("use local:").stdout
    for command in ("defrag", "retention off"):
        assert "holds no cluster" in run(command, 1).stderr


def test_the_choice_of_another_host_is_refused_unless_its_addresses_hold_everywhere():
    write_choice(foreign := msgspec.structs.replace(CHOSEN, host=f"not-{socket.gethostname()}"))
    with pytest.raises(InvalidArgument, match="chosen on the host not-"):
        synod.start_run()
    assert all("chosen on the host" in run(command, 2).stderr for command in ("md runs", "put a 1", "console"))
    assert "chosen on the host" in run("member list", 1).stderr
    synod.start_run(offline=True).finish()
    write_choice(msgspec.structs.replace(foreign, is_host_local=False))
    assert environment_connection()[0] == CHOSEN.url


@pytest.mark.parametrize("content", ["{", '{"format": 2, "url": "a:1", "cluster": "c"}'])
def test_a_choice_that_cannot_be_read_is_not_taken_for_none(content):
    write_choice(CHOSEN)
    choice_path().write_text(content)
    with pytest.raises(InvalidArgument, match="synod use"):
        synod.connect()
    assert "cannot be read" in run("md runs", 2).stderr
    run("use local:")
    assert read_choice() is None


def test_the_first_format_is_read():
    write_choice(CHOSEN)
    choice_path().write_text('{"format":1,"url":"synod://a:1","cluster":"c","host":"h","is_host_local":false}')
    assert json.loads(run("use --json").stdout)["cluster"] == environment_connection()[1]["cluster"] == "c"


@pytest.mark.heavy
def test_a_cluster_is_the_store_from_up_to_down(monkeypatch, tmp_path):
    pytest.importorskip("cryptography")
    assert "now use this cluster" in run("cluster up --replicas 1 --base-port 0 --tls").stderr
    synod.start_run("training").finish()
    Path("elsewhere").mkdir()
    monkeypatch.chdir("elsewhere")
    assert "training" in run("md runs").stdout
    assert "epoch 1" in run("member list").stdout
    assert "ready" in run("cluster status").stdout
    for destructive in ("cluster down --wipe", "cluster recover 1 --accept-loss"):
        assert f"--folder {tmp_path}/data/cluster" in run(destructive, 2).stderr
    assert not (tmp_path / "home/store").exists()
    Cluster.create("data/cluster", replicas=1, base_port=0)
    assert "pass --folder or --endpoints" in run("member list", 2).stderr
    assert "local store" not in run("cluster down").stderr
    assert "runs now go to the local store" in run(f"cluster down --folder {tmp_path}/data/cluster").stderr
    assert read_choice() is None


def test_a_token_that_leaves_a_file_is_revoked_in_the_chosen_cluster_too(stores_of):
    run("token tokens.toml --name job --role read")
    write_choice(CHOSEN)
    assert stores_of(["token tokens.toml --name job --revoke"]) == {f"{CHOSEN.url} as chosen"}


@pytest.mark.heavy
def test_another_cluster_at_the_chosen_ports_gets_no_run():
    first = Cluster.create("first", replicas=1, base_port=0)
    (endpoint,) = first.endpoints
    assert "no cluster was chosen" in run(f"use {endpoint} --timeout 0.1", 5).stderr
    first.up()
    run(f"use {endpoint} --timeout 60")
    first.down()
    synod.start_run("spooled", offline=True).finish()
    Cluster.create("second", replicas=1, base_port=int(endpoint.partition(":")[2])).up()
    with pytest.raises(WrongCluster):
        synod.start_run("training")
    assert "synod use" in run("put a 1 --timeout 60", 5).stderr
    assert "not to the chosen" in run("member list", 1).stderr
    run("use local:")
    run("md sync --timeout 60", 5)
    assert run(f"range --count --endpoints {endpoint} --timeout 60").stdout == "0\n"
