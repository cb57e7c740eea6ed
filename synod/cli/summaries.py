"""A command group whose help and shell completion show whole summaries, where click would truncate them."""

import sys
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem


class SummaryGroup(click.Group):
    """A click group that lists each command with the first sentence of its help.

    Args:
        sections: heading to command names, in the order of the help. Commands in no section come last.
    """

    def __init__(self, *args: Any, sections: Mapping[str, Collection[str]] | None = None, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._sections = dict(sections or {})

    def add_section(self, heading: str, *commands: click.Command) -> None:
        """Add commands, which the help lists under a heading in this order."""
        named = {str(command.name): command for command in commands}
        self.commands.update(named)
        self._sections[heading] = list(named)

    def summary(self, ctx: click.Context, name: str) -> str | None:
        """Return a command's summary, or None if it is hidden."""
        command = self.get_command(ctx, name)
        return None if command is None or command.hidden else command.get_short_help_str(limit=sys.maxsize)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the commands by section, wrapping long summaries."""
        remaining = self._summaries(ctx)
        width = max(map(len, remaining), default=0)
        sections = {**self._sections, "Other commands" if self._sections else "Commands": list(remaining)}
        for heading, names in sections.items():
            if rows := [(name.ljust(width), remaining.pop(name)) for name in names if name in remaining]:
                with formatter.section(heading):
                    formatter.write_dl(rows)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list["CompletionItem"]:
        """Return the commands and options that begin with `incomplete`."""
        from click.shell_completion import CompletionItem

        commands = [CompletionItem(name, help=summary) for name, summary in self._summaries(ctx, incomplete).items()]
        return commands + click.Command.shell_complete(self, ctx, incomplete)

    def _summaries(self, ctx: click.Context, prefix: str = "") -> dict[str, str]:
        names = (name for name in self.list_commands(ctx) if name.startswith(prefix))
        return {name: summary for name in names if (summary := self.summary(ctx, name)) is not None}
