"""The commands `synod model …`, which run the analytic model, and `synod advise`, which recommends a protocol."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bench.output import print_json, print_table
from replica.text.output import printable
from synod.cli.arguments import OutputPath, reject_options
from synod.cli.lazy import LazyGroup

from .advise_options import SHARED, TREE_ONLY, ranking_options, reject_unused_options
from .errors import ModelError

if TYPE_CHECKING:
    from .advice_estimates import AdviceEstimates

__all__ = ["advise", "model"]


@click.group(
    cls=LazyGroup,
    core={
        "calibrate": "bench.calibration.cli:calibrate_model",
        "disagreements": "bench.report.cli:disagreements",
        "predict": "bench.model.predict_cli:predict",
    },
)
def model() -> None:
    """Predict performance with the analytic models of Synod and of the SIGMOD 2019 study."""


@model.command()
@click.option(
    "--out",
    type=OutputPath(directory=True),
    default=Path("data/model-figures"),
    show_default=True,
    help="Output directory.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the numbers as JSON instead of plotting them.")
def figures(out: Path, as_json: bool) -> None:
    """Reproduce the model figures and the formula table of the SIGMOD 2019 study."""
    from .figures import FIGURES, distilled_table, draw

    if as_json:
        reject_options("cannot be used with --json, which plots nothing", "out")
    computed = [make() for make in FIGURES.values()]
    table = distilled_table()
    if as_json:
        print_json({"figures": computed, "formulas": table})
        return
    print_table(
        "Load and capacity by the distilled formulas, N = 9",
        ("strategy", "Q", "L", "c", "load", "capacity"),
        [
            (
                str(row["strategy"]),
                str(row["Q"]),
                str(row["L"]),
                f"{row['c']:g}",
                f"{row['load']:.3f}",
                f"{row['capacity']:.3f}",
            )
            for row in table
        ],
    )
    for figure in computed:
        path = out / f"{figure.name}.png"
        draw(figure, path)
        click.echo(printable(f"drawn: {path}"))


@click.command()
@ranking_options
@click.option(
    "--consensus/--no-consensus", default=None, help="Do you need compare-and-set, transactions or a total order?"
)
@click.option("--wan/--lan", "wan", default=None, help="Are the replicas in several regions?")
@click.option("--read-heavy/--write-heavy", default=None, help="More reads than writes, and few conflicts?")
@click.option("--locality/--no-locality", default=None, help="Is an object mostly used from one region at a time?")
@click.option("--dynamic/--static", default=None, help="Does the locality change over time?")
@click.option("--region-failure/--no-region-failure", default=None, help="Must the data survive the loss of a region?")
@click.option(
    "--topology", default=None, help="A name, a .toml file or a table of pings; the tree's default: a LAN or wan5."
)
@click.option("--replicas", type=int, default=None, help="Cluster size; default: one per region, at least three.")
@click.option(
    "--leader", default=None, metavar="REGION", help="Region of a single leader; the tree's default: the first."
)
@click.option("--local", type=float, default=None, help="The fraction of operations on locally owned objects.")
@click.option("--conflict", type=float, default=None, help="The fraction of conflicting operations.")
@click.option("--writes", type=float, default=None, help="The fraction of operations that write.")
@click.option("--value-bytes", type=int, default=100, show_default=True, help="Value size.")
@click.option("--durable/--volatile", default=True, show_default=True, help="Are writes synced to disk?")
@click.option("--json", "as_json", is_flag=True, help="Print JSON; unanswered questions are an error.")
def advise(*, as_json: bool, **options: Any) -> None:
    """Recommend a protocol for a workload on a network.

    With --for, rank the protocols that have the needed capabilities, their leader regions and their quorums, and
    with --place their replicas' sites. End with one recommendation, its price, a report and the commands that deploy
    it. A running cluster is only inspected.

    Without --for, follow the decision tree of the SIGMOD 2019 study (the options from --consensus on), and prompt for
    answers that the flags leave open.
    """
    reject_unused_options()
    if options["purpose"] is None:
        _follow_tree(as_json=as_json, **{name: options[name] for name in SHARED | TREE_ONLY})
        return
    from bench.advisor.command import Request, run

    sys.exit(run(Request(**{name: options[name] for name in options.keys() - TREE_ONLY}), as_json=as_json))


def _follow_tree(*, writes: float | None, as_json: bool, **options: Any) -> None:
    from .advice import QUESTIONS, Advice, capability_warnings
    from .advice import advise as follow
    from .advice_estimates import Requirements, estimate_advice

    flags = {name: options.pop(name.replace("-", "_")) for name in QUESTIONS}
    answers = {name: answer for name, answer in flags.items() if answer is not None}
    while not isinstance(result := follow(answers), Advice):
        if as_json or not sys.stdin.isatty():
            raise click.ClickException(
                f"unanswered question, use a flag: {result.text} (--{result.name} or its opposite)"
            )
        answers[result.name] = click.confirm(result.text)
    try:
        requirements = Requirements(write_share=writes, **options)
        estimates = estimate_advice(result, requirements, answers)
    except (ModelError, ValueError) as error:
        raise click.ClickException(str(error)) from None
    leaf = result.leaf
    if as_json:
        print_json(
            {
                "leaf": leaf,
                "path": [{"question": question.name, "answer": answer} for question, answer in result.path],
                "predictions": [entry for entry in estimates.protocols if not entry.lost],
                "after_loss": [entry for entry in estimates.protocols if entry.lost],
                "assumptions": estimates.assumptions,
                "extrapolating": estimates.extrapolating,
                "warnings": capability_warnings(leaf),
            }
        )
        return
    for question, answer in result.path:
        click.echo(f"  {question.text} {'yes' if answer else 'no'}")
    click.echo(f"→ {' or '.join(leaf.kinds)}: {leaf.because}.")
    click.echo(f"  Synod has: {', '.join(leaf.built) or 'none of these'}.")
    if leaf.missing:
        click.echo(f"  Not in Synod: {', '.join(leaf.missing)}.")
    for warning in capability_warnings(leaf):
        click.echo(f"  Warning: {warning}.")
    _print_estimates(estimates)


def _print_estimates(estimates: AdviceEstimates) -> None:
    """Print the estimates with all regions up and with one lost, and then the assumptions."""
    for lost in dict.fromkeys(entry.lost for entry in estimates.protocols):
        rows = [entry for entry in estimates.protocols if entry.lost == lost]
        print_table(
            f"After the loss of {lost}" if lost else "Predicted, by the study's model (network and messages; no disk)",
            ["protocol", "capacity/s", *(f"{region} ms" for region in rows[0].regions_ms)],
            [
                [entry.protocol, f"{entry.capacity:,.0f}", *(f"{value:.1f}" for value in entry.regions_ms.values())]
                for entry in rows
            ],
        )
    for sentence in estimates.assumptions:
        click.echo(printable(f"Assumed: {sentence}."))
    for note in estimates.extrapolating:
        click.echo(printable(f"Extrapolating: {note}."))
