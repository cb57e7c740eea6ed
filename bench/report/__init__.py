"""Benchmark reports: terminal tables, plots, an HTML page, exports and comparisons.

`write_report` writes ``plots/`` and ``report.html`` into a complete or partial results directory. `compare` computes
ratios between two sets of runs. Everything is derived from the stored results, so a report can be regenerated later on
any machine.
"""

from bench.report.compare import Comparison, compare, incomparable
from bench.report.html_report import write_report
from bench.report.terminal import print_tables
from bench.report.views import ExperimentView, PointView, Prediction, experiments_of

__all__ = [
    "write_report",
    "print_tables",
    "compare",
    "Comparison",
    "incomparable",
    "experiments_of",
    "ExperimentView",
    "PointView",
    "Prediction",
]
