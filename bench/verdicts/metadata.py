"""Checks the metadata store after a run: its invariants, and that every acknowledged write is stored exactly once."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from bench.load.metadata.ledger import RunLedger, metric_name, metric_value
from bench.results import MetadataVerdict, RunVerdict
from replica.client import AsyncStore
from synod.metadata import AsyncMetadata, Execution, Point
from synod.metadata.maintenance.check import check
from synod.metadata.model import COMPLETE, RUN_TYPE

RUNS_IN_FLIGHT: Final = 32
VIOLATIONS_MAX: Final = 20
"""Violations whose descriptions are kept."""


async def check_metadata(store: AsyncStore, prefix: str, ledgers: Sequence[RunLedger]) -> MetadataVerdict:
    """Compare the store, at one revision, with the users' ledgers. Raises `SynodError` if it cannot be read."""
    metadata = AsyncMetadata(store, prefix=prefix)
    at = await metadata.revision()
    report = await check(store, prefix=prefix, at=at, present=[model for ledger in ledgers for model in ledger.models])
    if report.faults:  # the library may be unable to read such a store
        return MetadataVerdict(objects=report.objects, violations=report.faults[:VIOLATIONS_MAX])
    runs: dict[str | None, list[Execution]] = defaultdict(list)
    async for run in metadata.find_all(RUN_TYPE, at=at):
        assert isinstance(run, Execution)
        runs[run.name].append(run)
    slots = asyncio.Semaphore(RUNS_IN_FLIGHT)

    async def check_run(ledger: RunLedger) -> list[str]:
        stored = runs[ledger.name]
        if len(stored) != 1:
            return [f"run {ledger.name} is stored {len(stored)} times"] if stored or ledger.created else []
        if ledger.ended and stored[0].state != COMPLETE:
            return [f"run {ledger.name} was completed, but is {stored[0].state}"]
        violations: list[str] = []
        async with slots:
            for index in range(ledger.metrics):
                points = [point async for point in metadata.metric(stored[0], metric_name(index), at=at)]
                if problem := next(_point_violations(ledger, index, points), ""):
                    violations.append(f"run {ledger.name}, {metric_name(index)}: {problem}")
        return violations

    by_run = await asyncio.gather(*map(check_run, ledgers))
    return MetadataVerdict(
        objects=report.objects,
        points=sum(
            (ledger.steps - len(ledger.unacknowledged)) * ledger.metrics for ledger in ledgers if not ledger.preloaded
        ),
        violations=[violation for violations in by_run for violation in violations][:VIOLATIONS_MAX],
    )


def _point_violations(ledger: RunLedger, metric: int, points: Sequence[Point]) -> Iterator[str]:
    for point in points:
        if not 0 <= point.step < ledger.steps or point.value != metric_value(point.step + ledger.shift, metric):
            yield f"the value {point.value} at step {point.step} was never logged"
    copies = Counter(point.step for point in points)
    for step in range(ledger.steps):
        if copies[step] > 1:
            yield f"the point at step {step} is stored {copies[step]} times"
        elif not copies[step] and step not in ledger.unacknowledged:
            yield f"the acknowledged point at step {step} is lost"


def combine_verdicts(aliases: RunVerdict | None, contents: MetadataVerdict) -> RunVerdict:
    """Return a run's verdict. ``aliases`` is that of the alias history, or None if no call used an alias."""
    verdict = aliases or RunVerdict(answer="ok", reason="the metadata is consistent")
    if contents.violations:
        return replace(verdict, metadata=contents, answer="violation", reason=contents.violations[0])
    return replace(verdict, metadata=contents)
