"""Unit tests of the parts that log protocols share: step state, batching, CheckQuorum, ReadIndex and retention."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from replica.consensus.interface import (
    Command,
    Configuration,
    Context,
    Discard,
    Member,
    Put,
    Reason,
    Record,
    Write,
)
from replica.consensus.leader.batching import CommandQueue
from replica.consensus.leader.check_quorum import QuorumMonitor
from replica.consensus.leader.read_index import ReadIndexQueue
from replica.consensus.multipaxos.messages import DecidedRecord
from replica.consensus.options import COMMAND_BYTES_MAX, LogOptions
from replica.consensus.raft.terms import Terms
from replica.consensus.slots.retention import LogRetention
from replica.consensus.slots.snapshot_requests import SNAPSHOT_TIMEOUT_S, SnapshotRequester
from replica.consensus.step import StepState


class FakeStable:
    """An in-memory `Stable`."""

    def __init__(self, **values: str) -> None:
        self.rows: dict[bytes, Record] = {key.encode(): record(value) for key, value in values.items()}

    def get(self, table: str, key: bytes) -> Record | None:
        return self.rows.get(key)

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        yield from sorted((key, value) for key, value in self.rows.items() if first <= key < last)


def record(text: str) -> DecidedRecord:
    return DecidedRecord(text.encode())


def state(stable: FakeStable | None = None, replica: int = 1, n: int = 3) -> StepState:
    members = tuple(Member(number) for number in range(1, n + 1))
    return StepState(
        Context(
            replica=replica,
            configuration=Configuration(1, members, "shared"),
            stable=stable or FakeStable(),
            randomness=random.Random(1),
            incarnation=1,
            applied=0,
        )
    )


def two_of(replicas: object) -> bool:
    assert isinstance(replicas, set)
    return len(replicas) >= 2


# ----------------------------------------------------------------------------------------------------------- step state


def test_all_writes_of_a_step_share_one_ticket():
    step = state()
    step.begin(1.0)
    assert step.written == 0
    step.writes.append(Put("t", b"a", record("1")))
    assert step.written == 1
    step.writes.append(Put("t", b"b", record("2")))
    (persist,) = step.finish().persists
    assert (persist.ticket, len(persist.writes)) == (1, 2)
    step.begin(2.0)
    assert step.written == 1
    assert step.finish().persists == []


@pytest.mark.parametrize(
    ("writes", "seen"),
    [
        ([], "a1 c3"),
        ([Put("t", b"b", record("2"))], "a1 b2 c3"),
        ([Put("t", b"c", record("new")), Put("t", b"d", record("4"))], "a1 cnew d4"),
        ([Put("other", b"b", record("2"))], "a1 c3"),
        ([Discard("t", b"a", b"b")], "c3"),
        ([Discard("t", b"a", b"z"), Put("t", b"b", record("2"))], "b2"),
        ([Put("t", b"b", record("2")), Discard("t", b"a", b"c")], "c3"),
        ([Discard("t", b"c", b"d"), Put("t", b"c", record("new"))], "a1 cnew"),
    ],
)
def test_a_scan_sees_the_writes_and_discards_of_the_step(writes: list[Write], seen: str):
    step = state(FakeStable(a="1", c="3"))
    step.begin(0.0)
    step.writes.extend(writes)
    found = [f"{key.decode()}{value.value.decode()}" for key, value in step.scan("t", b"a", b"z")]  # type: ignore[attr-defined]
    assert " ".join(found) == seen


# ----------------------------------------------------------------------------------------------------------- the queue


def test_a_batch_takes_one_command_and_then_as_many_as_its_bounds_allow():
    intake = CommandQueue(state(), LogOptions(batch_max=10, batch_bytes_max=200))
    intake.offer([Command(b"x", count=6), Command(b"y", count=6), Command(b"z" * 150), Command(b"w" * 90)])
    assert [[command.payload[:1] for command in intake.take()] for _ in range(4)] == [[b"x"], [b"y"], [b"z"], [b"w"]]
    assert not intake
    intake.check()


def test_commands_that_do_not_fit_are_rejected_definitely():
    step = state()
    intake = CommandQueue(step, LogOptions(queue_max=2))
    intake.offer([Command(b"a"), Command(b"b"), Command(b"c"), Command(bytes(COMMAND_BYTES_MAX))])
    assert [(reject.reason, reject.definite) for reject in step.effects.rejections] == [
        (Reason.OVERLOADED, True),
        (Reason.UNSUPPORTED, True),
    ]
    assert intake.full
    intake.refuse(Reason.NOT_LEADER, 2)
    assert [reject.hint for reject in step.effects.rejections[2:]] == [2, 2]
    assert intake.operations == 0


def test_a_queue_is_full_at_or_beyond_its_limit():
    intake = CommandQueue(state(), LogOptions(queue_max=4))
    full = []
    for command in (Command(b"a", count=3), Command(b"b", count=1)):
        intake.offer([command])
        full.append(intake.full)
    assert full == [False, True]
    assert intake.take() == (Command(b"a", count=3), Command(b"b", count=1))
    core = state()
    intake = CommandQueue(core, LogOptions(queue_max=4))
    intake.offer([Command(payload, count=3) for payload in (b"a", b"b", b"c")])
    assert [reject.command.payload for reject in core.effects.rejections] == [b"c"], "there were six already"
    assert intake.full


# ---------------------------------------------------------------------------------------------------------- CheckQuorum


def test_a_quorum_is_lost_after_silence_and_as_many_heartbeats_as_fill_the_timeout():
    step = state()
    monitor = QuorumMonitor(step, LogOptions(heartbeat_s=0.1, election_timeout_min_s=0.4, election_timeout_max_s=0.8))
    monitor.begin()
    step.now = 0.5
    assert [monitor.quorum_lost(two_of) for _ in range(5)] == [False, False, False, False, True]
    monitor.heard(2)
    assert not monitor.quorum_lost(two_of)
    step.now = 60.0  # the process stalled, so there were no heartbeats to answer
    assert not monitor.quorum_lost(two_of)


def test_the_most_advanced_follower_is_chosen_among_those_in_contact():
    step = state()
    monitor = QuorumMonitor(step, LogOptions())
    monitor.begin()
    monitor.heard(2, 9)
    step.now = 5.0
    monitor.heard(3, 4)
    assert monitor.furthest() == 3
    monitor.heard(2)
    assert monitor.furthest() == 2
    step.now = 10.0
    assert monitor.furthest() is None


def test_a_leader_that_heard_of_a_quorum_just_in_time_has_not_lost_it():
    core, options = state(), LogOptions(election_timeout_min_s=0.5, election_timeout_max_s=1.0)
    monitor = QuorumMonitor(core, options)
    assert monitor.furthest() is None, "no follower has replied yet"
    monitor.begin()

    def lost() -> bool:
        return monitor.quorum_lost(lambda present: len(present) >= 2)

    core.now = 0.5
    assert not any(lost() for _ in range(100)), "an election timeout ago is still in time"
    core.now = 0.625
    heartbeats = 1
    while not lost():
        heartbeats += 1
    assert heartbeats * options.heartbeat_s > 0.5 >= (heartbeats - 1) * options.heartbeat_s
    monitor.heard(3, 8)
    monitor.heard(2, 7)
    assert monitor.furthest() == 3
    core.now = 1.0
    monitor.heard(2, 7)
    core.now = 1.75
    assert monitor.furthest() == 2, "the other was not heard of for the longer election timeout"


# ------------------------------------------------------------------------------------------------------------ ReadIndex


def test_an_acknowledgement_covers_earlier_rounds_but_not_future_ones():
    step = state(n=5)
    rounds = ReadIndexQueue(step, LogOptions())
    rounds.begin()
    assert not rounds.begin_round(1), "nothing waits"
    for token, index in ((1, 10), (2, 20)):
        rounds.on_read(token)
        assert rounds.begin_round(index)
    rounds.on_acknowledged(2, 1)
    assert rounds.confirmed(two_of) == 1
    rounds.grant(two_of)
    assert [(grant.token, grant.frontier) for grant in step.effects.reads] == [(1, 10)]
    rounds.on_acknowledged(3, 99)
    assert rounds.confirmed(two_of) == 2
    rounds.on_read(3)
    rounds.begin_round(30)
    rounds.grant(two_of)
    assert [grant.token for grant in step.effects.reads] == [1, 2], "99 was not an answer to a round to come"
    rounds.check()


# ---------------------------------------------------------------------------------------------------- snapshot requests


def test_a_snapshot_request_is_pending_until_it_is_obsolete_or_times_out():
    step = state()
    requests = SnapshotRequester(step)
    assert not requests.is_pending(0)
    requests.request(2, 10)
    assert requests.is_pending(9)
    assert not requests.is_pending(10)
    step.now = SNAPSHOT_TIMEOUT_S - 0.5
    assert requests.is_pending(9)
    step.now = SNAPSHOT_TIMEOUT_S
    assert not requests.is_pending(9)
    requests.request(2, 10)
    requests.forget()
    assert not requests.is_pending(9)


# ------------------------------------------------------------------------------------------------------------ retention


def test_retention_is_bounded_by_slots_and_by_known_bytes():
    retention = LogRetention(LogOptions(tail_slots=4, tail_bytes_max=100))
    for slot in range(1, 11):
        retention.delivered(slot, 10)
    assert retention.floor(10) == 6
    retention.delivered(11, 85)
    assert retention.floor(11) == 9
    assert retention.floor(9) == 9, "never beyond the snapshot"
    retention.clear()
    assert retention.floor(9) == 5


# ------------------------------------------------------------------------------------------------------------ the terms


def test_terms_are_run_length_encoded():
    terms = Terms(3, 1)
    for index, term in ((5, 2), (9, 4)):
        terms.begin(index, term)
    assert [terms.at(index) for index in range(3, 11)] == [1, 1, 2, 2, 2, 2, 4, 4]
    assert [terms.first_of(index) for index in (4, 8, 9)] == [3, 5, 9]
    assert [terms.last_at_most(term, 10) for term in (0, 1, 2, 3, 4, 9)] == [3, 4, 8, 8, 10, 10]
    assert terms.last_at_most(2, 6) == 6
    terms.raise_floor(6)
    assert (terms.floor, terms.floor_term, terms.last_term) == (6, 2, 4)
    terms.cut(9)
    assert terms.last_term == 2
    terms.raise_floor(20)
    assert (terms.floor, terms.floor_term) == (20, 2)


def test_terms_never_decrease_and_the_floor_stays():
    terms = Terms(3, 2)
    with pytest.raises(AssertionError):
        terms.begin(4, 1)
    with pytest.raises(AssertionError):
        terms.at(2)
    with pytest.raises(AssertionError):
        terms.cut(3)
