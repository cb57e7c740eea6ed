"""The options of `synod advise --for`, and the check that no given option is ignored."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import click
from click.core import ParameterSource

from deploy.commands.options import target_options
from deploy.drivers import DRIVERS
from synod.cli.arguments import Duration, NumberRange, OutputPath, combine_options

SHARED: Final = frozenset({"topology", "replicas", "leader"})
TREE_ONLY: Final = frozenset(
    {"consensus", "wan", "read_heavy", "locality", "dynamic", "region_failure"}
    | {"local", "conflict", "writes", "value_bytes", "durable"}
)

# `--for` and the options that depend on it.
ranking_options = combine_options(
    click.option(
        "--for",
        "purpose",
        type=click.Choice(["metadata", "etcd", "kv"]),
        help="Rank the protocols that can serve this, on --topology or on a running cluster's network.",
    ),
    click.option("--workload", help="A workload by name, or a .toml file.  [default: team for metadata, else uniform]"),
    click.option("--clients", metavar="REGION[=WEIGHT],...", help="Where the clients are.  [default: in every region]"),
    click.option("--users", type=click.IntRange(1, 4096), help="Concurrent users of metadata.  [default: 1 a region]"),
    click.option(
        "--rate",
        type=NumberRange(min=0.001, max=1e7),
        default=60.0,
        show_default=True,
        help="Operations per second, for etcd and kv.",
    ),
    *(
        click.option(
            f"--survive-{noun}",
            type=click.IntRange(min=0),
            help=f"How many {noun} may fail at once.  [default: 1, if a majority remains]",
        )
        for noun in ("regions", "replicas")
    ),
    click.option("--place", is_flag=True, help="Also choose the number of replicas and their sites."),
    *(
        click.option(flag, name, multiple=True, metavar="REGION", help=f"{text}; may be repeated or comma-separated.")
        for flag, name, text in (
            ("--require-site", "required", "With --place: put a replica here"),
            ("--exclude-site", "excluded", "With --place: put no replica here"),
            ("--no-leader-in", "no_leader_in", "Never choose this as the leader's region"),
        )
    ),
    click.option(
        "--hosts",
        type=click.Path(dir_okay=False),
        help="Measure the round trips between the machines that this file lists.",
    ),
    click.option(
        "--min-gain-percent",
        type=NumberRange(min=0, max=100),
        default=20.0,
        show_default=True,
        help="Share of MultiPaxos's latency that a candidate with drawbacks must save to be recommended.",
    ),
    click.option(
        "--min-gain-ms",
        type=Duration("ms", max=1e6),
        default=10.0,
        show_default=True,
        help="Time that it must also save on each call.",
    ),
    click.option(
        "--trust-clocks/--no-trust-clocks",
        default=True,
        show_default=True,
        help="Consider protocols whose reads assume bounded clock drift.",
    ),
    click.option(
        "--sync-ms",
        type=Duration("ms", max=10_000),
        default=1.0,
        show_default=True,
        help="Duration of a disk sync, for predictions.",
    ),
    click.option(
        "--protocol",
        "protocols",
        multiple=True,
        help="Consider only this name or path.py:ATTRIBUTE; may be repeated or comma-separated.",
    ),
    click.option("--measure", is_flag=True, help="Run the best few on clusters of their own, also without a region."),
    click.option("--top", type=click.IntRange(min=1), default=3, show_default=True, help="Protocols to measure."),
    click.option("--all", "measure_all", is_flag=True, help="Measure every protocol that qualifies."),
    click.option(
        "--seconds", type=Duration(min=1, max=3600), default=10.0, show_default=True, help="Length of each run."
    ),
    click.option("--repetitions", type=click.IntRange(2, 100), default=3, show_default=True, help="Runs of each."),
    click.option(
        "--driver", type=click.Choice(sorted(DRIVERS)), help="Where to measure.  [default: docker, or else process]"
    ),
    click.option(
        "--image", help="Container image for --measure and --hosts.  [default: built here; synod:local for --hosts]"
    ),
    click.option("--into", type=OutputPath(directory=True), help="Report directory.  [default: results/advice-TIME]"),
    target_options,
)


def reject_unused_options() -> None:
    """Raise a usage error for an option on the command line that would have no effect."""
    context = click.get_current_context()
    values = context.params

    def reject(names: Collection[str], reason: str) -> None:
        for option in context.command.params:
            if option.name in names and context.get_parameter_source(option.name) is ParameterSource.COMMANDLINE:
                raise click.UsageError(f"{'/'.join([*option.opts, *option.secondary_opts])} {reason}")

    if values["purpose"] is None:
        reject(values.keys() - SHARED - TREE_ONLY - {"as_json"}, "needs --for metadata, etcd or kv")
        return
    reject(TREE_ONLY, "belongs to the decision tree; with --for, use --workload and --survive-regions")
    reject({"rate" if values["purpose"] == "metadata" else "users"}, f"does not apply to --for {values['purpose']}")
    if not values["measure"]:
        reject({"top", "measure_all", "seconds", "repetitions", "driver"}, "needs --measure")
        reject(() if values["hosts"] else {"image"}, "needs --measure or --hosts")
    if not values["place"]:
        reject({"required", "excluded"}, "needs --place")
    if values["measure_all"]:
        reject({"top"}, "cannot be combined with --all")
    if values["driver"] not in {None, "docker"} and not values["hosts"]:
        reject({"image"}, "needs --driver docker")
