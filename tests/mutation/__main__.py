"""Mutation testing command: ``python -m tests.mutation [--jobs N] [--mutants N] [--seed N]``.

Exit status 1 if fewer than `KILLED_MIN` are killed, or if a survivor is not explained.
"""

from __future__ import annotations

import compileall
import os
import resource
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue

import click
import msgspec

from tests.mutation.mutants import Mutant, all_places, draw_mutants

ROOT = Path(__file__).resolve().parents[2]

SURVIVORS = Path(__file__).with_name("SURVIVORS.md")

KILLED_MIN = 0.9

SUITES: tuple[tuple[str, list[str], list[str]], ...] = (
    (
        "unit tests",
        ["-m", "pytest", "-x", "-q", "-p", "no:cacheprovider", "-m"],
        [
            "not slow",
            "tests/unit/consensus/test_quorums.py",
            "tests/unit/consensus/test_plugin_support.py",
            "tests/unit/consensus/test_building_blocks.py",
            "tests/unit/consensus/multipaxos/test_multipaxos.py",
            "tests/unit/consensus/leader/test_single_leader.py",
            "tests/unit/consensus/multipaxos/test_traps.py",
            "tests/unit/consensus/multipaxos/test_chaos.py",
        ],
    ),
    ("simulation", ["-m", "tests.mutation.seeds"], []),
)

SUITE_S_MAX = 300
"""A suite that takes longer is assumed to loop forever. The original takes seconds."""

MEMORY_BYTES_MAX = 3 << 30


class MutantResult(msgspec.Struct, frozen=True):
    """The result of testing one mutant."""

    mutant: Mutant
    killer: str
    """The suite that failed; empty if the mutant survived."""
    seconds: float


def copy_tree(to: Path) -> None:
    """Copy and precompile the tree, since the test runs write no bytecode."""
    shutil.copy(ROOT / "pyproject.toml", to)
    for name in ("synod", "replica", "tests"):
        shutil.copytree(ROOT / name, to / name, ignore=shutil.ignore_patterns("__pycache__"))
    compileall.compile_dir(to, quiet=2)


def bound_memory() -> None:
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))


def killer_of(tree: Path, before: Sequence[str]) -> str:
    """Return the first suite that fails or times out in the tree; empty if none does."""
    environment = {**os.environ, "PYTHONPATH": str(tree), "PYTHONDONTWRITEBYTECODE": "1", "PYTHONHASHSEED": "0"}
    for name, program, arguments in SUITES:
        try:
            done = subprocess.run(
                [*before, sys.executable, *program, *arguments],
                cwd=tree,
                env=environment,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                timeout=SUITE_S_MAX,
                preexec_fn=bound_memory,
                check=False,
            )
        except subprocess.TimeoutExpired:
            return f"{name} (timed out)"
        if done.returncode:
            return name
    return ""


def try_to_kill(mutant: Mutant, tree: Path, before: Sequence[str]) -> MutantResult:
    """Make the mutant in the tree, run the suites, and put the original back."""
    began = time.perf_counter()
    target = tree / mutant.path
    original = target.read_text()
    for compiled in (target.parent / "__pycache__").glob(f"{target.stem}.*.pyc"):
        compiled.unlink()
    target.write_text(mutant.source(tree))
    try:
        return MutantResult(mutant, killer_of(tree, before), time.perf_counter() - began)
    finally:
        target.write_text(original)


def explained() -> str:
    """Return the explanations of known survivors."""
    return SURVIVORS.read_text() if SURVIVORS.exists() else ""


@click.command()
@click.option("--mutants", type=click.IntRange(1), default=240, show_default=True, help="Sample size.")
@click.option("--seed", type=int, default=1, show_default=True, help="Seed of the sample.")
@click.option("--jobs", type=click.IntRange(1), default=1, show_default=True, help="Mutants tried at a time.")
@click.option("--skip", type=click.IntRange(0), default=0, help="Skip the first N of the sample.")
@click.option("--only", default="", help="Only mutants whose names contain this.")
@click.option("--before", default="", metavar="COMMAND", help="Command prefix for each suite, such as 'nice -n 10'.")
def main(*, mutants: int, seed: int, jobs: int, skip: int, only: str, before: str) -> None:
    """Mutate guards and comparisons of MultiPaxos and of the quorum systems, and report the survivors."""
    drawn = [mutant for mutant in draw_mutants(ROOT, seed, mutants)[skip:] if only in mutant.name]
    click.echo(f"{len(drawn)} of {len(all_places(ROOT))} mutants, drawn by seed {seed}", err=True)
    results: list[MutantResult] = []
    with tempfile.TemporaryDirectory(prefix="synod-mutants-") as directory:
        trees: SimpleQueue[Path] = SimpleQueue()
        for job in range(jobs):
            tree = Path(directory) / str(job)
            tree.mkdir()
            copy_tree(tree)
            trees.put(tree)
        under = shlex.split(before)
        if killer := killer_of(tree, under):
            raise click.ClickException(f"the original does not pass: {killer}")

        def work(mutant: Mutant) -> MutantResult:
            free = trees.get()
            try:
                return try_to_kill(mutant, free, under)
            finally:
                trees.put(free)

        with ThreadPoolExecutor(jobs) as pool:
            for result in pool.map(work, drawn):
                results.append(result)
                click.echo(
                    f"{len(results):4} {result.killer or 'SURVIVED':22} {result.seconds:6.1f} s  "
                    f"{result.mutant.path}:{result.mutant.line} {result.mutant.name}",
                    err=True,
                )
    report(results)


def report(results: list[MutantResult]) -> None:
    """Print the results. Exit with 1 if too few mutants were killed or a survivor is unexplained."""
    survivors = [result.mutant for result in results if not result.killer]
    killed = len(results) - len(survivors)
    killers: dict[str, int] = {}
    for result in results:
        killers[result.killer or "nothing"] = killers.get(result.killer or "nothing", 0) + 1
    click.echo(f"{killed} of {len(results)} killed ({killed / len(results):.1%})")
    for killer, number in sorted(killers.items()):
        click.echo(f"  by {killer}: {number}")
    known = explained()
    unexplained = [mutant for mutant in survivors if mutant.name.replace("|", "\\|") not in known]
    for mutant in survivors:
        mark = "not explained" if mutant in unexplained else "explained"
        click.echo(f"survived ({mark}): {mutant.path}:{mutant.line} {mutant.name}")
    if unexplained or killed < KILLED_MIN * len(results):
        sys.exit(1)


if __name__ == "__main__":
    main()
