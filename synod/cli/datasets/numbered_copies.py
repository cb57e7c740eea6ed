"""Copies a label file and its companion to a numbered name. Unlike reading such a file, this needs no extra."""

from __future__ import annotations

import itertools
import os
import shutil
from pathlib import Path

import click

from replica.text.output import printable


def companion_of(path: Path) -> Path:
    """Return `synod.datasets.detection.origin.origin_path`, whose package needs the extra "detection"."""
    return Path(f"{path.resolve()}.origin.json")


def save_copy(path: Path, reason: str) -> None:
    """Copy the file, and print a warning that names the copy. Raises `click.ClickException` if that fails."""
    names = (path.with_name(f"{path.stem}.{number}{path.suffix}") for number in itertools.count(1))
    copy = next(each for each in names if not os.path.lexists(each) and not os.path.lexists(companion_of(each)))
    try:
        copy.touch(0o600, exist_ok=False)
        shutil.copy(path, copy)
        if companion_of(path).is_file():
            shutil.copy(companion_of(path), companion_of(copy))
    except OSError as error:
        problem = f"{path} was not overwritten, because {reason}, and no copy could be saved ({error})"
        raise click.ClickException(printable(f"{problem}: write to another file")) from None
    click.echo(printable(f"Warning: the old {path} is saved as {copy}, because {reason}"), err=True)
