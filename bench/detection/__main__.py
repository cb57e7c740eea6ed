"""Learning curves of error detection, and the choice of its settings by leaving one table out."""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import click
import numpy as np

from bench.detection.accuracy import measure_accuracy
from bench.detection.curves import FALL_MAX, THRESHOLDS, label_counts, largest_fall, leave_one_out, measure
from bench.detection.planted import AMOUNT_KINDS, CATEGORY_KINDS, measure_planted
from bench.detection.tables import GENERATORS, Pair
from synod.datasets.detection import Table, TableError, read_table
from synod.datasets.detection.amounts import DISTINCT_MIN
from synod.datasets.detection.detector import THRESHOLD
from synod.datasets.detection.error_injection import KINDS, inject_errors
from synod.datasets.detection.model import Settings


@click.command()
@click.argument("paths", nargs=-1, type=click.Path(exists=True, path_type=Path))
@click.option("--draws", type=click.IntRange(min=1), default=10, help="Random orders in which rows are labelled.")
@click.option("--generated/--no-generated", default=True, help="Whether to add ten generated tables of 2,000 rows.")
@click.option("--try", "changes", multiple=True, metavar="NAME=NUMBER", help="A candidate fine-tuning setting.")
@click.option("--accuracy", is_flag=True, help="Print recall by kind of value, and false alarms, instead of curves.")
@click.option("--plant", metavar="COLUMN", help="Plant wrong amounts or categories in this column of each clean table.")
def main(
    paths: Sequence[Path], *, draws: int, generated: bool, changes: Sequence[str], accuracy: bool, plant: str | None
) -> None:
    """Print F1 against the number of labelled rows, up to 5 %. Exit with status 1 if labels lower it.

    A path is a directory with dirty.csv and clean.csv, or a clean table into which errors are injected.
    """
    if plant is not None:
        for name, (_, clean) in _tables(paths, generated=False):
            _print_planted(name, clean, plant, draws)
        return
    if accuracy:
        for name, (dirty, clean) in _tables(paths, generated=generated):
            figures = (f"{key} {value:.3f}" for key, value in measure_accuracy(dirty, clean, draws)._asdict().items())
            click.echo(f"{name:<12} cells {clean.rows * len(clean.columns)}  {'  '.join(figures)}")
        return
    candidates = [Settings(), *map(_settings, changes)]
    names, results, falls = [], [], []
    for name, (dirty, clean) in _tables(paths, generated=generated):
        names.append(name)
        results.append(measure(dirty, clean, candidates, draws))
        f1, precision, recall = results[-1][0, THRESHOLDS.index(THRESHOLD)].T
        falls.append(largest_fall(f1))
        curve = "  ".join(f"{count}: {each:.3f}" for count, each in zip(label_counts(dirty.rows), f1, strict=True))
        click.echo(f"{name:<12} {curve}  precision {precision[-1]:.3f}  recall {recall[-1]:.3f}  fall {falls[-1]:.3f}")
    if len(results) > 1:
        click.echo("\nAt 5 %, with the settings that are best on the other tables:")
        held_out = []
        for name, result, (candidate, threshold) in zip(names, results, leave_one_out(results), strict=True):
            held_out.append(result[candidate, threshold, -1])
            choice = f"{('defaults', *changes)[candidate]}, threshold {THRESHOLDS[threshold]}"
            click.echo(f"{name:<12} {_scores(*held_out[-1])}  {choice}")
        click.echo(f"{'mean':<12} {_scores(*np.mean(held_out, axis=0))}")
    sys.exit(int(max(falls, default=0) > FALL_MAX))


def _print_planted(name: str, clean: Table, column: str, draws: int) -> None:
    if column not in clean.names:
        raise click.UsageError(f"{name} has no column {column!r}")
    place = clean.names.index(column)
    holds_amounts = clean.columns[place].is_numeric and len(clean.columns[place].values) >= DISTINCT_MIN
    for kind in AMOUNT_KINDS if holds_amounts else CATEGORY_KINDS:
        figures = (f"{key} {value:.3f}" for key, value in measure_planted(clean, place, kind, draws)._asdict().items())
        click.echo(f"{name:<12} {kind:<14} {'  '.join(figures)}")


def _scores(f1: float, precision: float, recall: float) -> str:
    return f"F1 {f1:.3f}  precision {precision:.3f}  recall {recall:.3f}"


def _settings(change: str) -> Settings:
    name, _, value = change.partition("=")
    try:
        return dataclasses.replace(Settings(), **{name: type(getattr(Settings(), name))(float(value))})
    except (AttributeError, TypeError, ValueError):
        raise click.UsageError(f"{change!r} is not a field of Settings and a number, such as balance=0.5") from None


def _tables(paths: Sequence[Path], *, generated: bool) -> Iterator[tuple[str, Pair]]:
    for path in paths:
        try:
            clean = read_table(path / "clean.csv" if path.is_dir() else path)
            dirty = read_table(path / "dirty.csv") if path.is_dir() else inject_errors(clean, KINDS, 0.03, seed=0)
        except (TableError, OSError) as error:
            raise click.UsageError(str(error)) from None
        yield path.stem, (dirty, clean)
    if generated:
        yield from ((generate.__name__, generate(2000)) for generate in GENERATORS)


if __name__ == "__main__":
    main()
