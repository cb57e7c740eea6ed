"""The `synod` command-line program. Commands are imported only when they are called.

This module imports only click, so that startup stays fast. The store's own commands are modules of this package, listed
in `CORE_COMMANDS`; other packages (`deploy`, `bench`, third parties) add theirs through the entry-point group
`synod.commands`. Commands may import any package of the store.
"""

import os
from collections.abc import Mapping
from types import MappingProxyType

import click

from replica import __version__
from replica.cli.environment import unknown_variable_warnings
from replica.cli.lazy import LazyGroup
from replica.cli.overview import SECTIONS, SUMMARIES

__all__ = ["CORE_COMMANDS", "ENTRY_POINT_GROUP", "main"]

ENTRY_POINT_GROUP = "synod.commands"
"""The entry-point group in which other packages name their click commands."""

CORE_COMMANDS: Mapping[str, str] = MappingProxyType(
    {
        "add": "replica.cli.keyvalue:add",
        "auth": "replica.cli.auth:auth",
        "backup": "replica.cli.backup:backup",
        "check": "replica.cli.check:check_history",
        "compact": "replica.cli.keyvalue:compact",
        "console": "replica.cli.console:console",
        "data": "replica.cli.datasets.group:data",
        "delete": "replica.cli.keyvalue:delete",
        "format": "replica.cli.serve:format_command",
        "get": "replica.cli.keyvalue:get",
        "inspect": "replica.cli.backup:inspect",
        "lease": "replica.cli.coordination:lease",
        "lock": "replica.cli.coordination:lock",
        "md": "replica.cli.md.group:md",
        "migrate": "replica.cli.migrate:migrate",
        "protocol": "replica.cli.protocol:protocol",
        "put": "replica.cli.keyvalue:put",
        "range": "replica.cli.keyvalue:range_",
        "recover": "replica.cli.recover:recover",
        "role": "replica.cli.auth:role",
        "serve": "replica.cli.serve:serve",
        "simulate": "replica.cli.simulate:simulate",
        "status": "replica.cli.status:status",
        "team": "replica.cli.team:team",
        "txn": "replica.cli.txn:txn",
        "user": "replica.cli.auth:user",
        "version": "replica.cli.version:version",
        "watch": "replica.cli.coordination:watch",
    }
)
"""The store's own commands: name to "module:attribute"."""


@click.group(
    cls=LazyGroup,
    core=CORE_COMMANDS,
    entry_point_group=ENTRY_POINT_GROUP,
    sections=SECTIONS,
    summaries=SUMMARIES,
    epilog="Exit status: 0 success, 1 failure (one line on standard error says why), 2 usage error.",
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(__version__, prog_name="synod")
def main() -> None:
    """A replicated key-value store with pluggable consensus, its benchmark lab, and an ML metadata store on top.

    \b
    First steps:
      synod cluster up           start three replicas on this machine
      synod put message hello    write a key
      synod get message          read it
      synod COMMAND --help       explain a command

    A DURATION is a number and a unit: 500ms, 90s, 30m, 12h or 7d.
    """
    for line in unknown_variable_warnings(os.environ):
        click.echo(f"Warning: {line}", err=True)
