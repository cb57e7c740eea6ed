"""Teams, and users' own passwords and tokens, through the commands of a real replica."""

import json
import os
import shlex

import pytest
from click.testing import CliRunner

import synod
from replica.client import PermissionDenied
from replica.client.auth import AsyncAuth
from replica.client.teams import teams_of
from replica.kv.auth.records import Level
from replica.kv.auth.rights import token_rights
from replica.kv.operations import Identity
from synod.cli import main
from tests.support.nodes import shared_nodes

pytestmark = pytest.mark.heavy


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """Return a function that runs a command, by default as the administrator."""
    with shared_nodes(tmp_path, 1) as endpoints:
        monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
        monkeypatch.setenv("SYNOD_ENDPOINTS", endpoints)
        with synod.connect(endpoints, timeout_s=60) as store:
            store.auth.add_user("root")
            store.auth.grant_role("root", "root")
            monkeypatch.setenv("SYNOD_TOKEN", store.auth.create_token("admin", user="root"))

        def run(line, stdin=None, *, status=0, **variables):
            environment = {f"SYNOD_{name.upper()}": value for name, value in variables.items()}
            result = CliRunner().invoke(main, [*shlex.split(line), "--timeout=60", "--json"], stdin, environment)
            assert result.exit_code == status, (result.output, result.exception)
            return result.output if status else json.loads(result.stdout)

        run("auth enable")
        yield run


def all_keys():
    with synod.connect(os.environ["SYNOD_ENDPOINTS"], token=os.environ["SYNOD_TOKEN"], timeout_s=60) as store:
        return list(store.range(prefix=""))


def test_members_work_in_their_own_team_with_credentials_of_their_own(cluster, tmp_path, monkeypatch):
    (tmp_path / "root").mkdir()
    cluster(f"md root {tmp_path / 'root'}")
    added = cluster("team add vision speech")
    assert added == cluster("team add vision speech")
    assert {team["artifacts"] for team in added} == {f"{(tmp_path / 'root').as_uri()}/"}
    (ada,) = cluster("team add-member vision ada")
    assert cluster("team add-member speech ada --read-only") == [
        {"user": "ada", "role": "speech-read", "password": None}
    ]
    assert [(team["name"], team["readers"], team["writers"]) for team in cluster("team list")] == [
        ("speech", ["ada"], []),
        ("vision", [], ["ada"]),
    ]

    cluster("auth passwd ada --password-stdin", "wrong\nmine\n", status=5)
    cluster("auth passwd ada --password-stdin", f"{ada['password']}\nmine\n")
    token = cluster("auth create-token laptop --user ada --password-stdin", "mine\n")["token"]
    reader = cluster("auth create-token serving --read-only --days 1", token=token)["token"]
    assert [(each["name"], each["role"], "expires" in each) for each in cluster("auth tokens", token=token)] == [
        ("laptop", "write", False),
        ("serving", "read", True),
    ]
    assert [team["name"] for team in cluster("team list", token=token)] == ["speech", "vision"]

    with monkeypatch.context() as member:
        member.setenv("SYNOD_TOKEN", token)
        member.setenv("SYNOD_PREFIX", "vision")
        (tmp_path / "weights").write_text("of vision")
        with synod.start_run("first") as run:
            run.log_model(tmp_path / "weights", "net")
        member.setenv("SYNOD_TOKEN", reader)
        assert synod.download("net@1").read_text() == "of vision"
        with pytest.raises(synod.PermissionDenied):
            synod.set_alias("net@production", 1)
        with pytest.raises(synod.PermissionDenied):
            synod.download("net@1", prefix="md/")
    assert "first" in str(cluster("md runs", token=reader, prefix="teams/vision/md/"))
    assert "first" not in str(cluster("md runs", token=reader, prefix="speech"))
    cluster("md runs --prefix md/", token=reader, prefix="vision", status=5)

    assert "can only be revoked" in cluster("token --name ada/serving --rotate", status=5)
    cluster("team remove-member vision ada")
    cluster("md runs", token=reader, prefix="vision", status=5)
    cluster("auth revoke-token laptop", token=token)
    cluster("md runs", token=reader, prefix="speech", status=5)


def test_mistakes_change_nothing(cluster):
    cluster("role add old-read")
    cluster("role grant-permission old-read read secret")
    assert "not a team's" in cluster("team add new old", status=5)
    assert "lowercase" in cluster("team add new Vision/", status=2)
    assert "no team 'new'" in cluster("team add-member new ada", status=5)
    assert (cluster("team list"), len(cluster("user list"))) == ([], 1)


@pytest.mark.parametrize(
    ("prefixes", "teams"),
    [
        ([], ["a", "a-b", "c"]),
        (["teams/a"], ["a", "a-b"]),
        (["teams/a/md/", "teams/c/md/o/", "md/"], ["a"]),
        (["md/"], []),
    ],
)
async def test_a_credential_finds_the_teams_that_it_may_read(prefixes, teams, monkeypatch):
    async def whoami(_self):
        return Identity(0, token_rights("reader", Level.READ, map(str.encode, prefixes)))

    monkeypatch.setattr(AsyncAuth, "whoami", whoami)
    async with synod.connect_async("memory:") as store:
        for key in ("teams/a/md/layout", "teams/a-b/md/layout", "teams/b", "teams/c/md/layout", "teams/D/md/layout"):
            await store.put(key, "")
        assert await teams_of(store) == teams


@pytest.mark.parametrize("prefix", ["vision", "vision/", "teams/vision", "teams/vision/", "teams/vision/md"])
def test_a_team_given_as_a_prefix_is_refused_and_creates_no_store(cluster, prefix, tmp_path):
    cluster("team add vision")
    (ada,) = cluster("team add-member vision ada")
    keys = all_keys()
    for command in (
        f"backup {tmp_path / 'saved'}",
        f"export {tmp_path / 'saved'}",
        f"import {__file__}",
        "check",
        "root",
    ):
        assert "--prefix teams/vision/md/" in cluster(f"md {command} --prefix {prefix}", status=2)
    member = {"token": "", "user": "ada", "password": ada["password"]}
    assert "--prefix teams/vision/md/" in cluster(f"md runs --prefix {prefix}", status=2, **member)
    assert (all_keys(), (tmp_path / "saved").exists()) == (keys, False)


def test_a_misspelled_team_or_prefix_is_neither_created_nor_backed_up(cluster, tmp_path):
    cluster("md usage --prefix speech/")
    cluster("team add vision speech")
    keys = all_keys()
    for command in ("md usage", "data read people"):
        assert "no team 'visoin'" in cluster(command, prefix="visoin", status=2)
    for command in ("backup", "export"):
        assert "'teams/vision/md/'" in cluster(f"md {command} {tmp_path / 'saved'} --prefix nlp/", status=2)
    assert (all_keys(), (tmp_path / "saved").exists()) == (keys, False)
    cluster("md usage --prefix speech/")
    cluster("md usage --prefix teams/vision/scratch/")


def open_metadata(prefix):
    with synod.connect(os.environ["SYNOD_ENDPOINTS"], timeout_s=60, token=os.environ["SYNOD_TOKEN"]) as store:
        return synod.Metadata(store, prefix=prefix).revision()


def test_python_creates_no_store_in_place_of_a_teams(cluster):
    cluster("team add vision")
    keys = all_keys()
    for prefix in ("vision", "teams/vision/", "teams/vision/md"):
        with pytest.raises(synod.InvalidValue, match='prefix="teams/vision/md/"'):
            open_metadata(prefix)
    with pytest.raises(synod.InvalidValue, match="no team 'visoin'"):
        open_metadata("teams/visoin/md/")
    assert all_keys() == keys
    assert all(map(open_metadata, ("md/", "speech/", "teams/vision/md/", "teams/vision/scratch/")))


def test_a_spool_is_uploaded_although_its_prefix_is_a_teams_name(cluster, monkeypatch, tmp_path):
    cluster("team add vision")
    monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / "spool"))
    with monkeypatch.context() as offline:
        offline.setenv("SYNOD_OFFLINE", "1")
        synod.start_run("trained", prefix="vision/").finish()
    cluster(f"md sync --endpoints {os.environ['SYNOD_ENDPOINTS']}")
    assert synod.get_run("trained", prefix="vision/").state == "COMPLETE"


def test_a_member_who_has_not_selected_the_team_learns_how(cluster):
    cluster("team add vision")
    (ada,) = cluster("team add-member vision ada")
    member = {"token": "", "user": "ada", "password": ada["password"]}
    assert "SYNOD_PREFIX" in cluster("md runs", status=5, **member)
    with synod.connect(os.environ["SYNOD_ENDPOINTS"], timeout_s=60, **member) as store:
        md = synod.Metadata(store, prefix="vision")
        with pytest.raises(PermissionDenied, match="SYNOD_PREFIX"):
            md.define_type("Model")


def test_the_text_output_names_all_roles_of_a_team_and_only_a_limit_for_a_users_token(cluster):
    def text(line, **environment):
        return CliRunner().invoke(main, [*shlex.split(line), "--timeout=60"], env=environment).stdout

    assert "roles vision-read, vision-write and vision-maintain," in text("team add vision")
    (ken,) = cluster("team add-member vision ken --read-only")
    token = cluster("auth create-token laptop --user ken --password-stdin", f"{ken['password']}\n")["token"]
    assert "user ken; role at most write" in text("token --list")
    assert text("auth tokens", SYNOD_TOKEN=token) == "laptop: user ken; role at most write\n"
