"""Tests of the main loop with a scripted protocol: the order of its phases, and its bounds."""

import asyncio
from typing import Any

import pytest

import replica.node.mainloop.loop
from replica.consensus.interface import (
    Admitted,
    Command,
    Deliver,
    Effects,
    GrantRead,
    Proposed,
    Put,
    ReadRequested,
    Reason,
    Received,
    Reject,
    RejectRequest,
    Sealed,
    Send,
)
from replica.driver.scheduler import EAGER_APPLY_OPERATIONS
from replica.kv import batches, history
from replica.kv import operations as kv
from replica.kv.layout import HISTORY
from replica.node.mainloop.deferral import DeferralPolicy
from replica.wire import typed as wire
from tests.support.nodes import eventually
from tests.unit.node.mainloop.loop_support import LoopFixture, Note, Say, run_callbacks


def set_deferral(monkeypatch, delay_s):
    monkeypatch.setattr(DeferralPolicy, "choose_delay_s", lambda *_, **__: delay_s)


async def test_independent_messages_are_sent_before_the_commit_and_dependent_ones_after_it():
    fixture = LoopFixture()
    outcomes = fixture.put(b"key")
    assert fixture.trace == []
    await run_callbacks()
    assert fixture.trace == ["sent at once", "committed 1", "sent when durable", "applied"]
    (results,) = outcomes
    assert isinstance(batches.decode_results(results, 1)[0], kv.Written)


async def test_commands_that_arrive_together_share_one_iteration_commit_and_position():
    fixture = LoopFixture()
    for number in range(50):
        fixture.put(b"key%d" % number)
    await run_callbacks()
    assert fixture.protocol.seen == [["Proposed"], ["Persisted"]]
    assert fixture.trace.count("committed 1") == 1
    assert (fixture.machine.applied, fixture.machine.revision) == (1, 50)


async def test_histogram_buffers_stay_bounded_without_scrapes(monkeypatch):
    monkeypatch.setattr(replica.node.mainloop.loop, "FOLD_ITERATIONS", 4)
    fixture = LoopFixture()
    for _ in range(20):
        fixture.put(b"key")
        await run_callbacks()
    metrics = fixture.loop._metrics
    assert len(metrics.iteration_seconds._buffer) < 4
    assert metrics.iteration_seconds.count == metrics.iterations >= 20


async def test_the_skip_count_for_tracing_spans_batches():
    fixture = LoopFixture()
    stages = fixture.loop._stages
    stages.to_skip = 4
    payload = batches.pack_payload(0, batches.encode_operations([kv.Put(b"key", b"value")]))
    for first in (1, 4):
        fixture.loop.propose(*(Command(payload, 7, sequence) for sequence in range(first, first + 3)))
    assert (stages.session, stages.sequence) == (7, 5)
    fixture.loop.halt()


async def test_a_deferred_persisted_event_joins_the_next_iteration(monkeypatch):
    set_deferral(monkeypatch, 60.0)
    fixture = LoopFixture()
    fixture.protocol.patient = True
    for _ in range(3):
        fixture.loop.propose(
            Command(batches.pack_payload(0, batches.encode_operations([kv.Put(b"key", b"value")])), count=1)
        )
        await run_callbacks()
    assert fixture.trace == ["sent at once", "committed 1", "sent when durable"] * 3
    assert fixture.protocol.seen == [["Proposed"], ["Persisted", "Proposed"], ["Persisted", "Proposed"]]


async def test_a_deferred_persisted_event_is_delivered_without_further_input(monkeypatch):
    set_deferral(monkeypatch, 0.001)
    fixture = LoopFixture()
    fixture.protocol.patient = True
    outcomes = fixture.put(b"key")
    await eventually(lambda: outcomes, "the answer")
    assert fixture.protocol.seen == [["Proposed"], ["Persisted"]]


async def test_a_large_foreign_command_is_applied_sooner_than_a_small_one(monkeypatch):
    set_deferral(monkeypatch, 60.0)
    fixture = LoopFixture()
    put = kv.Put(b"key", b"value")
    delivered = [
        Deliver(position, (Command(batches.pack_payload(0, batches.encode_operations([put] * count)), count=count),))
        for position, count in enumerate((1, EAGER_APPLY_OPERATIONS), 1)
    ]

    def vote(_event: Received, effects: Effects) -> None:
        effects.sends.append(Send((2,), Say("vote")))
        effects.deliveries.append(delivered.pop(0))

    fixture.protocol.on[Received] = vote
    fixture.loop.received(2, [Say("accept")])
    await run_callbacks()
    assert fixture.machine.applied == 0
    fixture.loop.received(2, [Say("accept")])
    await eventually(lambda: fixture.machine.applied == 2, "both applied")


async def test_deferrable_messages_join_the_next_iteration(monkeypatch):
    set_deferral(monkeypatch, 60.0)
    fixture = LoopFixture()
    fixture.protocol.deferrable_words = {"late vote"}
    fixture.loop.received(2, [Say("late vote")])
    await run_callbacks()
    assert fixture.protocol.seen == []
    fixture.loop.received(2, [Say("accept")])
    await run_callbacks()
    assert fixture.protocol.seen == [["Received", "Received"]]


async def test_deferrable_messages_are_processed_after_a_timeout(monkeypatch):
    set_deferral(monkeypatch, 0.001)
    fixture = LoopFixture()
    fixture.protocol.deferrable_words = {"late vote"}
    fixture.loop.received(2, [Say("late vote")])
    await eventually(lambda: fixture.protocol.seen, "an iteration")


async def test_a_message_is_not_deferred_while_a_client_waits():
    fixture = LoopFixture("thread")
    fixture.protocol.deferrable_words = {"late vote"}
    fixture.put(b"key")
    await run_callbacks()
    fixture.loop.received(2, [Say("late vote")])
    await run_callbacks()
    assert fixture.protocol.seen == [["Proposed"], ["Received"]]


async def test_iterations_continue_in_order_while_the_writer_thread_commits():
    fixture = LoopFixture("thread")
    first = fixture.put(b"a")
    await run_callbacks()
    second = fixture.put(b"b")
    await run_callbacks()
    assert fixture.trace == ["sent at once", "committed 1"] * 2
    assert not first
    fixture.complete()
    await run_callbacks()
    assert first
    assert second
    assert fixture.trace[4:] == ["sent when durable"] * 2 + ["applied"]
    assert fixture.machine.applied == 2


async def test_an_iteration_proposes_at_most_its_budget_and_the_rest_follows():
    fixture = LoopFixture(turn_operations_max=10)
    for number in range(25):
        fixture.put(b"key%d" % number)
    await run_callbacks(40)
    assert fixture.protocol.seen.count(["Proposed"]) == 3
    assert fixture.machine.revision == 25


async def test_an_iteration_processes_a_bounded_number_of_messages():
    fixture = LoopFixture(turn_events_max=10)
    for _ in range(5):
        fixture.loop.received(2, [Say("hello")] * 6)
    assert fixture.loop.inbox.received_count == 30
    await run_callbacks()
    assert [len(events) for events in fixture.protocol.seen] == [12, 12, 6]
    assert fixture.loop.inbox.received_count == 0


async def test_reads_that_arrive_together_share_one_token_and_wait_for_their_frontier():
    fixture = LoopFixture("thread")
    stream = fixture.sessions.attach()
    read = wire.Read(count=1, operations=batches.encode_operations([kv.Get(b"key")]))
    fixture.protocol.on[ReadRequested] = lambda event, effects: effects.reads.append(GrantRead(event.token, 1))
    fixture.sessions.receive(stream, wire.ClientFrame(hello=wire.Hello(wire_version=1), reads=[read] * 3))
    fixture.put(b"key")
    await run_callbacks()
    assert fixture.protocol.seen[0] == ["Proposed", "ReadRequested"]
    frame = await stream.next_frame()
    assert frame is not None
    assert not frame.read_results
    assert fixture.sessions.reads.waiting == 3
    fixture.complete()
    await run_callbacks()
    frame = await stream.next_frame()
    assert frame is not None
    assert len(frame.read_results) == 3
    for result in frame.read_results:
        (got,) = batches.decode_results(result.results, 1)
        assert isinstance(got, kv.Got)
        assert got.item is not None
    assert fixture.sessions.reads.waiting == 0


async def test_a_speculative_read_response_is_used_only_if_it_is_current():
    fixture = LoopFixture()
    fixture.put(b"key")
    await run_callbacks()
    asked: list[int] = []
    fixture.protocol.on[ReadRequested] = lambda event, effects: asked.append(event.token)
    fixture.protocol.on[Received] = lambda event, effects: effects.reads.append(
        GrantRead(asked.pop(0), fixture.protocol.position)
    )
    stream = fixture.sessions.attach()
    read = wire.Read(count=1, operations=batches.encode_operations([kv.Get(b"key")]))
    fixture.sessions.receive(stream, wire.ClientFrame(hello=wire.Hello(wire_version=1)))

    async def answer(write_between: bool) -> kv.AnyResult:
        fixture.sessions.receive(stream, wire.ClientFrame(reads=[read]))
        await run_callbacks()
        if write_between:
            fixture.put(b"key")
            await run_callbacks()
        before = fixture.queries
        fixture.loop.received(2, [Say("you lead")])
        await run_callbacks()
        assert fixture.queries - before == write_between
        while not (frame := await stream.next_frame()) or not frame.read_results:
            pass
        return batches.decode_results(frame.read_results[0].results, 1)[0]

    assert (await answer(write_between=False)).revision == 1
    assert (await answer(write_between=True)).revision == 2


async def test_a_session_gets_the_results_of_an_iteration_in_one_frame():
    fixture = LoopFixture("thread")
    stream = fixture.sessions.attach()
    fixture.sessions.receive(stream, wire.ClientFrame(hello=wire.Hello(wire_version=1, session=1)))
    fixture.loop.propose_detached(batches.encode_operations([kv.OpenSession(b"n")]), 1, lambda _: None, system=True)
    encoded = [batches.encode_operations([kv.Put(b"key%d" % number, b"v")]) for number in range(5)]
    incoming = [
        wire.Run(first_sequence=number + 1, count=1, operations=operations) for number, operations in enumerate(encoded)
    ]
    fixture.sessions.receive(stream, wire.ClientFrame(runs=incoming))
    assert fixture.sessions.writes.in_flight_operations == 5
    await run_callbacks()
    assert (await stream.next_frame()) is not None  # the welcome
    fixture.complete()
    await run_callbacks()
    frame = await stream.next_frame()
    assert frame is not None
    assert [result.first_sequence for result in frame.results] == [1, 2, 3, 4, 5]
    assert fixture.sessions.writes.in_flight_operations == 0
    assert fixture.sessions.writes.in_flight_bytes == 0


async def test_a_protocol_rejection_reaches_the_submitter():
    fixture = LoopFixture()
    stream = fixture.sessions.attach()
    fixture.sessions.receive(stream, wire.ClientFrame(hello=wire.Hello(wire_version=1, session=7)))

    def refuse(event: Proposed, effects: Effects) -> None:
        effects.rejections.extend(Reject(command, Reason.NOT_LEADER, True, 2) for command in event.commands)

    fixture.protocol.on[Proposed] = refuse
    fixture.protocol.on[ReadRequested] = lambda event, effects: effects.refused_reads.append(
        RejectRequest(event.token, Reason.NOT_LEADER, hint=2)
    )
    operations = batches.encode_operations([kv.Put(b"key", b"value")])
    frame = wire.ClientFrame(
        runs=[wire.Run(first_sequence=3, count=1, operations=operations)],
        reads=[wire.Read(id=9, count=1, operations=batches.encode_operations([kv.Get(b"key")]))],
    )
    fixture.sessions.receive(stream, frame)
    outcomes = fixture.put(b"key")
    await run_callbacks()
    answer = await stream.next_frame()
    assert answer is not None
    for_run, for_read = answer.rejections
    assert (for_run.first_sequence, for_run.count, for_run.definite) == (3, 1, True)
    assert (for_read.read_id, for_read.code, for_read.leader_address) == (9, wire.Code.NOT_LEADER, "elsewhere:1")
    assert isinstance(outcomes[0], Reject)
    assert fixture.sessions.writes.in_flight_operations == 0


async def test_a_timer_fires_once_it_is_due():
    fixture = LoopFixture()

    def arm(_event: Received, effects: Effects) -> None:
        effects.timers["alarm"] = 0.01

    fixture.protocol.on[Received] = arm
    fixture.loop.received(2, [Say("set the alarm")])
    await run_callbacks()
    assert fixture.protocol.seen == [["Received"]]
    fired = asyncio.ensure_future(fixture.loop.until(lambda: ["TimerFired"] in fixture.protocol.seen))
    fixture.now = 1.0
    await asyncio.wait_for(fired, 10)
    assert fixture.driver.next_deadline() is None


async def test_a_quiesced_loop_has_nothing_in_flight_and_does_not_step_until_resumed():
    fixture = LoopFixture("thread")
    fixture.put(b"a")
    await run_callbacks()
    quiesce_task = asyncio.ensure_future(fixture.loop.quiesce())
    outcomes = fixture.put(b"b")
    await run_callbacks()
    assert not quiesce_task.done()
    fixture.complete()
    await asyncio.wait_for(quiesce_task, 10)
    assert fixture.machine.applied == 1
    outside = fixture.loop.commit([Put("notes", b"x", Note(1))])
    await run_callbacks()
    fixture.complete()
    await asyncio.wait_for(outside, 10)
    assert fixture.protocol.seen.count(["Proposed"]) == 1
    fixture.loop.resume()
    await run_callbacks()
    fixture.complete()
    await run_callbacks()
    assert outcomes


async def test_quiescing_completes_when_only_extra_writes_were_in_flight():
    fixture = LoopFixture("thread")
    outside = fixture.loop.commit([Put("notes", b"x", Note(1))])
    quiesce_task = asyncio.ensure_future(fixture.loop.quiesce())
    await run_callbacks()
    assert not quiesce_task.done()
    fixture.complete()
    await asyncio.wait_for(asyncio.gather(quiesce_task, outside), 10)


async def test_an_admission_during_quiescence_is_delivered_on_resume():
    fixture = LoopFixture()
    fixture.driver.voting = False
    await asyncio.wait_for(fixture.loop.quiesce(), 10)
    fixture.loop.post(Admitted())
    await run_callbacks()
    assert fixture.protocol.seen == []
    assert not fixture.driver.voting
    fixture.loop.resume()
    await run_callbacks()
    assert fixture.protocol.seen == [["Admitted"]]
    assert fixture.driver.voting


async def test_an_admission_after_a_seal_counts_for_the_next_epoch():
    fixture = LoopFixture()
    fixture.driver.voting = False
    fixture.driver.sealed = Sealed(1, fixture.driver.configuration)
    fixture.loop.post(Admitted())
    await run_callbacks()
    assert fixture.protocol.seen == []
    assert fixture.driver.voting


async def test_an_exception_in_an_iteration_halts_the_loop_and_is_reported():
    fixture = LoopFixture()

    def fail(_event: Proposed, _effects: Effects) -> None:
        raise AssertionError("an invariant does not hold")

    fixture.protocol.on[Proposed] = fail
    waiting = asyncio.ensure_future(fixture.loop.until(lambda: False))
    fixture.put(b"key")
    await run_callbacks()
    assert str(fixture.failure) == "an invariant does not hold"
    assert fixture.loop.halted
    await asyncio.wait_for(waiting, 10)
    seen = len(fixture.protocol.seen)
    fixture.put(b"key")
    await run_callbacks()
    assert len(fixture.protocol.seen) == seen


@pytest.mark.parametrize("mode", ["inline", "thread"])
async def test_extra_writes_share_the_commit_of_a_group(mode):
    fixture = LoopFixture(mode)
    fixture.put(b"key")
    await run_callbacks(1)
    future = fixture.loop.commit([Put("notes", b"x", Note(1)), Put("notes", b"y", Note(2))])
    await run_callbacks()
    if mode == "thread":
        assert [writes for _, writes in fixture.submitted] == [1, 2]
        assert not future.done()
        fixture.complete()
    else:
        assert "committed 3" in fixture.trace
    await asyncio.wait_for(future, 10)


async def test_a_vote_is_sent_before_applying_unless_a_client_waits():
    fixture = LoopFixture("thread")
    fixture.put(b"key")
    await run_callbacks()
    fixture.complete()
    assert fixture.trace[-1] == "sent when durable"
    await run_callbacks()
    assert fixture.trace[-1] == "applied"
    stream = fixture.sessions.attach()
    fixture.sessions.receive(stream, wire.ClientFrame(hello=wire.Hello(wire_version=1, session=1)))
    run = wire.Run(first_sequence=1, count=1, operations=batches.encode_operations([kv.Put(b"key", b"value")]))
    fixture.sessions.receive(stream, wire.ClientFrame(runs=[run]))
    await run_callbacks()
    fixture.complete()
    assert fixture.trace[-1] == "applied"


async def test_a_command_without_a_local_waiter_is_applied_in_the_background(monkeypatch):
    set_deferral(monkeypatch, 0.0)
    fixture = LoopFixture("thread")

    fixture.loop.propose(foreign_put())
    await run_callbacks()
    fixture.complete()
    await eventually(lambda: "applied" in fixture.trace, "the deferred apply")


@pytest.mark.parametrize("waits", ["a read", "a waiter on a condition"])
async def test_a_deferred_apply_runs_at_once_when_a_waiter_appears(monkeypatch, waits):
    set_deferral(monkeypatch, 3600.0)
    fixture = LoopFixture("thread")
    fixture.loop.propose(foreign_put())
    await run_callbacks()
    fixture.complete()
    await run_callbacks()
    assert fixture.machine.applied == 0
    if waits == "a read":
        fixture.loop.request(ReadRequested, lambda _refused: None)
    else:
        task = asyncio.ensure_future(fixture.loop.until(lambda: fixture.machine.applied == 2))
        await run_callbacks()
        fixture.loop.propose(foreign_put())
        await run_callbacks()
        fixture.complete()
        await asyncio.wait_for(task, 10)
    await run_callbacks()
    assert fixture.machine.applied == (1 if waits == "a read" else 2)


def foreign_put() -> Command:
    """Return a command that no local client waits for."""
    return Command(batches.pack_payload(0, batches.encode_operations([kv.Put(b"key", b"value")])), 0, 7, 1)


async def test_deferred_state_machine_work_runs_after_the_responses():
    fixture = LoopFixture()
    stream = fixture.sessions.attach()
    fixture.sessions.receive(stream, wire.ClientFrame(hello=wire.Hello(wire_version=1, session=1)))
    await stream.next_frame()

    async def answered() -> bool:
        frame = await stream.next_frame()
        assert frame is not None
        assert len(frame.results) == 1
        return fixture.machine.deferred_done

    opening = batches.encode_operations([kv.OpenSession(b"n")])
    fixture.loop.propose_detached(opening, 1, lambda _outcome: None, system=True)
    await run_callbacks()
    answer = asyncio.ensure_future(answered())
    run = wire.Run(first_sequence=1, count=1, operations=batches.encode_operations([kv.Put(b"key", b"value")]))
    fixture.sessions.receive(stream, wire.ClientFrame(runs=[run]))
    assert not await asyncio.wait_for(answer, 10)
    await run_callbacks()
    assert fixture.machine.deferred_done


async def test_deferred_state_machine_work_runs_in_pieces_and_yields_to_requests(monkeypatch):
    monkeypatch.setattr(history, "PENDING_KEYS_MAX", 150)
    monkeypatch.setattr(history, "FLUSH_STEP_KEYS_MAX", 1)
    fixture = LoopFixture()
    stored_when_answered = []

    def second(_outcome) -> None:
        stored_when_answered.append(fixture.machine.store.count(HISTORY))

    def first(_outcome) -> None:
        fixture.loop.propose_detached(batches.encode_operations([kv.Put(b"later", b"")]), 1, second)

    fixture.loop.propose_detached(
        batches.encode_operations([kv.Put(b"%d" % key, b"") for key in range(200)]), 200, first
    )
    async with asyncio.timeout(30):
        while not (stored_when_answered and fixture.machine.deferred_done):  # noqa: ASYNC110 - there is no event for it
            await asyncio.sleep(0)
    assert stored_when_answered[0] < 100
    assert fixture.machine.store.count(HISTORY) >= 200


@pytest.mark.parametrize("remaining", [0.0001, 0.0004, 0.0016, 0.01])
async def test_no_timer_is_called_before_it_is_due(remaining):
    fixture = LoopFixture()
    asked: list[float] = []

    def call_later(delay: float, *_callback: Any) -> asyncio.TimerHandle:
        asked.append(round(delay * 1000) / 1000)  # as uvloop rounds
        return asyncio.get_running_loop().call_later(3600, lambda: None)

    def arm(_event: Received, effects: Effects) -> None:
        effects.timers["alarm"] = fixture.now + remaining

    fixture.protocol.on[Received] = arm
    fixture.loop._events = type("Events", (), {"call_later": staticmethod(call_later)})()
    fixture.loop.inbox.received.append((2, [Say("set the alarm")], 0))
    fixture.loop._step()
    assert asked
    assert asked[-1] >= remaining
    fixture.loop.halt()
