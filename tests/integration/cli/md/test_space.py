"""The commands that free space."""

import json

import pytest
from click.testing import CliRunner

import synod
from synod.cli import main
from synod.metadata import AsyncMetadata
from tests.support.space import contents, train

pytestmark = pytest.mark.heavy


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path}/store")
    return tmp_path / "artifacts"


def command(*arguments, status=0):
    result = CliRunner().invoke(main, list(map(str, arguments)))
    assert result.exit_code == status, result.output
    return result.output


def fill(count):
    with synod.connect() as store:
        return [store.call(lambda inner, n=n: train(AsyncMetadata(inner), params={"lr": n})) for n in range(count)]


def test_a_purge_says_what_remains(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    (file := tmp_path / "people.csv").write_text("name\nAnn\n")
    command("data", "publish", "people", file, "--no-copy")
    command("data", "profile", "people", "--record")
    command("md", "archive", "people@1.0.0")
    output = command("md", "purge", "people@1.0.0")
    for part in ("people-profile@1.0.0 is purged", f"remains: {file}, which", "backups", "free pages"):
        assert part in output
    assert "Ann" not in command("md", "history", "people-profile@1.0.0", "--json")
    assert file.exists()


def test_the_commands_preview_delete_and_collect(root):
    runs = fill(3)
    assert ["total", "6", "33", "B"] in [line.split() for line in command("md", "usage").splitlines()]
    for arguments in (["delete"], ["delete", "--filter", "id > 0"], ["gc", "--grace", "7"]):
        command("md", *arguments, status=2)
    assert "would remove 4 files (22 B)" in command(
        "md", "delete", "--filter", "params.lr > 0", "--cascade", "--dry-run"
    )
    assert "nothing to remove" in command("md", "prune", runs[0].id, "--keep", 1)
    command("md", "archive", "net@1")
    assert "removed 1 file (7 B)" in command("md", "purge", "net@1")
    assert json.loads(command("md", "delete", runs[0].id, "--cascade", "--json"))["deleted"] == runs[0].id
    command("md", "delete", "--filter", "params.lr = 1", "--cascade", "--yes")
    assert "synod.experiment:exp" in command("md", "delete", "exp", status=3)
    assert "draft" not in command("md", "cancel", runs[2].id, status=5)
    command("md", "delete", "synod.experiment:exp", "--cascade", "--keep-files")
    assert "left 2 files (11 B): within the grace period" in command("md", "gc", "--grace", "1h")
    assert "collecting files" in command("md", "gc", "--grace", 0, "--progress")
    assert contents(root) == []


def test_gc_collects_in_every_store_even_if_it_fails_in_one(root):
    assert "no metadata store" in command("md", "gc", "--all")
    prefixes = ["a/", "b/", "teams/c/md/"]
    with synod.connect() as store:
        for prefix in prefixes:
            store.call(lambda inner, prefix=prefix: train(AsyncMetadata(inner, prefix=prefix)))
    for prefix in prefixes[1:]:
        command("md", "delete", "synod.experiment:exp", "--cascade", "--keep-files", "--prefix", prefix)
    assert list(json.loads(command("md", "gc", "--all", "--json"))) == prefixes
    for option in ("--prefix=a/", "--legacy", "--adopt=x"):
        command("md", "gc", "--all", option, status=2)
    assert len(contents(root)) == 6
    command("put", "a/layout", "999")
    result = CliRunner().invoke(main, ["md", "gc", "--all", "--grace", "0"])
    assert result.exit_code
    assert "Error: a/: " in result.output
    assert contents(root) == [b"plot", b"weights"]


@pytest.mark.parametrize("group", [[], ["md"]], ids=["key-value", "with files"])
def test_a_restored_store_never_collects_the_files_of_the_original(root, tmp_path, group):
    fill(1)
    command(*group, "backup", tmp_path / "backup")
    (tmp_path / "store").rename(tmp_path / "original")  # the copy even gets the same directory
    command(*group, "restore", tmp_path / "backup")
    assert "net@1 is purged" in command("md", "delete", "--filter", "id > 0", "--cascade", "--yes")
    command("md", "gc", "--grace", 0, "--unregistered", "--legacy")
    assert [each for each in contents(root) if b'"where"' not in each] == [b"plot", b"weights"]  # without its claim
