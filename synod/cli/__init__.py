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
from synod.cli.environment import unknown_variable_warnings
from synod.cli.lazy import LazyGroup
from synod.cli.overview import SECTIONS, SUMMARIES

__all__ = ["CORE_COMMANDS", "ENTRY_POINT_GROUP", "main"]

ENTRY_POINT_GROUP = "synod.commands"
"""The entry-point group in which other packages name their click commands."""

CORE_COMMANDS: Mapping[str, str] = MappingProxyType(
    {
        "add": "synod.cli.keyvalue:add",
        "auth": "synod.cli.auth:auth",
        "backup": "synod.cli.backup:backup",
        "check": "synod.cli.check:check_history",
        "compact": "synod.cli.keyvalue:compact",
        "console": "synod.cli.console:console",
        "data": "synod.cli.datasets.group:data",
        "delete": "synod.cli.keyvalue:delete",
        "format": "synod.cli.serve:format_command",
        "get": "synod.cli.keyvalue:get",
        "inspect": "synod.cli.backup:inspect",
        "lease": "synod.cli.coordination:lease",
        "lock": "synod.cli.coordination:lock",
        "md": "synod.cli.md.group:md",
        "migrate": "synod.cli.migrate:migrate",
        "protocol": "synod.cli.protocol:protocol",
        "put": "synod.cli.keyvalue:put",
        "quota": "synod.cli.quota:quota",
        "range": "synod.cli.keyvalue:range_",
        "recover": "synod.cli.recover:recover",
        "restore-prefix": "synod.cli.restore_prefix:restore_prefix",
        "role": "synod.cli.auth:role",
        "serve": "synod.cli.serve:serve",
        "simulate": "synod.cli.simulate:simulate",
        "status": "synod.cli.status:status",
        "team": "synod.cli.team:team",
        "txn": "synod.cli.txn:txn",
        "usage": "synod.cli.quota:usage",
        "use": "synod.cli.use:use",
        "user": "synod.cli.auth:user",
        "version": "synod.cli.version:version",
        "watch": "synod.cli.coordination:watch",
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
