"""Shared command-line options that select a cluster or replica, and conversion of errors for click."""

from __future__ import annotations

import functools
import json
import os
import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar, cast

import click
import msgspec

from deploy.administration import admin
from deploy.administration.members import ChangeRejected, Members
from deploy.cluster import BASE_PORT, Cluster, ClusterError, default_directory
from deploy.drivers import DriverError
from replica.access.passwords import environment_token
from replica.files.unfinished import is_unfinished
from replica.text.output import printable
from synod.cli.arguments import combine_options, reject_options

if TYPE_CHECKING:  # the client is imported where it is used, because a restore needs none
    from replica.client.options import OptionFields

F = TypeVar("F", bound=Callable[..., Any])


@contextmanager
def cli_errors() -> Iterator[None]:
    """Report operational errors in one line, with exit status 1. Decorates commands."""
    try:
        yield
    except (ClusterError, DriverError, admin.AdminError, ChangeRejected) as error:
        raise click.ClickException(str(error)) from None


directory_option = click.option(
    "--folder",
    type=click.Path(path_type=Path, file_okay=False),
    help="The cluster's directory.  [default: $SYNOD_CLUSTER or data/cluster; except for `up`, the chosen cluster's if "
    "data/cluster holds none]",
)
json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
base_port_option = click.option(
    "--base-port",
    type=click.IntRange(0, 65_535),
    default=BASE_PORT,
    show_default=True,
    help="First client port; 0 picks free ports.",
)


def select_directory(folder: Path | None, *, loses_data: bool = False) -> Path:
    """Return the directory of ``--folder``, else the default one, or the chosen cluster's if that holds none.

    A command that ``loses_data`` does not reach a cluster elsewhere unless it is named. Raises `click.ClickException`.
    """
    directory = folder or default_directory()
    if folder or os.environ.get("SYNOD_CLUSTER") or Cluster.exists(directory) or is_unfinished(directory):
        return directory
    from replica.client.errors import InvalidArgument
    from replica.client.store_choice import find_choice, select_url

    try:
        choice = find_choice(select_url(""))
        if choice is None or not choice.directory:
            return directory
        choice.require_reachable()
    except InvalidArgument as error:
        raise click.ClickException(str(error)) from None
    if loses_data:
        raise click.UsageError(
            f"{directory} holds no cluster, so nothing was changed. For the chosen one, pass "
            f"--folder {shlex.quote(choice.directory)}"
        )
    return Path(choice.directory)


def open_cluster(folder: Path | None) -> Cluster:
    return Cluster.open(select_directory(folder))


def parse_option(text: str) -> tuple[str, int | float | str | bool]:
    """Parse ``NAME=VALUE``. Raises `click.BadParameter`."""
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise click.BadParameter(f"{text!r} is not NAME=VALUE", param_hint="--option")
    try:
        parsed = json.loads(value)
    except json.JSONDecodeError:
        return name, value
    return name, parsed if isinstance(parsed, int | float | str | bool) else value


def resolve_replica(replica: str, find_leader: Callable[[], int | None]) -> int:
    """Return the id for a REPLICA argument, which is an id or ``leader``."""
    if replica != "leader":
        if not replica.isdecimal():
            raise click.BadParameter(f"{replica!r} is neither a replica's id nor 'leader'", param_hint="REPLICA")
        return int(replica)
    leader = find_leader()
    if leader is None:
        raise click.ClickException("no replica leads at the moment")
    return leader


class ClusterTarget(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster that a command acts on: a local one by directory, or any by its endpoints."""

    folder: Path | None
    endpoints: tuple[str, ...] = ()
    access: admin.Access = admin.OPEN
    store_url: str = ""
    """A ``local:`` or ``file:`` URL that was given in place of endpoints."""
    named: bool = False
    """Whether an option names the target, rather than the environment or a default."""

    def cluster(self) -> Cluster:
        """Open the local cluster."""
        if self.store_url:
            raise click.ClickException(f"{self.store_url} is a store without members: this command needs a cluster")
        if self.folder is None and not (Cluster.exists(default_directory()) or is_unfinished(default_directory())):
            raise ClusterError(
                f"{default_directory()} holds no cluster: name a running one with --endpoints or SYNOD_ENDPOINTS, "
                "or start one with `synod cluster up`"
            )
        return open_cluster(self.folder)

    def members(self, *, newcomer: str = "") -> Members:
        """Return a membership client for the cluster. See `Members` for ``newcomer``."""
        if self.endpoints:
            return Members(self.endpoints, self.access, newcomer=newcomer)
        found = self.cluster()
        return Members(found.endpoints, found.access)

    def credentials(self) -> admin.Access:
        return self.access if self.endpoints else self.cluster().access


_endpoint_options = combine_options(
    click.option(
        "--endpoints",
        default="",
        metavar="HOST:PORT,...",
        help="Client addresses, or @FILE, of a cluster not created by `synod cluster`. One live replica is enough."
        "  [default: $SYNOD_ENDPOINTS, or the cluster of `synod use`]",
    ),
    *(
        click.option(flag, envvar=variable, default="", metavar=metavar, help=f"With --endpoints: {text}.")
        for flag, variable, metavar, text in (
            ("--tls-authority", "SYNOD_TLS_AUTHORITY", "FILE", "the CA certificates"),
            ("--tls-certificate", "SYNOD_TLS_CERTIFICATE", "FILE", "the client certificate"),
            ("--tls-key", "SYNOD_TLS_KEY", "FILE", "the client certificate's key"),
            ("--token", "SYNOD_TOKEN", "TOKEN", "the access token"),
        )
    ),
)


def target_options(function: F) -> F:
    """Add ``--folder``, ``--endpoints`` and the credential options; the command receives them as ``target``."""

    @directory_option
    @_endpoint_options
    @functools.wraps(function)
    def command(
        *,
        folder: Path | None,
        endpoints: str,
        tls_authority: str,
        tls_certificate: str,
        tls_key: str,
        token: str,
        **rest: Any,
    ) -> Any:
        from replica.client.errors import InvalidArgument
        from replica.client.store_choice import with_choice

        if folder is not None and endpoints:
            raise click.UsageError("--folder and --endpoints name two clusters: give one of them")
        named = folder is not None or bool(endpoints)
        tls: OptionFields = {"tls_authority": tls_authority, "tls_certificate": tls_certificate, "tls_key": tls_key}
        try:
            if not named:
                folder, endpoints = _default_target()
            tls = with_choice(endpoints, tls)
        except InvalidArgument as error:
            raise click.ClickException(str(error)) from None
        if not endpoints:
            why = "needs --endpoints: a cluster's directory has its own certificates, and takes SYNOD_TOKEN"
            reject_options(why, "tls_authority", "tls_certificate", "tls_key", "token")
        embedded = _is_embedded(endpoints)
        target = ClusterTarget(
            named=named,
            store_url=endpoints if embedded else "",
            folder=folder,
            access=admin.Access(
                authority=tls["tls_authority"],
                certificate=tls["tls_certificate"],
                key=tls["tls_key"],
                token=token or environment_token(),
            ),
            endpoints=_addresses(endpoints) if endpoints and not embedded else (),
        )
        if cluster := tls.get("cluster"):
            _require_cluster(target, cluster)
        return function(target=target, **rest)

    return cast("F", command)


def _is_embedded(url: str) -> bool:
    return re.match(r"(local|file):(?!\d+(,|$))", url) is not None


def _default_target() -> tuple[Path | None, str]:
    """Return the directory or the endpoints of the store that `select_url` names. Raises `InvalidArgument`.

    Only with its directory can a command start and stop a cluster's replicas, so that is preferred to its endpoints.
    """
    from replica.client.store_choice import ENDPOINTS_VARIABLE, find_choice, select_url

    url, directory = select_url(""), default_directory()
    choice, has_directory = find_choice(url), Cluster.exists(directory)
    if not url or (choice and has_directory and os.environ.get("SYNOD_CLUSTER")):  # a variable overrides the choice
        return None, ""
    if choice is not None:
        choice.require_reachable()
    if not has_directory:
        return (Path(choice.directory), "") if choice and choice.directory else (None, url)
    with cli_errors():
        own = Cluster.open(directory).endpoints
    if _is_embedded(url) or url == "memory:" or set(own).isdisjoint(_addresses(url)):
        other = f"{choice.description} is chosen" if choice else f"{ENDPOINTS_VARIABLE} names another store"
        raise click.UsageError(f"{directory} holds a cluster, but {other}: pass --folder or --endpoints")
    return None, ""


def _require_cluster(target: ClusterTarget, cluster: str) -> None:
    """Refuse another cluster at the chosen one's addresses. The calls of an administrator carry no cluster's id."""
    for endpoint in target.endpoints:
        with suppress(admin.AdminError):  # the command reports a cluster that is down
            found = admin.status(endpoint, timeout_s=2.0, access=target.access).cluster
            if found != cluster:
                raise click.ClickException(
                    f"{endpoint} belongs to the cluster {found}, and not to the chosen {cluster}; nothing was done. "
                    "`synod use HOST:PORT` chooses another cluster"
                )


def _addresses(text: str) -> tuple[str, ...]:
    from replica.client.errors import InvalidArgument
    from replica.client.transport.addresses import Addresses
    from replica.client.transport.grpc import parse_endpoints

    try:
        return tuple(Addresses(text, parse_endpoints).now())
    except InvalidArgument as error:
        raise click.BadParameter(str(error), param_hint="--endpoints") from None


def relay_weak_options(members: Members) -> None:
    """After a change of a running cluster's options, print its warnings about those that weaken a guarantee."""
    from replica.node.weak_options import CHECK

    with suppress(admin.AdminError):  # the change stands, and `synod status` has the warnings too
        for problem in members.current().health:
            if problem.check == CHECK:
                click.echo(printable(f"Warning: {problem.message}"), err=True)
