"""Checks of data set versions: SQL queries that select the offending rows, and the verdict that checks give.

The metadata store imports `results`, so this module imports nothing that needs an extra.
"""

from synod.datasets.checks.queries import InvalidChecks
from synod.datasets.checks.results import Check, Outcome, Report

__all__ = ["Check", "Outcome", "Report", "InvalidChecks"]
