"""The coordination commands: `synod watch`, `synod lease` and `synod lock`."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import click

from replica.text.output import printable
from replica.text.plurals import counted
from synod.cli.arguments import Duration
from synod.cli.connection import connection_options, open_store
from synod.cli.exit_status import EXIT_STATUS_HELP, exit_on_error
from synod.cli.lease_ids import LeaseId
from synod.cli.summaries import SummaryGroup

if TYPE_CHECKING:
    from replica.kv.operations import LeaseDescribed, WatchBatch

LOST: Final = 7
"""Exit status of `synod lock`: the lock was lost while the command ran."""

LOCK_DRAIN_S: Final = 5.0
"""How long an interrupted `synod lock` waits for the removal of its key before it exits."""

COMPACTED: Final = 8
"""Exit status of `synod watch`: the requested revision has been compacted."""


@click.command(
    epilog=EXIT_STATUS_HELP
    + f"  {COMPACTED}  the revision has been compacted; the message names the first that has not\n"
    + "A watch that is interrupted (Ctrl-C) exits with 0."
)
@click.argument("prefix", required=False)
@click.option("--key", metavar="KEY", help="Only this key.")
@click.option("--first", metavar="KEY", help="Begin at this key instead of a prefix.")
@click.option("--last", metavar="KEY", help="End before this key.")
@click.option(
    "--revision", type=click.IntRange(min=0), default=0, metavar="N", help="Start at revision N; 0: the next one."
)
@click.option("--no-puts", is_flag=True, help="Omit puts.")
@click.option("--no-deletes", is_flag=True, help="Omit deletions.")
@click.option("--previous", is_flag=True, help="Also show each key's previous value.")
@click.option("--progress", is_flag=True, help="Print the current revision periodically while nothing changes.")
@click.option("--count", type=click.IntRange(min=1), metavar="N", help="End after N revisions with changes.")
@connection_options
def watch(
    *,
    prefix: str | None,
    key: str | None,
    first: str | None,
    last: str | None,
    revision: int,
    no_puts: bool,
    no_deletes: bool,
    previous: bool,
    progress: bool,
    count: int | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Print every change of the keys that begin with PREFIX (all keys without one), as it happens.

    Each line is revision, "put" or "delete", key, value, separated by tabs. With --json, an object for each revision.
    The first line, on standard error, names the revision at which the watch begins.
    """
    from replica.client import Compacted
    from synod.cli.encoding import from_argument

    if [key is not None, prefix is not None, first is not None or last is not None].count(True) > 1:
        raise click.UsageError("give a PREFIX, --key, or --first and --last")
    if no_puts and no_deletes:
        raise click.UsageError("--no-puts and --no-deletes leave nothing to watch")
    ends = {
        name: from_argument(text)
        for name, text in (("prefix", prefix), ("key", key), ("first", first), ("last", last))
        if text is not None
    }
    shown = 0
    try:
        with (
            exit_on_error(as_json=as_json, special={Compacted: COMPACTED}),
            open_store(**connection) as store,
            store.watch(
                **ends,
                revision=revision,
                puts=not no_puts,
                deletes=not no_deletes,
                previous=previous,
                progress=progress,
            ) as watching,
        ):
            click.echo(f"watching from revision {watching.revision}", err=True)
            for batch in watching:
                _show(batch, as_json=as_json)
                shown += bool(batch.events)
                if shown == count:
                    return
    except KeyboardInterrupt:
        return


def _show(batch: WatchBatch, *, as_json: bool) -> None:
    from synod.cli.encoding import escape_bytes, event

    if as_json:
        click.echo(json.dumps({"revision": batch.revision, "events": [event(each) for each in batch.events]}))
    elif not batch.events:
        click.echo(f"{batch.revision}\tprogress")
    for each in () if as_json else batch.events:
        line = [str(batch.revision), "delete" if each.deleted else "put", escape_bytes(each.key)]
        if not each.deleted:
            line.append(escape_bytes(each.value))
        if each.previous is not None:
            line.append(f"was {escape_bytes(each.previous.value)}")
        click.echo("\t".join(line))
    sys.stdout.flush()


# ------------------------------------------------------------------------------------------------------------- leases


_lease = click.argument("lease", type=LeaseId(min=1))


@click.group(cls=SummaryGroup)
def lease() -> None:
    """Manage leases. A lease's keys are deleted unless a client keeps renewing it.

    Attach a key with `synod put --lease ID`. For one key that expires, use `synod put --ttl`. Ids are decimal, and
    etcdctl's are hexadecimal.
    """


@lease.command(epilog=EXIT_STATUS_HELP)
@click.argument("ttl", type=Duration(min_open=True), metavar="DURATION")
@click.option("--id", "lease", type=click.IntRange(min=1), help="The id; chosen by the store if left out.")
@connection_options
def grant(ttl: float, lease: int | None, as_json: bool, **connection: Any) -> None:
    """Create a lease that expires DURATION after its last renewal, and print its id."""
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        granted = store.lease(ttl, lease=lease or 0, keep_alive=False)
    click.echo(json.dumps({"lease": granted.id, "ttl_s": granted.ttl_s}) if as_json else granted.id)


@lease.command("keep-alive", epilog=EXIT_STATUS_HELP)
@_lease
@click.option("--once", is_flag=True, help="Renew it once instead of until interrupted.")
@connection_options
def keep_alive(lease: int, once: bool, as_json: bool, **connection: Any) -> None:
    """Renew a LEASE repeatedly, until it ends or this command is interrupted."""
    import time

    try:
        with exit_on_error(as_json=as_json), open_store(**connection) as store:
            while True:
                renewed = store.renew_lease(lease)
                facts = {"lease": lease, "ttl_s": renewed.ttl_ms / 1000, "renewal": renewed.renewal}
                click.echo(json.dumps(facts) if as_json else f"lease {lease} lives for {facts['ttl_s']:g} s")
                if once:
                    return
                time.sleep(renewed.ttl_ms / 3000)
    except KeyboardInterrupt:
        return


@lease.command(epilog=EXIT_STATUS_HELP)
@_lease
@connection_options
def revoke(lease: int, as_json: bool, **connection: Any) -> None:
    """Revoke a LEASE and delete its keys."""
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        revoked = store.revoke_lease(lease)
    facts = {"lease": lease, "revision": revoked.revision, "count": revoked.count}
    click.echo(json.dumps(facts) if as_json else f"removed {revoked.count}")


@lease.command("list", epilog=EXIT_STATUS_HELP)
@connection_options
def list_(as_json: bool, **connection: Any) -> None:
    """Print all leases: id, TTL, remaining time and number of keys."""
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        found = store.leases()
    for each in found:
        _show_lease(each, as_json=as_json)


@lease.command(epilog=EXIT_STATUS_HELP)
@_lease
@connection_options
def ttl(lease: int, as_json: bool, **connection: Any) -> None:
    """Print a LEASE's TTL, remaining time and keys."""
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        found = store.describe_lease(lease, names=True)
    _show_lease(found, as_json=as_json)


def _show_lease(described: LeaseDescribed, *, as_json: bool) -> None:
    from synod.cli.encoding import escape_bytes, jsonable

    remaining_s = None if described.remaining_ms is None else described.remaining_ms / 1000
    if as_json:
        facts: dict[str, Any] = {
            "lease": described.lease,
            "ttl_s": described.ttl_ms / 1000,
            "remaining_s": remaining_s,
            "count": described.count,
        }
        if described.names:
            facts["keys"] = [jsonable(name) for name in described.names]
        click.echo(json.dumps(facts))
        return
    left = "?" if remaining_s is None else f"{remaining_s:.1f}"
    click.echo(f"{described.lease}\t{described.ttl_ms / 1000:g} s\t{left} s left\t{counted(described.count, 'key')}")
    for name in described.names:
        click.echo(f"\t{escape_bytes(name)}")


# -------------------------------------------------------------------------------------------------------------- locks


@click.command(
    context_settings={"ignore_unknown_options": True},
    epilog=EXIT_STATUS_HELP
    + f"  {LOST}  the lock was lost while COMMAND ran; it was sent SIGTERM\n"
    + "With a COMMAND, its exit status otherwise.",
)
@click.argument("name")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--ttl", "ttl_s", type=Duration(min=0.1), default=10.0, show_default=True,
    help="How long others wait for a holder that has died.",
)  # fmt: skip
@click.option("--wait", "wait_s", type=Duration(), help="Time to wait; 0 tries once.")
@click.option("--prefix", default="", metavar="PREFIX", help="Keep the lock's keys under PREFIXlocks/NAME/.")
@connection_options
def lock(
    *,
    name: str,
    command: tuple[str, ...],
    ttl_s: float,
    wait_s: float | None,
    prefix: str,
    as_json: bool,
    **connection: Any,
) -> None:
    """Hold the lock NAME while COMMAND runs, or without one until interrupted.

    Put "--" before COMMAND. It finds the fencing token in SYNOD_LOCK_TOKEN and the key of the lock in SYNOD_LOCK_KEY;
    the protected resource should reject a token smaller than one that it has seen.

    Its keys begin with locks/NAME/, so the same lock in etcd's API is `etcdctl lock locks/NAME`.

    Signals are forwarded to COMMAND, and the lock is held until it exits. On Linux, killing this process kills COMMAND
    and its descendants. If this process is paused or cut off, only the token keeps COMMAND from a late write.
    """
    from replica.client import LeaseLost, SynodError
    from synod.cli.encoding import escape_bytes, from_argument, jsonable
    from synod.cli.locked_command import run_locked, unwind_on_termination

    named = from_argument(name)
    with (
        unwind_on_termination(),
        exit_on_error(as_json=as_json, special={LeaseLost: LOST}),
        open_store(**connection, drain_s=LOCK_DRAIN_S) as store,
    ):
        held = store.lock(named, ttl_s=ttl_s, prefix=from_argument(prefix))
        try:
            token = held.acquire(timeout_s=wait_s)
            if command:
                sys.exit(run_locked(command, held))
            with suppress(KeyboardInterrupt):
                facts = {"lock": jsonable(named), "token": token, "key": jsonable(held.key)}
                click.echo(json.dumps(facts) if as_json else f"holding {escape_bytes(named)} with token {token}")
                sys.stdout.flush()
                raise held.wait_lost()
        finally:
            try:
                held.release()
            except SynodError as error:
                if not command:
                    raise
                click.echo(f"Warning: the lock is left to expire: {printable(error.reason)}", err=True)
