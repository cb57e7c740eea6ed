"""CLI of the metadata benchmarks: ``python -m bench.micro.micro_metadata COMMAND``."""

from __future__ import annotations

import argparse
import json
import sys
from types import ModuleType

from bench.micro.micro_metadata import (
    compare,
    files,
    lookups,
    many_points,
    organisation,
    scale,
    slow_points,
    traces,
    upkeep,
)
from bench.micro.micro_metadata.databases import PostgreSQLUnavailable

COMMANDS: dict[str, ModuleType] = {
    "scale": scale,
    "compare": compare,
    "slow": slow_points,
    "many": many_points,
    "organisation": organisation,
    "traces": traces,
    "lookups": lookups,
    "files": files,
    "upkeep": upkeep,
}


def main(arguments: list[str] | None = None) -> int:
    """Run a benchmark. Return 1 if its checks failed, as when acknowledged data was lost, else 0."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.micro.micro_metadata", description="benchmark the metadata store"
    )
    commands = parser.add_subparsers(required=True)
    for name, module in COMMANDS.items():
        command = commands.add_parser(name, help=(module.__doc__ or "").splitlines()[0])
        module.add_options(command)
        command.add_argument("--replicas", type=int, default=3)
        command.add_argument("--folder", dest="directory", help="data directory; use a disk, not a memory file system")
        command.add_argument("--json", action="store_true", help="print the results as one line of JSON")
        command.set_defaults(module=module)
    options = parser.parse_args(arguments)
    try:
        results, table, good = options.module.measure(options)
    except PostgreSQLUnavailable as error:
        raise SystemExit(f"PostgreSQL cannot be started: {error}") from None
    sys.stdout.write((json.dumps(results) if options.json else table) + "\n")
    return 0 if good else 1


if __name__ == "__main__":
    sys.exit(main())
