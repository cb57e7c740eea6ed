"""Tests that the ``kv`` model agrees with brute force, with and without fast paths and revisions."""

from collections import Counter

import pytest

from replica.verification.checker import check
from replica.verification.history import History
from replica.verification.verdict import Method, Verdict
from tests.unit.verification.keyvalue_support import HistoryGenerator

from .brute_force import is_store_linearizable

pytestmark = pytest.mark.heavy


def highest_revision(history: History) -> int:
    seen: list[int] = [each.result["revision"] for each in history.operations if each.outcome == "ok"]
    return max(seen, default=0) or 1


@pytest.fixture(scope="module")
def solved():
    """Histories by seed, each with the answer of brute force."""
    histories = [HistoryGenerator(seed, revisioned=True).history() for seed in range(3000)]
    return [(each, is_store_linearizable(each.operations, highest_revision(each))) for each in histories]


@pytest.mark.parametrize("witness", [True, False], ids=["revision order", "search"])
def test_the_checker_agrees_with_brute_force_on_thousands_of_histories(solved, witness):
    verdicts: Counter[Verdict] = Counter()
    methods: Counter[Method] = Counter()
    uncertain = 0
    for seed, (history, expected) in enumerate(solved):
        report = check(history, witness=witness)
        if report.verdict is not Verdict.UNKNOWN:
            assert report.verdict is (Verdict.OK if expected else Verdict.VIOLATION), (seed, report)
        verdicts[report.verdict] += 1
        methods[report.method] += 1
        uncertain += report.uncertain > 0
    assert min(verdicts[Verdict.OK], verdicts[Verdict.VIOLATION]) >= 900, verdicts
    assert verdicts[Verdict.UNKNOWN] <= 5, verdicts
    assert uncertain >= 900, uncertain
    if witness:
        assert methods[Method.WITNESS] > 1500, methods


def test_without_revisions_only_values_are_checked_by_search():
    verdicts: Counter[Verdict] = Counter()
    for seed in range(1500):
        history = HistoryGenerator(seed, revisioned=False).history()
        report = check(history)
        expected = is_store_linearizable(history.operations, 0)
        assert report.verdict is (Verdict.OK if expected else Verdict.VIOLATION), (seed, report)
        verdicts[report.verdict] += 1
    assert min(verdicts.values()) >= 450, verdicts
