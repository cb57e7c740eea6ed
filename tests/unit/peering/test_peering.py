"""The handshake, admission and snapshot transfer that the node and the simulator share."""

from types import SimpleNamespace

import pytest

from replica.consensus.interface import Configuration, Member, SnapshotUnavailable, SnapshotWish
from replica.driver.manifest import SnapshotManifest
from replica.peering.admission import Admission, RefusalOutcome
from replica.peering.handshake import HandshakeValidator, RefusalCode
from replica.peering.snapshots import FetchTracker, Offer, plan_offer
from replica.storage.log.records import PeerDisk
from replica.storage.rollback import DiskHistory, Start

FIRST, SECOND = Start(1, b"first", 0), Start(2, b"second", 9)


def configuration(members=3):
    return Configuration(epoch=2, protocol="raft", members=tuple(Member(replica=n) for n in range(1, members + 1)))


def driver(sealed=None):
    manifest = SnapshotManifest(configuration=configuration(), frontier=10, snapshot="stored")
    return SimpleNamespace(epoch=2, configuration=manifest.configuration, manifest=manifest, sealed=sealed)


@pytest.fixture
def commits():
    return []


@pytest.fixture
def validator(commits):
    recorded = {2: PeerDisk("disk", (FIRST, SECOND), 9)}
    return HandshakeValidator("test", recorded, lambda _peer, _record, on_durable: commits.append(on_durable))


@pytest.mark.parametrize(
    ("peer", "epoch", "disk", "starts", "code"),
    [
        (2, 3, "disk", (FIRST, SECOND), None),
        (2, 3, "wiped", (FIRST,), RefusalCode.DIFFERENT_DISK),
        (2, 3, "disk", (FIRST, Start(2, b"copy", 4)), RefusalCode.WENT_BACK),
        (2, 1, "disk", (FIRST,), RefusalCode.STALE_CONNECTION),
        (4, 3, "new", (FIRST,), RefusalCode.UNSPECIFIED),
        (4, 2, "new", (FIRST,), RefusalCode.NOT_A_MEMBER),
    ],
)
def test_a_member_is_checked_in_any_epoch_and_a_newcomer_may_retry(validator, *, peer, epoch, disk, starts, code):
    refusal = validator.check(
        configuration(), peer, epoch=epoch, protocol="raft", disk=disk, history=DiskHistory(starts, 9)
    )
    assert (refusal and refusal.code) is code
    assert bool(validator.alarm(peer)) == (code is RefusalCode.WENT_BACK)


def test_a_handshake_is_answered_only_when_its_own_start_is_durable(validator, commits):
    answers = []
    for starts in ((FIRST,), (FIRST,), (FIRST, SECOND)):
        validator.accept(3, "disk", DiskHistory(starts), lambda starts=starts: answers.append(len(starts)))
    assert (answers, validator.is_recorded_disk(3, "another")) == ([], False)
    commits.pop(0)()
    validator.accept(3, "disk", DiskHistory((FIRST, SECOND)), lambda: answers.append(2))
    assert answers == [1, 1]
    commits.pop(0)()
    assert (answers, commits) == ([1, 1, 2, 2], [])


def test_admission_counts_only_members_and_begins_once(validator):
    admission = Admission(validator)
    for peer in (2, 3, 9):
        admission.on_accepted(peer)
    assert [admission.begin(configuration(members), admitted=False) for members in (5, 4, 4)] == [False, True, False]


def test_only_a_current_refusal_from_the_recorded_disk_removes_a_replica(validator):
    def outcome(state, epoch=2, disk="disk"):
        return Admission(validator).on_refused(state, 2, RefusalCode.NOT_A_MEMBER, epoch=epoch, disk=disk)

    assert outcome(driver()) is RefusalOutcome.REMOVED
    assert outcome(driver(), disk="another") is RefusalOutcome.FOREIGN_PEER
    assert {outcome(None), outcome(driver(), epoch=0), outcome(driver(sealed=True))} == {RefusalOutcome.RETRY}


def test_one_fetch_runs_at_a_time_and_the_protocol_learns_of_a_useless_one():
    fetches = FetchTracker(1)
    assert fetches.on_request(driver(), SnapshotWish(peer=2, frontier=4)).frontier == 10
    assert fetches.on_epoch_seen(driver(), 3, 3) is None
    assert fetches.finish(advanced=False) == SnapshotUnavailable(2)
    assert fetches.on_epoch_seen(driver(), 3, 3).epoch == 3
    assert fetches.finish(advanced=False) is None


def test_a_snapshot_goes_to_members_only_and_is_taken_only_if_necessary(validator):
    def offer(frontier, peer=2, disk="disk", epoch=2):
        return plan_offer(driver(), 20, validator, peer=peer, disk=disk, epoch=epoch, frontier=frontier)

    assert (offer(10), offer(11), offer(99, epoch=1)) == (Offer.STORED, Offer.FRESH, Offer.STORED)
    declined = offer(21), offer(0, epoch=3), offer(0, peer=4), offer(0, disk="another")
    assert [decline.busy for decline in declined] == [True, True, False, False]
