"""The commands' `SYNOD_*` environment variables, and warnings about unknown ones, which are usually typos.

Kubernetes injects variables named after each service into every container. Those of a service called ``synod`` look
like ours, and are ignored.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

import click
from click.core import ParameterSource
from click.decorators import FC

from replica.access.teams import environment_prefix, is_team_name, team_prefix

PREFIX: Final = "SYNOD_"

CLI_VARIABLES: Final = frozenset(
    {
        "SYNOD_ARTIFACTS",
        "SYNOD_CLUSTER",
        "SYNOD_CONSOLE",
        "SYNOD_COOKIE_KEY_FILE",
        "SYNOD_DATA_CACHE",
        "SYNOD_DATA_FOLDER",
        "SYNOD_DEBUG",
        "SYNOD_DISABLED",
        "SYNOD_ENDPOINTS",
        "SYNOD_HOME",
        "SYNOD_LOCAL_IDLE_S",
        "SYNOD_LOCK_KEY",
        "SYNOD_LOCK_TOKEN",
        "SYNOD_OFFLINE",
        "SYNOD_OIDC_CA_FILE",
        "SYNOD_OIDC_CLIENT_AUTH",
        "SYNOD_OIDC_CLIENT_ID",
        "SYNOD_OIDC_CLIENT_SECRET",
        "SYNOD_OIDC_CLIENT_SECRET_FILE",
        "SYNOD_OIDC_ISSUER",
        "SYNOD_OIDC_SCOPES",
        "SYNOD_PASSWORD",
        "SYNOD_PREFIX",
        "SYNOD_PUBLIC_CA_FILE",
        "SYNOD_PUBLIC_ENDPOINTS",
        "SYNOD_PUBLIC_URL",
        "SYNOD_SPOOL",
        "SYNOD_TLS_AUTHORITY",
        "SYNOD_TLS_CERTIFICATE",
        "SYNOD_TLS_KEY",
        "SYNOD_TOKEN",
        "SYNOD_USER",
        "SYNOD_USE_PROXY",
    }
)
"""Variables that commands read or set, besides those for a replica's configuration."""

_TOOL_VARIABLE: Final = re.compile(r"SYNOD_(?:IMAGE|BASE|TEST_\w+)")
"""Read by the Compose file and by the tests."""

_SERVICE_VARIABLE: Final = re.compile(
    r"SYNOD_(?:\w+_)?(?:SERVICE_HOST|SERVICE_PORT(?:_\w+)?|PORT(?:_\d+_(?:TCP|UDP|SCTP)(?:_(?:PROTO|PORT|ADDR))?)?)"
)


def prefix_options(command: FC) -> FC:
    """Add ``--team`` and ``--prefix`` to a command, which receives the selected store as ``prefix``."""
    team = click.option(
        "--team", metavar="NAME", callback=_select_team, is_eager=True, expose_value=False,
        help="Use this team's metadata store.  [default: the team or prefix in SYNOD_PREFIX, or md/]",
    )  # fmt: skip
    prefix = click.option("--prefix", default="md/", callback=_select_prefix, help="Instead of --team: a key prefix.")
    return team(prefix(command))


def _select_team(context: click.Context, _option: click.Parameter, name: str | None) -> None:
    if name is not None:
        if not is_team_name(name):
            raise click.BadParameter(f"{name!r} is not a team's name; for a key prefix, use --prefix")
        context.default_map = {"prefix": team_prefix(name)}


def _select_prefix(context: click.Context, _option: click.Parameter, prefix: str) -> str:
    if context.default_map and context.default_map.get("prefix", prefix) != prefix:
        raise click.UsageError("--team and --prefix name different stores: give one of them")
    is_default = context.get_parameter_source("prefix") is ParameterSource.DEFAULT
    return environment_prefix(prefix) if is_default else prefix


def unknown_variable_warnings(names: Iterable[str]) -> list[str]:
    """Return a warning for each unknown variable, suggesting the closest known name."""
    unknown = sorted(
        name
        for name in names
        if name.startswith(PREFIX)
        and name not in CLI_VARIABLES
        and not (_SERVICE_VARIABLE.fullmatch(name) or _TOOL_VARIABLE.fullmatch(name))
    )
    if not unknown:
        return []
    from replica.node.config import variables  # imported late: most commands do not need it

    known = CLI_VARIABLES | set(variables())
    lines = []
    for name in unknown:
        if name not in known:
            longer = sorted(each for each in known if each.startswith(name))
            import difflib  # every command loads this module, and few need it

            nearest = longer or difflib.get_close_matches(name, known, 1)
            lines.append(f"{name} has no effect: there is no such setting" + (f"; {nearest[0]}?" if nearest else ""))
    return lines
