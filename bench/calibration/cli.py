"""The commands ``synod model calibrate`` and ``synod bench calibrate``, which measure this machine's cost constants."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from bench.model.errors import ModelError
from bench.output import print_json, print_table
from replica.text.output import printable
from synod.cli.arguments import Duration, OutputPath

if TYPE_CHECKING:
    from bench.model.calibration import Calibration


@click.command("calibrate")
@click.option("--out", type=OutputPath(parents=True), default=None, help="Output file.")
@click.option("--folder", type=click.Path(file_okay=False, path_type=Path), help="A directory on the disk to measure.")
@click.option("--seconds", type=Duration(), default=1.0, show_default=True, help="Duration of each measurement.")
@click.option("--passes", type=int, default=None, help="Number of passes; each constant is the median.")
@click.option("--strict", is_flag=True, help="Fail without storing anything if the constants are unreliable.")
@click.option("--protocol", "protocols", multiple=True, help="Protocol to measure; default: all installed ones.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def calibrate_model(  # noqa: PLR0917 - a click command takes its options in one list
    out: Path | None,
    folder: Path | None,
    seconds: float,
    passes: int | None,
    strict: bool,
    protocols: tuple[str, ...],
    as_json: bool,
) -> None:
    """Measure the cost constants of the analytic model on this machine.

    Each component is measured in isolation, in several passes. This takes about 90 seconds. Use an idle machine: the
    command warns about background load and about constants that vary between passes.
    """
    from bench.calibration.components import PASSES
    from bench.calibration.components import calibrate as measure
    from bench.model.calibration_files import DEFAULT_FILE, reliability_warnings, store
    from bench.model.rounds import PROTOCOLS
    from replica.consensus.registry import available

    known = sorted(set(available()) & set(PROTOCOLS))
    for name in protocols:
        if name not in known:
            raise click.ClickException(f"--protocol: {name!r} cannot be calibrated (choose from: {', '.join(known)})")
    counts = {name: (1,) if name == "null" else (3, 5) for name in protocols or known}
    path = out or DEFAULT_FILE
    try:
        calibration = measure(
            counts,
            directory=folder,
            seconds=seconds,
            passes=PASSES if passes is None else passes,
            report=lambda text: click.echo(f"measuring {text}", err=True),
        )
        reasons = reliability_warnings(calibration)
        if strict and reasons:
            raise click.ClickException("; ".join(reasons) + ": nothing was stored")
        store(path, calibration)
    except (ModelError, OSError) as error:
        raise click.ClickException(str(error)) from None
    if as_json:
        print_json(calibration)
    else:
        _print_calibration(calibration)
        click.echo(printable(f"stored in {path}"))
    for reason in reasons:
        click.echo(printable(f"unreliable: {reason}"), err=True)


def _print_calibration(calibration: Calibration) -> None:
    def spread(name: str) -> str:
        return f"{calibration.spread[name]:.0%}" if name in calibration.spread else ""

    rows = [
        (field, f"{value:.3f}" if isinstance(value, float) else str(value), spread(field))
        for field, value in msgspec.structs.asdict(calibration).items()
        if field not in {"steps", "format", "rounds", "synced_rounds", "spread"}
    ]
    constants = ("constant", "value", "spread")
    print_table(f"Calibration (times in µs; medians of {calibration.passes} passes and their spread)", constants, rows)
    print_table(
        "Replication rounds: transport only, and with synced logs (µs)",
        ("replicas", "acknowledged", "+ operation", "leader CPU", "follower CPU"),
        [
            (
                f"{count}{kind}",
                ", ".join(f"{us:.0f}" for us in costs.answered_us),
                f"{costs.operation_us:.2f}",
                f"{costs.leading_us:.0f}",
                f"{costs.following_us:.0f}",
            )
            for kind, rounds in (("", calibration.rounds), (", synced", calibration.synced_rounds))
            for count, costs in sorted(rounds.items())
        ],
    )
    steps = [
        (
            name,
            *(
                f"{getattr(costs, f'{role}_{part}_us'):.2f}"
                for role in ("leading", "following")
                for part in ("turn", "command", "operation")
            ),
        )
        for name, costs in sorted(calibration.steps.items())
    ]
    columns = (
        "protocol/replicas",
        "leader: step",
        "+ command",
        "+ operation",
        "follower: step",
        "+ command",
        "+ operation",
    )
    print_table("CPU time of protocol steps (µs)", columns, steps)


@click.command("calibrate")
@click.option(
    "--into",
    type=OutputPath(parents=True),
    default=None,
    help="Output file; simulated runs read data/costs.json.",
)
@click.option("--seconds", type=Duration(), default=1.5, show_default=True, help="Length of each of the twelve loads.")
def calibrate_simulation(into: Path | None, seconds: float) -> None:
    """Measure the cost constants of simulated runs (--target simulated) on this machine."""
    from bench.calibration.simulation_costs import calibrate as measure
    from bench.load.event_loop import run
    from bench.simulated.costs import DEFAULT_FILE
    from deploy import ClusterError
    from replica.client import SynodError

    try:
        costs = run(measure(seconds))
    except (ClusterError, SynodError, ValueError) as error:
        raise click.ClickException(f"the costs could not be measured: {error}") from None
    path = into or DEFAULT_FILE
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(msgspec.json.format(msgspec.json.encode(costs), indent=2) + b"\n")
    for name in costs.__struct_fields__:
        value = getattr(costs, name)
        if name.endswith("_s"):
            click.echo(f"{name.removesuffix('_s').replace('_', ' '):18} {value * 1e6:10.3f} µs")
    click.echo(f"{'misfit':18} {costs.misfit:10.1%}")
    click.echo(printable(f"Written to {path}"))
