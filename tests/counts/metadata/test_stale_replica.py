"""Calls whose nearest replica has missed another client's writes."""

import asyncio
from contextlib import contextmanager
from contextvars import Context
from unittest.mock import AsyncMock

import pytest

from replica.client import Compacted, Get, MaybeCommitted, StorageFull, Unavailable
from synod.metadata import (
    AliasMoved,
    AlreadyExists,
    Artifact,
    CyclicParent,
    InvalidValue,
    Metadata,
    NotFound,
    Referenced,
    RunLost,
    TypeConflict,
    WrongLayout,
    WrongState,
)
from synod.metadata.objects.writer import new_object
from synod.metadata.storage import database
from synod.metadata.storage.audit import latest_records
from synod.metadata.storage.transaction import OPERATIONS_MAX
from synod.metadata.transfer.exporter import origin_of

from .calls import RUN_CALLS, TTL_S, WRITES, enter_and_leave

pytestmark = pytest.mark.heavy


@contextmanager
def missed(s, *_seen):
    """Yield the other client. The nearest replica has the objects that are passed, and misses the block's writes."""
    # Fetching a block would let the replica catch up.
    s.md.store.call(lambda store: s.md._inner(store).backend.db.serial())
    s.md.revision()
    with s.meter.elsewhere():
        yield s.other


def transact(s, build):
    """Commit ``build(db, txn)`` through the client under test."""

    def start(store):
        db = s.md._inner(store).backend.db
        return db.transact("test", lambda txn: build(db, txn), reading=True)

    return s.md.store.call(start)


def test_the_replica_really_lags(s):
    with missed(s):
        s.md.store.put("lagging", "new")
    assert s.md.store.call(lambda store: store.read_nearby(Get(b"lagging"))).item is None
    assert s.md.store.get("lagging").value == b"new"


@pytest.mark.slow
@pytest.mark.parametrize(("name", "call"), [*WRITES.items(), *RUN_CALLS.items()], ids=[*WRITES, *RUN_CALLS])
def test_a_write_is_the_same_if_the_replica_lacks_its_objects(name, call, new_scene, meter):
    def audited(scene):
        since = scene.md.revision() + 1
        call(scene)
        return [(record.action, len(record.objects)) for record in scene.md.audit(since=since)]

    call(new_scene())
    expected = audited(new_scene())
    meter.stale = True
    assert audited(new_scene()) == expected, name


def delete(part):
    return lambda s: s.other.delete(getattr(s, part))


def resume_elsewhere(s):
    enter_and_leave(s.other.resume(s.run.id))


REJECTED = {
    # call: the objects that the replica has, the write that it misses, and the error
    "define_type": ("", lambda s: s.other.define_type(s.name, properties={"size": str}), TypeConflict),
    "put_artifact": ("project", lambda s: s.other.put_artifact("Model", name=s.name), AlreadyExists),
    "put_execution": ("project", delete("project"), NotFound),
    "put_context": ("project", delete("project"), NotFound),
    "put_input": ("failed archived", lambda s: s.other.purge(s.data), WrongState),
    "put_output": ("failed data", delete("failed"), NotFound),
    "attribute": ("data project", delete("data"), NotFound),
    "associate": ("failed project", delete("project"), NotFound),
    "add_parent": ("team child", lambda s: s.other.add_parent(s.project, s.team), CyclicParent),
    "update": ("data", lambda s: s.archived, WrongState),
    "tag": ("data", delete("data"), NotFound),
    "record_check": ("dataset", lambda s: s.other.purge(s.other.archive(s.dataset)), WrongState),
    "delete": ("trained", lambda s: s.other.put_output(s.trained, s.data), Referenced),
    "delete_all": ("trained", lambda s: s.other.put_output(s.trained, s.data), Referenced),
    "prune": ("trained", delete("trained"), NotFound),
    "draft": ("asset archived", lambda s: [*map(s.other.purge, (s.other.archive(s.version), s.data))], WrongState),
    "publish": ("draft", lambda s: s.archived, WrongState),
    "package": ("version", lambda s: s.archived, WrongState),
    "archive": ("version", lambda s: s.other.archive(s.version), WrongState),
    "unarchive": ("archived", lambda s: s.other.purge(s.data), WrongState),
    "purge": ("archived", lambda s: s.other.alias("kept", s.data), Referenced),
    "alias": ("version", lambda s: s.other.purge(s.other.archive(s.version)), WrongState),
    "set_stage": ("version", lambda s: s.other.purge(s.other.archive(s.version)), InvalidValue),
    "rollback": ("moved", lambda s: s.other.purge(s.other.archive(s.version)), WrongState),
    "log_metrics": ("failed", delete("failed"), NotFound),
    "log_params": ("failed", delete("failed"), NotFound),
    "execution": ("data", delete("data"), NotFound),
    "resume": ("failed", delete("failed"), NotFound),
    "detach_attempt": ("failed", delete("failed"), NotFound),
    "move_run": ("failed", delete("failed"), NotFound),
    "cancel": ("running", lambda s: s.running.complete(), WrongState),
    "load": ("project", delete("project"), NotFound),
}

WHOLE_STORE = {
    "freeze_versions",
    "protect",
    "unprotect",
    "reap",
    "gc",
    "upgrade",
    "relocate",
    "check_files",
    "backup",
    "restore",
}
"""Calls that name no object, and so have none to be rejected for."""


@pytest.mark.parametrize("name", sorted(WRITES.keys() - WHOLE_STORE))
def test_a_write_that_only_stale_data_allows_is_rejected(name, s):
    parts, interfere, error = REJECTED[name]
    with missed(s, *(getattr(s, part) for part in parts.split())):
        interfere(s)
    with pytest.raises(error):
        WRITES[name](s)


@pytest.mark.parametrize("name", ["log", "log_params", "set_tags", "finish"])
def test_a_resumed_run_is_fenced(name, s):
    with missed(s, s.run):
        resume_elsewhere(s)
    with pytest.raises(RunLost):
        RUN_CALLS[name](s)


def test_file_maintenance_sees_the_writes_that_the_replica_missed(s, tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"

    def miss_artifact(name):
        with missed(s) as other:
            return other.put_artifact("Data", uri=(old / name).as_uri())

    miss_artifact("checked")
    assert len(s.md.check_files(artifacts=old).faults) == 1
    saved = miss_artifact("saved")
    assert s.md.backup(tmp_path / "backup").revision >= saved.revision
    with missed(s) as other:
        other.delete(saved)
    assert s.md.restore(tmp_path / "backup").imported.added["artifacts"] == 1
    moved = miss_artifact("moved")
    s.md.relocate(old, new, force=True)
    assert s.md.get(moved).uri == (new / "moved").as_uri()


def test_nothing_to_do_is_not_concluded_from_stale_data(s):
    s.md.tag(s.data, {"stage": "old"})
    with missed(s) as other:
        other.tag(s.data, {"stage": "new"})
    s.md.tag(s.data, {"stage": "old"})
    assert s.md.tags(s.data) == {"stage": "old"}


def test_an_alias_is_compared_with_its_current_target(s):
    with missed(s, s.alias) as other:
        other.alias(s.alias, s.data)
    with pytest.raises(AliasMoved):
        s.md.alias(s.alias, None, if_current=s.version)
    with missed(s) as other:
        other.alias(s.alias, s.version)
    s.md.alias(s.alias, None, if_current=s.version)
    assert s.md.aliases() == {}


def test_a_purge_sees_that_a_consumer_was_resumed(s):
    s.md.put_input(s.failed, s.data)
    with missed(s, s.archived) as other:
        s.running = other.resume(s.failed, ttl_s=TTL_S).__enter__()
    with pytest.raises(Referenced):
        s.md.purge(s.data)


def test_a_model_gets_the_next_number_and_the_current_contexts_of_its_run(s):
    s.run.log_model(s.path, "m")
    with missed(s) as other:
        other.publish(other.draft("model", "m"))
    assert s.run.log_model(s.path, "m").version == "3"
    with missed(s, s.team) as other:
        other.associate(s.run.id, s.team)
    assert s.team in s.md.contexts_of(s.run.log_model(s.path, "m"))


def test_an_input_is_resolved_by_the_current_alias(s):
    with missed(s, s.run, s.alias) as other:
        other.alias(s.alias, s.data)
    RUN_CALLS["log_input"](s)
    assert [edge.source for edge in s.md.edges(s.run.id) if edge.kind == "input"] == [s.data.id]


def test_a_stale_summary_is_not_built_upon(s):
    s.run.flush()
    before = s.meter.seen
    s.run.log(0, {"loss": 9.0})
    s.run.flush()
    s.meter.seen = before  # older than the client allows, so that the cursor's condition alone would pass
    s.run.log(1, {"loss": 1.0})
    s.run.flush()
    assert s.md.summaries([s.run.id])[s.run.id]["loss"].max == 9.0


@pytest.mark.parametrize(
    "read",
    [
        lambda _, txn, key: txn.peek(key),
        lambda db, txn, key: db.get_key(key, txn.revision),
        lambda db, txn, key: db.fetch_all([key], txn.revision),
        lambda db, txn, key: db.read_prefix(key, txn.revision),
        lambda db, txn, key: db.fetch_prefixes([key], txn.revision),
    ],
)
def test_every_way_to_read_is_compared(s, read):
    key = b"input/" + s.md._prefix.encode()

    async def build(db, txn):
        txn.put(b"output")
        return await read(db, txn, key)

    with missed(s):
        s.md.store.put(key, "arrived")
    assert "arrived" in repr(transact(s, build))


def test_a_key_that_always_changes_costs_one_conflict(s):
    async def build(db, txn):
        await txn.peek(b"busy")
        await db.store.add(b"busy", 1)
        txn.put(b"output")

    transact(s, build)
    assert s.md.store.get("busy").value == b"2"


def test_a_read_set_beyond_the_limit_is_read_again_instead(s):
    async def build(db, txn):
        txn.put(b"output")
        return await db.fetch_all([b"many/%d" % number for number in range(OPERATIONS_MAX)], txn.revision)

    with missed(s):
        s.md.store.put("many/7", "arrived")
    with s.meter.measure() as cost:
        assert transact(s, build)[7].value == b"arrived"
    assert cost.rounds == 2


@pytest.mark.parametrize("reads_again", [False, True])
def test_compaction_during_an_attempt_makes_another(s, reads_again):
    async def build(db, txn):
        await txn.get_prefix(b"range/")
        if txn.stale:
            await db.store.compact((await db.store.put("elsewhere", "")).revision)
        if reads_again:
            await txn.get(b"key")
        txn.put(b"output")
        return txn.stale

    assert transact(s, build) is False


def test_a_lost_commit_is_recognized_although_its_resend_meets_compaction(s, monkeypatch):
    inner = s.md._async.store
    execute = inner.execute

    async def lose_response(operation):
        monkeypatch.setattr(inner, "execute", execute)
        with s.meter.elsewhere():
            await inner.compact((await execute(operation)).revision)
        raise MaybeCommitted("the response was lost")

    async def build(db, txn):
        if await txn.get_prefix(b"once/"):
            raise AlreadyExists("it was written before")
        txn.put(b"once/key")
        return "written"

    monkeypatch.setattr(inner, "execute", lose_response)
    assert transact(s, build) == "written"


@pytest.mark.parametrize("rejection", [Unavailable("no leader"), StorageFull("no space"), Compacted("too old", 1)])
def test_a_lost_commit_is_not_reported_as_uncommitted(s, monkeypatch, rejection):
    inner, data = s.md._async.store, s.data
    execute = inner.execute

    async def lose_response(operation):
        await execute(operation)
        outage.setattr(inner, "execute", AsyncMock(side_effect=rejection))
        outage.setattr(inner, "read", AsyncMock(side_effect=Unavailable("no leader")))
        raise MaybeCommitted("the response was lost")

    with monkeypatch.context() as outage:
        outage.setattr(inner, "execute", lose_response)
        with pytest.raises(MaybeCommitted):
            s.md.tag(data, {"stage": "new"})
    assert s.md.tags(data) == {"stage": "new"}


def test_a_type_that_is_refreshed_during_an_attempt_is_compared_as_first_used(s):
    s.md.define_type("Shard", properties={"rows": int})
    with missed(s) as other:
        other.define_type("Shard", properties={"rows": int}, index=["rows"])
    backend = s.md._async.backend

    async def build(db, txn):
        for _ in range(2):
            typedef = await backend.types.type_in(txn, "artifact", "Shard")
            shard = new_object(Artifact, typedef, await db.serial(), properties={"rows": 1})
            await backend.writer.create(txn, typedef, shard)
            await asyncio.create_task(backend.types.learn_type("artifact", "Shard"), context=Context())  # another call

    transact(s, build)
    assert len(list(s.md.find("Shard", "properties.rows = 1"))) == 2


def test_the_write_of_an_idle_client_is_on_the_first_page_of_the_audit_log(new_scene):
    s = new_scene()
    for number in range(4):
        s.other.tag(s.data, {"number": str(number)})
    s.md.archive(s.data)
    records, _ = s.md.store.call(lambda store: latest_records(s.md._inner(store).backend.db, 2))
    assert records[0].action == "archive"


def test_a_new_client_is_locked_out_by_a_newer_layout(s):
    key = f"{s.md._prefix}layout"
    with missed(s, s.data):
        previous = s.md.store.put(key, "99", previous=True).previous
    with pytest.raises(WrongLayout):
        Metadata(s.md.store, prefix=s.md._prefix).tag(s.data, {"a": "1"})
    with pytest.raises(WrongLayout):
        s.md.upgrade()
    s.md.store.put(key, previous.value)


def test_an_audit_record_that_sorts_first_does_not_change_the_origin_of_exports(md, monkeypatch):
    def origin():
        revision = md.revision()
        return md.store.call(lambda store: origin_of(md._inner(store), revision))

    async def write_blindly(txn):
        txn.put(b"output")

    late = Metadata(md.store, prefix=md._prefix)
    late.open()
    md.define_type("First")
    before = origin()
    monkeypatch.setattr(database.secrets, "randbelow", lambda _: 0)
    md.store.call(lambda store: late._inner(store).backend.db.transact("test", write_blindly))
    assert origin() == before


def test_a_protection_that_the_replica_missed_still_moves_the_pin(s):
    first, second = (s.md.publish(s.md.draft("model", "guarded")) for _ in range(2))
    s.md.alias("guarded@live", first)
    with missed(s) as other:
        other.protect("live")
    s.md.alias("guarded@live", second)
    assert [pin.move.after for pin in s.md.protection().pins] == [second.id]
