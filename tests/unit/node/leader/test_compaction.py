"""Tests of automatic compaction, with a fake clock."""

from replica.node.config import CompactionPolicy
from replica.node.leader.compaction import HOLD_MAX_S, Compactor


class CompactorFixture:
    """A compactor whose proposals are applied at once."""

    def __init__(self, **policy: float) -> None:
        self.now = 1000.0
        self.revision = 0
        self.compacted = 0
        self.is_leader = True
        self.is_held = False
        self.proposed: list[int] = []
        self.compactor = Compactor(
            CompactionPolicy(**policy),  # type: ignore[arg-type]
            clock=lambda: self.now,
            revisions=lambda: (self.revision, self.compacted),
            is_leader=lambda: self.is_leader,
            propose=self.propose,
            is_held=lambda: self.is_held,
        )

    def propose(self, revision: int) -> None:
        self.proposed.append(revision)
        self.compacted = revision

    def check(self, *, after_s: float = 0.0, revision: int | None = None) -> int:
        """Advance the clock and run a check. Return the oldest readable revision."""
        self.now += after_s
        self.revision = self.revision if revision is None else revision
        self.compactor.check()
        return self.compacted


def test_the_last_revisions_stay_readable() -> None:
    fixture = CompactorFixture(keep_revisions=10)
    assert fixture.check(revision=10) == 0
    assert fixture.check(revision=11) == 1
    assert fixture.check(revision=500) == 490
    assert fixture.proposed == [1, 490]


def test_nothing_is_proposed_without_new_revisions() -> None:
    fixture = CompactorFixture(keep_revisions=10)
    fixture.check(revision=50)
    fixture.check()
    assert fixture.proposed == [40]


def test_recent_revisions_stay_readable() -> None:
    fixture = CompactorFixture(keep_s=60)
    assert fixture.check(revision=100) == 0
    assert fixture.check(after_s=30, revision=200) == 0
    assert fixture.check(after_s=29, revision=300) == 0
    assert fixture.check(after_s=1, revision=400) == 100
    assert fixture.check(after_s=30, revision=500) == 200
    assert fixture.check(after_s=1000, revision=600) == 500


def test_a_revision_is_kept_if_either_bound_keeps_it() -> None:
    fixture = CompactorFixture(keep_s=60, keep_revisions=50)
    fixture.check(revision=100)
    assert fixture.check(after_s=60, revision=120) == 70
    assert fixture.check(after_s=60, revision=1000) == 120


def test_a_follower_proposes_nothing_but_keeps_samples_for_when_it_leads() -> None:
    fixture = CompactorFixture(keep_s=60)
    fixture.is_leader = False
    fixture.check(revision=100)
    assert fixture.check(after_s=61, revision=200) == 0
    fixture.is_leader = True
    assert fixture.check(after_s=1) == 100


def test_nothing_is_proposed_after_a_client_compacted_further() -> None:
    fixture = CompactorFixture(keep_revisions=10)
    fixture.compacted = 95
    assert fixture.check(revision=100) == 95
    assert not fixture.proposed


def test_a_hold_defers_compaction_until_it_ends() -> None:
    fixture = CompactorFixture(keep_revisions=10)
    fixture.is_held = True
    assert fixture.check(revision=50) == 0
    assert fixture.check(after_s=3600, revision=90) == 0
    fixture.is_held = False
    assert fixture.check() == 80


def test_holds_defer_each_compaction_for_a_bounded_time() -> None:
    fixture = CompactorFixture(keep_revisions=10)
    fixture.is_held = True
    fixture.check(revision=50)
    assert fixture.check(after_s=HOLD_MAX_S - 1, revision=90) == 0
    assert fixture.check(after_s=1, revision=100) == 40
    assert fixture.check(after_s=HOLD_MAX_S - 1, revision=200) == 80
    assert fixture.check(after_s=1) == 90
