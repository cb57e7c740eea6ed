"""Checks a table's constraints without the detector."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from replica.extras import extra
from synod.datasets.content import Data, NotATable, ReadOptions
from synod.datasets.content.options import read_options
from synod.datasets.detection.constraints import parse
from synod.datasets.detection.notation import normalize_text
from synod.datasets.detection.readers import require_size
from synod.datasets.detection.table import TableError
from synod.datasets.detection.violations import Violation


class ConstraintCheck(NamedTuple):
    """The number of a table's rows, and the declared types and constraints that are not known to hold for them."""

    rows: int
    violations: tuple[Violation, ...]


def check_constraints(source: str | Data, lines: Sequence[str], options: ReadOptions | None = None) -> ConstraintCheck:
    """Check the columns that the constraints name, as `read_for_check` reads them from a file or a version.

    The cells that miss a type which ``options`` declares are one violation for each column, before the constraints'.
    A constraint whose comparison raises `Undecidable` is listed as `Undecided`, and the others are still checked.

    Raises:
        TableError: the table or a constraint is invalid.
        ContentError: the table cannot be read; also `Undecidable`, if a declared type would misread a column.
    """
    with extra("detection"):
        from synod.datasets.content.tables.checked import read_for_check
        from synod.datasets.detection.checker import ConstraintChecker

    def named_columns(names: list[str]) -> list[str]:
        if not (rules := parse(lines, list(map(normalize_text, names)))):
            raise TableError("the files of --constraints hold no constraint, so nothing was checked")
        used = sorted({column for rule in rules for column in rule.columns} or {0})
        if isinstance(source, Data):
            require_size(source, len(used))
        return [names[each] for each in used]

    try:
        table = read_for_check(source, read_options(options), named_columns)
    except NotATable as error:
        raise TableError(str(error)) from None
    if not len(table.rows):
        raise TableError(f"{source if isinstance(source, str) else source.name}: the table has no rows")
    checker = ConstraintChecker(table)
    violations = checker.find_violations(parse(lines, checker.names)).values()
    return ConstraintCheck(len(table.rows), (*checker.type_violations, *violations))
