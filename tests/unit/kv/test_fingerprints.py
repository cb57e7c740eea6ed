"""Fingerprint comparison: only parts at the same position can show that a replica has diverged."""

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


def whole(*contents: int, at: int = 9, version: str = FINGERPRINT_VERSION) -> Fingerprint:
    return Fingerprint(version, (at,), contents, keys=1, position=at, revision=at, width=1)


def parts(positions: list[int], contents: list[int]) -> Fingerprint:
    return Fingerprint(FINGERPRINT_VERSION, tuple(positions), tuple(contents), keys=1)


def test_replicas_that_hold_the_same_do_not_differ():
    assert compare({1: whole(1, 2), 2: whole(1, 2), 3: whole(1, 2)}, 3) == Difference(compared=2)


def test_a_replica_that_differs_from_a_majority_has_diverged():
    found = compare({1: whole(1, 2), 2: whole(1, 7), 3: whole(1, 2)}, 3)
    assert found == Difference(differing=(2,), diverged=(2,), part=1, compared=2)


def test_without_a_majority_of_all_members_no_replica_counts_as_diverged():
    assert compare({1: whole(1), 2: whole(2)}, 2) == Difference(differing=(1, 2), part=0, compared=1)
    assert compare({1: whole(1), 3: whole(2)}, 3).diverged == ()
    assert compare({1: whole(1), 2: whole(1), 3: whole(2)}, 5).diverged == ()


def test_other_positions_and_versions_are_not_compared():
    assert compare({1: whole(1), 2: whole(2, at=10)}, 2) == Difference()
    assert compare({1: whole(1), 2: whole(2, version="0")}, 2) == Difference()


def test_per_object_parts_are_compared_at_their_own_positions():
    found = compare({1: parts([1, 5], [1, 5]), 2: parts([1, 6], [1, 6]), 3: parts([1, 5], [1, 4])}, 3)
    assert found == Difference(differing=(1, 3), part=1, compared=2)


def test_a_part_is_a_range_of_revisions():
    one = Fingerprint(FINGERPRINT_VERSION, (9,), (0,) * (PARTS + 1), keys=1, revision=5000, first=100, width=5)
    assert revision_range(one, 3) == (115, 119)
    assert revision_range(one, PARTS) is None, "sessions and leases have none"


def test_the_fingerprint_version_changes_with_the_algorithm(replica):
    """Different algorithms under one version would look like divergence, and stop the minority."""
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
