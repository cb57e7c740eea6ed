"""Benchmark of TLS overhead: put throughput and latency with mutual TLS relative to plain text.

``python -m bench.micro.micro_tls [--in-flight 64] [--seconds 4] [--repetitions 3] [--json]`` starts two three-replica
clusters, one with mutual TLS for replicas and clients, and interleaves the load so that noise affects both equally.
Ratios are of medians. ``--tokens`` adds a third condition: TLS with a prefix-scoped token.
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from bench.micro.harness import put_load, scratch_cluster
from deploy import Cluster

PREFIX = "measured/"


def token_of(directory: Path) -> tuple[Path, str]:
    """Create a token file with one token, and return both."""
    from click.testing import CliRunner

    from deploy.commands.security import token

    file = directory / "tokens.toml"
    made = CliRunner().invoke(token, [str(file), "--name", "load", "--role", "write", "--prefix", PREFIX])
    assert made.exit_code == 0, made.output
    return file, made.output.strip()


def measure(arguments: argparse.Namespace) -> dict[str, Any]:
    """Measure all conditions, interleaved."""
    result: dict[str, list[dict[str, float]]] = {}
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        file, token = token_of(Path(directory))
        conditions: dict[str, tuple[Cluster, dict[str, Any]]] = {}
        for name in ("plain", "tls", *(["tls and token"] if arguments.tokens else [])):
            node = {"security": {"tokens": str(file)}} if "token" in name else {}
            cluster = stack.enter_context(scratch_cluster(tls=name != "plain", node=node, wait="token" not in name))
            options: dict[str, Any] = {"token": token} if "token" in name else {}
            if cluster.layout.tls:
                access = cluster.access
                options |= {
                    "tls_authority": access.authority,
                    "tls_certificate": access.certificate,
                    "tls_key": access.key,
                }
            conditions[name] = cluster, options
        for _ in range(arguments.repetitions):
            for name, (cluster, options) in conditions.items():
                load = put_load(cluster, arguments.in_flight, arguments.seconds, prefix=PREFIX.encode(), **options)
                result.setdefault(name, []).append({"puts_per_s": load["puts_per_s"], "median_ms": load["p50_ms"]})
    medians = {
        name: {each: statistics.median(run[each] for run in runs) for each in runs[0]} for name, runs in result.items()
    }
    plain = medians["plain"]
    return {
        "in_flight": arguments.in_flight,
        "runs": result,
        "medians": medians,
        "ratios": {
            name: {each: value / plain[each] for each, value in each_of.items()} for name, each_of in medians.items()
        },
    }


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.micro.micro_tls")
    parser.add_argument("--in-flight", type=int, default=64)
    parser.add_argument("--seconds", type=float, default=4.0)
    parser.add_argument("--repetitions", type=int, default=3)
    parser.add_argument("--tokens", action="store_true", help="Measure TLS with tokens, too.")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args()
    result = measure(arguments)
    if arguments.json:
        sys.stdout.write(json.dumps(result) + "\n")
        return 0
    for name, medians in result["medians"].items():
        ratio = result["ratios"][name]
        sys.stdout.write(
            f"{name:14s} {medians['puts_per_s']:8.0f} puts/s ({ratio['puts_per_s']:.2f} of plain)  "
            f"{medians['median_ms']:7.2f} ms ({ratio['median_ms']:.2f})\n"
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
