"""Edits entries of an access tokens file, preserving comments and other entries."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable
from typing import Any, Final

import tomli_w

_ENTRY_START: Final = re.compile(r"^(?=[ \t]*\[\[\s*tokens\s*\]\])", re.MULTILINE)


def edit_entries(text: str, name: str, edit: Callable[[dict[str, Any]], dict[str, Any] | None]) -> tuple[str, int]:
    """Replace each ``[[tokens]]`` entry called ``name`` with the result of ``edit``; None removes the entry.

    Returns the new text and the number of entries found. Raises `tomllib.TOMLDecodeError`.
    """
    head, *blocks = _ENTRY_START.split(text)
    found = 0
    for index, block in enumerate(blocks):
        entry = tomllib.loads(block)["tokens"][0]
        if entry.get("name") == name:
            found += 1
            edited = edit(entry)
            comments = "".join(f"{line}\n" for line in block.splitlines() if line.lstrip().startswith("#"))
            blocks[index] = ("" if edited is None else f"[[tokens]]\n{tomli_w.dumps(edited)}\n") + comments
    return "".join((head, *blocks)), found
