"""Ranking of findings, and their file format."""

import random

import numpy as np
import pytest

from synod.datasets.inspection import InspectionError, read
from synod.datasets.inspection.findings import Finding, Findings, Sheet

NAMES = ("plain", 'quoted "', "line\r\nbreak\u2028", "=1+1")


@pytest.fixture
def findings():
    scores = np.array([[0.5, np.nan, -0.25, 0.0], [0.1, 0.2, 0.3, 0.4]])
    sheet = Sheet("m", "l", "correlation", (0, 1), scores, scores - 1, scores + np.inf, scores > 0.2, scores)
    return Findings(NAMES, (sheet,), 10, 20, 0.95)


def test_a_file_is_read_as_it_was_written(findings, tmp_path):
    findings.save(tmp_path / "found")
    about, lines = read(tmp_path / "found")
    assert about["hypotheses"] == list(NAMES)
    assert lines == list(findings)
    assert lines[1] == Finding("m", "l", 0, NAMES[1], "correlation", None, None, None, believed=False)
    assert [path.name for path in tmp_path.iterdir()] == ["found"]


def test_the_strongest_findings_are_significant_and_sorted(findings):
    assert [each.score for each in findings.strongest(9)] == [0.5, 0.4, 0.3]
    assert [each.score for each in findings.strongest(2, believed=False)] == [0.5, 0.4]
    assert findings.strongest(9, "jaccard") == []


def test_a_malformed_file_is_rejected_with_a_reason(findings, tmp_path):
    path = tmp_path / "found"
    findings.save(path)
    whole = path.read_bytes()
    chance = random.Random(0)
    reasons = []
    for _ in range(500):
        broken = bytearray(whole)
        for _ in range(chance.randint(1, 4)):
            broken[chance.randrange(len(broken))] = chance.randrange(256)
        path.write_bytes(broken[: chance.choice([len(broken), chance.randrange(len(broken))])])
        try:
            read(path)
        except InspectionError as error:
            reasons.append(str(error))
    assert len(reasons) > 250
    assert all(str(path) in reason for reason in reasons)


def test_a_file_of_a_later_format_says_so(tmp_path):
    (tmp_path / "found").write_text('{"format": 9}\n')
    with pytest.raises(InspectionError, match="has format 9, and this version reads 1"):
        read(tmp_path / "found")


def test_a_misspelt_measure_is_an_error(findings):
    with pytest.raises(InspectionError, match=r"no measure 'corelation'.*'correlation'"):
        findings.strongest(3, "corelation")
