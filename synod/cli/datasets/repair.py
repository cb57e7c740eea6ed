"""`synod data repair`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from replica.text.output import json_text, printable
from synod.cli.arguments import NumberRange
from synod.cli.datasets.read_options import parse_types, printing_warnings
from synod.cli.datasets.reporting import short_cell, table_errors
from synod.cli.datasets.stores import open_metadata, open_version
from synod.cli.md.common import store_options

_file = click.Path(exists=True, dir_okay=False, path_type=Path)

other_version_option = click.option(
    "--other-version", is_flag=True, help="Accept label files of another version, and find their rows in this one."
)


@click.command()
@click.argument("version", metavar="NAME@VERSION")
@click.option("--labels", type=_file, multiple=True, help="Corrected rows or answered questions; repeatable.")
@click.option("--accept", type=_file, help="A file of check --findings, without the lines that you reject.")
@click.option(
    "--accept-above",
    type=NumberRange(0, 1),
    metavar="P",
    help="Accept suggestions of at least this probability: those of --accept, or else of the version's last check.",
)
@other_version_option
@click.option("--split", metavar="NAME", help="The split that was checked. The others are kept as they are.")
@click.option("--type", "types", multiple=True, metavar="COLUMN=TYPE", help="Convert a column that is now clean.")
@click.option("--reformat", is_flag=True, help="Also apply corrections that look like a spreadsheet's reformatting.")
@click.option("--name", default="", help="Publish under this name instead.")
@click.option("--bump", type=click.Choice(["schema", "revision", "patch"]), default="patch", show_default=True)
@click.option("--dry-run", is_flag=True, help="Print the corrections, and publish nothing.")
@click.option("--limit", type=click.IntRange(min=0), default=20, show_default=True, metavar="N", help="Print N cells.")
@store_options
@printing_warnings
def repair(
    *,
    version: str,
    labels: tuple[Path, ...],
    accept: Path | None,
    accept_above: float | None,
    other_version: bool,
    split: str | None,
    types: tuple[str, ...],
    reformat: bool,
    name: str,
    bump: Any,
    dry_run: bool,
    limit: int,
    as_json: bool,
    **connection: Any,
) -> None:
    """Apply labelled corrections and accepted suggestions to a table, and publish its next version.

    Labels overrule suggestions. All other cells, the column types, the key and the read options stay as they are.
    Every line that is not applied is reported with its reason.
    """
    if not (labels or accept or types) and accept_above is None:
        raise click.UsageError("give the corrections: --labels FILE, --accept FILE or --accept-above P")
    with open_metadata(connection, as_json=as_json) as metadata, table_errors(as_json=as_json):
        from synod.cli.datasets import label_files
        from synod.datasets import repair as repairing
        from synod.datasets.detection.lineage import last_check, stored_findings
        from synod.datasets.detection.omissions import Omissions
        from synod.datasets.detection.origin import read_origin
        from synod.datasets.detection.readers import read_findings, read_table

        data = open_version(metadata, version, split)
        table, findings, sources = read_table(data), [], []
        labelled_cells = None
        if accept:
            findings = read_findings(
                accept, table, other_version=other_version, reformat=reformat, warn=label_files.warn
            )
            omissions = Omissions()
            for each in findings:
                if each.probability < (accept_above or 0):
                    omissions.add("findings below --accept-above are not applied: {}", each.row, each.column)
            omissions.report(label_files.warn)
            if (origin := read_origin(accept)) is not None:
                labelled_cells = origin.labelled_cells
        elif accept_above is not None:
            sources = [last_check(metadata, data)]
            findings = stored_findings(metadata.open(sources[0].id))
            labelled_cells = sources[0].custom.get("labelled_cells")
        if accept_above is not None and labelled_cells == 0:
            raise click.UsageError(
                "the check had no labels, so its scores are not probabilities, and --accept-above would rewrite "
                "correct values. Nothing was published. Check again with --labels, or review the file of --findings "
                "and pass only that, with --accept"
            )
        made, corrections = repairing.repair(
            metadata,
            data,
            label_files.read_rounds(labels, table, other_version=other_version, reformat=reformat),
            [each for each in findings if each.probability >= (accept_above or 0)],
            name=name,
            bump=bump,
            of=sources,
            types=parse_types(types),
            reformat=reformat,
            dry_run=dry_run,
        )
    if as_json:
        cells = [each._asdict() | {"row": each.row + 1} for each in corrections[:limit]]
        click.echo(json_text({"name": made and made.name, "corrected_cells": len(corrections), "cells": cells}))
        return
    from synod.cli.status import table as aligned

    if lines := [(str(row + 1), *map(short_cell, texts)) for row, *texts in corrections[:limit]]:
        click.echo("\n".join(aligned([("ROW", "COLUMN", "VALUE", "CORRECTION"), *lines])))
    count = f"{len(corrections):,} cell{'s' * (len(corrections) != 1)}"
    click.echo(
        printable(f"corrected {count}; published {made.name}" if made else f"{count} to correct; nothing published")
    )
