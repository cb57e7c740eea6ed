"""Keeps the messages of a run's client errors, and describes them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from bench.results.records import RunResult

REASONS_MAX: Final = 3
"""Distinct messages that are kept of each exception type. A message may name a key, so there can be very many."""

REASON_CHARACTERS_MAX: Final = 300


def add_reason(reasons: dict[str, list[str]], name: str, message: str) -> None:
    """Add a message of the exception type ``name``, as one line, if it is among the first distinct ones."""
    kept = reasons.setdefault(name, [])
    if len(kept) < REASONS_MAX and (line := " ".join(message[:REASON_CHARACTERS_MAX].split())) and line not in kept:
        kept.append(line)


def merge_reasons(parts: Iterable[Mapping[str, Sequence[str]]]) -> dict[str, list[str]]:
    """Combine the messages of several generators or runs."""
    reasons: dict[str, list[str]] = {}
    for part in parts:
        for name, messages in part.items():
            for message in messages:
                add_reason(reasons, name, message)
    return reasons


def describe_errors(*runs: RunResult) -> str:
    """Return the count of each type of error with its messages; "" if there was none."""
    counts = sum((Counter(run.errors) for run in runs), Counter[str]())
    reasons = merge_reasons(run.error_reasons for run in runs)
    return ", ".join(
        f"{count} times {name}" + (f" ({'; '.join(reasons[name])})" if name in reasons else "")
        for name, count in sorted(counts.items())
    )
