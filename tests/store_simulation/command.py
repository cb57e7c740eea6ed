"""The command line: runs seeds, and prints how to replay those that fail."""

import importlib
import inspect
import json
import shlex
import sys
from collections import deque
from functools import partial

import click

from .nemesis import FAULTS
from .operations import OPERATIONS
from .plan import PROTOCOLS
from .planted import BUGS
from .runner import Run
from .scenario import LAST_PHASES, run_seed
from .workloads import ALL_WORKLOADS


def _parse_seeds(text):
    first, colon, end = text.partition(":")
    seeds = range(int(first), int(end) if colon else int(first) + 1)
    if not seeds:
        raise ValueError(f"{text} has no seeds: the end is excluded")
    return seeds


def _list_option(name, kinds, *, may_be_empty=True):
    def names(text):
        chosen = text.split(",") if text or not may_be_empty else []
        if unknown := set(chosen) - set(kinds):
            raise ValueError(f"unknown: {sorted(unknown)}; choose from {', '.join(kinds)}")
        return chosen

    return click.option(name, type=names, help=f"In place of the seed's choice, with commas: {', '.join(kinds)}.")


async def run_with_bug(seed, plant=None, **options):
    if plant:
        BUGS[plant].plant()
    return await run_seed(seed, **options)


def replay_command(seed, options):
    words = [sys.executable, "-m", __package__, str(seed), "--verbose"]
    for name, value in options.items():
        words += [f"--{name}", ",".join(value) if isinstance(value, list) else str(value)]
    return shlex.join(words)


def _report(seed, run, options):
    """Print the result of a run, and return True if it failed."""
    result = run.result()
    violation = result.pop("violation")
    verdict = f"FAILED ({violation[0]})" if violation else "ok"
    click.echo(" ".join([f"seed {seed} {verdict}", *(f"{name}={value}" for name, value in result.items())]))
    if violation:
        click.echo(f"  {violation[1]}\n  replay: {replay_command(seed, options)}")
    return bool(violation)


def _serve(verbose):
    """Answer each line of `scripted.simulate` with the result of its run."""
    for line in sys.stdin:
        module, name, arguments = json.loads(line)
        function = inspect.unwrap(getattr(importlib.import_module(module), name))
        click.echo(json.dumps(Run(partial(function, **arguments), arguments.get("seed", 0), verbose=verbose).result()))


@click.command()
@click.argument("seeds", type=_parse_seeds, default="0")
@click.option("--serve", is_flag=True, help="Run the scripted tests that standard input names, instead of seeds.")
@click.option("--jobs", type=click.IntRange(1), default=1, help="Seeds to run at a time.")
@click.option("-v", "--verbose", is_flag=True, help="Print the faults, the commands and every process's log.")
@click.option("-x", "--exit-first", is_flag=True, help="Start no seed after a failure.")
@click.option("--seconds", type=click.FloatRange(0, 600), help="Virtual seconds of faults.")
@click.option("--protocol", type=click.Choice(PROTOCOLS))
@_list_option("--faults", FAULTS)
@_list_option("--operations", OPERATIONS)
@_list_option("--workloads", ALL_WORKLOADS, may_be_empty=False)
@click.option("--sickness", type=click.Choice(LAST_PHASES), help="What befalls one member, or all, after the faults.")
@click.option("--grown", type=bool, help="Whether the cluster grows from one member.")
@click.option("--plant", type=click.Choice(list(BUGS)), help="A bug that the checks should find.")
def main(seeds, *, serve, jobs, verbose, exit_first, **options):
    """Simulate the whole store for SEEDS: one number, or FIRST:END."""
    if serve:
        _serve(verbose)
        return
    options = {name: value for name, value in options.items() if value is not None}
    running, failures = deque(), []
    for seed in seeds:
        running.append((seed, Run(partial(run_with_bug, seed, **options), seed, verbose=verbose)))
        if len(running) == jobs:
            failures.append(_report(*running.popleft(), options))
            if exit_first and failures[-1]:
                break
    failures += [_report(*each, options) for each in running]
    click.echo(f"{sum(failures)} of {len(failures)} seeds failed")
    sys.exit(any(failures))
