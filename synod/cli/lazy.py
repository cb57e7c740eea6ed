"""A command group that imports a command only when it is called.

Commands come from a built-in table and from an entry-point group, through which other packages add theirs. Listing
names imports nothing, and help imports only the commands whose summary was not given. A command that cannot be
imported, for example because an extra is missing, is still listed and does not affect the others.
"""

from __future__ import annotations

import atexit
import gc
import io
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, NoReturn, cast

import click

from replica import extras
from replica.plugins import entry_points
from replica.text.output import printable, printable_message
from synod.cli.empty_values import refuse_empty_values
from synod.cli.summaries import SummaryGroup

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint

DEBUG_VARIABLE = "SYNOD_DEBUG"
"""Set to 1, it lets an unexpected exception through with its traceback."""

FIRST_COLLECTION_THRESHOLD: Final = 250_000
"""Net allocations before the first garbage collection: more than any command's imports make."""

_OFF: Final = frozenset({"", "0", "false", "no", "off"})


class CommandUnavailableError(click.ClickException):
    """A command is known by name but cannot be imported."""

    def __init__(self, name: str, cause: Exception) -> None:
        self.reason = missing_extra(cause) or one_line(cause)
        super().__init__(f"the command {name!r} is not available: {self.reason}")


class LazyGroup(SummaryGroup):
    """A click group whose commands are named first and imported later.

    Args:
        core: command name to "module:attribute"; these win over entry points of the same name.
        entry_point_group: the group of entry points to add, or None for none.
        summaries: command name to its line in the help.
    """

    def __init__(
        self,
        *args: Any,
        core: Mapping[str, str] | None = None,
        entry_point_group: str | None = None,
        summaries: Mapping[str, str] | None = None,
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self._core = dict(core or {})
        self._entry_point_group = entry_point_group
        self._given_summaries = summaries or {}

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the sorted names of all commands, importing none."""
        return sorted({*super().list_commands(ctx), *self._core, *self._entry_points()})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return a command; None if the name is unknown.

        Raises:
            CommandUnavailableError: there is one, but its import failed.
        """
        registered = super().get_command(ctx, cmd_name)
        if registered is not None:
            return registered
        try:
            if cmd_name in self._core:
                module, _, attribute = self._core[cmd_name].partition(":")
                loaded = getattr(import_module(module), attribute)
            elif (point := self._entry_points().get(cmd_name)) is not None:
                loaded = point.load()
            else:
                return None
        except Exception as error:
            if _debugging():
                raise
            raise CommandUnavailableError(cmd_name, error) from error
        if not isinstance(loaded, click.Command):
            raise CommandUnavailableError(cmd_name, TypeError(f"{loaded!r} is not a click command"))
        return loaded

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve a command as click does, but list the valid names if it is unknown, and refuse empty values."""
        if ctx.resilient_parsing:  # shell completion, which must not print errors
            try:
                return super().resolve_command(ctx, args)
            except CommandUnavailableError:
                return None, None, args[1:]
        is_core = not args or args[0] in self._core  # listing the others reads a file of every installed package
        if not is_core and args[0] not in (names := self.list_commands(ctx)) and not args[0].startswith("-"):
            ctx.fail(f"no such command {args[0]!r}; there are: {', '.join(names)}")
        name, command, words = super().resolve_command(ctx, args)
        if name is not None and command is not None:
            refuse_empty_values(ctx, name, command, words)
        return name, command, words

    def summary(self, ctx: click.Context, name: str) -> str | None:
        """Return a command's summary, or the reason why it cannot be imported."""
        if name in self._given_summaries:
            return self._given_summaries[name]
        try:
            return super().summary(ctx, name)
        except CommandUnavailableError as error:
            return f"(not available: {error.reason})"

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        """Parse arguments as click does, escaping user input in error messages."""
        with _escaping_errors():
            return super().make_context(info_name, args, parent, **extra)

    def invoke(self, ctx: click.Context) -> Any:
        """Invoke as click does, escaping user input in errors and giving a hint for values that look like options."""
        with _escaping_errors():
            try:
                return super().invoke(ctx)
            except click.NoSuchOption as error:
                if not error.option_name.startswith("--"):
                    hint = "a value that begins with - must follow --, as in: synod put KEY -- -5"
                elif (ctx.invoked_subcommand, error.option_name) == ("get", "--prefix"):
                    hint = "to read the keys that begin with a prefix, use: synod range PREFIX"
                else:
                    raise
                raise click.UsageError(f"{error.format_message()} ({hint})", error.ctx) from None

    def main(self, *args: Any, **kwargs: Any) -> Any:
        """Run the program. Any exception becomes one line on standard error and exit status 1.

        Usage errors exit with 2. With `standalone_mode=False` exceptions pass through, as click has it.
        """
        run = cast("Callable[..., Any]", super().main)
        if not (args or kwargs):  # this process is the program
            _defer_garbage_collection()
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper) and stream.errors == "strict":
                # Escape characters that the terminal's encoding lacks, instead of failing.
                stream.reconfigure(errors="backslashreplace")
        if not kwargs.get("standalone_mode", True) or _debugging():
            return run(*args, **kwargs)
        try:
            return run(*args, **kwargs)
        except Exception as error:  # noqa: BLE001 - the outermost frame: the user gets a line, not a traceback
            _fail(error)

    def _entry_points(self) -> dict[str, EntryPoint]:
        if self._entry_point_group is None:
            return {}
        found = entry_points(group=self._entry_point_group)
        return {point.name: point for point in found}


@contextmanager
def _escaping_errors() -> Iterator[None]:
    """Escape control characters in click errors, which quote arguments and file names."""
    try:
        yield
    except click.ClickException as error:
        # From 8.2 on, click shows the help of a group that was given no command by raising it.
        if not isinstance(error, getattr(click.exceptions, "NoArgsIsHelpError", ())):
            vars(error)["message"] = printable_message(error.message)
        raise


def _defer_garbage_collection() -> None:
    """Run no collection during the imports, which leave little garbage, or at exit, which frees everything anyway."""
    usual = gc.get_threshold()

    def resume(_phase: str, _details: object) -> None:
        gc.callbacks.remove(resume)
        if gc.get_threshold()[0] == FIRST_COLLECTION_THRESHOLD:
            gc.set_threshold(*usual)

    gc.set_threshold(FIRST_COLLECTION_THRESHOLD)
    gc.callbacks.append(resume)
    atexit.register(gc.freeze)


def _debugging() -> bool:
    return os.environ.get(DEBUG_VARIABLE, "").lower() not in _OFF


def missing_extra(error: BaseException) -> str:
    """Return advice on which extra provides a missing module; empty for any other error."""
    if isinstance(error, extras.MissingExtra):
        return str(error)
    if not isinstance(error, ModuleNotFoundError) or not error.name:
        return ""
    module = error.name.partition(".")[0]
    if module in {"fcntl", "resource"}:
        return "it needs Linux or macOS; this platform runs only clients"
    name = extras.extra_of(module)
    return str(extras.missing_extra(module, name)) if name else ""


def one_line(error: BaseException) -> str:
    """Format an exception's type and message as one line."""
    message = " ".join(str(error).split())
    kind = type(error).__name__
    return f"{kind}: {message}" if message else kind


def _fail(error: Exception) -> NoReturn:
    text = missing_extra(error) or f"{printable(one_line(error))} ({DEBUG_VARIABLE}=1 shows where)"
    click.echo(f"Error: {text}", err=True)
    sys.exit(1)
