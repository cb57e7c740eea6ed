"""Who holds something else is told by what stands at the same place, and by nothing else."""

from replica.kv.fingerprints import (
    FINGERPRINT_VERSION,
    PARTS,
    Difference,
    Fingerprint,
    KeyedSums,
    compare,
    fingerprint_of,
    revision_range,
)
from replica.kv.operations import Add, Compact, Delete, GrantLease, Put


def whole(*holding: int, at: int = 9, made_as: str = FINGERPRINT_VERSION) -> Fingerprint:
    return Fingerprint(made_as, (at,), holding, keys=1, position=at, revision=at, width=1)


def parts(standing: list[int], holding: list[int]) -> Fingerprint:
    return Fingerprint(FINGERPRINT_VERSION, tuple(standing), tuple(holding), keys=1)


def test_replicas_that_hold_the_same_do_not_differ():
    assert compare({1: whole(1, 2), 2: whole(1, 2), 3: whole(1, 2)}, 3) == Difference(compared=2)


def test_who_contradicts_a_majority_is_outvoted():
    found = compare({1: whole(1, 2), 2: whole(1, 7), 3: whole(1, 2)}, 3)
    assert found == Difference(differing=(2,), diverged=(2,), part=1, compared=2)


def test_without_a_majority_of_all_members_nobody_is_outvoted():
    assert compare({1: whole(1), 2: whole(2)}, 2) == Difference(differing=(1, 2), part=0, compared=1)
    assert compare({1: whole(1), 3: whole(2)}, 3).diverged == ()
    assert compare({1: whole(1), 2: whole(1), 3: whole(2)}, 5).diverged == ()


def test_what_stands_elsewhere_or_is_made_otherwise_is_not_compared():
    assert compare({1: whole(1), 2: whole(2, at=10)}, 2) == Difference()
    assert compare({1: whole(1), 2: whole(2, made_as="0")}, 2) == Difference()


def test_by_object_each_part_is_compared_where_it_stands():
    found = compare({1: parts([1, 5], [1, 5]), 2: parts([1, 6], [1, 6]), 3: parts([1, 5], [1, 4])}, 3)
    assert found == Difference(differing=(1, 3), part=1, compared=2)


def test_a_part_is_a_stretch_of_revisions():
    one = Fingerprint(FINGERPRINT_VERSION, (9,), (0,) * (PARTS + 1), keys=1, revision=5000, first=100, width=5)
    assert revision_range(one, 3) == (115, 119)
    assert revision_range(one, PARTS) is None, "sessions and leases have none"


def test_what_fingerprints_are_made_of_has_a_number_that_goes_up_with_it(replica):
    """Replicas that make them otherwise under one number would contradict each other, and a majority stop the rest."""
    session = replica.open_session()
    replica.run(session, 1, Put(b"a", b"1"), Add(b"n", 5), Put(b"b", b"2", if_revision=9))
    replica.do(GrantLease(60_000))
    replica.do(Put(b"leased", b"3", lease=1))
    replica.do(Delete(b"a"))
    replica.do(Compact(2))
    replica.machine.commit()
    made = fingerprint_of(replica.machine.store)
    sums = KeyedSums()
    sums.add(b"key", 7, b"content")
    keyed = sums.fingerprint()
    came_to = [sum(each) % (1 << 64) for each in (made.content_sums, keyed.position_sums, keyed.content_sums)]
    assert (FINGERPRINT_VERSION, came_to) == ("2", [4090475660598753624, 1962772188774550113, 8264067295468999546])
