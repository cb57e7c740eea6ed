"""The time budget and the rotation of a nightly part. `.ci/nightly` loads this module as a pytest plug-in.

A part's tests form a ring. The night's shard starts at a point that NIGHT selects, and ends when NIGHTLY_BUDGET_S
seconds have passed since its first test began. A running test finishes, unless it iterates over `within_budget`.
"""

import functools
import math
import os
import time
from collections import Counter

import pytest

GOLDEN_RATIO = (1 + math.sqrt(5)) / 2
REASON = "the nightly budget is spent"


class BudgetSpent(pytest.skip.Exception):
    """Skips a test, or the rest of a search."""


def rotated(items):
    """Return the items, starting with tonight's first.

    Multiples of the golden ratio put each night's start into one of the widest gaps between the earlier starts.
    So shards of any size soon cover the ring, and no night needs to know how far the last one got.
    """
    start = int(int(os.environ.get("NIGHT", "0")) * GOLDEN_RATIO % 1 * len(items))
    return [*items[start:], *items[:start]]


@functools.cache
def _deadline():
    return time.monotonic() + float(os.environ.get("NIGHTLY_BUDGET_S", "inf"))


def is_spent():
    """Return True if the budget is used up. The first call in a process starts the clock, and returns False."""
    return time.monotonic() > _deadline()


def within_budget(seeds):
    """Yield the seeds of a long sweep, and skip the rest of the test once the budget is spent."""
    for done, seed in enumerate(rotated(seeds)):
        if done and is_spent():
            raise BudgetSpent(f"{REASON} after {done} of {len(seeds)} seeds")
        yield seed


def pytest_configure(config):
    config.option.loadscopereorder = False  # `--dist loadfile` would start with the largest file every night


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items):
    yield
    items[:] = rotated(items)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup():
    if is_spent():
        raise BudgetSpent(REASON)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(call):
    report = yield
    if call.excinfo and call.excinfo.errisinstance(BudgetSpent):  # `--peers` would make a failure of it
        report.outcome, report.longrepr = "skipped", (__file__, 1, call.excinfo.value.msg)
    return report


def pytest_terminal_summary(terminalreporter):
    def reports(*outcomes):
        return [report for outcome in outcomes for report in terminalreporter.stats.get(outcome, ())]

    ran = len({report.nodeid for report in reports("passed", "failed", "error", "xfailed", "xpassed")})
    skipped, cut_short, not_started = 0, 0, Counter()
    terminalreporter.section("nightly budget")
    for report in reports("skipped"):
        reason = report.longrepr[2]
        if reason == REASON:
            not_started[report.fspath] += 1
        elif reason.startswith(REASON):
            cut_short += 1
            terminalreporter.line(f"cut short: {report.nodeid}: {reason}")
        else:
            skipped += 1
    for path, count in sorted(not_started.items()):
        terminalreporter.line(f"not started: {count} in {path}")
    selected = ran + skipped + cut_short + not_started.total()
    terminalreporter.line(
        f"ran {ran} of {selected} tests; {skipped} skipped, {cut_short} cut short, {not_started.total()} not started"
    )
