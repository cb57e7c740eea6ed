"""Command that searches for every planted bug and prints the seeds needed:
``python -m tests.simulation.zoo [WORD ...]``.

Exits with 1 if a bug is not found, is found by an unexpected check, or its seed also fails without the bug.
"""

import json
import multiprocessing
import sys

import click

from replica.simulation.zoo import SEEDS_MAX, Catch, table
from tests.simulation.zoo import FOUND_AT, collect, found_at, hunt_by_name


@click.command()
@click.argument("words", nargs=-1)
@click.option("--seeds", type=click.IntRange(1), default=SEEDS_MAX, show_default=True, help="Maximum seeds per bug.")
@click.option("--jobs", type=click.IntRange(1), default=1, show_default=True, help="Worker processes.")
@click.option("--remember", is_flag=True, help="Save the seeds found, for the tests to try first.")
def main(words: tuple[str, ...], seeds: int, jobs: int, remember: bool) -> None:
    """Hunt the planted bugs whose names contain one of WORDS, or all of them."""
    zoo = collect()
    names = [name for name in zoo if not words or any(word in name for word in words)]
    if not names:
        raise click.UsageError("no bug matches; the bugs are:\n  " + "\n  ".join(zoo))
    catches: list[Catch] = []
    with multiprocessing.get_context("spawn").Pool(jobs) as pool:
        for catch in pool.imap(hunt_by_name, [(name, seeds) for name in names]):
            catches.append(catch)
            click.echo(f"{catch.name}: {catch.check or 'not found'} after {catch.tried} seeds", err=True)
    click.echo("\n".join(table(catches)))
    if remember:
        known = found_at() | {catch.name: catch.seed for catch in catches if catch.good}
        FOUND_AT.write_text(json.dumps(known, indent=2, sort_keys=True) + "\n", encoding="utf-8")
    bad = [catch for catch in catches if not catch.good]
    for catch in bad:
        click.echo(f"{catch.name}: {catch.text or 'not found'}", err=True)
    if bad:
        sys.exit(1)


if __name__ == "__main__":
    main()
