"""What a node counts, and its exposition for Prometheus.

The loop adds to plain numbers, once a turn and never once a command; the families that Prometheus reads are
made when somebody scrapes. Every node has a registry of its own, so that several can live in one process.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from .histogram import Histogram
from .stages import StageTracer

__all__ = ["Histogram", "NodeMetrics"]

PREFIX: Final = "synod_"
"""What all names begin with where they are exposed."""

SECONDS: Final = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
SIZES: Final = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096, 8192)


RUNNING_TOTALS: Final = {
    "log_take_overs": "log_taken_over",
    "log_take_over_seconds": "log_taking_over_seconds",
    "peer_messages_dropped": "peer_dropped_messages",
    "cpu_seconds": "processor_seconds",
    "log_bytes_written": "log_written_bytes",
    "log_syncs": "log_flushes",
    "peer_bytes_sent": "peer_sent_bytes",
    "peer_frames_sent": "peer_sent_frames",
    "peer_messages_sent": "peer_sent_messages",
    "peer_bytes_received": "peer_received_bytes",
    "peer_frames_received": "peer_received_frames",
    "peer_messages_received": "peer_received_messages",
}
"""Gauges that only grow, and their names as the counters that they are. They were gauges first, and whoever reads them
as such still finds them."""


class NodeMetrics(Collector):
    """The numbers of one node. Counters only grow; gauges are asked for when they are scraped."""

    def __init__(self, gauges: Callable[[], Mapping[str, tuple[str, float]]]) -> None:
        """``gauges`` yields name to (help, value)."""
        self.gauges = gauges
        self.turns = 0
        self.events = 0
        self.operations_proposed = 0
        self.operations_applied = 0
        self.operations_refused = 0
        self.reads_served = 0
        self.state_commits = 0
        self.snapshots_taken = 0
        self.snapshots_installed = 0
        self.scrubs = 0
        self.leader_changes = 0
        self.leaders_seen = 0
        """As `leader_changes`, without the changes to no leader."""
        self.sessions_opened = 0
        self.sessions_closed_slow = 0
        self.watches_opened = 0
        self.watches_ended_slow = 0
        self.turn_seconds = Histogram(SECONDS)
        self.sync_seconds = Histogram(SECONDS)
        self.proposed_per_turn = Histogram(SIZES)
        self.applied_per_turn = Histogram(SIZES)
        self.loop_lag_seconds = Histogram(SECONDS)
        self.slice_records = Histogram(SIZES[5:])
        self.stages = StageTracer()
        self.counted: Mapping[str, int] = {}
        """What the protocol has counted since it was started. Replaced as a whole, as what follows."""
        self.round_trips: Mapping[int, float] = {}
        """Smoothed, to each peer that was measured, in seconds. Replaced as a whole: scrapes come on another thread."""
        self.registry = CollectorRegistry(auto_describe=False)
        self.registry.register(self)
        ProcessCollector(registry=self.registry)

    def fold(self) -> None:
        """Have the histograms count in what they have noted: nobody may ever read them."""
        of_turns = (self.turn_seconds, self.sync_seconds, self.proposed_per_turn, self.applied_per_turn)
        for distribution in (*of_turns, *self.stages.distributions.values()):
            distribution.fold()

    def values(self) -> dict[str, float]:
        """Every counter and gauge without labels by its name, and of every distribution its sum and count; for logs.

        Of what has two names, the first.
        """
        return {
            sample.name.removeprefix(PREFIX): round(sample.value, 6)
            for family in self.collect()
            for sample in family.samples
            if not (sample.labels or sample.name in _SECOND_NAMES)
        }

    def collect(self) -> Iterator[Metric]:
        """The families, made now."""
        for name, text, value in (
            ("turns", "Turns of the loop.", self.turns),
            ("events", "Events that the protocol digested.", self.events),
            ("operations_proposed", "Operations handed to the protocol.", self.operations_proposed),
            ("operations_applied", "Operations applied to the state.", self.operations_applied),
            ("operations_refused", "Operations refused before or after proposing.", self.operations_refused),
            ("reads_served", "Reads answered.", self.reads_served),
            ("log_commits", "Commits of the log.", self.sync_seconds.count),
            ("state_commits", "Transactions of the state environment.", self.state_commits),
            ("snapshots_taken", "Snapshots of the own state.", self.snapshots_taken),
            ("snapshots_installed", "Snapshots fetched from a peer.", self.snapshots_installed),
            ("scrubs", "Times that the whole state was compared with its checksums.", self.scrubs),
            ("leader_changes", "Times that another leader became known.", self.leader_changes),
            ("sessions_attached_ever", "Streams of clients that were welcomed.", self.sessions_opened),
            (
                "sessions_closed_slow",
                "Streams closed because their client did not take its answers.",
                self.sessions_closed_slow,
            ),
            ("watches_opened", "Watches that were begun.", self.watches_opened),
            ("watches_ended_slow", "Watches ended because their client did not keep up.", self.watches_ended_slow),
        ):
            yield CounterMetricFamily(f"synod_{name}", text, value=float(value))
        yield self.turn_seconds.family("synod_turn_seconds", "Duration of a turn, inline sync included.")
        yield self.sync_seconds.family("synod_sync_seconds", "Duration of a commit of the log.")
        yield self.proposed_per_turn.family("synod_proposed_per_turn", "Operations proposed in one turn.")
        yield self.applied_per_turn.family("synod_applied_per_turn", "Operations applied in one turn.")
        yield self.loop_lag_seconds.family(
            "synod_event_loop_lag_seconds", "How late a timer of the event loop fired, sampled ten times a second."
        )
        yield self.slice_records.family(
            "synod_slice_records", "Records, or 4 KiB of data, that one slice of a large request read or wrote."
        )
        for name, stage in self.stages.distributions.items():
            yield stage.family(f"synod_stage_{name}_seconds", f"Stage {name!r} of the commands that were followed.")
        links = GaugeMetricFamily(
            "synod_peer_round_trip_seconds",
            "Smoothed round trip to a peer, through the links as they are.",
            labels=["peer"],
        )
        for peer, seconds in sorted(self.round_trips.items()):
            links.add_metric([str(peer)], seconds)
        yield links
        counted = CounterMetricFamily("synod_protocol_counted", "Counted by the protocol.", labels=["what"])
        for what, number in sorted(self.counted.items()):
            counted.add_metric([what], float(number))
        yield counted
        for name, (text, gauge) in self.gauges().items():
            yield GaugeMetricFamily(f"synod_{name}", text, value=gauge)
            if total := RUNNING_TOTALS.get(name):
                yield CounterMetricFamily(f"synod_{total}", text, value=gauge)


_SECOND_NAMES: Final = frozenset(f"{PREFIX}{name}_total" for name in RUNNING_TOTALS.values())
