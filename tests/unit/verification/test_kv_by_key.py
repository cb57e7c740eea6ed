"""Tests of the ``kv-by-key`` model: a key's revisions order its changes, and surplus revisions are a violation."""

from typing import Any

from replica.verification import Budget, Header, History, Recorder, Verdict, check
from replica.verification.verdict import Method


class HistoryBuilder:
    """Builds a history of sequential or concurrent operations."""

    def __init__(self) -> None:
        self._recorder = Recorder(Header(model="kv-by-key"))
        self._now = 0.0

    def put(self, key: str, value: str, revision: int | None) -> None:
        """Record a put; a ``revision`` of None means an unknown outcome."""
        self._now += 2
        asked = self._recorder.invoke("c", "put", self._now, key=key, arguments={"value": value})
        if revision is not None:
            self._recorder.ok(asked, self._now + 1, {"revision": revision})

    def get(self, key: str, value: str, revision: int) -> None:
        """Read what was written at ``revision``."""
        self._now += 2
        item = {"value": value, "create": 1, "mod": revision, "version": revision}
        asked = self._recorder.invoke("c", "get", self._now, key=key)
        self._recorder.ok(asked, self._now + 1, {"revision": revision, "item": item})

    def move(self, keys: list[str], value: str) -> None:
        """A transaction that writes several keys."""
        self._now += 2
        puts = [{"operation": "put", "key": key, "value": value} for key in keys]
        asked = self._recorder.invoke("c", "transaction", self._now, arguments={"conditions": [], "then": puts})
        results: list[dict[str, Any]] = [{"revision": 2}, {"revision": 9}]
        self._recorder.ok(asked, self._now + 1, {"revision": 0, "succeeded": True, "results": results})

    @property
    def history(self) -> History:
        return self._recorder.history()


def test_revisions_of_different_keys_have_nothing_to_do_with_each_other():
    asking = HistoryBuilder()
    for revision in (1, 2, 3):
        asking.put("a", f"a{revision}", revision)
        asking.put("b", f"b{revision}", revision)
    asking.get("a", "a3", 3)
    report = check(asking.history)
    assert report.verdict is Verdict.OK
    assert report.method is Method.WITNESS
    assert report.states == 0


def test_two_writes_at_one_revision_of_a_key_are_a_violation_even_without_reads():
    asking = HistoryBuilder()
    asking.put("a", "one", 1)
    asking.put("a", "other", 1)
    report = check(asking.history)
    assert report.verdict is Verdict.VIOLATION
    assert "both made revision 1" in report.explanation


def test_a_revision_without_a_possible_writer_is_a_violation():
    asking = HistoryBuilder()
    asking.put("a", "one", 1)
    asking.put("a", "two", 3)
    report = check(asking.history)
    assert report.verdict is Verdict.VIOLATION
    assert "only 2 operations can have changed it" in report.explanation
    unheard = HistoryBuilder()
    unheard.put("a", "one", 1)
    unheard.put("a", "lost", None)
    unheard.put("a", "two", 3)
    assert check(unheard.history).verdict is Verdict.OK


def crowded(revisions: list[int], last: str) -> History:
    """Writes of one key at once, with a transaction among them that shows no revision; then a read."""
    recorder = Recorder(Header(model="kv-by-key"))
    asked = [recorder.invoke(f"c{n}", "put", 1.0, key="a", arguments={"value": str(n)}) for n in range(len(revisions))]
    absent = {"condition": "compare", "key": "a", "target": "exists", "relation": "=", "operand": 0}
    swap = recorder.invoke("c", "transaction", 1.0, arguments={"conditions": [absent], "then": []})
    for each, revision in zip(asked, revisions, strict=True):
        recorder.ok(each, 2.0, {"revision": revision})
    recorder.ok(swap, 2.0, {"revision": 0, "succeeded": False, "results": []})
    recorder.ok(recorder.invoke("c", "get", 3.0, key="a"), 4.0, {"revision": len(revisions), "item": {"value": last}})
    return recorder.history()


def test_revisions_guide_the_search_if_transactions_stay_within_one_key():
    report = check(crowded([*range(20, 0, -1)], last="0"), budget=Budget(states=100))
    assert report.verdict is Verdict.OK, report.explanation


def test_a_failed_guided_search_does_not_decide_the_verdict():
    assert check(crowded([1, 2, 3], last="0")).verdict is Verdict.OK
    assert check(crowded([1, 2, 3], last="never written")).verdict is Verdict.VIOLATION


def test_keys_connected_by_a_transaction_are_checked_by_value():
    asking = HistoryBuilder()
    asking.put("a", "one", 1)
    asking.put("alone", "one", 1)
    asking.move(["a", "b"], "moved")
    report = check(asking.history)
    assert report.verdict is Verdict.OK, report.explanation
    asking.get("a", "one", 1)
    assert check(asking.history).verdict is Verdict.VIOLATION
