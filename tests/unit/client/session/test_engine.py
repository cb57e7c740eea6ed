"""Tests of the session engine without a network: the frames sent and the outcome of each operation."""

import pytest

from replica.client.errors import (
    InvalidArgument,
    MaybeCommitted,
    NotCommitted,
    Overloaded,
    SessionLost,
    StorageFull,
    TooLarge,
    Unavailable,
    Unsupported,
)
from replica.client.session.batching import FRAME_SPACING_S, LARGE_BATCH, LINGER_S
from replica.client.session.engine import FRAME_OVERHEAD_BYTES
from replica.client.session.frames import QUEUE_OPERATIONS_MAX
from replica.client.session.reads import LOCAL
from replica.kv.batches import encode_results
from replica.kv.operations import AnyResult, Failed, Failure, Get, Written
from replica.wire.typed import Code, Consistency, Endpoint, RunResult, ServerFrame
from tests.unit.client.engine_driver import Driver, found, limits, operations_of, result_too_large

# ----------------------------------------------------------------------------------------------------- normal operation


def test_queued_writes_are_sent_as_one_batch_with_consecutive_sequences():
    client = Driver()
    client.put(3)
    client.attach()
    frame = client.frame()
    (run,) = frame.runs
    assert (run.first_sequence, run.count, run.acknowledged) == (1, 3, 0)
    assert [operation[1] for operation in operations_of(frame)[0]] == [b"w1", b"w2", b"w3"]
    assert client.sent() is None


def test_results_complete_their_operations_and_raise_the_watermark():
    client = Driver()
    client.put(2)
    client.attach()
    client.sent()
    client.answer(1, 2)
    assert client.outcomes == {"w1": Written(1), "w2": Written(2)}
    client.put()
    (run,) = client.frame().runs
    assert (run.first_sequence, run.acknowledged) == (3, 2)


def test_a_batch_may_be_answered_in_parts_and_out_of_order():
    client = Driver()
    client.put(3)
    client.attach()
    client.sent()
    client.answer(3)
    assert client.engine.writes.acknowledged == 0
    client.answer(1, 1)
    assert client.engine.writes.acknowledged == 1
    client.answer(2, 1)
    assert client.engine.writes.acknowledged == 3
    assert client.outcomes == {"w1": Written(1), "w2": Written(2), "w3": Written(3)}


def test_one_result_may_span_several_batches():
    client = Driver()
    client.put(2)
    client.attach()
    client.sent()
    client.put(2)
    assert [(run.first_sequence, run.count) for run in client.send_after_linger().runs] == [(3, 2)]
    client.answer(2, 2)
    assert set(client.outcomes) == {"w2", "w3"}
    client.answer(1, 4, [Written(9)] * 4)
    assert client.outcomes["w1"] == client.outcomes["w4"] == Written(9)
    assert client.outcomes["w2"] == Written(2)


def test_unexpected_results_are_ignored():
    client = Driver()
    client.put()
    client.attach()
    client.sent()
    client.answer(1)
    client.answer(1)
    client.answer(40, 3)
    assert client.outcomes == {"w1": Written(1)}


def test_invalid_results_are_an_error():
    client = Driver()
    client.put(2)
    client.attach()
    client.sent()
    with pytest.raises(ValueError, match="1 results where 2"):
        client.answer(1, 2, [Written(1)])


def test_nothing_is_sent_before_the_welcome():
    client = Driver()
    client.put()
    client.engine.begin_attach(client.now)
    assert client.sent() is None


def test_reads_are_batched_by_consistency_and_completed_by_id():
    client = Driver()
    client.get(2)
    client.get(1, consistency=1)
    client.attach()
    frame = client.frame()
    assert [(read.id, read.consistency, read.count) for read in frame.reads] == [(1, 0, 2), (2, 1, 1)]
    client.answer_read(2, [found(b"stale")])
    client.answer_read(1, [found(b"a"), found(b"b")])
    assert [client.outcomes[name].item.value for name in ("r1", "r2", "r3")] == [b"a", b"b", b"stale"]


# ----------------------------------------------------------------------------------------------------------- sessions


def test_a_client_that_only_reads_opens_no_session():
    client = Driver()
    client.get()
    assert client.attach() == b""
    client.sent()
    client.answer_read(1, [found()])
    assert client.engine.session == 0


def test_the_first_write_reconnects_to_open_a_session():
    client = Driver()
    client.get()
    client.attach()
    client.sent()
    client.put()
    assert client.sent() is None
    assert client.reconnect().stay
    client.lose_stream()
    assert client.attach(session=9) == b"nonce-1"
    frame = client.frame()
    assert frame.runs[0].first_sequence == 1
    assert frame.reads[0].id == 1


def test_the_nonce_is_reused_until_the_session_is_open():
    client = Driver()
    client.put()
    first = client.engine.begin_attach(client.now).nonce
    client.lose_stream()
    assert client.attach(session=7) == first == b"nonce-1"
    client.engine.session_lost("it was evicted")
    client.lose_stream()
    client.put()
    assert client.engine.begin_attach(client.now).nonce == b"nonce-2"


def test_the_session_is_kept_across_streams():
    client = Driver()
    client.put()
    client.attach(session=7)
    client.lose_stream()
    hello = client.engine.begin_attach(client.now)
    assert (hello.session, hello.nonce) == (7, b"")


def test_a_stream_lost_after_sending_is_followed_by_the_same_sequences():
    client = Driver()
    client.put(2)
    client.attach()
    client.sent()
    client.put()
    client.send_after_linger()
    client.lose_stream()
    client.put()
    client.attach()
    assert client.sent_batches() == [(1, 2), (3, 1), (4, 1)]
    client.answer(1, 4)
    assert client.outcomes["w4"] == Written(4)


def test_completed_operations_are_not_resent_after_a_reconnect():
    client = Driver()
    client.put(4)
    client.attach()
    client.sent()
    client.answer(1, 2)
    client.lose_stream()
    client.attach()
    frame = client.frame()
    (run,) = frame.runs
    assert (run.first_sequence, run.count, run.acknowledged) == (3, 2, 2)
    assert [operation[1] for operation in operations_of(frame)[0]] == [b"w3", b"w4"]
    client.answer(3, 2)
    assert len(client.outcomes) == 4


def test_session_loss_makes_sent_writes_indefinite_and_moves_unsent_ones_to_a_new_session():
    client = Driver()
    sent = client.put(2)
    client.attach(session=7, limits=limits(session_window=2))
    client.sent()
    waiting = client.put()
    client.reject(1, 2, Code.SESSION_UNKNOWN)
    assert all(isinstance(client.outcomes[token], SessionLost) for token in sent)
    assert client.reconnect().stay
    client.lose_stream()
    assert client.attach(session=8) == b"nonce-2"
    assert client.sent_batches() == [(1, 1)]
    client.answer(1)
    assert client.outcomes[waiting[0]] == Written(1)


def unknown(count: int = 1) -> list[AnyResult]:
    return [Failed(1, Failure.SESSION_UNKNOWN, "the session is not known")] * count


def test_a_write_rejected_for_an_unknown_session_on_its_only_attempt_is_resent():
    client = Driver()
    client.put(3, timeout_s=5.0)
    client.attach(session=7)
    client.sent()
    client.answer(2, results=[Written(1)])
    client.answer(1, results=unknown())
    assert isinstance(client.outcomes.pop("w3"), SessionLost)
    client.lose_stream()
    client.attach(session=8)
    frame = client.frame()
    assert [(run.first_sequence, run.count) for run in frame.runs] == [(1, 1)]
    assert operations_of(frame)[0][0][1] == b"w1"
    client.answer(1)
    assert client.outcomes == {"w1": Written(1), "w2": Written(1)}


def test_writes_rejected_in_one_frame_are_resent_in_order_under_the_next_session():
    client = Driver()
    client.put(4)
    client.attach(session=7)
    client.sent()
    parts = [RunResult(first_sequence=n, count=2, results=encode_results(unknown(2))) for n in (1, 3)]
    client.receive(results=parts)
    assert client.outcomes == {}
    client.lose_stream()
    client.attach(session=8)
    assert [operation[1] for run in operations_of(client.frame()) for operation in run] == [b"w1", b"w2", b"w3", b"w4"]


def test_a_write_in_doubt_is_not_resent_after_session_loss():
    client = Driver()
    client.put()
    client.attach(session=7)
    client.sent()
    client.lose_stream()
    client.attach(session=7)
    client.sent()
    client.answer(1, results=unknown())
    assert isinstance(client.outcomes["w1"], SessionLost)


def test_requeued_operations_keep_their_deadlines():
    client = Driver()
    client.put(timeout_s=1.0)
    client.put(timeout_s=5.0)
    client.attach(session=7)
    client.sent()
    client.answer(1, 2, unknown(2))
    client.pass_time(1.5)
    assert isinstance(client.outcomes["w1"], Unavailable)
    assert set(client.outcomes) == {"w1"}


def test_a_session_that_is_unknown_at_the_handshake_is_lost_too():
    client = Driver()
    client.put()
    client.attach()
    client.sent()
    client.lose_stream()
    client.engine.begin_attach(client.now)
    client.close(Code.SESSION_UNKNOWN)
    assert isinstance(client.outcomes["w1"], SessionLost)
    assert client.engine.session == 0


# ------------------------------------------------------------------------------------------------------------- leaders


def test_the_client_follows_the_leader_hint_of_a_rejection():
    client = Driver()
    client.put()
    client.attach()
    client.sent()
    client.reject(1, 1, Code.NOT_LEADER, leader="there:1")
    assert client.reconnect().hint == "there:1"
    assert client.outcomes == {}
    client.lose_stream()
    client.attach()
    assert client.sent_batches() == [(1, 1)]


def test_a_welcome_that_names_another_leader_is_a_hint():
    client = Driver()
    client.put()
    client.attach(leader=2, leader_address="there:1")
    assert client.sent() is None
    assert client.reconnect().hint == "there:1"
    assert client.sent() is None


def test_a_stale_reader_ignores_the_leader():
    client = Driver(follow_leader=False)
    client.get(consistency=1)
    client.attach(leader=2, leader_address="there:1")
    assert client.engine.take_reconnect() is None


PLACES = [
    Endpoint(replica=1, address="far", region="us", zone="a"),
    Endpoint(replica=2, address="near", region="eu", zone="b"),
    Endpoint(replica=3, address="here", region="eu", zone="a"),
]


def test_without_a_leader_or_region_the_client_seeks_the_nearest_replica():
    client = Driver()
    client.put()
    client.attach(routing="nearest", endpoints=PLACES)
    assert client.engine.seeks_nearest
    assert client.engine.switch_to_nearer("near")
    reconnect = client.engine.take_reconnect()
    assert reconnect is not None
    assert reconnect.hint == "near"
    assert client.sent() is None


@pytest.mark.parametrize(("routing", "stays"), [("nearest", True), ("leader", False)])
def test_a_client_is_not_sent_back_to_a_sequencer_that_takes_no_commands(routing, stays):
    client = Driver()
    client.put()
    client.attach(routing=routing, replica=2, leader=2, leader_address="sequencer")
    client.sent()
    client.reject(1, 1, Code.NOT_LEADER)
    client.reconnect()
    client.lose_stream()
    client.attach(routing=routing, replica=3, leader=2, leader_address="sequencer")
    assert (client.engine.take_reconnect() is None) == stays


@pytest.mark.parametrize(("routing", "redirects"), [("nearest", [True, False, True]), ("leader", [True, True, True])])
def test_a_client_stays_once_a_sequencer_has_not_welcomed_it(routing, redirects):
    client, seen = Driver(), []
    client.put()
    for _ in redirects:
        client.attach(routing=routing, replica=3, leader=2, leader_address="sequencer")
        seen.append(client.engine.take_reconnect() is not None)
        client.lose_stream()
    assert seen == redirects


def test_a_client_that_knows_its_region_or_follows_a_leader_measures_nothing():
    placed = Driver(region="eu")
    placed.put()
    placed.attach(routing="nearest", endpoints=PLACES)
    assert not placed.engine.seeks_nearest
    led = Driver()
    led.put()
    led.attach(endpoints=PLACES)
    assert not led.engine.seeks_nearest


def test_the_client_does_not_switch_replicas_while_non_idempotent_writes_are_in_flight():
    client = Driver()
    client.put()
    client.attach(routing="nearest", exactly_once=False, endpoints=PLACES)
    assert client.sent() is not None
    assert not client.engine.switch_to_nearer("near")
    client.answer(1)
    assert client.engine.switch_to_nearer("near")


def test_a_switch_to_a_nearer_replica_leaves_no_write_in_doubt():
    client = Driver()
    client.put(2)
    client.attach(routing="nearest", endpoints=PLACES, limits=limits(run_operations_max=1))
    assert client.sent_batches() == [(1, 1), (2, 1)]
    assert client.engine.switch_to_nearer("near")
    client.put()
    client.answer(1)
    client.pass_time(1)
    assert client.sent() is None
    assert client.engine.take_reconnect() is None
    client.reject(2, 1, Code.OVERLOADED)
    assert client.reconnect().hint == "near"
    client.lose_stream()
    client.pass_time(10)
    assert isinstance(client.outcomes["w2"], NotCommitted)


def test_a_switch_to_a_nearer_replica_does_not_wait_for_a_silent_one():
    client = Driver()
    client.put()
    client.attach(routing="nearest", endpoints=PLACES)
    client.sent()
    assert client.engine.switch_to_nearer("near")
    client.pass_time(3)
    client.reconnect()
    client.lose_stream()
    client.attach()
    assert client.engine.take_reconnect() is None
    assert client.sent_batches() == [(1, 1)]


def test_a_stale_reader_prefers_its_own_zone_then_its_region():
    client = Driver(follow_leader=False, region="eu", zone="a")
    client.get(consistency=1)
    client.attach(replica=1, endpoints=PLACES)
    assert client.reconnect().hint == "here"
    client.lose_stream()
    client.attach(replica=1, endpoints=PLACES)
    assert client.reconnect().hint == "near"
    client.lose_stream()
    client.attach(replica=1, endpoints=PLACES)
    assert client.engine.take_reconnect() is None
    assert client.frame().reads


def test_a_client_without_a_region_keeps_its_replica():
    client = Driver(follow_leader=False)
    client.get(consistency=1)
    client.attach(replica=1, endpoints=PLACES)
    assert client.engine.take_reconnect() is None


def test_without_a_leader_writes_prefer_the_local_zone_too():
    client = Driver(region="eu", zone="b")
    client.put()
    client.attach(replica=1, endpoints=PLACES)
    assert client.reconnect().hint == "near"


def test_a_handshake_rejection_keeps_its_hint_when_the_stream_then_closes():
    client = Driver()
    client.put()
    client.engine.begin_attach(client.now)
    client.reject(0, 0, Code.NOT_LEADER, leader="there:1")
    client.close(Code.NOT_LEADER)
    assert client.reconnect().hint == "there:1"


def test_a_rejected_read_is_retried():
    client = Driver()
    client.get()
    client.attach()
    client.sent()
    client.reject_read(1, Code.NOT_LEADER, leader="there:1")
    client.lose_stream()
    client.attach()
    assert client.frame().reads[0].id == 1


def test_another_cluster_is_recognised():
    client = Driver()
    client.put()
    client.engine.begin_attach(client.now)
    client.close(Code.WRONG_CLUSTER)
    assert client.reconnect().mismatch


# ----------------------------------------------------------------------------------------------- definite, indefinite


def test_an_indefinite_rejection_is_tried_again_under_the_same_sequence():
    client = Driver()
    client.put()
    client.attach()
    client.sent()
    client.reject(1, 1, Code.UNAVAILABLE, definite=False)
    client.lose_stream()
    client.attach()
    assert client.sent_batches() == [(1, 1)]
    client.answer(1)
    assert client.outcomes == {"w1": Written(1)}


def test_a_deadline_before_anything_was_sent_is_definite():
    client = Driver()
    client.put(timeout_s=1.0)
    client.pass_time(1.5)
    assert isinstance(client.outcomes["w1"], Unavailable)
    assert "no replica answers" in str(client.outcomes["w1"])
    client.attach()
    assert client.sent() is None


def test_a_deadline_after_sending_is_indefinite_and_the_operation_is_not_sent_again():
    client = Driver()
    client.put(timeout_s=1.0)
    client.attach()
    client.sent()
    client.pass_time(1.5)
    assert isinstance(client.outcomes["w1"], MaybeCommitted)
    client.lose_stream()
    client.put()
    client.attach()
    frame = client.frame()
    assert [(run.first_sequence, run.acknowledged) for run in frame.runs] == [(2, 1)]
    client.answer(1)
    assert isinstance(client.outcomes["w1"], MaybeCommitted)


def test_a_deadline_after_definite_refusals_alone_is_definite():
    client = Driver()
    client.put(timeout_s=1.0)
    client.attach()
    client.sent()
    client.reject(1, 1, Code.NOT_LEADER)
    client.lose_stream()
    client.pass_time(1.5)
    assert isinstance(client.outcomes["w1"], Unavailable)


def test_a_definite_rejection_does_not_cover_an_earlier_attempt():
    client = Driver()
    client.put(timeout_s=1.0)
    client.attach()
    client.sent()
    client.lose_stream()
    client.attach()
    client.sent()
    client.reject(1, 1, Code.NOT_LEADER)
    client.pass_time(1.5)
    assert isinstance(client.outcomes["w1"], MaybeCommitted)


@pytest.mark.parametrize(("code", "error"), [(Code.UNSUPPORTED, Unsupported), (Code.STORAGE_FULL, MaybeCommitted)])
def test_only_an_unsupported_rejection_covers_earlier_attempts(code, error):
    client = Driver()
    client.put()
    client.attach()
    client.sent()
    client.lose_stream()
    client.attach()
    client.sent()
    client.reject(1, 1, code)
    assert isinstance(client.outcomes["w1"], error)


def test_a_partial_rejection_does_not_cover_the_part_in_flight():
    client = Driver()
    client.put(3, timeout_s=2)
    client.attach()
    client.sent()
    client.reject(3, 1, Code.OVERLOADED)  # the replica had capacity for the first two only
    client.pass_time(2)
    assert [type(client.outcomes[token]) for token in ("w1", "w2")] == [MaybeCommitted] * 2


def test_definite_rejections_of_all_parts_make_the_failure_definite():
    client = Driver()
    client.put(3, timeout_s=2)
    client.attach()
    client.sent()
    client.reject(3, 1, Code.NOT_LEADER)
    client.reject(1, 2, Code.NOT_LEADER)
    client.pass_time(2)
    assert {type(outcome) for outcome in client.outcomes.values()} == {Unavailable}


def test_a_part_in_flight_at_session_loss_is_not_resent():
    client = Driver()
    client.put(2)
    client.attach()
    client.sent()
    client.reject(2, 1, Code.NOT_LEADER)  # the first may have been executed, and its answer lost with the stream
    client.lose_stream()
    client.attach()
    assert client.sent_batches() == [(1, 2)]
    client.answer(1, 2, [Failed(1, Failure.SESSION_UNKNOWN, "evicted")] * 2)
    assert isinstance(client.outcomes["w1"], SessionLost)


@pytest.mark.parametrize("code", [Failure.CROWDED, Failure.WINDOW])
def test_an_unrecorded_failure_is_indefinite_while_another_attempt_is_in_flight(code):
    client = Driver()
    client.put(2)
    client.attach()
    client.sent()
    client.lose_stream()
    client.attach()
    assert client.sent_batches() == [(1, 2)]
    client.answer(1, 2, [Written(1), Failed(1, code, "not now")])  # of the first attempt: the second is still to come
    assert client.outcomes["w1"] == Written(1)
    assert isinstance(client.outcomes["w2"], MaybeCommitted)


def test_an_unrecorded_failure_is_definite_on_the_only_attempt():
    client = Driver()
    client.put()
    client.attach()
    client.sent()
    client.answer(1, 1, [Failed(1, Failure.CROWDED, "not now")])
    assert client.outcomes["w1"] == Failed(1, Failure.CROWDED, "not now")


def test_a_permanent_rejection_after_a_lost_stream_is_indefinite():
    client = Driver()
    client.put()
    client.attach()
    client.sent()
    client.lose_stream()
    client.attach()
    client.sent()
    client.reject(1, 1, Code.STORAGE_FULL)
    assert isinstance(client.outcomes["w1"], MaybeCommitted)


@pytest.mark.parametrize(
    ("code", "error"),
    [
        (Code.STORAGE_FULL, StorageFull),
        (Code.UNSUPPORTED, Unsupported),
        (Code.INVALID, InvalidArgument),
        (Code.TOO_LARGE, TooLarge),
    ],
)
def test_a_permanent_rejection_is_definite(code, error):
    client = Driver()
    client.put()
    client.attach()
    client.sent()
    client.reject(1, 1, code)
    assert isinstance(client.outcomes["w1"], error)
    assert isinstance(client.outcomes["w1"], NotCommitted)


def test_each_operation_has_its_own_deadline():
    client = Driver()
    client.put(timeout_s=5.0)
    client.put(timeout_s=1.0)
    client.get(timeout_s=1.0)
    client.get(timeout_s=5.0)
    client.attach()
    client.sent()
    client.put(timeout_s=1.0)
    client.pass_time(1.5)
    assert set(client.outcomes) == {"w2", "r3", "w5"}
    client.answer(1, 2)
    client.answer_read(1, [found(), found()])
    assert client.outcomes["w1"] == Written(1)
    assert client.outcomes["r4"] == found()
    assert isinstance(client.outcomes["w2"], MaybeCommitted)


def test_reads_never_fail_as_indefinite():
    client = Driver()
    client.get(timeout_s=1.0)
    client.attach()
    client.sent()
    client.pass_time(1.5)
    assert isinstance(client.outcomes["r1"], Unavailable)


def test_without_exactly_once_a_lost_stream_is_never_followed_by_a_repetition():
    client = Driver()
    client.put(2)
    client.attach(exactly_once=False)
    client.sent()
    client.put()
    client.lose_stream()
    assert all(isinstance(client.outcomes[token], MaybeCommitted) for token in ("w1", "w2"))
    client.attach(exactly_once=False)
    assert client.sent_batches() == [(3, 1)]


def test_without_exactly_once_an_indefinite_rejection_ends_the_operation():
    client = Driver()
    client.put()
    client.attach(exactly_once=False)
    client.sent()
    client.reject(1, 1, Code.UNAVAILABLE, definite=False)
    assert isinstance(client.outcomes["w1"], MaybeCommitted)


def test_without_exactly_once_a_definitely_rejected_batch_is_retried():
    client = Driver()
    client.put(2)
    client.attach(exactly_once=False)
    client.sent()
    client.reject(1, 2, Code.NOT_LEADER)
    client.lose_stream()
    client.attach(exactly_once=False)
    assert client.sent_batches() == [(1, 2)]


def test_without_exactly_once_a_partly_rejected_batch_is_not_resent():
    client = Driver()
    client.put(2)
    client.attach(exactly_once=False)
    client.sent()
    client.answer(1)
    client.reject(2, 1, Code.NOT_LEADER)
    assert client.outcomes["w1"] == Written(1)
    assert isinstance(client.outcomes["w2"], Unavailable)


def test_fail_all_distinguishes_definite_from_indefinite():
    client = Driver()
    sent = client.put(timeout_s=9.0)
    read = client.get()
    client.attach(limits=limits(session_window=1))
    client.sent()
    queued = client.put()
    client.engine.fail_all(Unavailable("end"), MaybeCommitted("end"))
    client.sent()
    assert isinstance(client.outcomes[sent[0]], MaybeCommitted)
    assert isinstance(client.outcomes[queued[0]], Unavailable)
    assert isinstance(client.outcomes[read[0]], Unavailable)
    assert client.engine.idle


# ------------------------------------------------------------------------------------------------------------- bounds


def test_no_sequence_goes_beyond_the_window():
    client = Driver()
    client.put(5)
    client.attach(limits=limits(session_window=3))
    assert client.sent_batches() == [(1, 3)]
    client.answer(2)
    assert client.sent() is None
    client.answer(1)
    assert client.sent_batches() == [(4, 2)]


def test_a_batch_respects_the_replicas_operation_limit():
    client = Driver()
    client.put(5)
    client.attach(limits=limits(run_operations_max=2))
    assert client.sent_batches() == [(1, 2), (3, 2), (5, 1)]


def test_large_values_are_spread_over_frames():
    client = Driver()
    client.put(5, value=bytes(6000))
    client.attach(limits=limits(frame_bytes_max=18_000))
    frames = []
    while (frame := client.sent()) is not None:
        assert frame.ByteSize() <= 18_000
        frames.append([(run.first_sequence, run.count) for run in frame.runs])
    assert sum(count for frame in frames for _, count in frame) == 5
    assert len(frames) == 3
    client.answer(1, 5)
    assert len(client.outcomes) == 5


def test_an_operation_too_large_for_any_frame_fails_and_takes_no_sequence():
    client = Driver()
    client.put(1, value=bytes(200_000))
    client.put(1)
    client.attach(limits=limits(frame_bytes_max=150_000))
    assert client.sent_batches() == [(1, 1)]
    assert isinstance(client.outcomes["w1"], TooLarge)
    client.answer(1)
    assert client.outcomes["w2"] == Written(1)


def test_retransmissions_are_spread_over_frames_too():
    client = Driver()
    client.put(4, value=bytes(60_000))
    client.attach(limits=limits(frame_bytes_max=150_000))
    assert sum(count for _, count in client.sent_batches()) == 4
    client.lose_stream()
    client.attach(limits=limits(frame_bytes_max=150_000))
    again = []
    while (frame := client.sent()) is not None:
        assert frame.ByteSize() <= 150_000
        again += [run.first_sequence for run in frame.runs]
    assert again[0] == 1
    client.answer(1, 4)
    assert len(client.outcomes) == 4


def test_a_full_queue_refuses_definitely():
    client = Driver()
    for _ in range(QUEUE_OPERATIONS_MAX):
        client.engine.writes.add((1, b"k", b"v"), "token", 1.0)
    with pytest.raises(Overloaded):
        client.engine.writes.add((1, b"k", b"v"), "token", 1.0)


def test_overload_causes_exponential_backoff():
    client = Driver()
    client.put()
    client.attach()
    pauses = []
    for _ in range(3):
        assert client.sent_batches() == [(1, 1)]
        client.reject(1, 1, Code.OVERLOADED)
        assert client.sent() is None
        pauses.append(client.engine.pause(client.now))
        client.now += pauses[-1]
    assert 0 < pauses[0] < pauses[1] < pauses[2]
    assert client.engine.take_reconnect() is None
    client.sent()
    client.answer(1)
    assert client.outcomes == {"w1": Written(1)}


@pytest.mark.parametrize("in_doubt", [False, True])
def test_a_refused_write_is_not_retried_just_before_its_deadline_unless_it_is_in_doubt(in_doubt):
    client = Driver()
    client.put(timeout_s=10)
    client.attach()
    if in_doubt:
        client.sent()
        client.lose_stream()
        client.attach()
    for seconds in (0, 6):
        client.now += seconds
        assert client.sent_batches() == [(1, 1)]
        client.reject(1, 1, Code.OVERLOADED)
    client.now += 2
    assert client.sent_batches() == [(1, 1)] * in_doubt
    outcome = client.outcomes.get("w1")
    assert isinstance(outcome, Overloaded) == isinstance(outcome, Unavailable) == (not in_doubt)


def test_a_write_whose_first_refusal_comes_late_is_not_retried():
    client = Driver()
    client.put(timeout_s=3)
    client.attach()
    client.sent()
    client.now += 2
    client.reject(1, 1, Code.OVERLOADED)
    client.now += 0.1
    assert client.sent() is None
    assert isinstance(client.outcomes["w1"], Overloaded)


@pytest.mark.parametrize("exactly_once", [True, False])
def test_a_write_that_failed_definitely_is_not_resent_with_the_rest_of_its_batch(exactly_once):
    client = Driver()
    for timeout_s in (10, 1, 10, 20, 1):
        client.put(timeout_s=timeout_s)
    client.attach(exactly_once=exactly_once)
    assert client.sent_batches() == [(1, 5)]
    client.reject(1, 5, Code.OVERLOADED)
    client.pass_time(1)
    assert [token for token, error in client.outcomes.items() if isinstance(error, NotCommitted)] == ["w2", "w5"]
    frame = client.frame()
    assert [[operation[1] for operation in batch] for batch in operations_of(frame)] == [[b"w1"], [b"w3", b"w4"]]
    client.answer(1)
    client.pass_time(10)
    client.answer(3, 2)
    assert isinstance(client.outcomes["w3"], MaybeCommitted)
    assert client.outcomes["w4"] == Written(4)
    assert client.engine.idle


def test_a_write_in_flight_stays_in_doubt_when_the_rejected_part_of_its_batch_expires():
    client = Driver()
    client.put(timeout_s=1)
    client.put(timeout_s=10)
    client.attach()
    client.sent()
    client.reject(1, 1, Code.OVERLOADED)
    client.pass_time(1)
    assert client.sent_batches() == [(2, 1)]
    client.reject(2, 1, Code.OVERLOADED)
    client.pass_time(10)
    assert isinstance(client.outcomes["w2"], MaybeCommitted)


def test_a_frame_of_many_small_batches_stays_within_the_limit():
    client = Driver()
    client.put(1000, value=bytes(60))
    for _ in ("sent", "resent"):
        client.attach(limits=limits(run_operations_max=2, frame_bytes_max=1 << 15))
        assert 1 << 14 < client.frame().ByteSize() <= 1 << 15
        client.sent_batches()
        client.lose_stream()


def test_for_a_replica_without_batching_each_operation_leaves_at_once_in_its_own_frame():
    client = Driver()
    client.put(3)
    client.attach(limits=limits(run_operations_max=1))
    for writes in (0, 3):  # the second time, operations are in flight
        client.put(writes)
        client.get(2)
        sizes = [[each.count for each in (*frame.runs, *frame.reads)] for frame in iter(client.sent, None)]
        assert sizes == [[1]] * 5


def test_an_abandoned_operation_is_never_sent():
    client = Driver()
    client.put(3)
    client.abandoned.add("w2")
    client.attach()
    frame = client.frame()
    assert [operation[1] for operation in operations_of(frame)[0]] == [b"w1", b"w3"]
    client.answer(1, 2)
    assert set(client.outcomes) == {"w1", "w3"}


def test_a_frame_reserves_space_for_its_overhead():
    client = Driver()
    client.put(200, value=bytes(1000))
    client.attach(limits=limits(frame_bytes_max=4 * FRAME_OVERHEAD_BYTES))
    while (frame := client.sent()) is not None:
        assert frame.ByteSize() <= 4 * FRAME_OVERHEAD_BYTES


# ---------------------------------------------------------------------------------------------------- failure isolation


def test_one_invalid_operation_does_not_fail_its_batch():
    client = Driver()
    client.put(3)
    client.attach()
    client.sent()
    client.reject(1, 3, Code.INVALID)
    assert client.sent_batches() == [(1, 1), (2, 1), (3, 1)]
    client.answer(1)
    client.reject(2, 1, Code.INVALID)
    client.answer(3)
    assert isinstance(client.outcomes["w2"], InvalidArgument)
    assert client.outcomes["w1"] == Written(1)
    assert client.outcomes["w3"] == Written(3)


def test_reads_whose_results_did_not_fit_are_retried_individually():
    client = Driver()
    client.get(3)
    client.attach()
    client.sent()
    client.answer_read(1, [found(b"large"), result_too_large(), result_too_large()])
    assert set(client.outcomes) == {"r1"}
    frame = client.frame()
    assert [(read.id, read.count) for read in frame.reads] == [(2, 1), (3, 1)]
    client.answer_read(3, [found(b"c")])
    client.answer_read(2, [result_too_large()])
    assert client.outcomes["r3"].item.value == b"c"
    assert client.outcomes["r2"] == result_too_large()


def test_reads_are_separated_when_their_stream_broke():
    client = Driver()
    client.get(3)
    client.attach()
    client.sent()
    client.lose_stream()
    client.attach()
    assert [read.count for read in client.frame().reads] == [1, 1, 1]


# ------------------------------------------------------------------------------------------------------ stall detection


def test_a_stalled_replica_causes_a_reconnect():
    client = Driver(stall_s=3.0)
    client.put()
    client.attach()
    client.sent()
    client.pass_time(2.0)
    assert client.engine.take_reconnect() is None
    client.pass_time(1.5)
    assert "no answer" in client.reconnect().reason


def test_an_idle_stream_causes_no_reconnect():
    client = Driver(stall_s=3.0)
    client.put()
    client.attach()
    client.sent()
    client.answer(1)
    client.pass_time(60)
    client.put()
    client.sent()
    client.pass_time(1.0)
    assert client.engine.take_reconnect() is None


def test_the_handshake_times_out():
    client = Driver(stall_s=3.0)
    client.put()
    client.engine.begin_attach(client.now)
    client.pass_time(3.5)
    assert client.engine.take_reconnect() is not None


def test_without_exactly_once_a_stall_causes_a_reconnect_only_after_a_deadline():
    client = Driver(stall_s=3.0)
    client.put(timeout_s=10.0)
    client.attach(exactly_once=False)
    client.sent()
    client.pass_time(5.0)
    assert client.engine.take_reconnect() is None
    client.pass_time(6.0)
    assert isinstance(client.outcomes["w1"], MaybeCommitted)
    assert client.engine.take_reconnect() is not None


# ------------------------------------------------------------------------------------------------------------ goodbye


def test_goodbye_is_said_once_nothing_is_outstanding():
    client = Driver()
    client.put()
    client.attach()
    client.sent()
    client.engine.say_goodbye()
    assert client.sent() is None
    client.answer(1)
    assert client.frame().goodbye
    assert client.sent() is None


# ------------------------------------------------------------------------------------------------------------- batching


def test_operations_linger_until_the_response_and_are_batched():
    client = Driver()
    client.put(4)
    client.attach()
    client.sent()
    for _ in range(3):
        client.put()
        assert client.sent() is None
    client.answer(1, 4)
    assert client.sent_batches() == [(5, 3)]


def test_a_large_batch_is_sent_with_one_frame_in_flight_but_not_with_two():
    client = Driver()
    client.put()
    client.attach()
    client.sent()
    client.put(LARGE_BATCH - 1)
    assert client.sent() is None
    client.put()
    assert client.sent_batches() == [(2, LARGE_BATCH)]
    client.put(LARGE_BATCH)
    assert client.sent() is None


def test_a_lone_request_never_lingers():
    client = Driver()
    client.put()
    client.attach()
    for first in (1, 2, 3):
        assert client.sent_batches() == [(first, 1)]
        client.answer(first)
        client.put()


def test_reads_and_writes_do_not_wait_for_each_other():
    client = Driver()
    client.put(4)
    client.get(4)
    client.attach()
    client.sent()
    client.answer_read(1, [found(b"a")] * 4)
    client.put()
    client.get(2)
    frame = client.frame()
    assert not frame.runs
    assert [read.count for read in frame.reads] == [2]
    client.answer(1, 4)
    assert client.sent_batches() == [(5, 1)]


def test_stale_and_large_reads_never_linger():
    client = Driver()
    client.attach()
    for number in (1, 2):
        client.get(8, consistency=Consistency.STALE)
        assert [read.id for read in client.frame().reads] == [number]
    for number in range(3, 9):
        client.engine.reads.add(Get(b"key"), f"alone{number}", 10.0, 0, alone=True)
        assert [read.id for read in client.frame().reads] == [number]


def test_lingering_ends_without_a_response():
    client = Driver()
    client.put(4)
    client.attach()
    client.sent()
    client.put()
    assert client.sent() is None
    assert client.engine.pause(client.now) == pytest.approx(LINGER_S)
    client.now += LINGER_S / 2
    client.put()
    assert client.sent() is None
    assert client.engine.pause(client.now) == pytest.approx(LINGER_S / 2)
    client.now += LINGER_S / 2
    assert client.sent_batches() == [(5, 2)]
    assert not client.engine.pause(client.now)


def test_high_latency_allows_more_frames_in_flight():
    client = Driver()
    client.put(4)
    client.attach()
    client.sent()
    client.now += 3.5 * FRAME_SPACING_S
    client.answer(1, 4)
    client.put(4)
    frames = 0
    while client.sent() is not None:
        frames += 1
        client.put()
    assert frames == 4


def test_a_frame_is_in_flight_until_all_its_operations_complete():
    client = Driver()
    client.put(2)
    client.put(2, timeout_s=0.005)
    client.attach()
    client.sent()
    client.put()
    client.answer(1, 2)
    assert client.sent() is None
    client.pass_time(0.01)
    assert isinstance(client.outcomes["w4"], MaybeCommitted)
    assert client.sent_batches() == [(5, 1)]


def test_a_rejected_frame_or_lost_stream_causes_no_lingering():
    client = Driver()
    client.put(4)
    client.attach()
    client.sent()
    client.put()
    client.reject(1, 4, Code.OVERLOADED)
    client.now += 1.0
    assert client.sent_batches() == [(1, 4), (5, 1)]
    client.lose_stream()
    client.put()
    client.attach()
    assert client.sent_batches() == [(1, 4), (5, 1), (6, 1)]


@pytest.mark.parametrize("waiting", [Driver.put, Driver.get])
@pytest.mark.parametrize("response", ["pong", "local read"])
def test_responses_that_need_no_quorum_do_not_hide_a_stall(waiting, response):
    client = Driver(stall_s=3)
    waiting(client)
    client.attach()
    client.frame()
    client.pass_time(2)
    if response == "pong":
        client.receive(pong=ServerFrame.Pong())
    else:
        client.get(consistency=LOCAL)
        client.answer_read(client.frame().reads[0].id, [found()])
    client.pass_time(2)
    assert "no answer" in client.reconnect().reason


def test_a_replica_that_works_through_local_reads_has_not_stalled():
    client = Driver(stall_s=3)
    client.attach()
    for _ in range(2):
        client.get(consistency=LOCAL)
        read = client.frame().reads[0]
    client.pass_time(2)
    client.answer_read(read.id, [found()])
    client.pass_time(2)
    assert client.engine.take_reconnect() is None
