"""The order of the candidates, the ties among them, and the one to recommend."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import takewhile
from typing import Final

import msgspec

from bench.model import ModelError
from bench.model.request_latency import MODELLED
from bench.report.significance import MEAN_LATENCY, TIE_SHARE, Contrast, Doubt, contrast
from bench.report.views import PointView

from .candidates import Candidate
from .deployment import is_running
from .live import LiveCluster
from .measurement import Measurement
from .prediction import CallLatencies

TIE_MS: Final = 1.0
"""Predictions that differ by less than this are tied. Measurements follow `bench.report.significance` alone."""

DEFAULT_PROTOCOL: Final = "multipaxos"


class MinimumGain(msgspec.Struct, frozen=True, kw_only=True):
    """What a candidate must save, both in proportion and in time, to be worth giving something up."""

    percent: float
    ms: float

    def is_met(self, latency_ms: float, baseline_ms: float) -> bool:
        """Return True if ``latency_ms`` is that much below ``baseline_ms``."""
        return baseline_ms - latency_ms >= max(self.ms, self.percent / 100 * baseline_ms)


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A candidate with its predicted and, if it ran, its measured latency."""

    candidate: Candidate
    predicted: CallLatencies
    measurement: Measurement = Measurement()
    rough: bool = False
    """True if the prediction may be far off; see `is_rough`."""
    runs: PointView | None = None
    """Its runs with all regions up, if it ran."""

    @property
    def latencies(self) -> CallLatencies:
        """The measured latencies, or else the predicted ones."""
        return self.measurement.latencies or self.predicted


class Ranking(msgspec.Struct, frozen=True, kw_only=True):
    """All entries, fastest first; measured ones precede the others, and disqualified ones come last."""

    entries: list[Entry]
    tied: list[Entry]
    """The entries that may be recommended, and that no other such entry beats."""
    recommended: Entry
    baseline: Entry | None
    """The fastest entry that gives nothing up: MultiPaxos with majorities, unless that was left out or is slower."""
    alternatives: list[Entry]
    """For each protocol, the fastest entry that beats the baseline and the recommendation, but gains too little."""
    unconfirmed: list[Entry] = []
    """For each protocol, the fastest entry whose rough prediction would be worth a change, if a run confirmed it."""

    @property
    def undecided(self) -> list[tuple[Entry, Contrast]]:
        """The tied entries whose runs do not show them equal to the recommendation, each relative to it."""
        rivals = [entry for entry in self.tied if entry is not self.recommended]
        pairs = [(entry, _contrast(entry, self.recommended, self.entries)) for entry in rivals]
        return [(entry, found) for entry, found in pairs if found is not None and found.outcome == "undecided"]

    @property
    def by_protocol(self) -> list[Entry]:
        """One entry for each protocol, in order: the one that is recommended, that ran, or that is fastest."""
        ran = [entry for entry in self.entries if entry.measurement != Measurement()]
        chosen = {entry.candidate.protocol: entry for entry in reversed([self.recommended, *ran, *self.entries])}
        return [entry for entry in self.entries if chosen[entry.candidate.protocol] is entry]


def rank(entries: Iterable[Entry], gain: MinimumGain, cluster: LiveCluster | None = None) -> Ranking:
    """Rank at least one entry. Raises `ModelError` if some ran, and all of those are disqualified.

    A rough prediction wins against a proper one only by a measurement. An overloaded entry has the latency of a growing
    queue, so it does not compete with one that keeps up.
    """
    entries = list(entries)
    some_keep_up = any(entry.runs and entry.measurement.latencies and entry.runs.keeps_up for entry in entries)

    def is_outrun(entry: Entry) -> bool:
        return some_keep_up and entry.runs is not None and entry.runs.is_overloaded

    def order(entry: Entry) -> tuple[bool, bool, bool, float, bool]:
        measurement, unusual = entry.measurement, entry.candidate.protocol != DEFAULT_PROTOCOL
        mean_ms = round(entry.latencies.mean_ms, 6)
        return bool(measurement.problem), measurement.latencies is None, is_outrun(entry), mean_ms, unusual

    ordered = sorted(entries, key=order)
    if ordered[0].measurement.latencies is None and (problem := ordered[-1].measurement.problem):
        raise ModelError(f"no recommendation: no candidate passed its runs ({ordered[-1].candidate.label}: {problem})")
    measured = ordered[0].measurement.latencies is not None
    comparable = [entry for entry in ordered if entry.measurement.latencies is not None or not measured]
    rough = [] if measured or all(entry.rough for entry in ordered) else [entry for entry in ordered if entry.rough]
    comparable = [entry for entry in comparable if not (rough and entry.rough) and not is_outrun(entry)]
    baseline = next((entry for entry in comparable if not entry.candidate.concessions), None)
    eligible = [entry for entry in comparable if baseline is None or _is_worth_it(entry, baseline, gain, ordered)]
    tied = _find_unbeaten(eligible, ordered)
    recommended = _break_tie(tied, cluster)
    faster = takewhile(lambda entry: entry is not eligible[0], comparable)
    alternatives = {entry.candidate.protocol: entry for entry in reversed(list(faster))}
    promising = {
        entry.candidate.protocol: entry
        for entry in reversed(rough)
        if not is_close(recommended, entry) and (baseline is None or _is_worth_it(entry, baseline, gain, ordered))
    }
    return Ranking(
        entries=ordered,
        tied=tied,
        recommended=recommended,
        baseline=baseline,
        alternatives=sorted(alternatives.values(), key=order),
        unconfirmed=sorted(promising.values(), key=order),
    )


def _find_unbeaten(eligible: list[Entry], ordered: list[Entry]) -> list[Entry]:
    if eligible[0].measurement.latencies is None:
        return [entry for entry in eligible if is_close(entry, eligible[0])]
    return [entry for entry in eligible if all(_is_noise(entry, other, ordered) for other in eligible)]


def shortlist(ranking: Ranking, count: int) -> list[Entry]:
    """Return the entries to measure: the recommended one, the baseline, and the best of other protocols.

    Protocols with the same prediction take the same message paths, so they come after those that differ. Total-order
    protocols with a rough prediction are added to ``count``, since only a run can rank them. One that has a formula is
    added only if that promises a gain.
    """
    distinct, repeated = [ranking.recommended], []
    if ranking.baseline is not None and ranking.recommended.candidate.concessions:
        distinct.append(ranking.baseline)
    for entry in ranking.by_protocol:
        if all(entry.predicted != other.predicted for other in distinct):
            distinct.append(entry)
        elif entry not in distinct:
            repeated.append(entry)
    ordered = distinct + repeated
    unknown = [entry for entry in ordered[count:] if entry.rough and entry.candidate.spec.capabilities.total_order]
    promising = [entry for entry in unknown if entry.candidate.protocol not in MODELLED or entry in ranking.unconfirmed]
    return ordered[:count] + promising


def _is_worth_it(entry: Entry, baseline: Entry, gain: MinimumGain, entries: Sequence[Entry]) -> bool:
    if not entry.candidate.concessions:
        return True
    is_large = gain.is_met(entry.latencies.mean_ms, baseline.latencies.mean_ms)
    return is_large and not _is_noise(baseline, entry, entries)


def is_close(entry: Entry, best: Entry) -> bool:
    """Return True unless ``entry`` is noticeably slower than ``best``."""
    best_ms = best.latencies.mean_ms
    return round(entry.latencies.mean_ms - best_ms, 6) <= max(TIE_MS, TIE_SHARE * best_ms)


def _is_noise(slower: Entry, faster: Entry, entries: Sequence[Entry]) -> bool:
    """Return True if both ran, and the benchmark's report would not say that ``faster`` leads."""
    found = _contrast(slower, faster, entries)
    return found is not None and found.outcome != "worse"


def _contrast(one: Entry, other: Entry, entries: Sequence[Entry]) -> Contrast | None:
    """Compare the runs of two of the entries; None unless both ran."""
    if one.runs is None or other.runs is None:
        return None
    # The advisor weights the kinds of a key-value workload by their shares too, so it needs samples of each.
    if one.measurement.unsampled or other.measurement.unsampled:
        return Contrast("undecided", Doubt.MISSING_CALLS)
    measured = [entry.runs for entry in entries if entry.runs is not None and entry.measurement.latencies is not None]
    return contrast(one.runs, other.runs, MEAN_LATENCY, among=measured)


def _break_tie(tied: Sequence[Entry], cluster: LiveCluster | None) -> Entry:
    """Prefer no change, fewer drawbacks, fewer new replicas, more fault tolerance, and the default protocol."""
    members = Counter(cluster.regions.values() if cluster else ())

    def reluctance(entry: Entry) -> tuple[int, ...]:
        candidate = entry.candidate
        return (
            cluster is None or not is_running(candidate, cluster),
            len(candidate.drawbacks),
            (Counter(candidate.placement) - members).total(),
            -candidate.survives_replicas,
            cluster is None or candidate.protocol != cluster.protocol,
            candidate.protocol != DEFAULT_PROTOCOL,
        )

    return min(tied, key=reluctance)
