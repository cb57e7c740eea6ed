"""The metrics that a page shows: one page of the names that match the URL's search."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec
from starlette.requests import Request

from synod.console.pages.query_params import integer_param
from synod.console.rendering import build_url
from synod.console.tables.columns import SYSTEM_METRICS
from synod.metadata.metrics.ranking import rank_metrics
from synod.metadata.model import MetricSummary

METRICS_PER_PAGE: Final = 24


class MetricPage(msgspec.Struct, frozen=True, kw_only=True):
    """The shown names, and how many there are besides."""

    search: str
    names: list[str]
    skipped: int
    matching: int
    total: int
    previous: str
    next: str
    """The URLs of the adjacent pages; empty if there is none."""
    folded: int
    """System metrics that are left out until a search asks for them."""
    system_link: str
    """The URL that shows them or, if they are shown, the other metrics."""


def search_metrics(request: Request, names: Iterable[str], first: str = "") -> MetricPage:
    """Select the names that contain every word of the parameter ``metric``, in any case, and rank them."""
    search = request.query_params.get("metric", "")
    words, everything = search.casefold().split(), set(names)
    matching = rank_metrics(name for name in everything if all(word in name.casefold() for word in words))
    matching.sort(key=lambda name: name != first)
    if not words:
        matching = [name for name in matching if not name.startswith(SYSTEM_METRICS)]
    folded = 0 if words else len(everything) - len(matching)
    unsearched = [(name, value) for name, value in request.query_params.multi_items() if name not in {"skip", "metric"}]
    toggled = build_url(request.url.path, [*unsearched, ("metric", SYSTEM_METRICS if folded else "")])
    skipped = integer_param(request, "skip", 0)
    skipped = skipped if skipped < len(matching) else 0

    def link(skip: int) -> str:
        kept = [(name, value) for name, value in request.query_params.multi_items() if name != "skip"]
        return build_url(request.url.path, [*kept, ("skip", skip or "")])

    return MetricPage(
        search=search,
        folded=folded,
        system_link=toggled if folded or search == SYSTEM_METRICS else "",
        names=matching[skipped : skipped + METRICS_PER_PAGE],
        skipped=skipped,
        matching=len(matching),
        total=len(everything),
        previous=link(max(0, skipped - METRICS_PER_PAGE)) if skipped else "",
        next=link(skipped + METRICS_PER_PAGE) if skipped + METRICS_PER_PAGE < len(matching) else "",
    )


def has_curve(summary: MetricSummary) -> bool:
    """Return True if a metric has finite values at several steps, or several different ones."""
    return summary.min is not None and (summary.min != summary.max or summary.min_step != summary.step)
