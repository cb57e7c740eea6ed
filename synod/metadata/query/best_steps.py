"""The metrics of runs at the step at which each was best by one of them."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from synod.metadata.backend import Backend
from synod.metadata.maintenance.space.deleter import validate_keep_best
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.model import Best, MetricSummary
from synod.metadata.model.errors import InvalidValue
from synod.metadata.query.filters import quote
from synod.metadata.query.plan import QueryPlan
from synod.metadata.query.rendering.run_frame import RunRow
from synod.metadata.query.syntax import conditions_in
from synod.metadata.storage.batching import map_concurrently


class BestStep(NamedTuple):
    """The argument ``at_best``."""

    metric: str
    direction: Best

    @classmethod
    def parse(cls, given: object) -> BestStep:
        """Raises `InvalidValue`."""
        if len(directions := validate_keep_best(given, "at_best")) != 1:
            raise InvalidValue(f"at_best= names one metric, as {{'val_loss': 'min'}} does; not {given!r}")
        return cls(*directions.popitem())

    @property
    def order(self) -> str:
        """The order that puts the best run first."""
        return f"{'-' * (self.direction == 'max')}metrics.{quote(self.metric)}.{self.direction}"

    def check(self, plan: QueryPlan) -> None:
        """Raise `InvalidValue` if a query would select or sort runs by other values than its table shows."""
        for field in (*(each.field for each in conditions_in(plan.node)), *(field for field, _ in plan.orders)):
            if (field.entity, field.part) == ("metrics", "last"):
                raise InvalidValue(
                    f"a filter or an order sees the last value of {field.key!r}, not the one at the best step. With "
                    f"at_best=, write metrics.{quote(field.key)}.min or .max, or filter and sort the frame"
                )

    async def apply(self, backend: Backend, rows: Sequence[RunRow], revision: int) -> list[int | None]:
        """Replace the rows' last values by those at their best steps, or else by NaN. Returns those steps."""
        summaries = await backend.summaries.summaries_at([row.run.id for row in rows], [self.metric], revision)

        async def move(row: RunRow) -> int | None:
            ranked = summaries[row.run.id].get(self.metric)
            extreme = None if ranked is None else getattr(ranked, self.direction)
            step = None if extreme is None else getattr(ranked, f"{self.direction}_step")

            async def value_of(name: str, summary: MetricSummary) -> float:
                if extreme is None or step is None or is_system_metric(name):  # the last kind counts seconds
                    return math.nan
                if name == self.metric or summary.step == step:
                    return float(extreme) if name == self.metric else summary.last
                batches = [each async for each in backend.series.batches(row.run.id, name, revision, step, step + 1)]
                return batches[-1][-1].value if batches else math.nan

            row.metrics = {name: replace(each, last=await value_of(name, each)) for name, each in row.metrics.items()}
            return step

        return await map_concurrently(move, rows)
