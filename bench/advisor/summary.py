"""The advice as sentences and tables, for the terminal, the report and JSON."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from bench.model.papers import describe_deviations

from .candidates import describe_losses
from .deployment import Procedure
from .prediction import CurrentCluster, WorstFailure, critical_region, predict_loss
from .ranking import Entry, MinimumGain, Ranking
from .scenario import Scenario


class Table(msgspec.Struct, frozen=True):
    """A table of text."""

    title: str
    columns: list[str]
    rows: list[list[str]]


class Summary(msgspec.Struct, frozen=True, kw_only=True):
    """The advisor's answer."""

    scenario: Scenario
    ranking: Ranking
    dropped: Mapping[str, str]
    procedures: Sequence[Procedure]
    gain: MinimumGain
    worst_failure: WorstFailure | None
    run_notes: Sequence[str] = ()
    current: CurrentCluster | None = None

    @property
    def measured(self) -> bool:
        """True if the recommendation rests on runs."""
        return self.ranking.recommended.measurement.latencies is not None

    def is_comparable(self, entry: Entry) -> bool:
        """Return False for a mere prediction among measurements."""
        return not self.measured or entry.measurement.latencies is not None

    def question(self) -> list[str]:
        """Restate the scenario, with the option that changes each part."""
        scenario = self.scenario
        load = f"{scenario.users} users (--users)" if scenario.workload.calls else f"{scenario.rate:g}/s (--rate)"
        clients = ", ".join(f"{region} {share:.0%}" for region, share in scenario.clients.items())
        losses = describe_losses(scenario.survive_regions, scenario.survive_replicas)
        chosen = " (--place)" if self.ranking.recommended.candidate.placed else ""
        return [
            f"For {scenario.purpose}: {scenario.workload.name} (--workload), {load}, in {clients} (--clients).",
            f"Replicas in {', '.join(scenario.placement)}{chosen}; a sync takes {scenario.sync_ms:g} ms (--sync-ms).",
            f"Must survive the loss of {losses} (--survive-regions, --survive-replicas).",
        ]

    def exclusions(self) -> list[str]:
        """Say why protocols were dropped, and why runs disqualified candidates."""
        by_reason = defaultdict(list)
        for protocol, reason in self.dropped.items():
            by_reason[reason].append(protocol)
        for entry in self.ranking.entries:
            if entry.measurement.problem:
                by_reason[entry.measurement.problem].append(entry.candidate.label)
        return [f"Dropped {', '.join(names)}: {reason}." for reason, names in by_reason.items()]

    def notes(self) -> Iterator[str]:
        """Yield the limits of the figures."""
        yield from self.run_notes
        for entry in self.ranking.entries:
            if calls := ", ".join(entry.measurement.unsampled):
                yield (
                    f"A run of {entry.candidate.label} has no samples of {calls} in some region, "
                    "so its rank is undecided without longer runs (--seconds)."
                )
            if entry.runs is not None and entry.runs.falls_behind:
                yield f"{entry.candidate.label} fell behind ({entry.runs.overload}), so its latency is that of a queue."
        if not self.measured:
            yield "Predicted for replicas that are not saturated; --measure runs the best few."
        if any(entry.rough for entry in self.ranking.entries):
            yield "~ marks a rough prediction, which wins against a proper one only by a measurement."
        if unconfirmed := [
            f"{entry.candidate.label} (~{entry.predicted.mean_ms:.1f} ms)" for entry in self.ranking.unconfirmed
        ]:
            yield f"These may be faster than the recommendation, and --measure would tell: {'; '.join(unconfirmed)}."
        topology = self.scenario.topology
        if any(link.loss or link.jitter_ms for link in (topology.link, *topology.links.values())):
            yield "Predictions ignore the topology's jitter and loss."
        if self.scenario.purpose == "etcd":
            yield "Predictions assume that etcd clients use their nearest replica. Runs use the native client."

    def deviations(self, entries: Sequence[Entry]) -> list[str]:
        """Describe how the entries' protocols deviate from their papers."""
        return describe_deviations((entry.candidate.protocol, entry.candidate.options) for entry in entries)

    def verdict(self) -> str:
        """Name the recommendation, its ties, and the latency of a running cluster."""
        chosen = self.ranking.recommended
        undecided = self.ranking.undecided
        equal = [entry for entry in self.ranking.tied if all(entry is not each for each, _ in undecided)]
        others = dict.fromkeys(entry.candidate.protocol for entry in equal)
        del others[chosen.candidate.protocol]
        variants = [entry.candidate.label for entry in equal if entry is not chosen]
        ties = f" It is tied with {', '.join(others) or '; '.join(variants)}." if variants else ""
        for entry, found in undecided:
            interval = f" ({found.ratio.low:.2f}–{found.ratio.high:.2f}× its latency)" if found.ratio else ""
            ties += f" It is undecided against {entry.candidate.label}{interval}."
        basis = "measured" if self.measured else "predicted"
        verdict = f"Recommended: {chosen.candidate.label}: {chosen.latencies.mean_ms:.1f} ms a call, {basis}.{ties}"
        if self.current is None:
            return verdict
        now = f"The cluster now runs {self.current.label}"
        if self.current.predicted is None:
            return f"{verdict} {now}, which cannot be predicted: {self.current.problem}."
        return f"{verdict} {now}: {self.current.predicted.mean_ms:.1f} ms a call, predicted."

    def price(self) -> Iterator[str]:
        """Yield what the recommendation costs."""
        chosen = self.ranking.recommended
        candidate, latencies = chosen.candidate, chosen.latencies
        region, region_ms = max(latencies.regions_ms.items(), key=lambda item: item[1])
        call, call_ms = max(latencies.calls_ms[region].items(), key=lambda item: item[1])
        yield f"Clients in {region} wait longest: {region_ms:.0f} ms a call, {call_ms:.0f} ms for {call}."
        yield f"It survives the loss of {describe_losses(candidate.survives_regions, candidate.survives_replicas)}."
        if (baseline := self.ranking.baseline) is not None and candidate.concessions:
            yield f"It saves {_describe_gain(chosen, baseline)}, which is enough to accept the drawbacks below."
        if (loss := chosen.measurement.loss) is not None:
            yield (
                f"When {loss.region} was lost, {loss.failed_calls} calls failed and the slowest took "
                f"{loss.slowest_ms / 1e3:.1f} s; afterwards a call took {loss.mean_ms:.0f} ms."
            )
            if loss.surviving_wait_ms is not None and loss.lost_wait_ms is not None:
                yield (
                    f"Clients in the surviving regions waited up to {loss.surviving_wait_ms / 1e3:.1f} s, "
                    f"and those in {loss.region} up to {loss.lost_wait_ms / 1e3:.1f} s."
                )
        if (worst := self.worst_failure) is not None:
            scope = "that it survives" if worst.at_once == candidate.survives_replicas else f"of up to {worst.at_once}"
            elected = f", if the next leader is in {worst.leader}" if worst.leader != candidate.leader else ""
            yield (
                f"The worst failure {scope} is the loss of the replica{'s' * (len(worst.lost) > 1)} in "
                f"{', '.join(worst.lost)}: a call is then predicted to take {worst.mean_ms:.0f} ms{elected}."
            )
        yield from (f"{drawback}." for drawback in candidate.drawbacks)

    def alternatives(self) -> Iterator[str]:
        """Yield the faster candidates that gain too little, each with its price."""
        baseline = self.ranking.baseline
        if baseline is None or not self.ranking.alternatives:
            return
        for entry in self.ranking.alternatives:
            price = " ".join(f"{concession}." for concession in entry.candidate.concessions)
            noise = ", within the noise of the runs" * self.gain.is_met(
                entry.latencies.mean_ms, baseline.latencies.mean_ms
            )
            yield f"{entry.candidate.label} saves {_describe_gain(entry, baseline)}{noise}. {price}"
        yield (
            f"To be recommended, these must save both {self.gain.percent:g} % (--min-gain-percent) "
            f"and {self.gain.ms:g} ms (--min-gain-ms)."
        )

    def ranking_table(self, entries: Sequence[Entry], regions: Sequence[str]) -> Table:
        """Return the entries' mean latencies, overall and in ``regions``."""
        rows = [
            [
                entry.candidate.label,
                self.mark(entry),
                f"{'~' * entry.rough}{entry.predicted.mean_ms:.1f}",
                *([_measured_text(entry)] if self.measured else []),
                *(
                    f"{entry.latencies.regions_ms[region]:.1f}" if self.is_comparable(entry) else "–"
                    for region in regions
                ),
            ]
            for entry in entries
        ]
        columns = ["configuration", "", "predicted", *(["measured (range)"] if self.measured else []), *regions]
        return Table("Mean latency of a call, in ms", columns, rows)

    def mark(self, entry: Entry) -> str:
        """Return "best", "tie", "undecided", "alternative", "dropped" or ""."""
        undecided = [each for each, _ in self.ranking.undecided]
        if entry in undecided or (undecided and entry is self.ranking.recommended):
            return "undecided"
        if entry in self.ranking.tied:
            return "tie" if len(self.ranking.tied) > 1 else "best"
        if entry in self.ranking.alternatives:
            return "alternative"
        return "dropped" if entry.measurement.problem else ""

    def loss_table(self) -> Table:
        """Return each protocol's latency without its most important region."""
        rows = []
        for entry in self.ranking.by_protocol:
            candidate, loss = entry.candidate, entry.measurement.loss
            figures = [predict_loss(self.scenario, candidate)]
            if self.measured:
                figures += (
                    [loss.mean_ms, loss.pause_ms, loss.surviving_wait_ms, loss.lost_wait_ms, loss.failed_calls]
                    if loss
                    else [None] * 5
                )
            cells = ["–" if figure is None else f"{figure:.0f}" for figure in figures]
            rows.append([candidate.label, critical_region(candidate), *cells])
        measured = ["measured", "pause", "wait elsewhere", "wait there", "failed calls"] if self.measured else []
        return Table("After the loss of a region, in ms", ["configuration", "lost", "predicted", *measured], rows)

    def calls_table(self, entry: Entry) -> Table:
        """Return an entry's latency by call and region."""
        measured = entry.measurement.latencies

        def cell(region: str, call: str) -> str:
            predicted = f"{entry.predicted.calls_ms[region][call]:.1f}"
            if measured is None:
                return predicted
            measured_ms = measured.calls_ms[region].get(call)
            return f"– ({predicted})" if measured_ms is None else f"{measured_ms:.1f} ({predicted})"

        rows = [
            [call, f"{share:.1%}", *(cell(region, call) for region in self.scenario.clients)]
            for call, share in self.scenario.workload.shares.items()
        ]
        title = f"{entry.candidate.label}: {'measured (predicted)' if measured else 'predicted'}, in ms"
        return Table(title, ["call", "share", *self.scenario.clients], rows)

    def to_json(self) -> dict[str, Any]:
        """Return the advice as a JSON object."""

        def describe(entry: Entry) -> dict[str, Any]:
            fields = msgspec.structs.asdict(entry.candidate)
            del fields["spec"]
            flags = {
                "tied": entry in self.ranking.tied,
                "undecided": self.mark(entry) == "undecided",
                "deviations": self.deviations([entry]),
                "rough": entry.rough,
                "concessions": entry.candidate.concessions,
            }
            return fields | flags | {"predicted": entry.predicted, "measured": entry.measurement}

        return {
            "scenario": self.scenario,
            "recommended": describe(self.ranking.recommended),
            "current": self.current,
            "price": list(self.price()),
            "worst_failure": self.worst_failure,
            "baseline": self.ranking.baseline and describe(self.ranking.baseline),
            "minimum_gain": self.gain,
            "alternatives": list(map(describe, self.ranking.alternatives)),
            "procedures": self.procedures,
            "ranking": list(map(describe, self.ranking.entries)),
            "dropped": self.dropped,
            "notes": list(self.notes()),
        }


def _describe_gain(entry: Entry, baseline: Entry) -> str:
    baseline_ms = baseline.latencies.mean_ms
    gain_ms = baseline_ms - entry.latencies.mean_ms
    return (
        f"{gain_ms:.1f} ms ({gain_ms / baseline_ms:.0%}) of the {baseline_ms:.1f} ms of {baseline.candidate.protocol}"
    )


def _measured_text(entry: Entry) -> str:
    runs_ms = entry.measurement.repetitions_ms.values()
    return f"{entry.latencies.mean_ms:.1f} ({min(runs_ms):.0f}–{max(runs_ms):.0f})" if runs_ms else "–"
