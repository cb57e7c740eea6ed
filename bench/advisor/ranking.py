"""The order of the candidates, the ties among them, and the one to recommend."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from bench.model import ModelError
from bench.model.request_latency import MODELLED
from bench.results import ratio

from .candidates import Candidate
from .deployment import is_running
from .live import LiveCluster
from .measurement import Measurement
from .prediction import CallLatencies

TIE_SHARE: Final = 0.05
TIE_MS: Final = 1.0
"""Latencies that differ by less than `TIE_SHARE`, or by less than this, are always tied."""

DEFAULT_PROTOCOL: Final = "multipaxos"


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A candidate with its predicted and, if it ran, its measured latency."""

    candidate: Candidate
    predicted: CallLatencies
    measurement: Measurement = Measurement()

    @property
    def latencies(self) -> CallLatencies:
        """The measured latencies, or else the predicted ones."""
        return self.measurement.latencies or self.predicted

    @property
    def rough(self) -> bool:
        """True if the prediction rests only on the protocol's kind."""
        return self.candidate.protocol not in MODELLED


class Ranking(msgspec.Struct, frozen=True, kw_only=True):
    """All entries, fastest first; measured ones precede the others, and disqualified ones come last."""

    entries: list[Entry]
    tied: list[Entry]
    """The fastest entry, and those that cannot be told from it."""
    recommended: Entry

    @property
    def by_protocol(self) -> list[Entry]:
        """One entry for each protocol, in order: the one that is recommended, that ran, or that is fastest."""
        ran = [entry for entry in self.entries if entry.measurement != Measurement()]
        chosen = {entry.candidate.protocol: entry for entry in reversed([self.recommended, *ran, *self.entries])}
        return [entry for entry in self.entries if chosen[entry.candidate.protocol] is entry]


def rank(entries: Iterable[Entry], cluster: LiveCluster | None = None) -> Ranking:
    """Rank at least one entry. Raises `ModelError` if some ran, and all of those are disqualified."""

    def order(entry: Entry) -> tuple[bool, bool, float, bool]:
        measurement, unusual = entry.measurement, entry.candidate.protocol != DEFAULT_PROTOCOL
        return bool(measurement.problem), measurement.latencies is None, round(entry.latencies.mean_ms, 6), unusual

    ordered = sorted(entries, key=order)
    if ordered[0].measurement.latencies is None and (problem := ordered[-1].measurement.problem):
        raise ModelError(f"no recommendation: no candidate passed its runs ({ordered[-1].candidate.label}: {problem})")
    tied = [entry for entry in ordered if _is_tied(entry, ordered[0])]
    return Ranking(entries=ordered, tied=tied, recommended=_break_tie(tied, cluster))


def shortlist(ranking: Ranking, count: int) -> list[Entry]:
    """Return the entries to measure: the recommended one, and the best of other protocols.

    Protocols with the same prediction take the same message paths, so they come after those that differ. Total-order
    protocols with a rough prediction are added to ``count``, since only a run can rank them.
    """
    distinct, repeated = [ranking.recommended], []
    for entry in ranking.by_protocol:
        if all(entry.predicted != other.predicted for other in distinct):
            distinct.append(entry)
        elif entry is not ranking.recommended:
            repeated.append(entry)
    ordered = distinct + repeated
    unknown = [entry for entry in ordered[count:] if entry.rough and entry.candidate.spec.capabilities.total_order]
    return ordered[:count] + unknown


def _is_close(latency_ms: float, best_ms: float) -> bool:
    return latency_ms - best_ms <= max(TIE_MS, TIE_SHARE * best_ms)


def _is_tied(entry: Entry, best: Entry) -> bool:
    own, others = entry.measurement.repetitions_ms, best.measurement.repetitions_ms
    if others and not own:
        return False
    if _is_close(entry.latencies.mean_ms, best.latencies.mean_ms):
        return True
    slowdown = ratio([(own[repetition], others[repetition]) for repetition in own.keys() & others.keys()])
    return slowdown is not None and (slowdown.low is None or slowdown.low <= 1)


def _break_tie(tied: Sequence[Entry], cluster: LiveCluster | None) -> Entry:
    """Prefer the best predictions, then no change, fewer drawbacks, more fault tolerance and the default protocol."""
    best_ms = min(entry.predicted.mean_ms for entry in tied)

    def reluctance(entry: Entry) -> tuple[int, ...]:
        candidate = entry.candidate
        return (
            not _is_close(entry.predicted.mean_ms, best_ms),
            cluster is None or not is_running(candidate, cluster),
            len(candidate.drawbacks),
            -candidate.survives_replicas,
            cluster is None or candidate.protocol != cluster.protocol,
            candidate.protocol != DEFAULT_PROTOCOL,
        )

    return min(tied, key=reluctance)
