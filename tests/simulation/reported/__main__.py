"""Command that runs the default campaign on each reported bug: ``python -m tests.simulation.reported [NAME ...]``.

It calls `synod simulate` itself, one seed at a time. The zoo's runner would differ from that command: it keeps one
cluster size for all seeds, and does not shrink.
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

import click

from tests.simulation.reported import BUGS
from tests.simulation.reported.report import ReportedBug

ROOT = Path(__file__).parents[3]
SIMULATE = (sys.executable, "-c", "from synod.cli import main; main()", "simulate", "--json")


def simulate(protocol: str, *arguments: str) -> str | None:
    """Run `synod simulate`, and return the name of the check that failed, if any."""
    command = [*SIMULATE, "--protocol", protocol, *arguments]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if result.returncode not in {0, 1} or not result.stdout.startswith("{"):
        raise click.ClickException(f"synod simulate gave no result for {' '.join(arguments)}:\n{result.stderr}")
    return next((failure["check"] for failure in json.loads(result.stdout)["failures"]), None)


def describe_size(plan_file: Path) -> str:
    """Count the actions of a saved plan: those of the search's schedule if it has one, or else its faults."""
    plan = json.loads(plan_file.read_text())
    if schedule := (plan["search"] or {}).get("schedule"):
        return f"{len(schedule['actions'])} actions of the search"
    return f"{len(plan['faults'])} actions of the fault plan"


def run_campaign(bug: ReportedBug, seeds: int, directory: Path) -> str:
    """Try seeds until one fails, shrink that case, and describe the outcome."""
    module, plan_file = directory / "reported_bug.py", directory / "plan.json"
    module.write_text(f"from tests.simulation.reported import BUGS\n\nPROTOCOL = BUGS[{bug.name!r}].spec\n")
    protocol = f"{module}:PROTOCOL"
    for seed in range(seeds):
        selection = ("--seeds", f"{seed}:{seed + 1}")
        if (check := simulate(protocol, *selection)) is None:
            continue
        if simulate(bug.sound.name, *selection) is not None:
            return f"seed {seed} ({check}), which also fails without the bug"
        simulate(protocol, "--replay", str(seed), "--shrink", "--plan", str(plan_file))
        return f"seed {seed} ({check}), shrunk to {describe_size(plan_file)}"
    return "missed"


@click.command(context_settings={"show_default": True})
@click.argument("prefixes", nargs=-1, metavar="[NAME]...")
@click.option("--seeds", type=click.IntRange(1), default=100, help="How many seeds to try, from 0 on.")
def main(*, prefixes: tuple[str, ...], seeds: int) -> None:
    """Search for the reported bugs whose names start with a NAME, or for all of them."""
    for prefix in prefixes:
        if not any(name.startswith(prefix) for name in BUGS):
            raise click.UsageError(f"no bug matches {prefix!r}; the bugs are:\n  " + "\n  ".join(BUGS))
    for name, bug in BUGS.items():
        if name.startswith(prefixes or ""):
            with tempfile.TemporaryDirectory() as directory:
                click.echo(f"{name}: {run_campaign(bug, seeds, Path(directory))}; needs {bug.needs}")


if __name__ == "__main__":
    main()
