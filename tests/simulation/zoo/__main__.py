"""Command that measures the share of the planted bugs that plain `synod simulate` finds in a range of seeds:
``python -m tests.simulation.zoo [PREFIX ...]``.

A bug counts as found if a seed fails with it and passes without it. Exits with 1 if the share is too low, or if a seed
fails without the bug.
"""

import multiprocessing
import sys
from functools import partial

import click

from replica.simulation.zoo import Catch, table
from tests.simulation.zoo import collect, hunt_by_name

MILESTONES = (10, 30, 100, 500)


def seed_range(text: str) -> range:
    """Parse ``A:B``. Raises `ValueError`."""
    first, _, end = text.partition(":")
    if not (first.isdecimal() and end.isdecimal() and int(first) < int(end)):
        raise ValueError(f"{text!r} is not of the form A:B with A below B")
    return range(int(first), int(end))


def found_within(catches: list[Catch], seeds: int) -> int:
    """Count the bugs that the first ``seeds`` seeds found."""
    return sum(catch.clean and catch.tried <= seeds for catch in catches)


@click.command(context_settings={"show_default": True})
@click.argument("prefixes", nargs=-1)
@click.option("--seeds", type=seed_range, default="0:100", metavar="A:B", help="The seeds from A to B - 1.")
@click.option("--replicas", "sizes", type=click.IntRange(1), multiple=True, default=(3, 5), help="Cluster sizes.")
@click.option("--share", type=click.FloatRange(0, 1), default=0.9, help="The share that must be found.")
@click.option("--jobs", type=click.IntRange(1), default=1, help="Worker processes.")
def main(prefixes: tuple[str, ...], seeds: range, sizes: tuple[int, ...], share: float, jobs: int) -> None:
    """Search for the planted bugs whose names start with one of PREFIXES, or for all of them."""
    zoo = collect()
    names = [name for name in zoo if name.startswith(prefixes or "")]
    if not names:
        raise click.UsageError("no bug matches; the bugs are:\n  " + "\n  ".join(zoo))
    problems = []
    for replicas in sizes:
        catches = []
        with multiprocessing.get_context("spawn").Pool(jobs) as pool:
            for catch in pool.imap(partial(hunt_by_name, seeds=seeds, replicas=replicas), names):
                catches.append(catch)
                click.echo(f"{catch.name}: {catch.check or 'not found'} after {catch.tried} seeds", err=True)
                if catch.seed is not None and not catch.clean:
                    problems.append(f"{catch.name}: this also fails without the bug: {catch.text}")
        click.echo("\n".join(table(catches)))
        for limit in sorted({min(milestone, len(seeds)) for milestone in (*MILESTONES, len(seeds))}):
            count = found_within(catches, limit)
            click.echo(f"{replicas} replicas, {limit} seeds: {count} of {len(names)} bugs ({count / len(names):.0%})")
        if found_within(catches, len(seeds)) < share * len(names):
            problems.append(f"fewer than {share:.0%} of the bugs were found with {replicas} replicas")
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
