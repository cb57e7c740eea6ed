"""Operations that land late spare a retry's key and a successor's lease."""

import pytest

from replica.kv import operations as kv
from replica.kv.features import LEVEL_7, LEVEL_8

KEY = b"job/9"
JOIN = kv.Transaction((kv.Compare(KEY, "create", "=", 0),), (kv.Put(KEY, b"", 9),))


def raise_level(replica, level):
    replica.one(kv.RaiseFeatureLevel(level), system=True)


@pytest.fixture
def granted(replica):
    raise_level(replica, LEVEL_8)
    return replica.one(kv.GrantLease(5000, 9))


def test_a_key_goes_with_its_last_claim(replica, granted):
    created, *adopted = [each.revision for each in replica.do(JOIN, JOIN, JOIN)]
    assert adopted == [created] * 2
    replica.machine.commit()
    assert [replica.one(kv.ReleaseClaim(KEY, created)).count for _ in range(4)] == [0, 0, 1, 0]


def test_a_release_spares_a_later_key_of_the_same_name(replica, granted):
    first, _, _, second = replica.do(JOIN, JOIN, kv.Delete(KEY), JOIN)
    assert [replica.one(kv.ReleaseClaim(KEY, each.revision)).count for each in (first, second)] == [0, 1]


def test_a_key_from_below_the_level_stays_because_its_claims_were_not_counted(replica):
    raise_level(replica, LEVEL_7)
    _, joined = replica.do(kv.GrantLease(5000, 9), JOIN)
    raise_level(replica, LEVEL_8)
    replica.one(JOIN)
    assert [replica.one(kv.ReleaseClaim(KEY, joined.revision)).count for _ in range(3)] == [0, 0, 0]


def test_a_successor_is_neither_renewed_nor_revoked_in_the_name_of_an_earlier_grant(replica, granted):
    _, successor = replica.do(kv.RevokeLease(9), kv.GrantLease(5000, 9))
    replica.machine.commit()
    replica.machine.leases.reload()
    late = replica.do(kv.KeepAlive(9, granted.renewal), kv.RevokeLease(9, None, granted.renewal))
    assert [each.code for each in late] == [kv.Failure.LEASE_UNKNOWN] * 2
    replica.one(kv.KeepAlive(9))
    assert isinstance(replica.one(kv.RevokeLease(9, successor.renewal, successor.renewal)), kv.LeaseRevoked)
