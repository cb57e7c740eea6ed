"""The key-value commands: `synod put`, `get`, `delete`, `range`, `add` and `compact`."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import click

from synod.cli.arguments import Duration
from synod.cli.connection import connection_options, open_store
from synod.cli.exit_status import EXIT_STATUS_HELP, NOT_FOUND, exit_on_error
from synod.cli.lease_ids import LeaseId

CONSISTENCIES: Final = ("linearizable", "stale", "read-index", "log", "lease", "quorum")

_key = click.argument("key", metavar="KEY")
_if_revision = click.option(
    "--if-revision",
    type=click.IntRange(min=0),
    metavar="N",
    help="Only if the key was last modified at revision N; 0: only if it does not exist.",
)
_consistency = click.option(
    "--consistency",
    type=click.Choice(CONSISTENCIES),
    default="linearizable",
    show_default=True,
    help="How the read is served; stale reads any replica's local state.",
)
_revision = click.option(
    "--revision", type=click.IntRange(min=0), default=0, metavar="N", help="Read at revision N; 0 means the latest."
)


@click.command(epilog=EXIT_STATUS_HELP)
@_key
@click.argument("value", required=False)
@click.option(
    "--file",
    "path",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Take the value from a file.",
)
@_if_revision
@click.option("--ttl", "ttl_s", type=Duration(min_open=True), help="Delete the key after this time, such as 30s.")
@click.option("--lease", type=LeaseId(min=1), metavar="ID", help="Delete the key when this lease ends.")
@connection_options
def put(
    *,
    key: str,
    value: str | None,
    path: Path | None,
    if_revision: int | None,
    ttl_s: float | None,
    lease: int | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Set KEY to VALUE.

    Without VALUE, or with "-", the value is read from standard input, byte for byte.
    """
    from replica.client.errors import TooLarge
    from replica.kv.operations import VALUE_BYTES_MAX
    from synod.cli.encoding import from_argument, result

    if path is not None and value is not None:
        raise click.UsageError("give a VALUE or --file, not both")
    if lease and ttl_s is not None:
        raise click.UsageError("give --lease or --ttl, not both")
    # Read one byte past the limit: enough to tell that the value is too long.
    if path is not None:
        with path.open("rb") as file:
            content = file.read(VALUE_BYTES_MAX + 1)
    elif value is None or value == "-":
        content = sys.stdin.buffer.read(VALUE_BYTES_MAX + 1)
    else:
        content = from_argument(value)
    with exit_on_error(as_json=as_json):
        if len(content) > VALUE_BYTES_MAX:
            raise TooLarge(f"a value has at most {VALUE_BYTES_MAX} bytes, and {path or 'standard input'} has more")
        with open_store(**connection) as store:
            written = store.put(from_argument(key), content, if_revision=if_revision, lease=lease or 0, ttl_s=ttl_s)
    click.echo(json.dumps(result(written)) if as_json else f"revision {written.revision}")


@click.command(epilog=EXIT_STATUS_HELP)
@_key
@_revision
@_consistency
@connection_options
def get(key: str, revision: int, consistency: Any, as_json: bool, **connection: Any) -> None:
    """Print the value of KEY.

    The raw bytes are written, with a newline only on a terminal. With --json the output includes revisions, and bytes
    that are not UTF-8 appear as {"base64": ...}.
    """
    from synod.cli.encoding import escape_bytes, from_argument, item

    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        found = store.get(from_argument(key), revision=revision, consistency=consistency)
    if found is None:
        click.echo("null" if as_json else f"no key {escape_bytes(from_argument(key))}", err=not as_json)
        sys.exit(NOT_FOUND)
    if as_json:
        click.echo(json.dumps(item(found)))
        return
    output = sys.stdout.buffer
    output.write(found.value + (b"\n" if sys.stdout.isatty() else b""))
    output.flush()


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("key", required=False)
@click.option("--prefix", is_flag=True, help="Remove every key that begins with KEY.")
@click.option("--all", "all_keys", is_flag=True, help="Instead of KEY: remove every key of the store.")
@click.option("--in-pieces", is_flag=True, help="If there are too many keys for one deletion, make several.")
@_if_revision
@connection_options
def delete(
    *,
    key: str | None,
    prefix: bool,
    all_keys: bool,
    in_pieces: bool,
    if_revision: int | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Remove KEY.

    With --prefix or --all, the keys are removed atomically. If they are too many for that, the command offers to remove
    them in pieces. Other clients can then see some removed and others not. Repeat it if it is interrupted.
    """
    from synod.cli.encoding import escape_bytes, from_argument, result
    from synod.cli.large_deletions import delete_prefix

    if all_keys and (key is not None or prefix):
        raise click.UsageError("--all excludes KEY and --prefix; nothing was removed")
    if not (all_keys or key):  # an unset shell variable would select every key
        raise click.UsageError("KEY is missing or empty, so nothing was removed; to remove every key, pass --all")
    is_range = prefix or all_keys
    if is_range and if_revision is not None:
        raise click.UsageError("--if-revision applies to one key, and cannot be combined with --prefix or --all")
    if in_pieces and not is_range:
        raise click.UsageError("--in-pieces needs --prefix or --all; nothing was removed")
    name = from_argument(key or "")
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        if is_range:
            deleted = delete_prefix(store, name, in_pieces=in_pieces, may_ask=sys.stdin.isatty() and not as_json)
        else:
            deleted = store.delete(name, if_revision=if_revision)
    if as_json:
        click.echo(json.dumps(result(deleted)))
    elif deleted.count:
        click.echo(f"removed {deleted.count}")
    elif all_keys:
        click.echo("the store has no keys", err=True)
    else:
        click.echo(f"no key {'that begins with ' if prefix else ''}{escape_bytes(name)}", err=True)
    if not deleted.count:
        sys.exit(NOT_FOUND)


@contextmanager
def _advise_on_compacted(changed_since: int) -> Iterator[None]:
    """Name --changed-since if its revision is compacted, since reading at a later revision would not help."""
    from replica.client import Compacted

    try:
        yield
    except Compacted as error:
        if 0 < changed_since < error.revision:
            error.advice = "omit --changed-since; with --json, each key shows its mod_revision"
        raise


@click.command("range", epilog=EXIT_STATUS_HELP)
@click.argument("prefix", required=False)
@click.option("--first", metavar="KEY", help="Begin at this key instead of a prefix.")
@click.option("--last", metavar="KEY", help="End before this key.")
@click.option("--limit", type=click.IntRange(min=0), default=0, metavar="N", help="At most N keys; 0: all.")
@click.option("--reverse", is_flag=True, help="From the last key to the first.")
@click.option("--keys-only", is_flag=True, help="Do not fetch the values.")
@click.option("--count", "only_count", is_flag=True, help="Print only how many keys there are.")
@click.option(
    "--changed-since",
    type=click.IntRange(min=0),
    default=0,
    metavar="REVISION",
    help="Only keys written after it. It must not be compacted.",
)
@_revision
@_consistency
@connection_options
def range_(
    *,
    prefix: str | None,
    first: str | None,
    last: str | None,
    limit: int,
    reverse: bool,
    keys_only: bool,
    only_count: bool,
    changed_since: int,
    revision: int,
    consistency: Any,
    as_json: bool,
    **connection: Any,
) -> None:
    """Print the keys that begin with PREFIX (all keys without one), in order.

    Each line is key, tab, value, with unprintable bytes escaped as in Python. With --json, each is a JSON object.
    """
    from synod.cli.encoding import escape_bytes, from_argument, item

    ends: dict[str, Any] = {"first": _bytes(first), "last": _bytes(last)}
    if first is None and last is None:
        ends = {"prefix": from_argument(prefix or "")}
    elif prefix is not None:
        raise click.UsageError("give a PREFIX, or --first and --last")
    if only_count and limit:
        raise click.UsageError("--limit cannot be used with --count, which counts all keys")
    with exit_on_error(as_json=as_json), open_store(**connection) as store, _advise_on_compacted(changed_since):
        if only_count and not changed_since:
            click.echo(store.count(**ends, revision=revision, consistency=consistency))
            return
        pages = store.range(
            **ends,
            limit=limit,
            reverse=reverse,
            keys_only=keys_only or only_count,
            revision=revision,
            changed_since=changed_since,
            consistency=consistency,
        )
        if only_count:
            click.echo(sum(1 for _ in pages))
            return
        while page := pages.page():  # one write for each, because `click.echo` flushes
            if as_json:
                lines = [json.dumps(item(found, keys_only=keys_only)) for found in page]
            elif keys_only:
                lines = [escape_bytes(found.key) for found in page]
            else:
                lines = [f"{escape_bytes(found.key)}\t{escape_bytes(found.value)}" for found in page]
            click.echo("\n".join(lines), color=True)  # nothing needs to be stripped: escape sequences are escaped


@click.command(epilog=EXIT_STATUS_HELP)
@_key
@click.argument("delta", type=int, default=1)
@connection_options
def add(key: str, delta: int, as_json: bool, **connection: Any) -> None:
    """Add DELTA (1 if not given) to the decimal integer at KEY and print the sum.

    A key that does not exist counts as 0. A negative DELTA must follow "--".
    """
    from synod.cli.encoding import from_argument, result

    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        added = store.add(from_argument(key), delta)
    click.echo(json.dumps(result(added)) if as_json else added.value)


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("revision", type=click.IntRange(min=1))
@connection_options
def compact(revision: int, as_json: bool, **connection: Any) -> None:
    """Discard the versions that were superseded at or before REVISION."""
    from replica.client import FutureRevision

    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        try:
            done = store.compact(revision)
        except FutureRevision as error:
            error.advice = "use at most the revision that `synod status` shows, which is one below etcdctl's"
            raise
    facts = {"revision": done.revision, "compacted": done.compacted}
    click.echo(json.dumps(facts) if as_json else f"compacted to revision {done.compacted}")


def _bytes(argument: str | None) -> bytes | None:
    from synod.cli.encoding import from_argument

    return None if argument is None else from_argument(argument)
