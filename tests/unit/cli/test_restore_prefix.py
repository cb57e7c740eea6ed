"""`synod restore-prefix` brings keys back, and leaves alone what it must."""

import asyncio
import json

import pytest
from click.testing import CliRunner

from replica.backup import prefix_restore
from replica.backup.prefix_restore import Outcome, PrefixRestore
from replica.client import AsyncStore, KeyValue, Unavailable, Unsupported, connect, connect_async
from replica.consensus.interface import bounded_key
from replica.storage.snapshots.backup import BackupHeader, write_backup
from synod.cli import main
from synod.metadata import Metadata


@pytest.fixture
def url(tmp_path):
    return f"file:{tmp_path}/store"


def run(url, *words, status=0):
    result = CliRunner().invoke(main, [*map(str, words), "--endpoints", url])
    assert result.exit_code == status, result.output
    return result.output


def restore(url, *words):
    return {name: count for name, count in json.loads(run(url, "restore-prefix", *words, "--json")).items() if count}


def contents(url):
    with connect(url) as store:
        return {item.key.decode(): item.value.decode() for item in store.range("")}


@pytest.fixture(params=["revision", "backup"])
def source(request, url, tmp_path):
    """The options that name a state, which a mistake has changed since."""
    with connect(url) as store:
        store.put("app/lock", "old", ttl_s=3600)
        keys = ["ap", "app/changed", "app/gone", "app/held", "app/same", "app0"]
        revision = store.put_many(dict.fromkeys(keys, "old"))[-1].revision
    run(url, "backup", tmp_path / "backup")
    with connect(url) as store:
        for key in ("ap", "app/gone", "app/lock", "app0"):
            store.delete(key)
        store.put_many({"app/changed": "new", "app/later": "new"})
        store.put("app/held", "new", ttl_s=3600)
    return ("--revision", revision) if request.param == "revision" else ("--from", tmp_path / "backup")


def test_it_overwrites_only_when_asked_and_keeps_later_and_leased_keys(url, source):
    before, counts = contents(url), {"unchanged": 1, "leased": 2}
    assert restore(url, "app/", *source, "--dry-run", "--overwrite") == counts | {
        "dry_run": True,
        "created": 1,
        "overwritten": 1,
    }
    assert contents(url) == before
    assert restore(url, "app/", *source) == counts | {"created": 1, "different": 1}
    assert contents(url) == before | {"app/gone": "old"}
    assert restore(url, "app/", *source, "--overwrite") == counts | {"unchanged": 2, "overwritten": 1}
    assert contents(url) == before | {"app/gone": "old", "app/changed": "old"}


def test_it_restores_under_another_prefix_also_inside_the_first(url, source):
    before = contents(url)
    assert restore(url, "app/", *source, "--to", "app/old/") == {"created": 4, "leased": 1}
    assert contents(url) == before | {f"app/old/{name}": "old" for name in ("changed", "gone", "held", "same")}


def test_bad_requests_change_nothing(url, source):
    before = contents(url)
    assert "no key began with" in run(url, "restore-prefix", "other/", *source, status=3)
    assert "4096" in run(url, "restore-prefix", "app/", *source, "--to", "x" * 4090, status=2)
    for words in (["", *source], ["app/", *source, "--to", ""], ["app/"], ["app/", *source, "--snapshot", "1"]):
        run(url, "restore-prefix", *words, status=2)
    assert contents(url) == before


def test_a_damaged_backup_is_refused_before_any_write(url, tmp_path):
    with connect(url) as store:
        store.put_many({"a/1": "v", "z/1": bytes(400_000), "z/2": bytes(400_000)})
    run(url, "backup", file := tmp_path / "backup")
    run(url, "delete", "--all")
    file.write_bytes(file.read_bytes()[:-100])
    run(url, "restore-prefix", "a/", "--from", file, status=1)
    assert contents(url) == {}


@pytest.mark.parametrize("is_deleted", [False, True])
def test_the_keys_of_a_metadata_store_are_refused(url, tmp_path, is_deleted):
    with connect(url) as store:
        Metadata(store, prefix="teams/a/md/").define_type("Data")
        revision = store.put("teams/a/app", "v").revision
    run(url, "backup", tmp_path / "backup")
    if is_deleted:
        run(url, "delete", "teams/", "--prefix")
    for source in (("--revision", revision), ("--from", tmp_path / "backup")):
        refused = [["teams/"], ["teams/a/md/"], ["teams/a/md/t", "--to", "x/"]]
        refused += [] if is_deleted else [["teams/a/app", "--to", "teams/a/md/x"], ["teams/a/app", "--to", "teams/"]]
        for words in refused:
            assert "synod md restore" in run(url, "restore-prefix", *words, *source, status=2)
        run(url, "restore-prefix", "teams/a/app", *source)


def test_an_interrupted_restore_is_continued(url, monkeypatch):
    keys = {f"a/{number}": "v" for number in range(9)}
    with connect(url) as store:
        revision = store.put_many(keys)[-1].revision
        store.delete_range("a/")
    put = AsyncStore.put

    async def fail_at_the_fifth(store, key, *arguments, **options):
        if key == b"a/4":
            raise Unavailable("no leader")
        return await put(store, key, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(prefix_restore, "BATCH_KEYS", 2)
        patch.setattr(AsyncStore, "put", fail_at_the_fifth)
        assert "5 keys restored so far" in run(url, "restore-prefix", "a/", "--revision", revision, status=5)
    assert restore(url, "a/", "--revision", revision) == {"created": 4, "unchanged": 5}
    assert contents(url) == keys


async def test_a_value_that_is_written_during_the_restore_is_kept():
    async def pages():
        yield [KeyValue(b"a", b"old", 1, 1, 1, 0)]

    async with connect_async("memory:") as store:
        get, written = store.get, []

        async def get_and_race(key, **options):
            item = await get(key, **options)
            written.append(written or await store.put("a", "new"))
            return item

        store.get = get_and_race
        await asyncio.wait_for(
            (job := PrefixRestore(store, b"a", b"a", overwrite=False, dry_run=False)).run(pages()), 60
        )
        assert (job.counts, (await get("a")).value) == ({Outcome.DIFFERENT: 1}, b"new")


def test_the_digest_of_a_long_key_is_not_restored_as_a_key(url, tmp_path):
    digest = bounded_key(b"app/" + b"x" * 300)
    header = BackupHeader(2, "c", 0, "abd", per_key=True, hashed_keys=True)
    write_backup(tmp_path / "backup", header, [KeyValue(key, b"old", 1, 1, 1) for key in (digest, digest[:1] + b"x")])
    output = run(url, "restore-prefix", digest[:1].decode(), "--from", tmp_path / "backup", status=1)
    assert "only the digest of 1 long key" in output
    assert contents(url) == {digest[:1].decode() + "x": "old"}


def test_a_protocol_without_conditional_writes_is_named_as_the_obstacle(url, source, monkeypatch):
    async def refuse(*_, **__):
        raise Unsupported("the protocol has no conditional writes")

    monkeypatch.setattr(AsyncStore, "put", refuse)
    assert "`synod restore`" in run(url, "restore-prefix", "app/", *source, status=5)
