"""The command-line side of measuring a running cluster: ``synod bench run --endpoints`` and ``synod bench clean``."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import blake2b
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource
from msgspec.structs import replace

from bench.load.clients import Credentials
from bench.runs.planning import plan_suite
from bench.suites.config import ClusterShape, Suite, SuiteError, TargetEntry
from bench.targets import TargetError, find_target
from bench.targets.key_space import ROOT, KeySpace, claimed
from bench.targets.running import RunningTarget, identify
from replica.text.output import printable
from synod.cli.arguments import combine_options

_RPCS: Final = {"synod": "session", "etcd": "etcd", "gateway": "etcd"}
"""The API that each ``--target`` selects."""

_DEPLOYING: Final = (
    *("clients", "congestion_control"),
    *("protocols", "replicas", "topology", "durability", "sync_mode", "batch_max", "no_batching", "protocol_options"),
    *("faults", "driver", "shaping", "leader", "image", "keep_data", "check_perf", "hosts", "etcd_image"),
)
"""Options that configure a cluster which the benchmark starts."""

_CONNECTING: Final = ("prefix", "reuse", "user", "token", "tls_authority", "tls_certificate", "tls_key")

_FILE: Final = click.Path(exists=True, dir_okay=False, resolve_path=True)


# The options that name a running cluster. SYNOD_ENDPOINTS is not read: load must never arrive by accident.
running_options = combine_options(
    click.option("--endpoints", metavar="HOST:PORT,...", help="A Synod or etcd cluster that is already running."),
    click.option("--prefix", default=ROOT, show_default=True, help="Every key that is touched begins with this."),
    click.option("--token", envvar="SYNOD_TOKEN", help="Access token. SYNOD_TOKEN keeps it out of process lists."),
    click.option("--user", metavar="NAME", help="The etcd user to log in as; its password is the token."),
    click.option("--tls-authority", envvar="SYNOD_TLS_AUTHORITY", type=_FILE, help="CA certificate; turns TLS on."),
    click.option(
        "--tls-certificate", envvar="SYNOD_TLS_CERTIFICATE", type=_FILE, help="Client certificate (PEM) for TLS."
    ),
    click.option("--tls-key", envvar="SYNOD_TLS_KEY", type=_FILE, help="The key of that certificate (PEM)."),
)


def reject_cluster_options(*, running: bool) -> None:
    """Raise a usage error for an option that would be ignored, with or without ``--endpoints``."""
    context = click.get_current_context()
    for parameter in context.command.params:
        given = context.get_parameter_source(parameter.name or "") is ParameterSource.COMMANDLINE
        if given and running and parameter.name in _DEPLOYING:
            raise click.UsageError(f"{parameter.opts[0]} is for a cluster that the benchmark starts, not --endpoints")
        if given and not running and parameter.name in _CONNECTING:
            raise click.UsageError(f"{parameter.opts[0]} needs --endpoints")


def _connect(options: dict[str, Any], name: str, shape: ClusterShape) -> RunningTarget:
    """Return the target for the cluster that the options name. Raises `TargetError`."""
    credentials = Credentials(**{field: options[field] or "" for field in Credentials.__struct_fields__})
    targets = options["targets"]
    if len(targets) > 1 or not set(targets) <= _RPCS.keys():
        raise click.UsageError(f"--target: a running cluster is one of {', '.join(_RPCS)}")
    if name and not re.fullmatch(r"[A-Za-z0-9][\w-]{0,63}", name, re.ASCII):
        raise click.UsageError(f"the name {name!r} is not made of up to 64 letters, digits, hyphens and underscores")
    if not re.fullmatch(r"[!-~]{0,200}", options["prefix"]):
        raise click.UsageError("--prefix: expected up to 200 ASCII characters without spaces")
    if not credentials.tls_authority and ("https://" in options["endpoints"] or credentials.tls_certificate):
        raise click.UsageError("TLS needs the CA certificate: --tls-authority")
    if credentials.user and not credentials.token:
        raise click.UsageError("--user needs its password, in SYNOD_TOKEN or --token")
    endpoints = ",".join(re.sub(r"^(https?|synod)://|/$", "", each.strip()) for each in options["endpoints"].split(","))
    if not all(re.fullmatch(r"\S+:\d+", each) for each in endpoints.split(",")):
        raise click.UsageError(f"--endpoints: {options['endpoints']!r} is not of the form HOST:PORT,...")
    found = identify(endpoints, credentials, _RPCS[targets[0]] if targets else "etcd" if credentials.user else "")
    entry = TargetEntry(
        target="running" if found.rpc == "session" else "running-etcd",
        protocol=found.protocol,
        label=found.protocol or "etcd API",
    )
    shape = replace(
        shape,
        endpoints=endpoints,
        prefix=options["prefix"],
        key_space=name,
        replicas=found.replicas,
        durability=found.durability,
    )
    target = find_target(entry.target)(entry, shape)
    assert isinstance(target, RunningTarget)
    target.credentials = credentials
    return target


def _say(text: str) -> None:
    click.echo(printable(text))


@contextmanager
def running_cluster(suite: Suite, directory: Path, options: dict[str, Any]) -> Iterator[tuple[Suite, Credentials]]:
    """Direct a suite of one experiment at the running cluster, and own a key space there for the block."""
    (experiment,) = suite.experiments
    reuse = options["reuse"] is not None
    if options["reuse"] == "":
        raise click.UsageError("--reuse needs a name for the data")
    # The same for a resumed benchmark, which then removes what an earlier attempt may have left.
    own = blake2b(f"{socket.gethostname()}:{directory.resolve()!a}".encode(), digest_size=4).hexdigest()
    try:
        target = _connect(options, options["reuse"] or own, replace(experiment.cluster, reuse=reuse))
        changes = {**experiment.changes, "preload": True} if reuse else experiment.changes
        experiment = replace(experiment, cluster=target.shape, changes=changes)
        suite = replace(suite, targets=[target.entry], experiments=[experiment])
        plan_suite(suite)
        space = target.space
        for name, claim in space.claims().items():
            if name != space.name and not claim.loaded:
                _say(
                    f"{space.root}{name}/ belongs to a benchmark on {claim.host}; if it ended: synod bench clean {name}"
                )
        with claimed(space, _say):
            _say(f"{target.entry.label}, {target.shape.replicas} replicas: using the keys under {space.prefix}")
            yield suite, target.credentials
    except SuiteError as error:
        raise click.UsageError(str(error)) from None
    except TargetError as error:
        raise click.ClickException(printable(str(error))) from None


@click.command("clean")
@click.argument("name", default="")
@click.option("--target", "targets", multiple=True, help="The API to use: synod, etcd or gateway.  [default: detected]")
@running_options
def clean(name: str, **options: Any) -> None:
    """Remove the benchmark data NAME from a running cluster. Without NAME, list the benchmark data there."""
    if not options["endpoints"]:
        raise click.UsageError("Missing option '--endpoints'.")
    try:
        space = _connect(options, name, ClusterShape()).space
        if not name:
            _list(space)
            return
        claim = space.read_claim()
        if claim is None:
            raise TargetError(f"no benchmark has data under {space.prefix}; nothing was removed")
        if claim.in_use and claim.host == socket.gethostname():
            raise TargetError(f"a benchmark on this machine still uses {space.prefix}; nothing was removed")
        space.remove(claim)
        _say(f"removed the keys under {space.prefix}")
    except TargetError as error:
        raise click.ClickException(printable(str(error))) from None


def _list(space: KeySpace) -> None:
    if not space.ranges:
        raise TargetError("this protocol has no ranges to list: give the name that the benchmark printed")
    claims = space.claims()
    for name, claim in claims.items():
        state = f"claimed by a benchmark on {claim.host}" if claim.in_use else "idle"
        _say(f"{name}: {claim.loaded or 'the keys of a run'}, {state}")
    if not claims:
        _say(f"no benchmark data under {space.root}")
