"""Tests of the session engine's send window, renewals and sliding deadlines, on a simulated link."""

import math
from collections import deque

import pytest

from replica.client.errors import MaybeCommitted, OverloadTimeout, Unavailable
from replica.client.session.frames import SlidingDeadline
from replica.client.session.window import QUEUE_DELAY_S, VALID_S, WINDOW_BYTES_MAX, WINDOW_BYTES_MIN
from replica.kv.operations import GrantLease, KeepAlive, Put, RevokeLease, Written
from replica.wire.typed import Code
from tests.unit.client.engine_driver import Driver, operations_of

STEP_S = 0.02
LARGE = bytes(WINDOW_BYTES_MIN)
PUT, GRANT, RENEWAL, REVOCATION = (each.__struct_config__.tag for each in (Put, GrantLease, KeepAlive, RevokeLease))


class Link:
    """Carries a driver's frames at a limited rate, with unlimited buffers, to a replica that answers at once."""

    def __init__(self, client, mbit, round_trip_s):
        self.client, self.rate, self.round_trip_s = client, mbit * 125_000, round_trip_s
        self.busy_until = 0.0
        self.under_way = deque()

    def step(self):
        client = self.client
        while (frame := client.sent()) is not None:
            self.busy_until = max(self.busy_until, client.now) + frame.ByteSize() / self.rate
            batches = [(run.first_sequence, run.count) for run in frame.runs]
            self.under_way.append((self.busy_until + self.round_trip_s, batches))
        client.pass_time(STEP_S)
        while self.under_way and self.under_way[0][0] <= client.now:
            for first, count in self.under_way.popleft()[1]:
                client.answer(first, count)
        assert client.engine.take_reconnect() is None

    def time_renewal(self):
        began, token = self.client.now, f"renewal at {self.client.now}"
        self.client.engine.writes.add_renewal(KeepAlive(1), token, 100.0)
        while token not in self.client.outcomes:
            self.step()
        return self.client.now - began


def attached(round_trip_s=0.0, **options):
    client = Driver(**options)
    client.put()
    client.attach()
    client.sent_batches()
    client.pass_time(round_trip_s)
    client.answer(1)
    client.outcomes.clear()
    return client


def tags_sent(client):
    frames = iter(client.sent, None)
    return [operation[0] for frame in frames for batch in operations_of(frame) for operation in batch]


def put_sliding(client, token, value=b"v"):
    client.engine.writes.queue.extend([Put(b"key", value)], [token], SlidingDeadline.starting(client.now, 10.0))


@pytest.mark.heavy
@pytest.mark.parametrize("value_bytes", [10_000, 1 << 20])
@pytest.mark.parametrize(("mbit", "round_trip_s"), [(8, 0.0), (8, 0.1), (40, 0.1), (20, 0.6)])
def test_a_backlog_fills_the_link_and_delays_a_renewal_only_briefly(mbit, round_trip_s, value_bytes):
    client = attached(round_trip_s)
    link = Link(client, mbit, round_trip_s)
    began, count = client.now, 20 * link.rate // value_bytes
    tokens = [f"put {number}" for number in range(count)]
    client.engine.writes.queue.extend([Put(b"key", bytes(value_bytes))] * count, tokens, math.inf)
    waits_s = []
    while tokens[-1] not in client.outcomes:
        waits_s.append(link.time_renewal())
    assert max(waits_s) <= 2 * round_trip_s + 3 * QUEUE_DELAY_S + value_bytes / link.rate
    assert count * value_bytes / link.rate >= 0.85 * (client.now - began - waits_s[-1])


def test_the_window_follows_a_link_that_becomes_slow():
    client = attached(stall_s=math.inf)
    link = Link(client, 1000, 0.0)
    client.put(1000, value=bytes(100_000), timeout_s=1000.0)
    while client.engine.writes.window.size < WINDOW_BYTES_MAX:
        link.step()
    link.rate = 1_000_000
    slow_since = client.now
    while client.now < slow_since + 2 * WINDOW_BYTES_MAX / link.rate:
        link.step()
    assert link.time_renewal() < 1.0


def test_the_window_grows_on_a_path_whose_latency_has_risen():
    client = attached(0.0)
    link = Link(client, 1000, 0.6)
    began, last = client.now, client.put(300, value=bytes(100_000), timeout_s=1000.0)[-1]
    while last not in client.outcomes:
        link.step()
    assert client.now - began < 15 * 0.6


def test_a_window_that_was_not_used_starts_small_again():
    client = attached()
    link = Link(client, 1000, 0.0)
    last = client.put(300, value=bytes(100_000))[-1]
    while last not in client.outcomes:
        link.step()
    client.pass_time(VALID_S + 1)
    client.put(10, value=LARGE)
    assert tags_sent(client) == [PUT]


def test_writes_that_timed_out_still_fill_the_window_until_the_replica_is_left():
    client = attached()
    client.put(value=LARGE, timeout_s=0.1)
    assert tags_sent(client) == [PUT]
    client.pass_time(0.2)
    client.put(value=LARGE)
    assert tags_sent(client) == []
    client.pass_time(3.0)
    assert client.reconnect().silent
    client.lose_stream()
    client.attach()
    assert tags_sent(client) == [PUT]


def test_a_late_answer_opens_the_window():
    client = attached()
    client.put(value=LARGE, timeout_s=0.1)
    client.put(value=LARGE)
    assert client.sent_batches() == [(2, 1)]
    client.pass_time(0.2)
    client.answer(2)
    assert client.sent_batches() == [(3, 1)]


def test_only_a_renewal_overtakes_the_queue():
    client = attached()
    writes = client.engine.writes
    client.put(2, value=LARGE)
    assert tags_sent(client) == [PUT]
    writes.add(RevokeLease(1), "release", 10.0)
    writes.add_renewal(KeepAlive(2), "renewal", 10.0)
    order = tags_sent(client)
    for sequence in (2, 4):
        client.answer(sequence)
        order += tags_sent(client)
    assert order == [RENEWAL, PUT, REVOCATION]


def test_a_renewal_that_has_a_sequence_number_is_resent_in_order():
    client = attached()
    client.put(value=LARGE)
    client.sent_batches()
    client.engine.writes.add_renewal(KeepAlive(1), "renewal", 10.0)
    client.pass_time(1.0)
    assert tags_sent(client) or operations_of(client.send_after_linger())
    client.lose_stream()
    client.attach()
    assert tags_sent(client) == [PUT, RENEWAL]


def test_a_cancelled_renewal_does_not_hold_back_the_queue():
    client = attached()
    client.engine.writes.add_renewal(KeepAlive(1), "renewal", 10.0)
    client.engine.writes.add(RevokeLease(1), "release", 10.0)
    client.abandoned.add("renewal")
    assert tags_sent(client) == [REVOCATION]


def test_a_queued_renewal_times_out_like_any_write():
    client = Driver()
    client.engine.tick(client.now)
    client.engine.writes.add_renewal(KeepAlive(1), "renewal", 1.0)
    client.pass_time(0.9)
    assert not client.engine.idle
    client.pass_time(0.2)
    assert isinstance(client.outcomes["renewal"], Unavailable)


def test_keep_alives_hold_the_stream_and_a_sliding_deadline_but_not_a_fixed_one():
    client = attached()
    put_sliding(client, "sliding", LARGE)
    (fixed,) = client.put()
    client.sent_batches()
    for _ in range(30):
        client.pass_time(1.0)
        client.receive()
    assert client.engine.take_reconnect() is None
    assert list(client.outcomes) == [fixed]
    client.pass_time(0.5)
    assert client.engine.silence_s(client.now) == 0.5
    client.pass_time(9.6)
    assert isinstance(client.outcomes["sliding"], MaybeCommitted)


def test_a_sliding_deadline_outlasts_the_writes_before_it():
    client = attached()
    link = Link(client, 8, 0.1)
    client.put(200, value=bytes(100_000), timeout_s=1000.0)
    put_sliding(client, "last")
    while "last" not in client.outcomes:
        link.step()
    assert isinstance(client.outcomes["last"], Written)


def test_answered_renewals_do_not_prolong_a_write_that_is_always_refused():
    client = attached()
    put_sliding(client, "refused")
    for second in range(11):
        client.engine.writes.add_renewal(KeepAlive(1), f"renewal {second}", 10.0)
        while (frame := client.sent()) is not None:
            for run, (operation,) in zip(frame.runs, operations_of(frame), strict=True):
                if operation[0] == RENEWAL:
                    client.answer(run.first_sequence)
                else:
                    client.reject(run.first_sequence, 1, Code.OVERLOADED)
        client.pass_time(1.0)
    assert isinstance(client.outcomes["refused"], OverloadTimeout)


def test_a_write_whose_caller_has_given_up_is_not_resent():
    client = attached()
    first, _ = client.put(2)
    client.sent_batches()
    client.abandoned.add(first)
    client.lose_stream()
    client.attach()
    assert client.sent_batches() == [(3, 1)]
