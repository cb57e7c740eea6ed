"""Stricter click parameter types: number ranges that reject NaN, and output paths that are checked up front."""

from __future__ import annotations

import math
import os
from pathlib import Path
from typing import Any

import click

__all__ = ["NumberRange", "OutputPath"]


class NumberRange(click.FloatRange):
    """A float range that rejects NaN."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse the number, or fail with a usage error."""
        found = super().convert(value, param, ctx)
        if math.isnan(found):
            self.fail(f"{value} is not a number.", param, ctx)
        return found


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
