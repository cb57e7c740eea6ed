"""Tests that the schedule of unobserved writes is a linearization by itself, without a repair or a search."""

import itertools

import pytest

from bench.micro.micro_checker import make_history
from replica.verification import Budget, Header, Recorder, Verdict, check, write_schedule


@pytest.fixture(autouse=True)
def _without_repair(monkeypatch):
    monkeypatch.setattr("replica.verification.revision_order.Repair", None)


def put(key, made=None, **arguments):
    """Return a put that made a revision, or whose outcome is unknown."""
    return "put", key, arguments, made and {"revision": made}


def transaction(keys, made=None):
    result = {"revision": made, "succeeded": True, "results": [{"revision": made}] * len(keys)}
    puts = [{"operation": "put", "key": key, "value": "both"} for key in keys]
    return "transaction", None, {"then": puts}, made and result


def get(key, revision, create, mod, version):
    return "get", key, {}, {"revision": revision, "item": {"create": create, "mod": mod, "version": version}}


HISTORIES = {
    "a conditional put precedes an older put": [
        put("a"),
        put("a", 1),
        put("b", 3),
        put("a", if_revision=1),
        put("a", 6),
        get("a", 6, 1, 6, 4),
    ],
    "a known revision leaves the older put to an earlier gap": [
        put("a", 1),
        get("a", 1, 1, 1, 1),
        put("a"),
        put("b", 3),
        put("a"),
        put("a", 5, if_revision=4),
        get("a", 5, 1, 5, 4),
    ],
    "a known revision leaves a transaction to an earlier gap": [
        put("a", 1),
        put("b", 2),
        transaction("ab"),
        put("c", 4),
        put("a"),
        put("a", 6, if_revision=5),
        put("b", 7),
        get("a", 7, 1, 6, 4),
        get("b", 7, 2, 7, 3),
    ],
    "one transaction makes the revision that two keys expect": [
        put("a", 1),
        put("b", 2),
        put("b"),
        transaction("ab"),
        put("b"),
        put("a", if_revision=3),
        put("b", 5, if_revision=3),
        put("a", 6, if_revision=4),
    ],
    "a condition shows that a key is absent": [
        put("a", 1),
        transaction("ab"),
        put("a"),
        put("a", 3),
        put("b", 4, if_revision=0),
        get("a", 4, 1, 3, 3),
    ],
    "a key is created with two versions": [
        put("a"),
        transaction("aa", 1),
        put("a", 3),
        get("a", 3, 1, 3, 3),
    ],
}


def record(operations):
    recorder, clock = Recorder(Header(model="kv")), itertools.count(1)
    for client, (operation, key, arguments, result) in enumerate(operations):
        value = {"value": str(client)} if operation == "put" else {}
        identifier = recorder.invoke(client, operation, next(clock), key=key, arguments=arguments | value)
        if result:
            recorder.ok(identifier, next(clock), result)
    return recorder.history()


@pytest.mark.parametrize("name", HISTORIES)
def test_the_first_guess_is_right(name):
    assert check(record(HISTORIES[name]), budget=Budget(states=1)).verdict is Verdict.OK


@pytest.mark.heavy
@pytest.mark.parametrize(("operations", "seed"), [(20_000, 149), (20_000, 150), (104_000, 97), (104_000, 425)])
def test_a_long_history_takes_few_moves(operations, seed, monkeypatch):
    monkeypatch.setattr(write_schedule, "MOVES_MIN", 0)
    monkeypatch.setattr(write_schedule, "MOVES_PER_ENTRY", 4)
    history = make_history(operations=operations, model="kv", conditional=0.5, seed=seed)
    assert check(history, budget=Budget(states=1)).verdict is Verdict.OK


def test_versions_that_contradict_each_other_are_a_violation(monkeypatch):
    monkeypatch.undo()
    operations = [put("a"), put("a", 1), get("a", 1, 1, 1, 1), put("a", 2), get("a", 2, 3, 2, 3)]
    assert check(record(operations)).verdict is Verdict.VIOLATION
