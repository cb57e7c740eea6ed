"""Shared click parameter types: number ranges that reject NaN, durations, and output paths that are checked early."""

from __future__ import annotations

import math
import os
import re
import shlex
from collections.abc import Callable
from functools import reduce
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource
from click.decorators import FC

_UNITS_MS: Final = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}


class NumberRange(click.FloatRange):
    """A float range that rejects NaN. One that clamps rejects no number."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse the number, or fail with a usage error."""
        found = super().convert(value, param, ctx)
        if math.isnan(found) and not self.clamp:
            self.fail(f"{value} is not a number.", param, ctx)
        return found


class Duration(NumberRange):
    """A length of time, such as ``90s`` or ``7d``. The result, the bounds and a bare number are in ``unit``.

    ``needs_unit`` refuses bare numbers except 0, for options where mistaking seconds for days would do harm.
    """

    name = "duration"

    def __init__(self, unit: str = "s", *, needs_unit: bool = False, **bounds: Any) -> None:
        super().__init__(**{"min": 0, **bounds})
        self.unit = unit
        self.needs_unit = needs_unit

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse the duration, or fail with a usage error."""
        match = re.fullmatch(r"(\d{1,15}(?:\.\d+)?)(ms|[smhd])", str(value))
        if match:
            value = float(match[1]) * _UNITS_MS[match[2]] / _UNITS_MS[self.unit]
        elif self.needs_unit and isinstance(value, str) and value != "0":
            self.fail(f"{value!r} is not a number and a unit, such as 90s, 30m, 12h or 90d.", param, ctx)
        return super().convert(value, param, ctx)


class Size(click.types.IntParamType):
    """A number of bytes, with a decimal or a binary unit."""

    name = "size"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Parse the size, or fail with a usage error."""
        match = re.fullmatch(r"(\d{1,18}(?:\.\d{1,9})?) ?(?:([KMGT])(i?)B|B)", str(value), re.IGNORECASE | re.ASCII)
        if match is None and value != "0":
            self.fail(f"{value!r} is not a number and a unit, such as 4096B, 500MB or 10GiB.", param, ctx)
        if match is None:
            return 0
        power = "KMGT".index(match[2].upper()) + 1 if match[2] else 0
        return round(float(match[1]) * int((1024 if match[3] else 1000) ** power))


def combine_options(*options: Callable[[Any], Any]) -> Callable[[FC], FC]:
    """Return a decorator that adds several options, which the help lists in this order."""
    return lambda command: reduce(lambda inner, option: option(inner), reversed(options), command)


def timeout_option(default_s: float, text: str = "Time to wait.", *, allow_zero: bool = False) -> Callable[[FC], FC]:
    """Return the option ``--timeout``, which the command receives as ``timeout_s``."""
    duration = Duration(min_open=not allow_zero, clamp=allow_zero)  # a negative timeout has already expired
    return click.option("--timeout", "timeout_s", type=duration, default=default_s, show_default=True, help=text)


class OutputPath(click.Path):
    """An output file or directory, checked for writability before a long command starts.

    ``parents`` says that the command creates missing parent directories.
    """

    def __init__(self, *, directory: bool = False, parents: bool = False, **options: Any) -> None:
        super().__init__(file_okay=not directory, dir_okay=directory, writable=True, path_type=Path, **options)
        self._parents = directory or parents

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the path, or fail with a usage error."""
        found: Any = super().convert(value, param, ctx)
        above = Path(found).parent
        while self._parents and not above.exists():
            above = above.parent
        if not above.is_dir():
            self.fail(f"{str(found)!r} cannot be written: {str(above)!r} is not a directory.", param, ctx)
        if not os.access(above, os.W_OK | os.X_OK):
            self.fail(f"{str(found)!r} cannot be written: {str(above)!r} is not writable.", param, ctx)
        return found


def is_given(name: str) -> bool:
    """Return True if the running command's parameter is on the command line, and not from a variable or a default."""
    return click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE


def reject_options(why: str, *names: str) -> None:
    """Raise a usage error if one of these parameters is on the command line, where it would have no effect."""
    for option in click.get_current_context().command.params:
        if option.name in names and is_given(option.name):
            raise click.UsageError(f"{option.opts[0]} {why}")


def command_line() -> str:
    """Return the running command as it was typed, to be stored and repeated. The credentials in URLs are left out."""
    context = click.get_current_context()
    words = ["synod", *context.command_path.removeprefix(context.find_root().command_path).split()]
    for parameter in context.command.params:
        name = parameter.name or ""
        if context.get_parameter_source(name) is not ParameterSource.COMMANDLINE:
            continue
        for value in context.params[name] if parameter.multiple else [context.params[name]]:
            words += parameter.opts[:1] if isinstance(parameter, click.Option) else []
            words += [] if value is True else [re.sub(r"(?<=://)[^/]*@", "", str(value))]
    return shlex.join(words)
