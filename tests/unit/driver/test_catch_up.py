"""Learner catch-up: positions are streamed without gaps, followed by the seal."""

import pytest

from replica.consensus.interface import Command, Configuration, Deliver, Member, Sealed
from replica.driver.catch_up import CAUGHT_UP_LAG_MAX, CatchUpAborted, CatchUpBatch, CatchUpSender, Learner

NEXT = Configuration(epoch=2, members=(Member(1), Member(4)), protocol="multipaxos")


def delivery(position: int, size: int = 10) -> Deliver:
    return Deliver(position, (Command(b"x" * size),))


def positions(batch: CatchUpBatch) -> list[int]:
    return [each.position for each in batch.deliveries]


def new_sender(**bounds: int) -> CatchUpSender:
    return CatchUpSender(4, 10, **bounds)


def test_positions_that_the_snapshot_covers_are_not_sent() -> None:
    sender = new_sender()
    sender.add_deliveries([delivery(9), delivery(10), delivery(11)])
    assert positions(sender.take()) == [11]
    assert not sender.has_unsent


def test_batches_are_bounded_and_never_split_a_position() -> None:
    sender = new_sender()
    sender.add_deliveries([delivery(11, 50), delivery(12, 50), delivery(13, 500)])
    assert positions(sender.take(100)) == [11, 12]
    assert positions(sender.take(100)) == [13]


def test_the_seal_is_sent_last() -> None:
    sender = new_sender()
    sender.add_deliveries([delivery(11, 50), delivery(12, 50)])
    sender.add_seal(Sealed(13, NEXT))
    sender.add_deliveries([delivery(14)])
    assert sender.take(50).sealed is None
    assert sender.has_unsent
    last = sender.take(50)
    assert (positions(last), last.sealed) == ([12], Sealed(13, NEXT))
    assert not sender.has_unsent


def test_unacknowledged_positions_are_resent_after_a_loss() -> None:
    sender = new_sender()
    sender.add_deliveries([delivery(position) for position in range(11, 16)])
    sender.take()
    sender.acknowledge(12)
    sender.rewind()
    assert positions(sender.take()) == [13, 14, 15]
    sender.rewind()
    sender.acknowledge(14)
    assert positions(sender.take()) == [15]


def test_a_learner_is_caught_up_once_it_has_the_snapshot_and_a_small_lag() -> None:
    sender = new_sender()
    assert (sender.lag, sender.caught_up) == (None, False)
    sender.acknowledge(10)
    assert (sender.lag, sender.caught_up) == (0, True)
    sender.add_deliveries([delivery(position) for position in range(11, 12 + CAUGHT_UP_LAG_MAX)])
    assert (sender.lag, sender.caught_up) == (CAUGHT_UP_LAG_MAX + 1, False)
    sender.take()
    sender.acknowledge(11)
    assert sender.caught_up
    sender.abort("it is over")
    assert not sender.caught_up


def test_a_stalled_learner_does_not_fill_the_senders_memory() -> None:
    sender = new_sender(backlog_bytes_max=100)
    sender.add_deliveries([delivery(position, 30) for position in range(11, 15)])
    with pytest.raises(CatchUpAborted, match="more than 100 bytes"):
        sender.take()


def test_acknowledgements_free_the_backlog() -> None:
    sender = new_sender(backlog_bytes_max=100)
    for position in range(11, 60):
        sender.add_deliveries([delivery(position, 30)])
        sender.take()
        sender.acknowledge(position)
    assert sender.caught_up


def test_a_gap_at_the_sender_aborts_the_catch_up() -> None:
    sender = new_sender()
    sender.add_deliveries([delivery(12)])
    with pytest.raises(CatchUpAborted, match="11 to 11"):
        sender.take()


@pytest.mark.parametrize("position", [9, 12])
def test_an_out_of_range_acknowledgement_is_rejected(position: int) -> None:
    sender = new_sender()
    sender.add_deliveries([delivery(11)])
    with pytest.raises(CatchUpAborted, match="is not one of 10 to 11"):
        sender.acknowledge(position)


def test_a_learner_applies_each_position_once_and_in_order() -> None:
    learner = Learner(4, 10)
    assert [each.position for each in learner.accept(CatchUpBatch((delivery(10), delivery(11), delivery(12))))] == [
        11,
        12,
    ]
    assert learner.accept(CatchUpBatch((delivery(11),))) == []
    with pytest.raises(CatchUpAborted, match="position 14 came after 12"):
        learner.accept(CatchUpBatch((delivery(14),)))


def test_a_learner_enters_the_next_epoch_only_with_every_position_before_the_seal() -> None:
    learner = Learner(4, 12)
    manifest = learner.manifest(Sealed(13, NEXT))
    assert manifest is not None
    assert (manifest.frontier, manifest.base, manifest.configuration) == (13, 13, NEXT)
    with pytest.raises(CatchUpAborted, match="the seal at 15 came after 12"):
        learner.manifest(Sealed(15, NEXT))


def test_a_learner_outside_the_next_epoch_gets_no_manifest() -> None:
    assert Learner(5, 12).manifest(Sealed(13, NEXT)) is None
