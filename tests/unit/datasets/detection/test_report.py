"""The HTML report of detected errors, including escaping."""

import re

import numpy as np

from synod.datasets.detection import Findings, Table
from synod.datasets.detection.report import render_report

EVIL = "<script>alert(1)</script>"


def findings(table, probabilities):
    return Findings(table, np.array(probabilities), 0.5, np.zeros((table.rows, len(table.columns)), dtype=bool))


def test_table_content_is_escaped():
    table = Table.of({EVIL: [EVIL, "plain"], "b": ["{{ 7 * 7 }}", "\u202egnp.exe"]})
    shown = render_report(findings(table, [[0.9, 0.2], [0.1, 0.8]]), EVIL)
    assert "<script" not in shown
    assert "&lt;script&gt;" in shown
    assert "{{ 7 * 7 }}" in shown
    assert "\u202e" not in shown


def test_errors_are_marked_in_their_rows_most_probable_first():
    table = Table.of({"city": ["Wien", "Wiem", "Bern"], "size": ["", "2", "3"]})
    shown = render_report(findings(table, [[0.1, 0.6], [0.97, 0.1], [0.1, 0.1]]), "table.csv")
    assert re.findall(r'<th class="number" scope="row">(\d)</th>', shown) == ["2", "1"]
    assert re.findall(r"<mark>(.*?)</mark> <small>(.*?)<", shown) == [
        ("Wiem", "0.97"),
        ('<span class="empty">empty</span>', "0.60"),
    ]


def test_with_labels_a_score_is_a_probability():
    found = findings(Table.of({"city": ["Wien", "Wiem"]}), [[0], [0.97]])
    found.labelled[0] = True
    assert "<mark>Wiem</mark> <small>97 %" in render_report(found, "table.csv")


def test_a_table_without_findings_says_so():
    shown = render_report(findings(Table.of({"a": ["1"]}), [[0.1]]), "table.csv")
    assert "0 of 1 cells" in shown
    assert "<mark>" not in shown
