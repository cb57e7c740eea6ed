"""Shared options and helpers of the `synod md` commands: opening the store, finding objects, printing tables."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from replica.access.teams import environment_prefix
from replica.text.output import printable
from synod.cli.arguments import combine_options
from synod.cli.connection import connection_options, open_store
from synod.cli.environment import prefix_options
from synod.cli.exit_status import NOT_FOUND, USAGE, exit_on_error, fail
from synod.cli.local_store import with_local_default
from synod.cli.status import table

if TYPE_CHECKING:
    from replica.client import Store
    from synod.metadata import Metadata, Page
    from synod.metadata.model import AnyObject, Kind

VALUE_CHARACTERS_MAX: Final = 40

at_option = click.option("--at", type=click.IntRange(min=1), metavar="REVISION", help="Read at this revision.")
kind_option = click.option("--kind", type=click.Choice(["artifact", "execution", "context"]), help="Only this kind.")
limit_option = click.option(
    "--limit", type=click.IntRange(min=1, max=10_000), default=50, show_default=True, metavar="N", help="At most N."
)
ref_argument = click.argument("ref")
store_options = combine_options(connection_options, prefix_options)


@contextmanager
def open_metadata(*, prefix: str, as_json: bool, **connection: Any) -> Iterator[Metadata]:
    """Open the metadata store, turning errors into exit statuses."""
    with (
        exit_on_error(as_json=as_json, special=extra_exit_statuses()),
        open_store(**with_local_default(connection)) as store,
    ):
        from synod.metadata import Metadata

        check_team(store, prefix)
        yield Metadata(store, prefix=prefix)


def find_page(
    metadata: Metadata,
    type_name: str | None,
    source: str,
    *,
    kind: Kind | None = None,
    order_by: tuple[str, ...],
    limit: int,
    page: str | None = None,
    at: int | None,
    deleted: bool = False,
) -> Page:
    """Return a page of the objects that match a FILTER argument. Warns of mistyped names if it is empty."""
    order = order_by if len(order_by) > 1 else order_by[0]
    return metadata.store.call(
        lambda inner: metadata._inner(inner)._finder.find_or_explain(
            type_name, source, kind=kind, order_by=order, limit=limit, page=page, at=at, deleted=deleted
        )
    )


def find_ref(metadata: Metadata, ref: str, *, at: int | None = None, prefer_run: bool = False) -> AnyObject:
    """Return the object that a REF argument names. Warns if it passes over a run of that name."""
    from synod.metadata.api.run_names import find_object

    found = find_object(metadata, ref, at=at, prefer_run=prefer_run)
    warn_of_hidden_run(metadata, ref, found, at=at)
    return found


def warn_of_hidden_run(metadata: Metadata, ref: str, found: AnyObject, *, at: int | None = None) -> None:
    """Warn if REF was taken as a model or data set, although it is also the name of a run."""
    from synod.metadata.api.run_names import hides_run

    if hides_run(metadata, ref, found, at=at):
        warning = f"warning: {ref} means {found.label} here; for the run of that name, write synod.run:{ref}"
        click.echo(printable(warning), err=True)


def refuse_hidden_run(metadata: Metadata, ref: str, found: AnyObject, *, at: int | None = None) -> None:
    """Fail if the REF of a command that changes something names a run, and also a model or data set."""
    from synod.metadata.api.run_names import hides_run

    if hides_run(metadata, ref, found, at=at):
        fail(f"{ref} is ambiguous; nothing was changed. Write {found.label} or synod.run:{ref}", USAGE)


def require_unique(metadata: Metadata, ref: str, found: AnyObject) -> AnyObject:
    """Return what REF names to a destructive command. Raises `InvalidValue` if other objects share that name."""
    metadata.store.call(lambda inner: metadata._inner(inner).backend.resolver.require_unique(ref, found.id))
    return found


def check_team(store: Store, prefix: str) -> None:
    """Refuse a team's name in place of its prefix, and a misspelled team. Either would create an empty store."""
    from synod.metadata.storage.team_prefixes import find_mistake, intended_team

    if not intended_team(prefix) or _has_store(store, prefix):
        return
    if mistake := store.call(lambda inner: find_mistake(inner, prefix)):
        problem, advice = mistake
        fail(f"{problem}; nothing was changed. {advice}", USAGE)


def _has_store(store: Store, prefix: str) -> bool:
    from synod.metadata.storage.team_prefixes import has_store

    return store.call(lambda inner: has_store(inner, prefix))


def check_source(metadata: Metadata, outcome: str) -> None:
    """Name the cluster's other metadata stores before one is copied, if it may be the wrong one.

    That is an error if the default store is empty, or if another one is given and does not exist.
    """
    from synod.metadata.storage.discovery import find_prefixes
    from synod.metadata.storage.keys import Keys

    context = click.get_current_context()
    prefix = context.params["prefix"]
    is_given = context.get_parameter_source("prefix") is not ParameterSource.DEFAULT or environment_prefix("")
    if is_given and (prefix == "md/" or metadata.store.get(Keys(prefix).layout) is not None):
        return
    if others := [other for other in metadata.store.call(find_prefixes) if other != prefix]:
        stores = f"the metadata stores under {', '.join(map(repr, others))}"
        advice = "Name one with --prefix, or back up everything with `synod backup --all`"
        if not metadata.store.range(prefix=Keys(prefix).objects, limit=1, keys_only=True).page():
            which = "prefix" if is_given else "default prefix"
            fail(f"the {which} {prefix!r} is empty, beside {stores}; nothing was {outcome}. {advice}", USAGE)
        click.echo(printable(f"Warning: {stores} are not {outcome}. {advice}"), err=True)


def extra_exit_statuses() -> dict[type[Exception], int]:
    """Return the exit statuses of the metadata store's own errors."""
    from synod.metadata import NotFound

    return {NotFound: NOT_FOUND}


def to_builtins(value: Any) -> Any:
    """Convert a struct for JSON output."""
    import msgspec

    return msgspec.to_builtins(value, str_keys=True)


def print_table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Print rows under headings."""
    for each in table([tuple(headings), *(tuple(row) for row in rows)]):
        click.echo(each)


def short(value: Any) -> str:
    """Format a value, truncated to fit a table cell."""
    text = value if isinstance(value, str) else json.dumps(value)
    return text if len(text) <= VALUE_CHARACTERS_MAX else text[: VALUE_CHARACTERS_MAX - 1] + "…"


def time_text(time_ms: int) -> str:
    """Format a time in UTC."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S") if time_ms else "-"


def state_text(of: AnyObject) -> str:
    """Format an object's state, with a mark if it is deleted and can still be restored."""
    from synod.metadata.model import is_deleted

    state = getattr(of, "state", "-")
    return f"{state} (deleted)" if is_deleted(of) else state
