"""The model ``kv-by-key``: revisions of a key give the order of its changes, and too many of them are wrong."""

from typing import Any

from replica.verification import Budget, Header, History, Recorder, Verdict, check
from replica.verification.verdict import Method


class Asking:
    """A history of operations one after the other, or of some at once."""

    def __init__(self) -> None:
        self._recorder = Recorder(Header(model="kv-by-key"))
        self._now = 0.0

    def put(self, key: str, value: str, revision: int | None) -> None:
        """Write; ``revision`` None: nobody heard."""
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
    asking = Asking()
    for revision in (1, 2, 3):
        asking.put("a", f"a{revision}", revision)
        asking.put("b", f"b{revision}", revision)
    asking.get("a", "a3", 3)
    report = check(asking.history)
    assert report.verdict is Verdict.OK
    assert report.method is Method.WITNESS
    assert report.states == 0


def test_two_writes_at_one_revision_of_a_key_are_wrong_though_nobody_reads():
    asking = Asking()
    asking.put("a", "one", 1)
    asking.put("a", "other", 1)
    report = check(asking.history)
    assert report.verdict is Verdict.VIOLATION
    assert "both made revision 1" in report.explanation


def test_a_change_that_nobody_can_have_made_is_wrong():
    asking = Asking()
    asking.put("a", "one", 1)
    asking.put("a", "two", 3)
    report = check(asking.history)
    assert report.verdict is Verdict.VIOLATION
    assert "only 2 operations can have changed it" in report.explanation
    unheard = Asking()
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


def test_revisions_show_the_search_the_way_where_transactions_keep_to_one_key():
    report = check(crowded([*range(20, 0, -1)], last="0"), budget=Budget(states=100))
    assert report.verdict is Verdict.OK, report.explanation


def test_a_way_that_leads_nowhere_decides_nothing():
    assert check(crowded([1, 2, 3], last="0")).verdict is Verdict.OK
    assert check(crowded([1, 2, 3], last="never written")).verdict is Verdict.VIOLATION


def test_keys_that_a_transaction_connects_are_judged_by_their_values():
    asking = Asking()
    asking.put("a", "one", 1)
    asking.put("alone", "one", 1)
    asking.move(["a", "b"], "moved")
    report = check(asking.history)
    assert report.verdict is Verdict.OK, report.explanation
    asking.get("a", "one", 1)
    assert check(asking.history).verdict is Verdict.VIOLATION
