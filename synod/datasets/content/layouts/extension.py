"""Joins the description of added files to that of a stored table, so that the table's files need not be read again."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from synod.datasets.content.connectors.parsed_types import DECIMAL_MARKS
from synod.datasets.content.connectors.schemas import decode_schema
from synod.datasets.content.manifest import Manifest, TableLayout

_BY_FILE: Final = frozenset({"files", "dialects"})
"""The entries of a connector's form that describe single files. All others hold for the whole table."""


def unchanged_members(stored: Manifest, new: Manifest) -> set[str]:
    """Return the files of a stored table that a new version has too, and reads with the same options."""
    if stored.table is None or stored.options != replace(new.options, earlier_types={}):
        return set()
    if DECIMAL_MARKS.keys() & stored.options.types.values():  # only all files together show 7% beside 0.05
        return set()
    if not new.options.earlier_types and dict(stored.form.get("columns", ())).keys() - stored.options.types.keys():
        return set()  # types that are not inherited depend on all cells, as 3.10 beside 3.1 shows
    files = set(new.files)
    return {stored.files[index].name for index in stored.table.members if stored.files[index] in files}


def join_tables(stored: Manifest, added: Manifest, names: Sequence[str], layout: TableLayout) -> Manifest | None:
    """Return the manifest of the table whose members are ``names``, and whose ``layout`` lacks only what reading tells.

    Return None unless the added files have the columns and types of the stored ones. All must then be read together.
    """
    assert stored.table is not None
    assert added.table is not None
    is_alike = (stored.format, stored.table.date_formats) == (added.format, added.table.date_formats)
    if not is_alike or added.layout > stored.layout or _shared_form(stored) != _shared_form(added):
        return None
    if not set(added.form.get("padded", ())) <= set(stored.form.get("padded", ())):
        return None
    members = _describe_members(stored, stored.table) | _describe_members(added, added.table)
    form = dict(stored.form)
    if "files" in form:
        form["files"] = [members[name][1] for name in names]
    if "dialects" in form:  # an entry of a CSV file is the index of its dialect, and its number of rows
        dialects = {msgspec.json.encode(dialect): dialect for dialect, _ in form["files"]}
        numbers = {text: number for number, text in enumerate(dialects)}
        form["dialects"] = list(dialects.values())
        form["files"] = [(numbers[msgspec.json.encode(dialect)], rows) for dialect, rows in form["files"]]
    layout = replace(layout, rows=tuple(members[name][0] for name in names), date_formats=stored.table.date_formats)
    return replace(added, layout=stored.layout, form=form, table=layout)


def _shared_form(manifest: Manifest) -> dict[str, Any]:
    shared = {name: msgspec.json.encode(value) for name, value in manifest.form.items() if name not in _BY_FILE}
    shared.pop("padded", None)
    # The metadata of a schema differ between files, as pandas records the number of rows there.
    return shared | ({"schema": decode_schema(manifest.form["schema"]).remove_metadata()} if "schema" in shared else {})


def _describe_members(manifest: Manifest, table: TableLayout) -> dict[str, tuple[int, Any]]:
    """Return each member's number of rows and its entry in the form, with its dialect in place of the index."""
    entries = manifest.form.get("files", [None] * len(table.members))
    if "dialects" in manifest.form:
        entries = [(manifest.form["dialects"][number], rows) for number, rows in entries]
    return {
        manifest.files[index].name: (rows, entry)
        for index, rows, entry in zip(table.members, table.rows, entries, strict=True)
    }
