"""Tests of the data structures and heuristics that make long histories cheap to check."""

import random

import pytest

from bench.micro.micro_checker import make_history
from replica.verification import Budget, Header, Method, Recorder, Verdict, check, repair
from replica.verification.persistent_vector import PersistentVector
from replica.verification.replay import Gaps

from .keyvalue_support import HistoryGenerator


@pytest.mark.parametrize("seed", range(20))
def test_gaps_agree_with_a_set_of_what_is_claimed(seed):
    draw = random.Random(seed)
    claimed = {draw.randint(1, 60) for _ in range(draw.randrange(40))}
    gaps = Gaps(claimed)
    for _ in range(200):
        revision = draw.randint(1, 60)
        if revision in claimed:
            claimed.remove(revision)
            gaps.release(revision)
        else:
            claimed.add(revision)
            gaps.claim(revision)
        asked = draw.randint(1, 62)
        assert gaps.after(asked) == next(each for each in range(asked, 99) if each not in claimed)
        assert gaps.before(asked) == next(each for each in range(asked, -1, -1) if each not in claimed)
        assert (asked in gaps) == (asked not in claimed)
    others = {draw.randint(1, 60) for _ in range(10)}
    left = gaps.without(others)
    assert [each for each in range(1, 70) if each in left] == [
        each for each in range(1, 70) if each not in claimed | others
    ]


@pytest.mark.parametrize("size", [1, 31, 32, 33, 100])
def test_persistent_vectors_are_equal_exactly_when_their_values_are(size):
    draw = random.Random(size)
    plain = [0] * size
    slots = PersistentVector(plain)
    seen = {slots: tuple(plain)}
    for _ in range(300):
        changes = {draw.randrange(size): draw.randrange(2) for _ in range(draw.randint(1, 3))}
        for index, value in changes.items():
            plain[index] = value
        slots = slots.with_changes(changes)
        assert [*slots] == plain
        assert slots[size - 1] == plain[-1]
        assert slots == PersistentVector(plain)
        assert seen.setdefault(slots, tuple(plain)) == tuple(plain)
    assert len(seen) == len(set(seen.values()))


@pytest.mark.heavy
def test_a_repair_from_a_checkpoint_matches_one_from_the_start(monkeypatch):
    repaired = 0
    for seed in range(1500):
        history = HistoryGenerator(seed, revisioned=True).history()
        reports = []
        for between in (1, 1_000):
            monkeypatch.setattr(repair, "CHECKPOINT_INTERVAL", between)
            monkeypatch.setattr(repair, "CHECKPOINTS_MAX", 4)
            reports.append(check(history))
        assert reports[0] == reports[1], seed
        repaired += reports[0].method is Method.WITNESS and reports[0].uncertain > 0
    assert repaired > 300, repaired


def test_an_unseen_transaction_that_wrote_one_key_twice_explains_two_versions():
    recorder = Recorder(Header(model="kv"))
    puts = [{"operation": "put", "key": "x", "value": value} for value in "ab"]
    recorder.invoke(1, "transaction", 0.0, arguments={"then": puts})
    recorder.ok(recorder.invoke(2, "put", 1.0, key="x", arguments={"value": "c"}), 2.0, {"revision": 2})
    item = {"value": "c", "create": 1, "mod": 2, "version": 3}
    recorder.ok(recorder.invoke(2, "get", 3.0, key="x"), 4.0, {"revision": 2, "item": item})
    report = check(recorder.history())
    assert (report.verdict, report.method) == (Verdict.OK, Method.WITNESS)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("keys", "unknown", "conditional"),
    [(1, 0.05, 0.0), (1000, 0.5, 0.0), (1000, 0.05, 0.5), (20_000, 0.2, 0.0)],
    ids=["one hot key", "half unknown", "compare and set", "many keys"],
)
def test_a_history_with_revisions_is_checked_without_a_search(keys, unknown, conditional):
    for seed in range(3):
        history = make_history(
            operations=4_000, keys=keys, unknown=unknown, conditional=conditional, model="kv", seed=seed
        )
        report = check(history)
        assert (report.verdict, report.method) == (Verdict.OK, Method.WITNESS), seed


@pytest.mark.heavy
def test_guesses_are_repaired_when_many_outcomes_on_few_keys_are_unknown():
    result = [
        check(
            make_history(operations=2_500, clients=32, keys=5, unknown=0.2, conditional=0.3, model="kv", seed=seed),
            budget=Budget(states=1),
        ).method
        for seed in range(7)
    ]
    assert result.count(Method.WITNESS) >= 6, result


@pytest.mark.parametrize("seed", [12, 18, 34, 57])
def test_a_plain_put_explains_a_version_where_a_conditional_one_has_no_gap(seed, monkeypatch):
    """The repair of a wrong first guess costs so much that a long history would exhaust its budget."""
    monkeypatch.setattr("replica.verification.revision_order.Repair", None)
    history = make_history(operations=1500, keys=100, model="kv", conditional=0.5, seed=seed)
    assert check(history).verdict is Verdict.OK


@pytest.mark.heavy
@pytest.mark.parametrize("seed", [3, 6])
def test_a_long_history_of_conditional_puts_needs_no_repair(seed, monkeypatch):
    """Between them, these have chains of conditional puts that no result shows, and ranges of gaps with holes."""
    monkeypatch.setattr("replica.verification.revision_order.Repair", None)
    history = make_history(operations=100_000, model="kv", conditional=0.5, seed=seed)
    assert check(history).verdict is Verdict.OK
