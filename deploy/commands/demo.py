"""The ``synod demo`` commands: start a local cluster, train example models and show them in the console."""

from __future__ import annotations

import signal
import subprocess
import threading
from pathlib import Path
from typing import Final

import click

from deploy.cluster import Cluster
from deploy.commands.options import cli_errors
from deploy.commands.signals import detach_terminal, stop_signals
from replica.extras import require
from replica.system.children import python_command
from replica.text.output import printable
from synod.cli.summaries import SummaryGroup

DIRECTORY: Final = Path("data/demo")
PAUSE_S: Final = 0.1
"""Pause after each epoch, so that the user can watch the curves grow."""


@click.group(cls=SummaryGroup)
def demo() -> None:
    """Run a self-contained demonstration."""


@demo.command()
@click.option("--folder", type=click.Path(path_type=Path, file_okay=False), default=DIRECTORY, show_default=True)
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="Port of the console.  [default: a free one]")
@click.option("--open", "open_browser", is_flag=True, help="Open the console in a browser.")
@click.option("--once", is_flag=True, help="Exit when the models are trained, instead of waiting for Ctrl-C.")
@cli_errors()
def metadata(*, folder: Path, port: int, open_browser: bool, once: bool) -> None:
    """Train a few small models on a cluster of three replicas, and show them in the web console.

    The console starts first, so you can watch the curves grow. Ctrl-C stops the demo; its data is kept for the next
    run.
    """
    require("console")
    from replica.client import connect
    from synod.metadata import Metadata
    from synod.metadata.examples import moons

    for each in stop_signals():
        signal.signal(each, _interrupt)
    cluster = Cluster.open(folder) if Cluster.exists(folder) else Cluster.create(folder, base_port=0)
    cluster.up()
    endpoints = ",".join(cluster.endpoints)
    arguments = ["console", "--endpoints", endpoints, "--port", str(port), *(["--open"] if open_browser else [])]
    console = subprocess.Popen(python_command("-m", "synod.cli", *arguments))
    try:
        with connect(endpoints) as store:
            best = moons.main(Metadata(store), pause_s=0.0 if once else PAUSE_S, say=click.echo)
        click.echo(f"The best of them is {best.label}, and now {moons.PRODUCTION}.")
        if console.poll():
            raise click.ClickException(f"the console has failed, with status {console.returncode}")
        if not once:
            click.echo("Press Ctrl-C to stop.")
            threading.Event().wait()
    except KeyboardInterrupt:
        click.echo()
    finally:
        console.terminate()
        console.wait()
        cluster.down()
    click.echo(printable(f"The data is in {folder}; the same command resumes from it."))


def _interrupt(number: int, _frame: object) -> None:
    """Treat a termination signal like Ctrl-C, so that the console and the cluster stop too."""
    if number == signal.SIGHUP:
        detach_terminal()
    raise KeyboardInterrupt
