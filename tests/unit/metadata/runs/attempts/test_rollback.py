"""Whether an object was created after its store was restored."""

import shutil

import pytest
from click.testing import CliRunner

import synod
from replica.kv.history import History
from synod.cli import main
from synod.metadata import AsyncMetadata
from synod.metadata.runs.attempts.rollback import RestoreUnknown, is_newer_than_restore
from tests.support.restores import hide_restored_revision, restorable_store
from tests.support.trainings import TIMEOUT_S, stop_local_replica

pytestmark = pytest.mark.heavy


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setattr(History, "why_unreadable", lambda *_: "is gone")
    with restorable_store(tmp_path) as store:
        yield store


def create(client):
    md = synod.Metadata(client)
    md.define_type("Data")
    return md.put_artifact("Data").id


def are_newer(client, *identities):
    async def ask(inner):
        backend = AsyncMetadata(inner).backend
        return [await is_newer_than_restore(backend, identity) for identity in identities]

    return client.call(ask)


def compact(client):
    client.compact(client.put("other", "").revision)


def test_only_the_latest_restore_counts_whatever_is_compacted(store):
    first = create(client := store.connect())
    compact(client)
    assert are_newer(client, first) == [False]
    store.restore(store.back_up())
    second = create(client := store.connect())
    assert are_newer(client, first, second) == [False, True]
    compact(client)
    assert are_newer(client, first, second) == [False, True]
    store.restore(store.back_up())
    third = create(client := store.connect())
    assert are_newer(client, first, second, third) == [False, False, True]


def test_a_token_that_may_only_read_the_prefix_suffices(store):
    old = create(store.connect())
    store.restore(store.back_up())
    new = create(admin := store.connect())
    token = admin.auth.create_token("reader", "read", prefixes=["md/"])
    admin.auth.add_user("root", password="a long enough password")
    admin.auth.grant_role("root", "root")
    admin.auth.enable()
    assert are_newer(store.connect(token=token), old, new) == [False, True]


def test_replicas_that_do_not_tell_are_refused(store, monkeypatch):
    hide_restored_revision(monkeypatch)
    old = create(store.connect())
    store.restore(store.back_up())
    with pytest.raises(RestoreUnknown, match="Upgrade"):
        are_newer(store.connect(), old)


def test_a_local_store_tells_too(tmp_path):
    url, backup = f"local:{tmp_path / 'store'}", str(tmp_path / "backup")
    try:
        with synod.connect(url, timeout_s=TIMEOUT_S) as client:
            old = create(client)
            assert are_newer(client, old) == [False]
        for command in (["backup", backup, "--timeout=60"], ["restore", backup, "--replace"]):
            assert CliRunner().invoke(main, [*command, "--endpoints", url]).exit_code == 0
        with synod.connect(url, timeout_s=TIMEOUT_S) as client:
            new = create(client)
            compact(client)
            assert are_newer(client, old, new) == [False, True]
    finally:
        stop_local_replica(tmp_path / "store")


def test_a_copied_directory_tells_too(tmp_path):
    with synod.connect(f"file:{tmp_path / 'original'}") as client:
        old = create(client)
        client.call(lambda inner: AsyncMetadata(inner).backend.files.identity.ensure())
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    with synod.connect(f"file:{tmp_path / 'copy'}") as client:
        new = create(client)
    with synod.connect(f"file:{tmp_path / 'copy'}") as client:
        assert are_newer(client, old, new) == [False, True]
