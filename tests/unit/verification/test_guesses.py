"""Tests that operations with unknown outcomes take effect at most once, and never share a revision."""

import itertools

import pytest

from replica.verification.checker import check
from replica.verification.history import Header, Recorder
from replica.verification.verdict import Method, Verdict

from .brute_force import is_store_linearizable

ORDERS = pytest.mark.parametrize(("one", "other"), ["ab", "ba"])


def history_of(unknown_puts, completed, unknown_deletes=()):
    recorder, clock = Recorder(Header(model="kv")), itertools.count(1)
    for client, (key, arguments) in enumerate(unknown_puts, 1):
        recorder.invoke(client, "put", next(clock), key=key, arguments=arguments)
    for client, key in enumerate(unknown_deletes, 100):
        recorder.invoke(client, "delete", next(clock), key=key, arguments={})
    for name, key, arguments, result in completed:
        recorder.ok(recorder.invoke(0, name, next(clock), key=key, arguments=arguments), next(clock), result)
    return recorder.history()


def get(key, value, create, mod, version):
    return "get", key, {}, {"revision": 3, "item": {"value": value, "create": create, "mod": mod, "version": version}}


def with_one_gap(one, other):
    """Return completed operations by which revision 2 wrote ``other``, although the version of ``one`` needs it."""
    puts = [("put", one, {"value": "x"}, {"revision": revision}) for revision in (1, 3)]
    return [*puts, get(one, "x", 1, 3, 3), get(other, "2", 2, 2, 1)]


@pytest.mark.parametrize("candidates", [1, 2])
def test_two_keys_that_show_the_same_revision_are_a_violation(candidates):
    puts = [("a", {"value": "1"}), ("b", {"value": "2"})] * candidates
    history = history_of(puts, [get("a", "1", 1, 1, 1), get("b", "2", 1, 1, 1)])
    assert not is_store_linearizable(history.operations, 3)
    assert check(history).verdict is Verdict.VIOLATION


@ORDERS
@pytest.mark.parametrize("expected", [2, 7])
def test_a_revision_that_one_key_shows_explains_no_version_of_another(one, other, expected):
    puts = [(one, {"value": "1"}), (other, {"value": "2"}), (one, {"value": "9", "if_revision": expected})]
    history = history_of(puts, with_one_gap(one, other))
    assert not is_store_linearizable(history.operations, 3)
    assert check(history).verdict is not Verdict.OK


@ORDERS
def test_nor_does_it_if_both_keys_are_searched(one, other, monkeypatch):
    monkeypatch.setattr("replica.verification.repair.Repair.find", lambda *_: None)
    completed = [*with_one_gap(one, other), ("get", other, {}, {"revision": 4, "item": None})]
    history = history_of([(one, {"value": "1"}), (other, {"value": "2"})], completed, [other])
    assert not is_store_linearizable(history.operations, 4)
    assert check(history).verdict is not Verdict.OK


@ORDERS
def test_the_revision_that_a_conditional_put_expects_is_left_to_the_key_that_shows_it(one, other):
    puts = [(one, {"value": "1"}), (other, {"value": "2"}), (one, {"value": "9", "if_revision": 2})]
    report = check(history_of(puts, [get(other, "2", 2, 2, 1)]))
    assert (report.verdict, report.method) == (Verdict.OK, Method.WITNESS)


@pytest.mark.parametrize("first_value", [None, "1"])
def test_a_put_that_took_effect_twice_is_a_violation(first_value):
    """With ``first_value``, an earlier read shows the first effect. Otherwise only the creation revision does."""
    read = "get", "a", {}, {"revision": 1, "item": {"value": "1", "create": 1, "mod": 1, "version": 1}}
    completed = [read] * bool(first_value) + [("put", "a", {"value": "x"}, {"revision": 2}), get("a", "1", 1, 3, 3)]
    history = history_of([("a", {"value": "1"})], completed)
    assert not is_store_linearizable(history.operations, 3)
    assert check(history).verdict is Verdict.VIOLATION


def test_a_guess_takes_no_operation_that_a_later_revision_needs():
    """The addition could have written the first value, but it alone can have written the second."""
    recorder = Recorder(Header(model="kv"))
    recorder.invoke(1, "put", 1, key="a", arguments={"value": "1", "if_revision": 9})
    recorder.invoke(2, "add", 2, key="a", arguments={"delta": 1})
    for revision in (1, 2):
        item = {"value": str(revision), "create": 1, "mod": revision, "version": revision}
        recorder.ok(
            recorder.invoke(0, "get", 3 * revision, key="a"), 3 * revision + 1, {"revision": revision, "item": item}
        )
    history = recorder.history()
    assert not is_store_linearizable(history.operations, 2)
    assert check(history).verdict is Verdict.VIOLATION
