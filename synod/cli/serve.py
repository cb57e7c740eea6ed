"""`synod serve` and `synod format`: run a replica, and initialize its data directory.

Exit status of `serve`:

    0  stopped as asked (SIGTERM, SIGINT)
    1  failed; the line on standard error says why
    2  invalid configuration or data directory
    3  an address to listen on is in use or not local
    4  this replica is no longer a member of the cluster: do not restart it
    5  the peers know this id with another disk, or belong to another cluster
    6  a durable record cannot be read or written: replace the replica

For scripts, it prints one line on standard output when it listens and one when it is ready:

    listening replica=1 cluster=demo client=127.0.0.1:7001 peer=127.0.0.1:7101
    ready replica=1
"""

from __future__ import annotations

import os
import signal
import sys
from importlib import import_module
from typing import Any

import click

from replica.text.output import printable
from synod.cli.arguments import combine_options
from synod.cli.exit_status import USAGE, fail

# The options of both commands; each sets a configuration field.
_options = combine_options(
    click.option("--config", "-c", "config_path", type=click.Path(dir_okay=False), help="The TOML file to read."),
    click.option("--cluster", help="The cluster's identity."),
    click.option("--replica", help="This replica's id."),
    click.option("--data", type=click.Path(file_okay=False), help="The data directory."),
    click.option("--members", help="ID=PEER[/CLIENT][@REGION[/ZONE]],..."),
    click.option("--protocol", help="The protocol's name."),
    click.option(
        "--bootstrap",
        is_flag=True,
        default=None,
        help="First start of a new cluster: format an empty directory.",
    ),
    click.option("--join", is_flag=True, default=None, help="First start of a replica that is to be added."),
    click.option(
        "--set",
        "settings",
        multiple=True,
        metavar="PATH=VALUE",
        help="Any field of the configuration, e.g. listen.client=127.0.0.1:7001; may be repeated.",
    ),
)


@click.command()
@_options
@click.option("--check-config", is_flag=True, help="Validate the configuration and the files it names, and exit.")
def serve(check_config: bool, **flags: Any) -> None:
    """Run one replica until it receives SIGTERM or SIGINT.

    SIGHUP reloads the settings for logging, snapshots, compaction and the members' addresses.

    Values come from flags, then from SYNOD_* variables, then from the file, then from the defaults.

    \b
    Exit status: 0 stopped as asked, 1 failed, 2 invalid configuration or data directory, 3 cannot listen,
    4 no longer a member, 5 wrong disk or cluster, 6 damaged storage.
    """
    if not check_config and hasattr(signal, "pthread_sigmask"):
        # Loading takes a second, in which SIGHUP would end the process. It stays pending until it can be handled.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
        click.get_current_context().call_on_close(lambda: signal.pthread_sigmask(signal.SIG_SETMASK, mask))
    config = _load(flags)
    if check_config:
        from replica.node.process.preflight import file_problems

        if problems := list(file_problems(config)):
            fail("; ".join(problems), USAGE)
        click.echo(f"the configuration of replica {config.replica} of cluster {config.cluster!r} is valid")
        warn_of_weak_options(config)
        return
    if config.log.format == "json":
        # gRPC's own log lines would corrupt the JSON log; its errors reach us anyway.
        os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    _import_structlog_without_rich()
    from replica.gateways import make_gateway
    from replica.node.process.main import run

    sys.exit(run(config, lambda: read_config(flags), make_gateway))


def _import_structlog_without_rich() -> None:
    """Save a tenth of a replica's start. structlog imports rich if it is installed, for a format that we never use."""
    if "rich" not in sys.modules:
        sys.modules["rich"] = None  # type: ignore[assignment]  # makes its import fail
        try:
            import_module("structlog")
        finally:
            del sys.modules["rich"]


@click.command(name="format")
@_options
def format_command(**flags: Any) -> None:
    """Initialize an empty directory as a replica's data directory.

    Use --bootstrap (the default) for a member of the initial configuration, or --join for a replica that will be added
    to a running cluster. A directory that is not empty is rejected.
    """
    if not flags.get("join"):
        flags["bootstrap"] = True
    config = _load(flags)
    from replica.node.errors import NodeFailure
    from replica.node.startup import format_data_directory

    try:
        identity = format_data_directory(config)
    except NodeFailure as error:
        fail(error, error.exit_status)
    summary = f"formatted {config.data} for replica {identity.replica} of cluster {identity.cluster!r}"
    click.echo(printable(f"{summary}, disk {identity.disk}"))
    warn_of_weak_options(config)


def warn_of_weak_options(config: Any) -> None:
    """Warn of each option that weakens a guarantee. A running replica logs the same."""
    from replica.node.weak_options import describe_weak_options

    for warning in describe_weak_options(config):
        click.echo(f"Warning: {warning}", err=True)


def _load(flags: dict[str, Any]) -> Any:
    from replica.consensus.interface import ConfigurationError

    try:
        return read_config(flags)
    except ConfigurationError as error:
        fail(error, USAGE)


def read_config(flags: dict[str, Any], *, initial: bool = False) -> Any:
    """Load the configuration from flags, environment and file, as `load_config` does. Raises `ConfigurationError`."""
    from replica.consensus.interface import ConfigurationError
    from replica.node.config import load_config

    given: dict[str, object] = {}
    for name in ("cluster", "replica", "data", "members", "bootstrap", "join"):
        if flags.get(name) is not None:
            given[name] = flags[name]
    if flags.get("protocol") is not None:
        given["protocol.name"] = flags["protocol"]
    for setting in flags["settings"]:
        path, equals, value = setting.partition("=")
        if not equals or not path:
            raise ConfigurationError(f"--set: {setting!r} is not PATH=VALUE")
        given[path] = value
    return load_config(flags["config_path"], environment=os.environ, flags=given, initial=initial)
