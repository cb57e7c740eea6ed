"""Formats numbers, confidence intervals and verdicts for both the terminal and the HTML report."""

from __future__ import annotations

from typing import Final

from bench.report.views import ExperimentView, LatencyView, Mark, PointView
from bench.results import Estimate, FaultEvent, RunResult
from bench.results.error_reasons import describe_errors
from bench.results.records import STALL_MARGIN_MS
from bench.suites.faults import RECONFIGURATIONS
from replica.client.options import Options
from replica.client.transport.failover import SILENCE_FIRST_S

SYMBOLS: Final[dict[Mark, str]] = {
    "checked": "✓",
    "violation": "✗",
    "unknown": "?",
    "not applicable": "–",
    "failed": "✗",
}


def number(value: float) -> str:
    """Format with three significant digits, or from 1000 on as an integer with thin spaces."""
    if value >= 1000:
        return f"{value:,.0f}".replace(",", "\N{NARROW NO-BREAK SPACE}")
    return f"{value:.0f}" if value >= 100 else f"{value:.3g}"


def count_text(count: int) -> str:
    """Format an integer with thin spaces."""
    return f"{count:,}".replace(",", "\N{NARROW NO-BREAK SPACE}")


def interval(estimate: Estimate | None) -> str:
    """Format a mean ± half the width of its confidence interval."""
    if estimate is None:
        return "–"
    if estimate.low is None or estimate.high is None:
        return number(estimate.mean)
    half = (estimate.high - estimate.low) / 2
    if half <= estimate.mean / 1000:
        return f"{number(estimate.mean)} ± 0"
    return f"{number(estimate.mean)} ± {number(half) if half >= 100 else f'{half:.2g}'}"


def mean_text(estimate: Estimate | None) -> str:
    """Format a mean without its interval."""
    return "–" if estimate is None else number(estimate.mean)


def percentiles_text(latency: LatencyView) -> str:
    """Format p50 / p90 / p99, with a dash for those that have too few samples."""
    return " / ".join("–" if value is None else number(value) for value in (latency.p50, latency.p90, latency.p99))


def latency_note(view: ExperimentView) -> str:
    """Return the clauses that explain a table's weighting and its percentiles."""
    note = ", weighted by each region's share of the clients" if view.wide_area else ""
    if any(len(point.usable) > 1 for point in view.points):
        note += "; percentiles are means over the repetitions"
    return note + (
        "; a dash means too few samples" if any(point.usable and not point.p99 for point in view.points) else ""
    )


def _metadata_checked(runs: list[RunResult]) -> str:
    points = sum(run.verdict.metadata.points for run in runs if run.verdict.metadata)
    return f"{count_text(points)} metric points, {count_text(sum(run.verdict.checked for run in runs))} alias calls"


def ratio_text(estimate: Estimate | None) -> str:
    """Format a ratio with its interval, or with the reason why it has none."""
    if estimate is None:
        return "–"
    if estimate.low is None or estimate.high is None:
        return f"{estimate.mean:.2f}× ({'1 run' if estimate.count == 1 else f'{estimate.count} equal runs'})"
    return f"{estimate.mean:.2f}× ({estimate.low:.2f}–{estimate.high:.2f})"


def share_text(estimate: Estimate | None) -> str:
    """Format a fraction as a percentage ± half the width of its interval."""
    if estimate is None:
        return "–"
    text = _share(estimate.mean) if estimate.mean else "0%"
    if estimate.low is None or estimate.high is None:
        return text
    return f"{text} ± {100 * (estimate.high - estimate.low) / 2:.2g}"


def percent_text(share: float) -> str:
    """Format a fraction as a percentage, with two significant digits and never rounded to zero."""
    if 0 < share < 0.0001:
        return "<0.01%"
    return _share(share) if share else "0%"


def duration_text(milliseconds: float) -> str:
    """Format a time in milliseconds, or from one second on in seconds."""
    return f"{number(milliseconds)} ms" if milliseconds < 999.5 else f"{milliseconds / 1e3:.1f} s"


def _share(value: float) -> str:
    return f"{value:.0%}" if value >= 0.1 else f"{100 * value:.2g}%"


def verdict_text(point: PointView) -> str:
    """Format a verdict with the number and the percentage of operations checked."""
    mark = point.mark
    if mark == "checked" and point.usable[0].verdict.metadata:
        return f"{SYMBOLS[mark]} consistent ({_metadata_checked(point.usable)})"
    if mark == "checked":
        return f"{SYMBOLS[mark]} linearizable ({count_text(point.checked)} operations checked, {_share(point.sampled)})"
    texts = {
        "violation": "VIOLATION",
        "unknown": "unknown",
        "not applicable": "not applicable",
        "failed": "no measurements",
    }
    return f"{SYMBOLS[mark]} {texts[mark]}"


def verdict_short(point: PointView) -> str:
    """Format a verdict for a narrow column."""
    if point.mark == "checked" and point.usable[0].verdict.metadata:
        return f"{SYMBOLS['checked']} consistent"
    if point.mark == "checked":
        return f"{SYMBOLS['checked']} {count_text(point.checked)} ({_share(point.sampled)})"
    return verdict_text(point)


_ADDRESS_NOTES = {"": "", "refused": "; the address refused connections", "silent": "; the address fell silent"}


def fault_lines(run: RunResult) -> list[str]:
    """Describe each fault of a run with its pause, or why it failed, and the clients' failovers and errors."""
    lines = []
    for fault in run.faults:
        what = f"{run.deployment.label}: {fault.detail or fault.kind} at {fault.at_s:.1f} s"
        if fault.error:
            lines.append(f"{what} failed: {fault.error}")
        elif fault.pause_ms is not None:
            lines.append(f"{what}: the longest pause was {fault.pause_ms:,.0f} ms{_pause_note(run, fault.pause_ms)}")
            lines[-1] += _cause_note(run, fault) + _ADDRESS_NOTES[fault.address]
        elif fault.kind in RECONFIGURATIONS:
            lines.append(f"{what} did not fall within the measurement interval, so its pause is unknown")
        if fault.recovery_ms is not None:
            how = "could commit again, under a new leader," if fault.elected else "committed again"
            lines.append(f"{what}: the cluster {how} after {duration_text(fault.recovery_ms)}")
        if fault.is_late:
            why = "faults are applied one at a time, or it waited for an election"
            lines.append(f"{what} began or ended {fault.late_s:.1f} s late: {why}")
    if lines and not run.impacts and run.summary.max_ms > 2e3 * run.summary.gap_s:
        # A run of 0.6.0 or earlier, in which other operations went on completing while some waited.
        lines.append(f"{run.deployment.label}: the slowest operation took {run.summary.max_ms:,.0f} ms")
    if note := _client_timeout_note(run):
        lines.append(f"{run.deployment.label}: {note}")
    if run.summary.failovers or run.summary.leader_probes:
        failovers = f"client failovers{'' if run.faults else ' without a fault'}: {run.summary.failovers}"
        lines.append(f"{run.deployment.label}: {failovers}; probes for a new leader: {run.summary.leader_probes}")
    if errors := describe_errors(run):
        lines.append(f"{run.deployment.label}: client errors in the whole run: {errors}")
    return lines


def run_suffix(view: ExperimentView, run: RunResult) -> str:
    """Return what tells a run from its target's other runs, such as `` (at 64, repetition 2)``."""
    parts = [f"at {run.point.value}"] if len(view.values) > 1 else []
    if any(other.repetition for other in view.runs):
        parts.append(f"repetition {run.repetition + 1}")
    return f" ({', '.join(parts)})" if parts else ""


def _cause_note(run: RunResult, fault: FaultEvent) -> str:
    """Return a remark if the longest pause during a fault began only with a later fault."""
    if fault.pause_s is None or _idle_note(run, fault.pause_ms or 0.0):
        return ""
    began_s = fault.pause_s[0]
    active = [other for other in run.faults if other.pause_s == fault.pause_s]
    causes = [each for each in active if not any(each.precedes_cause(other, began_s) for other in active)]
    if fault in causes:
        return ""
    # Faults at about the same time cannot be told apart. Those after them fell into an outage that had begun.
    until_s = min(cause.at_s for cause in causes) + STALL_MARGIN_MS / 1e3
    names = [f"{cause.detail or cause.kind} at {cause.at_s:.1f} s" for cause in causes if cause.at_s <= until_s]
    return f" (it followed {' and '.join(names)})"


def _client_timeout_note(run: RunResult) -> str:
    """Name the client's timeout that outlasted the cluster's outage, if one did."""
    if not any(fault.address == "silent" or fault.kind in {"drop", "hung-disk"} for fault in run.faults):
        return ""
    waited_s = max((impact.longest_wait_ms for impact in run.impacts), default=0.0) / 1e3
    outage_s = run.summary.gap_s if run.recovery_ms is None else run.recovery_ms / 1e3
    timeouts_s = {}
    if run.deployment.target in {"synod", "simulated"}:
        timeouts_s["leaves a silent replica unprompted (stall_s)"] = Options().stall_s
        if run.recovery_ms is not None:
            timeouts_s["asks other replicas about a silent one"] = SILENCE_FIRST_S
    elif run.deployment.target in {"etcd", "gateway"}:
        timeouts_s["leaves a silent replica (load.timeout_s)"] = run.load.get("timeout_s", 0.0)
    for action, timeout_s in timeouts_s.items():
        if outage_s < timeout_s <= waited_s:
            return f"the longest wait includes the client's timeout of {timeout_s:g} s, after which it {action}"
    return ""


def _pause_note(run: RunResult, pause_ms: float) -> str:
    """Return a remark if the pause, in which no client completed anything, is not how long operations waited."""
    waited_ms = max((impact.longest_wait_ms for impact in run.impacts if impact.delayed or impact.failed), default=0.0)
    if len(run.faults) == 1 and waited_ms > 2 * pause_ms:
        return f" (of all clients at once; some operations waited {duration_text(waited_ms)})"
    return _idle_note(run, pause_ms)


def _idle_note(run: RunResult, pause_ms: float) -> str:
    """Return a remark if a pause was a gap between the arrivals of a light load, and no outage."""
    if run.errors or run.summary.gap_open or run.summary.waiting_s is None:
        return ""
    waited_ms = max(run.summary.max_ms, 1e3 * run.summary.waiting_s)
    return f" (mostly idle: no operation waited over {waited_ms:,.0f} ms)" if 2 * waited_ms < pause_ms else ""


def gap_text(run: RunResult) -> str:
    """Describe a fault run's longest unavailability, and whether acknowledged writes survived."""
    gap = f"the longest time without a completed operation was {run.summary.gap_s * 1000:,.0f} ms"
    if run.summary.gap_open and run.summary.waiting_s != 0:
        gap += " or more: the stall outlasted the measurement interval"
    for fault in (*run.early_faults, *run.late_faults):
        early = fault.at_s < run.measured_s[0]
        when = f"in the warm-up of {run.measured_s[0]:g} s" if early else "after the measurement interval"
        gap += f" (excluding {fault.detail or fault.kind} at {fault.at_s:.2g} s, {when})"
    verdict = run.verdict
    if not verdict.good:
        return gap
    if verdict.metadata and verdict.until_s is None:
        return f"{gap}; no acknowledged write was lost ({_metadata_checked([run])})"
    if verdict.until_s is not None and any(fault.at_s >= verdict.until_s for fault in run.faults):
        return f"{gap}; data loss is unknown: the checked history ends at {verdict.until_s:.2g} s"
    checked = f"{count_text(verdict.checked)} operations checked ({_share(verdict.sampled)})"
    return f"{gap}; no acknowledged write was lost in the {checked}"
