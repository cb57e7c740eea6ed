"""A version's checks are recorded, replaced and removed, and give its verdict."""

import numpy as np
import pytest

from synod.datasets.checks import Check
from synod.datasets.checks.results import verdict_of
from synod.metadata import InvalidValue, WrongState
from synod.metadata.api.connection import on_backend


@pytest.fixture
def version(md):
    return md.draft("dataset", "iris", publish="revision")


def test_the_worst_of_the_latest_results_is_the_verdict(md, version):
    verdicts = [verdict_of(md.checks(version))]
    for name, passed in (("a", True), ("b", None), ("c", np.False_), ("c", True), ("b", True)):
        md.record_check("iris@latest", name, passed=passed)
        verdicts.append(verdict_of(md.checks(version)))
    assert verdicts == [None, "passed", "undecided", "failed", "undecided", "passed"]
    assert md.checks(md.draft("dataset", "iris", publish="revision")) == []


def test_a_check_is_a_tag_that_blocks_no_purge(md, version):
    md.record_check(version, "a", passed=False, violations=np.int64(3), rows=1500)
    md.record_check(version, "b", passed=True)
    md.tag(version, {"synod.check.b": None})
    md.purge(md.archive(version))
    assert [(each.name, each.result, each.counts) for each in md.checks(version)] == [
        ("a", "failed", "3 violations in 1,500 rows")
    ]
    with pytest.raises(WrongState):
        md.record_check(version, "a", passed=True)


def test_the_first_format_is_read_and_no_other_passes(md, version):
    stored = '{"format":1,"result":"passed","violations":0,"rows":7,"time_ms":5}'
    others = {"b": stored.replace('"format":1', '"format":2'), "c": "passed", "d": '{"format":1,"result":"fine"}'}
    md.tag(version, {f"synod.check.{name}": text for name, text in (others | {"a": stored}).items()})
    assert md.checks(version) == [
        *(Check(name=name, result="undecided") for name in others),
        Check(name="a", result="passed", violations=0, rows=7, time_ms=5),
    ]


def test_more_checks_than_fit_a_transaction_are_recorded(md, version):
    checks = [Check(name=str(number), result="passed") for number in range(100)]
    on_backend(md, lambda backend: backend.checks.record(version.id, checks))
    assert len(md.checks(version)) == 100


@pytest.mark.parametrize(
    "wrong", [{"passed": "failed"}, {"passed": 1}, {"violations": -1}, {"rows": 1.5}, {"name": ""}]
)
def test_invalid_arguments_record_nothing(md, version, wrong):
    with pytest.raises(InvalidValue):
        md.record_check(version, **{"name": "a", "passed": True} | wrong)
    assert md.checks(version) == []


def test_drafts_and_models_take_no_checks(md):
    with pytest.raises(WrongState, match="DRAFT"):
        md.record_check(md.draft("dataset", "iris"), "a", passed=True)
    with pytest.raises(InvalidValue, match="no version of data"):
        md.record_check(md.draft("model", "m", publish="revision"), "a", passed=True)
