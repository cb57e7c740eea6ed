"""What the commands of `synod md` share: the store, what a REF names, and how things are printed."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import click
from click.decorators import FC

from replica.cli.connecting import connection_options, store_of
from replica.cli.exits import NOT_FOUND, statuses
from replica.cli.local import with_local_default
from replica.cli.status import table

if TYPE_CHECKING:
    from replica.metadata import Metadata
    from replica.metadata.model import AnyObject

VALUE_CHARACTERS_MAX: Final = 40

prefix_option = click.option(
    "--prefix", default="md/", show_default=True, metavar="TEXT", help="Where the store's keys begin."
)
at_option = click.option(
    "--at", type=click.IntRange(min=1), metavar="REVISION", help="Show how it was at this revision."
)
kind_option = click.option("--kind", type=click.Choice(["artifact", "execution", "context"]), help="Only these.")
limit_option = click.option(
    "--limit", type=click.IntRange(min=1, max=10_000), default=50, show_default=True, metavar="N", help="At most N."
)
ref_argument = click.argument("ref")


def on_store(command: FC) -> FC:
    """The options that say where the store is."""
    return connection_options(prefix_option(command))


@contextmanager
def metadata_of(*, prefix: str, as_json: bool, **connection: Any) -> Iterator[Metadata]:
    """The store, with errors turned into statuses."""
    with statuses(as_json=as_json, special=special()), store_of(**with_local_default(connection)) as store:
        from replica.metadata import Metadata

        yield Metadata(store, prefix=prefix)


def special() -> dict[type[Exception], int]:
    """Exit statuses of errors that the client does not have."""
    from replica.metadata import NotFound

    return {NotFound: NOT_FOUND}


def resolve(metadata: Metadata, ref: str, revision: int) -> AnyObject:
    """What a REF names."""
    return metadata.lookup(ref, at=revision)


def builtins_of(value: Any) -> Any:
    """A struct as JSON has it."""
    import msgspec

    return msgspec.to_builtins(value, str_keys=True)


def print_table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Rows below headings."""
    for each in table([tuple(headings), *(tuple(row) for row in rows)]):
        click.echo(each)


def short(value: Any) -> str:
    """A value in a cell."""
    text = value if isinstance(value, str) else json.dumps(value)
    return text if len(text) <= VALUE_CHARACTERS_MAX else text[: VALUE_CHARACTERS_MAX - 1] + "…"


def time_text(time_ms: int) -> str:
    """A time in UTC."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S") if time_ms else "-"
