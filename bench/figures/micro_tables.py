"""Tables from the output of the microbenchmarks.

A metadata benchmark fails if its check does, and failed measurements are not tabulated. So their verdicts are fixed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import median
from typing import Final

import msgspec

from bench.figures.markdown import control_text, numbers, table
from bench.figures.saved import Saved
from bench.micro.everyday.report import HEADER, Row
from bench.report.formatting import ratio_text
from bench.results import Estimate, ratio

_NOTHING_LOST: Final = "\n\nVerdict: no acknowledged write was lost, and the consistency checker found no fault."


def organisation(saved: Saved) -> str:
    """Tabulate the trainings that each server sustains, and what its searches cost."""
    sides = [saved.output["sides"][side] for side in ("Synod", "MLflow")]
    sustained = [[each for each in side["periods"] if each["trainings"] == side["sustained"]] for side in sides]
    failed = [[each["trainings"] for each in side["periods"] if not each["sustained"]] for side in sides]
    at_most = {
        "search at the sustained load, p50 ms": "search_p50_ms",
        "search at the sustained load, p99 ms": "search_p99_ms",
        "upload at the sustained load, p99 ms": "upload_p99_ms",
        "cores used at the sustained load": "cores",
    }
    rows = [
        ("most trainings sustained", *(side["sustained"] for side in sides)),
        ("fewest trainings not sustained", *(min(counts, default=None) for counts in failed)),
        *((label, *(best[0][name] if best else None for best in sustained)) for label, name in at_most.items()),
        ("HTTP server's peak memory, MB", *(side["server_peak_mb"] for side in sides)),
        ("the first 105 searches after its start, s", *(side["warm_up_s"] for side in sides)),
        *((f"CPU ms: {name}", *(side["search_cpu_ms"][name] for side in sides)) for name in sides[0]["search_cpu_ms"]),
    ]
    verdict = "\n\nVerdict: both systems returned the same runs, and neither lost an acknowledged point."
    return table(("", "Synod", "MLflow"), rows) + verdict


def traces(saved: Saved) -> str:
    """Tabulate logging and searching traces on both servers."""
    rows = []
    for case, sides in saved.output["cases"].items():
        own, other = sides["Synod"], sides["MLflow"]
        times = [
            numbers(own[name], other[name]) for name in ("median_ms", "first_ms", "server_cpu_ms", "client_cpu_ms")
        ]
        rows.append((case, f"{other['median_ms'] / own['median_ms']:.1f}×", *times))
    header = ("call", "speed-up", "Synod, MLflow: median ms", "first time, ms", "server CPU ms", "client CPU ms")
    return table(header, rows) + "\n\nVerdict: both systems returned the same traces."


def sql(saved: Saved) -> str:
    """Tabulate the metadata store beside SQL tables."""
    sides, rows = saved.output["sides"], []
    for name in ("Synod", "SQLite", "PostgreSQL"):
        side = sides[name.lower()]
        paired = None if name == "Synod" else ratio(list(zip(sides["synod"]["per_s"], side["per_s"], strict=True)))
        rows.append((name, median(side["per_s"]), ratio_text(paired), side["server_cpu_ms"], side["caller_cpu_ms"]))
    return (
        table(("store", "operations/s", "Synod's ratio to it", "server CPU ms", "caller CPU ms"), rows) + _NOTHING_LOST
    )


def keys(saved: Saved) -> str:
    """Tabulate the operations on a large store."""
    labels = {
        "load": "loading, s",
        "restart": "a follower serves again after `kill -9`, s",
        "replace": "`synod member replace`, s",
        "backup": "`synod backup`, s",
        "disk": "largest data directory, relative to keys and values",
        "memory": "largest replica's resident memory after loading, with mapped files, MB",
    }
    return table(("quantity", "measured"), [(label, saved.output[name]) for name, label in labels.items()])


def lineage(saved: Saved) -> str:
    """Tabulate the queries of a large metadata store."""
    output = saved.output
    rows = [(query, row["p50_ms"], row["max_ms"], row["objects"]) for query, row in output["asked"].items()]
    notes = (
        "\n\nLoading took {load_s:.0f} s and {disk_mb:.0f} MB of each replica's disk. The client peaked at "
        "{asked_peak_mb:.0f} MB. The checker of `synod md check` took {check_s:.0f} s and {check_peak_mb:.0f} MB, and "
        "found no fault."
    )
    return table(("query", "p50 ms", "max ms", "objects returned"), rows) + notes.format_map(output)


def point_size(saved: Saved) -> str:
    """Tabulate the space of a point."""
    rows = [(call, cost["bytes"], cost["compacted_bytes"]) for call, cost in saved.output.items()]
    return table(("bytes per point", "as logged", "after compaction and `defrag`"), rows) + _NOTHING_LOST


def long_curves(saved: Saved) -> str:
    """Tabulate the records that pages read."""
    output = saved.output
    rows = [(page, output["tenth"][page], records) for page, records in output["whole"].items()]
    note = f"\n\nA process that reads one curve into a frame peaks at {output['frame_peak_mb']:.0f} MB."
    return table(("records read", "with a tenth of the points", "with all"), rows) + note


def switch(saved: Saved) -> str:
    """Tabulate the pauses of protocol switches. That of an election is in the table of faults."""
    rows = [
        (event, 1e3 * min(pauses), 1e3 * max(pauses))
        for event, pauses in saved.output.items()
        if event != "leader killed"
    ]
    return table(("event", "shortest pause, ms", "longest"), rows)


def _paired(runs: Sequence[Mapping[str, float]], baseline: Sequence[Mapping[str, float]], name: str) -> Estimate | None:
    return ratio([(run[name], base[name]) for run, base in zip(runs, baseline, strict=True)])


def tls(saved: Saved) -> str:
    """Tabulate the overhead of TLS."""
    runs, rows = saved.output["runs"], []
    for name, label in (("tls", "mutual TLS"), ("tls and token", "mutual TLS and a token")):
        ratios = [ratio_text(_paired(runs[name], runs["plain"], metric)) for metric in ("puts_per_s", "median_ms")]
        rows.append((label, *ratios))
    return table(("relative to plain text", "throughput", "median latency"), rows)


def authorization(saved: Saved) -> str:
    """Tabulate the overhead of authorization."""
    rows = [
        (row["request"], row["in_flight"], f"{1 + row['added']:.2f}× ({1 + row['low']:.2f}–{1 + row['high']:.2f})")
        for row in saved.output
    ]
    return table(("request", "in flight", "CPU time relative to no authentication"), rows)


def watches(saved: Saved) -> str:
    """Tabulate the overhead of watches and leases."""
    (_, baseline), *loads, (_, control) = saved.output.items()
    metrics, rows = ("puts_per_s", "p50_ms"), []
    controls = [control_text(_paired(control["runs"], baseline["runs"], metric)) for metric in metrics]
    for name, load in loads:
        ratios = [ratio_text(_paired(load["runs"], baseline["runs"], metric)) for metric in metrics]
        rows.append((name, *ratios, "; ".join(controls), load.get("told", load.get("renewals"))))
    header = ("relative to no background load", "throughput", "median latency", "control", "events or renewals/s")
    return table(header, rows)


def median_and_range(values: Sequence[float]) -> str:
    """Format the median of a few repetitions, with the lowest and the highest."""
    return f"{numbers(median(values))} ({numbers(min(values))}–{numbers(max(values))})"


def pauses(saved: Saved) -> str:
    """Tabulate the pauses of member changes and failovers, as a client of etcd's API sees them."""
    systems = ("multipaxos", "raft", "etcd")
    rows = [
        (event, *(median_and_range(by_client[f"{system}, etcd API"]) for system in systems))
        for event, by_client in saved.output.items()
    ]
    return table(("pause, ms: median (range)", *systems), rows)


def fanout(saved: Saved) -> str:
    """Tabulate the CPU time that many watches, leases and lock waiters cost."""
    sides = [saved.output[side] for side in ("synod", "etcd")]
    *rows, (_, own, other) = [
        (step, *(median_and_range([run[step] for run in runs]) for runs in sides)) for step in sides[0][0]
    ]
    elections = f"\n\nElections, including that after the kill: {own} on Synod, and {other} on etcd."
    return table(("CPU seconds of all servers: median (range)", "Synod", "etcd"), rows) + elections


def everyday(saved: Saved) -> str:
    """Tabulate the everyday tasks, the worst first."""
    rows = [row.cells() for row in msgspec.convert(saved.output["rows"], list[Row])]
    verdict = "Verdict: every task gave the expected result, on Synod and on its peer."
    return "\n\n".join([table(HEADER, rows), *saved.output["skipped"], verdict])
