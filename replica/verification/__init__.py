"""Linearizability checker, and the history format that it reads.

The history format depends on nothing else in the project. The checker's models are written independently of
`replica.kv` and never import it, because a checker that shares code with the system under test shares its bugs.
"""

from .checker import MODELS, UnknownModel, check, find_model
from .diagram import draw_report, draw_violation
from .history import (
    FaultWindow,
    Header,
    History,
    HistoryError,
    Operation,
    Recorder,
    brief,
    merge_events,
    text,
    write_history,
)
from .reader import parse_history, read_history
from .verdict import Budget, Method, Report, Verdict, Violation

__all__ = [
    # histories
    "FaultWindow",
    "Header",
    "History",
    "HistoryError",
    "Operation",
    "Recorder",
    "brief",
    "merge_events",
    "parse_history",
    "read_history",
    "text",
    "write_history",
    # checking
    "MODELS",
    "Budget",
    "Method",
    "Report",
    "UnknownModel",
    "Verdict",
    "Violation",
    "check",
    "find_model",
    "draw_report",
    "draw_violation",
]
