"""HTML report of detected errors: the most probable errors highlighted in their rows, and the cells to label next.

The report has no scripts or external resources, and all table content is escaped.
"""

from __future__ import annotations

from importlib import resources
from typing import Final

import numpy as np
from jinja2 import Environment, StrictUndefined

from replica.text.output import printable
from synod.datasets.detection.findings import Findings

ROWS_MAX: Final = 200
"""Maximum number of rows shown."""
QUESTIONS: Final = 10
TEXT_MAX: Final = 500
"""Longer cells are truncated."""


def render_report(findings: Findings, title: str) -> str:
    """Return the report as HTML. Row numbers start at 1."""
    table, wrong = findings.table, findings.wrong
    is_calibrated = findings.labelled.any()

    def show(score: float) -> str:
        return f"{_percent(score)} %" if is_calibrated else f"{score:.2f}"

    worst = np.where(wrong, findings.probabilities, 0.0).max(axis=1)
    order = [int(row) for row in np.argsort(-worst, kind="stable") if worst[row] > 0]
    rows = [
        {
            "number": row + 1,
            "cells": [
                {
                    "text": _text(table.value(row, column)),
                    "wrong": bool(wrong[row, column]),
                    "score": show(findings.probabilities[row, column]),
                    "suggestion": None if (right := findings.suggestion(row, column)) is None else _text(right),
                }
                for column in range(len(table.columns))
            ],
        }
        for row in order[:ROWS_MAX]
    ]
    counts = sorted(zip(map(_text, table.names), wrong.sum(axis=0).tolist(), strict=True), key=lambda each: -each[1])
    questions = [
        {
            "number": each.row + 1,
            "column": _text(each.column),
            "text": _text(each.value),
            "score": show(each.probability),
        }
        for each in findings.questions(QUESTIONS)
    ]
    template = resources.files(__package__).joinpath("report.html.j2").read_text(encoding="utf-8")
    environment = Environment(autoescape=True, undefined=StrictUndefined, trim_blocks=True)
    return environment.from_string(template).render(
        title=_text(title),
        names=[_text(name) for name in table.names],
        cells=wrong.size,
        wrong=int(wrong.sum()),
        threshold=f"{findings.threshold:.2f}",
        labelled=int(findings.labelled.sum()),
        rows=rows,
        omitted=len(order) - len(rows),
        columns=[each for each in counts if each[1]],
        questions=questions,
        violations=[(_text(each.constraint), each.summary()) for each in findings.violations],
        dependencies=[(_text(each.text(table.names)), _percent(each.exceptions)) for each in findings.dependencies],
    )


def _text(text: str) -> str:
    return printable(text if len(text) <= TEXT_MAX else f"{text[:TEXT_MAX]}…")


def _percent(probability: float) -> int:
    return round(100 * float(probability))
