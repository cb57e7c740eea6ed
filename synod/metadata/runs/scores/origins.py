"""Where a version's values come from. No I/O.

In "validate 3, save 4", the version shows a value that was measured on other weights. However good that value is, it
must not cost the run its best validated version. So **retention also spares the best version whose value is not
inferred**. Origins change no value and no order.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence

from synod.metadata.model import Best, MetricOrigin
from synod.metadata.runs.scores.call_order import NO_CALL, CallOrder, Step
from synod.metadata.runs.scores.readings import Readings


def origins_of_copy(names: Iterable[str], calls: CallOrder, step: Step) -> dict[str, MetricOrigin]:
    """Return the origins of a process's last values, for a version that it saves at a step."""
    return {name: "logged" if calls.last.get(name, NO_CALL).step == step else "inferred" for name in names}


def choose_origins(origins: Mapping[str, MetricOrigin], readings: Mapping[str, Readings]) -> dict[str, MetricOrigin]:
    """Return the origins of the values that `choose_metrics` shows. Choosing the earlier reading is an inference."""
    chosen = dict(origins)
    for name, each in readings.items():
        if each.validates_first and each.before is None:
            chosen.pop(name, None)
        elif each.validates_first:
            chosen[name] = "inferred"
    return chosen


def best_measured(
    metrics: Sequence[Mapping[str, float]], origins: Sequence[Mapping[str, MetricOrigin]], name: str, direction: Best
) -> list[int]:
    """Return the index of the first best version among those whose value was passed or logged, if there is one."""
    sign = 1 if direction == "min" else -1
    values = {
        index: sign * own[name]
        for index, (own, origin) in enumerate(zip(metrics, origins, strict=True))
        if origin.get(name) in {"passed", "logged"} and not math.isnan(own.get(name, math.nan))
    }
    return [min(values, key=values.__getitem__)] if values else []
