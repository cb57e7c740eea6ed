"""`synod protocol`: lists the installed protocols, and prints one's options, capabilities and message tags."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import click

from replica.plugins import entry_points
from synod.cli.lazy import LazyGroup

if TYPE_CHECKING:
    from replica.consensus.interface import ProtocolSpec


class ProtocolGroup(LazyGroup):
    """`synod protocol`, whose first argument is either a subcommand or the name of a protocol."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse as click does, leaving NAME empty before a subcommand."""
        if args and args[0] in self.list_commands(ctx):
            return super().parse_args(ctx, ["", *args])
        ctx.allow_interspersed_args = True
        return super().parse_args(ctx, args)

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        """Return the parameters. A subcommand's usage line omits NAME, which cannot precede it."""
        params = super().get_params(ctx)
        for_subcommand = ctx.parent is not None and ctx.parent.command is self
        return [each for each in params if each.name != "name"] if for_subcommand else params


def _complete_name(_ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[str]:
    names = ["switch", *(point.name for point in entry_points(group="synod.protocols"))]
    return sorted(name for name in names if name.startswith(incomplete))


@click.group(
    cls=ProtocolGroup,
    core={"switch": "deploy.commands.protocol:switch"},
    invoke_without_command=True,
    subcommand_metavar="| switch ...",
)
@click.argument("name", required=False, shell_complete=_complete_name)
@click.option("--lines", is_flag=True, help="Show how much code each takes instead, and which parts are shared.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def protocol(name: str | None, lines: bool, as_json: bool) -> None:
    """List the installed protocols, or show one's options and the tags of its messages and records.

    NAME may also be path/to/file.py:ATTRIBUTE. A protocol built on another must use tags that are still free.
    """
    from replica.consensus.interface import ConfigurationError
    from replica.consensus.registry import available, find_protocol

    if click.get_current_context().invoked_subcommand:
        if name != "":
            raise click.UsageError("the subcommand comes first: synod protocol switch NAME")
        return
    if lines:
        if name is not None:
            raise click.UsageError("--lines covers all built-in protocols: leave out NAME")
        _show_lines(as_json)
        return
    if name is None:
        summaries = {each: _summary(each) for each in available()}
        if as_json:
            click.echo(json.dumps(summaries))
            return
        for each, summary in summaries.items():
            click.echo(f"{each:<11} {summary}")
        return
    try:
        found = describe(find_protocol(name))
    except ConfigurationError as error:
        raise click.UsageError(str(error)) from None
    if as_json:
        click.echo(json.dumps(found))
        return
    click.echo(found["summary"])
    click.echo(f"offers    {', '.join(found['offers'])}; reads by {', '.join(found['reads']) or 'commands'}")
    click.echo("options   " + "\n          ".join(f"{option} = {value}" for option, value in found["options"].items()))
    click.echo("messages  " + _tags(found["messages"]))
    for table, records in found["records"].items():
        click.echo(f"records   {_tags(records)}, in the table {table!r}")


def _show_lines(as_json: bool) -> None:
    from pathlib import Path

    import msgspec

    from replica.consensus import registry
    from synod.cli.protocol_sizes import parts_of

    parts = parts_of(Path(registry.__file__).parent, registry.BUILT_IN)
    if as_json:
        click.echo(msgspec.json.encode(parts, order="deterministic").decode())
        return
    click.echo("lines  protocol                   uses")
    for part in parts:
        if part.protocols:
            click.echo(f"{part.lines:>5}  {', '.join(part.protocols):<25}  {', '.join(sorted(part.uses))}")
    click.echo("\nlines  shared part                used by")
    for part in parts:
        if part.used_by and not part.protocols:
            click.echo(f"{part.lines:>5}  {part.name:<25}  {', '.join(part.used_by)}")


def _summary(name: str) -> str:
    from replica.consensus.interface import ConfigurationError
    from replica.consensus.registry import find_protocol

    try:
        return find_protocol(name).summary
    except ConfigurationError as error:
        return f"cannot be loaded: {error}"


def _tags(names: dict[int, str]) -> str:
    return ", ".join(f"{tag} {name}" for tag, name in names.items()) or "none"


def describe(spec: ProtocolSpec) -> dict[str, Any]:
    """Describe a protocol as plain data, with messages and records keyed by tag."""
    import msgspec

    capabilities = msgspec.to_builtins(spec.capabilities)
    return {
        "name": spec.name,
        "summary": spec.summary,
        "offers": [name.replace("_", " ") for name, value in capabilities.items() if value is True],
        "reads": sorted(spec.capabilities.reads),
        "options": msgspec.to_builtins(spec.options()),
        "messages": _by_tag(spec.messages),
        "records": {
            table: _by_tag(records if isinstance(records, tuple) else (records,))
            for table, records in spec.tables.items()
        },
    }


def _by_tag(types: tuple[type[Any], ...]) -> dict[int, str]:
    return dict(sorted((each.__struct_config__.tag, each.__name__) for each in types))
