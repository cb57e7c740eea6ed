"""Restarting the history after a restore or quorum loss: no revision or ID is issued twice."""

import pytest

from replica.kv.history_origin import REVISION_GAP, gap_after, origin_after
from replica.kv.machine import StateMachine
from replica.kv.memory import MemoryStore
from replica.kv.operations import (
    REVISION_MAX,
    BeginAnew,
    Compact,
    Compacted,
    Delete,
    Failed,
    Failure,
    Get,
    GrantLease,
    KeyValue,
    Put,
)
from replica.kv.ranges import changed_since
from replica.kv.restore import restore
from replica.kv.steps import finish

from .support import Replica


def test_revisions_and_ids_are_never_reissued(replica):
    replica.do(Put(b"a", b"1"), Put(b"b", b"1"), GrantLease(1000))
    session = replica.open_session()
    begun = replica.one(BeginAnew("new", REVISION_GAP), system=True)
    assert begun == Compacted(2 + REVISION_GAP, 2 + REVISION_GAP)
    assert replica.one(Put(b"a", b"2")).revision == 3 + REVISION_GAP
    assert replica.one(GrantLease(1000)).lease > REVISION_GAP
    assert replica.open_session() > REVISION_GAP
    assert replica.run(session, 1, Put(b"a", b"3"))[0].code == Failure.SESSION_UNKNOWN


def test_keys_keep_their_revisions_and_historical_reads_explain_the_gap(replica):
    replica.do(Put(b"a", b"1"), Put(b"a", b"2"))
    replica.one(BeginAnew("new", 100), system=True)
    assert replica.one(Get(b"a")).item == KeyValue(b"a", b"2", 1, 2, 2)
    refused = replica.one(Get(b"a", 50))
    assert (refused.code, refused.detail) == (Failure.COMPACTED, 102)
    assert "restored from a backup, or recovered" in refused.message
    replica.do(Put(b"a", b"3"), Compact(103))
    assert "compacted away" in replica.one(Get(b"a", 102)).message


def test_restarting_the_history_is_idempotent_per_cluster(replica):
    replica.one(Put(b"a", b"1"))
    replica.one(BeginAnew("new", 100), system=True)
    replica.one(BeginAnew("new", 100), system=True)
    assert replica.machine.revision == 101
    replica.restart()
    replica.one(BeginAnew("new", 100), system=True)
    assert replica.machine.revision == 101
    replica.one(BeginAnew("newer", 100), system=True)
    assert replica.machine.revision == 201


def test_only_the_system_restarts_the_history_and_only_under_a_total_order(replica):
    assert replica.one(BeginAnew("new", 100)).code == Failure.INVALID
    refused = replica.one(BeginAnew("new", REVISION_MAX - 1), system=True)
    assert isinstance(refused, Failed)
    assert replica.machine.revision == 0


@pytest.mark.parametrize("collected_to", [0, 1, 2, 3])
def test_the_old_history_is_garbage_collected_whenever_collection_began(replica, collected_to):
    replica.do(Put(b"a", b"1"), Put(b"a", b"2"), Put(b"b", b"1"), Delete(b"b"), Compact(max(1, collected_to)))
    while collected_to and replica.machine.history.collect_garbage(1):
        pass
    replica.one(BeginAnew("new", 100), system=True)
    replica.do(Put(b"a", b"3"), Put(b"a", b"4"), Compact(106))
    replica.restart()
    while replica.machine.history.collect_garbage(1):
        pass
    assert replica.machine.history.gc_floor == 106
    assert len(list(replica.machine.store.scan("history", b"", b""))) == 1
    assert replica.one(Get(b"a")).item.value == b"4"


def test_the_history_may_restart_again_before_the_previous_one_is_collected(replica):
    replica.do(Put(b"a", b"1"), Put(b"a", b"2"))
    replica.one(BeginAnew("second", 100), system=True)
    replica.one(Put(b"a", b"3"))
    replica.one(BeginAnew("third", 100), system=True)
    replica.restart()
    assert replica.one(Get(b"a")).item.value == b"3"
    assert replica.machine.history.gc_floor == replica.machine.compacted


def test_watchers_and_conditions_see_nothing_between_the_two_histories(replica):
    replica.do(Put(b"a", b"1"), Put(b"b", b"1"))
    replica.one(BeginAnew("new", 100), system=True)
    assert list(replica.machine.history.changes(102)) == []
    replica.one(Put(b"c", b"1"))
    assert list(replica.machine.history.changes(102)) == [(103, b"c")]
    replica.machine.commit()
    assert list(replica.machine.history.changes(102)) == [(103, b"c")]
    assert not finish(changed_since(replica.machine.history, b"a", b"b", 102))
    assert finish(changed_since(replica.machine.history, b"c", b"d", 102))


def test_a_later_restore_of_a_backup_starts_above_all_revisions_of_the_first():
    writes_per_s = 200_000
    first, second = gap_after(3600), gap_after(3600 + 60)
    assert first + 60 * writes_per_s < second
    assert origin_after(7, first, "x").revision == 7 + first


def test_a_restored_store_starts_at_the_given_origin():
    store = MemoryStore()
    item = KeyValue(b"a", b"1", 3, 5, 2)
    restore(store, revision=9, pages=[[item]], leases=[(4, 1000)], origin=origin_after(9, 20, "new"))
    replica = Replica(store)
    assert replica.machine.revision == 29
    assert replica.one(Get(b"a")).item == item
    assert replica.one(Put(b"a", b"2")).revision == 30
    assert replica.one(GrantLease(1000)).lease > REVISION_GAP
    assert replica.open_session() > REVISION_GAP
    assert StateMachine(store).history.origin == origin_after(9, 20, "new")
