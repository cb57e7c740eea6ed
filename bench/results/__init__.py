"""What a benchmark leaves behind: one folder, readable by people and programs, whole or cut short.

Layout
------
::

    DIR/manifest.json         what was asked for, where, with what: written first, and again at the end
    DIR/runs/ID.json          one `RunResult` a run: a target at one point, once; complete or not there at all
    DIR/histories/ID.jsonl    the sample of operations that was judged, in the format of `replica.verification`
    DIR/logs/ID/              logs of the replicas of a run that failed
    DIR/plots/, report.html   made from the above by the report, and again at will

Theory of operation
-------------------
A *run* is one deployment under one load at one point for some seconds. Its file holds everything that a report needs
to know of it, so that a folder that was cut short is as good as what it holds: `read_results` lists what is missing or
broken instead of giving up. Files are written beside their name and renamed, so nobody reads half of one.

Times within a run are seconds from its *start*, the moment at which the generators begin (the warm-up included);
``measured_s`` says which part counts. Latencies are HDR histograms in microseconds with three significant digits, by
region and kind of operation, encoded in the interchange format of the HDR libraries: they can be added without loss,
over processes, regions and repetitions. ``origin`` tells from when a latency counts: ``intended`` is the moment at
which an open loop meant to send, which a generator or a server that lags behind cannot hide; ``sent`` is when it was
sent. In a closed loop the two are the same, and only ``sent`` is stored.

Confidence intervals are over *repetitions*, never over the operations of one run, which depend on each other
(`estimate`: Student's t). A ratio is formed within each repetition, of runs that followed each other, and estimated on
the logarithm (`ratio`).
"""

from bench.results._compat import Folder, read_folder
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
    Deployment,
    Durability,
    Failure,
    FaultEvent,
    Latencies,
    Link,
    Machine,
    Manifest,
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
    # names of earlier releases
    "Folder",
    "read_folder",
    # statistics
    "CONFIDENCE",
    "LATENCY_US_MAX",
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
]
