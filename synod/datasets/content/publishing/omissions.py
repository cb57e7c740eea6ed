"""A new version's table has the rows of all its files, unless an option confirms that it leaves some out."""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Any, Final

from msgspec.structs import replace

from synod.datasets.content.layouts.discovery import Omission, find_left_out
from synod.datasets.content.manifest import Manifest
from synod.datasets.content.options import ReadOptions, is_guess
from synod.filestore.errors import NotATable
from synod.filestore.files import File
from synod.filestore.listing import abbreviate

_ADVICE: Final[dict[Omission, str]] = {
    "format": "Such files are not {0}: convert them, or set format to {0} (--format) to leave them out",
    "underscore": "Such names begin with an underscore: rename them, or set format to {0} (--format) to leave them out",
    "split": (
        "Such files are in no split: rename them, set splits to false (--no-splits) to read all files as one table, "
        "or set it to true (--splits) to leave them out"
    ),
}


def require_all_rows(
    given: ReadOptions, manifest: Manifest, open_file: Callable[[File], Any], *, known: Container[str] = ()
) -> None:
    """Raise `NotATable` for a guess, or if a file is left out that is neither ``known`` nor confirmed by an option."""
    if guess := next(filter(is_guess, manifest.warnings), None):
        raise NotATable(f"{guess}. Nothing was published")
    left_out = find_left_out(manifest, open_file)
    for omission, advice in _ADVICE.items():
        is_confirmed = given.splits if omission == "split" else given.format
        names = [name for name, why in left_out.items() if why == omission and name not in known]
        if names and not is_confirmed:
            raise NotATable(
                f"the table would lack the rows of {abbreviate(names, 3)}. Nothing was published. "
                + advice.format(manifest.format)
            )


def confirm_omissions(options: ReadOptions, manifest: Manifest, open_file: Callable[[File], Any]) -> ReadOptions:
    """Return the options with those that let a successor leave out the same files as a stored table."""
    omissions = set(find_left_out(manifest, open_file).values())
    if "split" in omissions:
        options = replace(options, splits=True)
    if omissions - {"split"}:
        options = replace(options, format=options.format or manifest.format)
    return options
