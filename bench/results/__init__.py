"""The format of a benchmark results directory, with its readers, writers and statistics.

    DIR/manifest.json         configuration, machine and versions; written first, and again at the end
    DIR/runs/ID.json          one `RunResult` per run; written atomically
    DIR/histories/ID.jsonl    the sampled operations, in the format of `replica.verification`
    DIR/logs/ID/              replica logs of a failed run
    DIR/plots/, report.html   derived from the above; can be regenerated

A *run* is one deployment under one load for a few seconds. Its file holds everything that a report needs, so a partial
directory is usable: `read_results` lists missing and unreadable files instead of failing.

Times within a run are seconds from its *start*, when the generators begin the warm-up; ``measured_s`` is the
measurement interval. Latencies are HDR histograms in microseconds with three significant digits, by region and
operation kind, in the HDR interchange format. They merge without loss across processes, regions and repetitions.
``origin`` says where a latency starts: ``intended`` is the scheduled send time of an open loop, which avoids
coordinated omission, and ``sent`` is the actual send time. A closed loop stores only ``sent``.

Confidence intervals are over *repetitions* (`estimate`, Student's t), never over the correlated operations of one run.
The intervals of ratios pair the consecutive runs within each repetition, and are on a log scale. Without
repetitions, `bench.results.blocks` estimates the noise within a run.
"""

from bench.results.directory import (
    HISTORIES,
    LOGS,
    MANIFEST,
    PLOTS,
    REPORT,
    RUNS,
    ResultSet,
    history_path,
    read_manifest,
    read_results,
    write_manifest,
    write_run,
)
from bench.results.estimates import CONFIDENCE, Estimate, estimate, points_of, ratio
from bench.results.histograms import (
    LATENCY_US_MAX,
    decode_histogram,
    encode_histogram,
    merge_histograms,
    merged_latencies,
    new_histogram,
    percentile_ms,
)
from bench.results.machine import this_machine, timestamp, versions
from bench.results.records import (
    CEILING_FACTOR,
    FORMAT,
    LOG_LINES,
    Answer,
    Ceiling,
    Clock,
    Deployment,
    Durability,
    Failure,
    FaultEvent,
    Latencies,
    Link,
    Machine,
    Manifest,
    MetadataVerdict,
    Network,
    Origin,
    PlannedRun,
    Point,
    Resources,
    ResultsError,
    RunResult,
    RunVerdict,
    Scalar,
    Series,
    Skipped,
    Stage,
    Summary,
)
from bench.results.weighting import Distribution, weighted_latencies

__all__ = [
    # the results directory
    "HISTORIES",
    "LOGS",
    "MANIFEST",
    "PLOTS",
    "REPORT",
    "RUNS",
    "ResultSet",
    "ResultsError",
    "history_path",
    "read_results",
    "read_manifest",
    "write_manifest",
    "write_run",
    # the manifest
    "FORMAT",
    "Ceiling",
    "Clock",
    "Machine",
    "Manifest",
    "PlannedRun",
    "Skipped",
    "this_machine",
    "timestamp",
    "versions",
    # a run
    "CEILING_FACTOR",
    "LOG_LINES",
    "Answer",
    "Deployment",
    "Durability",
    "Failure",
    "FaultEvent",
    "Latencies",
    "Link",
    "MetadataVerdict",
    "Network",
    "Origin",
    "Point",
    "Resources",
    "RunResult",
    "RunVerdict",
    "Scalar",
    "Series",
    "Stage",
    "Summary",
    # statistics
    "CONFIDENCE",
    "LATENCY_US_MAX",
    "Distribution",
    "Estimate",
    "decode_histogram",
    "encode_histogram",
    "estimate",
    "merge_histograms",
    "merged_latencies",
    "new_histogram",
    "percentile_ms",
    "points_of",
    "ratio",
    "weighted_latencies",
]
