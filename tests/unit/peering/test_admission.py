"""Tests of how many peers must record a disk before its replica votes."""

import pytest

from replica.consensus.membership import admissions_needed


@pytest.mark.parametrize("members", range(1, 10))
def test_two_disks_cannot_both_be_admitted_under_one_id(members):
    needed, others = admissions_needed(members), members - 1
    assert needed <= others
    assert members == 1 or 2 * needed > others, "any two sets of admitting peers intersect"


@pytest.mark.parametrize("members", [3, 5, 7, 9])
def test_a_minority_that_is_down_does_not_block_admission_after_a_replacement(members):
    majority = members // 2 + 1
    assert admissions_needed(members) == members - majority + 1
    assert admissions_needed(members) <= majority, "the others that decided the change suffice"


@pytest.mark.parametrize(("members", "needed"), [(1, 0), (2, 1), (3, 2), (4, 2), (5, 3), (7, 4)])
def test_admission_needs_a_majority_of_the_other_members(members, needed):
    assert admissions_needed(members) == needed
