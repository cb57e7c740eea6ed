"""The history of objects survives compaction."""

import itertools
import random

import pytest

from replica.client import connect
from synod.metadata import Metadata, StaleRevision
from synod.metadata.storage.keys import Keys
from tests.unit.metadata.legacy.old_layout import to_layout_2


@pytest.fixture
def store():
    with connect("memory:") as connected:
        yield connected


def open_store(store):
    md = Metadata(store)
    md.define_type("Data", properties={"rows": int})
    return md


def downgrade(store):
    store.call(lambda inner: to_layout_2(inner, Keys("md/")))


def change_randomly(md, objects, seed):
    """Create and update objects, and return the revisions."""
    draw, revisions = random.Random(seed), []
    for rows in range(10):
        if not objects or draw.random() < 0.3:
            objects.append(md.put_artifact("Data", properties={"rows": rows}))
        else:
            md.update(draw.choice(objects), properties={"rows": rows})
        revisions.append(md.revision())
    return revisions


def answers(md, objects, revisions):
    return (
        [md.history(obj) for obj in objects],
        [md.history(obj, at=at, limit=2) for obj in objects for at in revisions if at >= obj.created],
        [list(md.diff(before, after)) for before, after in itertools.combinations(revisions[::2], 2)],
    )


@pytest.mark.heavy
@pytest.mark.parametrize("layout", [2, 3])
def test_history_and_diff_answer_alike_before_and_after_compaction(store, layout):
    md, objects = open_store(store), []
    revisions = change_randomly(md, objects, seed=1)
    if layout == 2:
        downgrade(store)
    first_objects, first_revisions = objects[:], revisions[:]
    from_old_revisions = answers(md, objects, revisions)[1:]
    revisions += change_randomly(md, objects, seed=2)
    expected = answers(md, objects, revisions)
    assert sum(len(history.states) for history in expected[0]) == len(revisions)
    for compacted in (revisions[5], revisions[15], store.put("other", "").revision):
        store.compact(compacted)
        assert answers(md, objects, revisions) == expected
        assert answers(md, first_objects, first_revisions)[1:] == from_old_revisions


def test_states_that_were_compacted_before_the_upgrade_are_reported_as_missing(store):
    md = open_store(store)
    first = md.put_artifact("Data", properties={"rows": 0})
    second = md.update(first, properties={"rows": 1})
    store.compact(second.revision)
    third = md.update(first, properties={"rows": 2})
    downgrade(store)
    md.upgrade()
    store.compact(md.revision())
    assert (md.history(first).states, md.history(first).complete) == ((third, second), False)
    with pytest.raises(StaleRevision):
        list(md.diff(first.revision, third.revision))


def test_deleting_an_object_deletes_its_history(store):
    md = open_store(store)
    kept, deleted = (md.update(md.put_artifact("Data"), properties={"rows": 1}) for _ in range(2))
    md.delete(deleted)
    assert [item.key[5:21] for item in store.range("md/H/")] == [b"%016x" % kept.id]


def test_a_history_that_is_too_long_for_one_range_deletion_is_deleted(store, monkeypatch):
    md = open_store(store)
    artifact = md.put_artifact("Data")
    for rows in range(9):
        md.update(artifact, properties={"rows": rows})
    monkeypatch.setattr("replica.kv.evaluation.DELETE_RANGE_KEYS_MAX", 4)
    monkeypatch.setattr("synod.metadata.storage.past_states.DELETED_STATES_MAX", 4)
    md.delete(artifact)
    assert not list(store.range("md/H/"))


def test_a_client_that_was_opened_before_the_upgrade_reads_recorded_states(store):
    md, other = open_store(store), Metadata(store)
    first = other.put_artifact("Data", properties={"rows": 0})
    second = md.update(first, properties={"rows": 1})
    downgrade(store)
    other.upgrade(dry_run=True)
    Metadata(store).upgrade()
    store.compact(md.revision())
    assert md.history(first, at=first.revision).states == (first,)
    assert [change.after for change in other.diff(first.revision, second.revision)] == [second]
