"""Test data: a generated table of orders, clean and with injected errors."""

from __future__ import annotations

from random import Random

from synod.datasets.detection import Labels, Table
from synod.datasets.detection.checker import ConstraintChecker
from synod.datasets.detection.decided_values import decided_values
from synod.datasets.detection.evaluation import labels_of

CITIES = {
    "1010": ("Wien", "Austria"),
    "8010": ("Graz", "Austria"),
    "3000": ("Bern", "Switzerland"),
    "8001": ("Zürich", "Switzerland"),
    "1000": ("Ljubljana", "Slovenia"),
    "2000": ("Maribor", "Slovenia"),
}
GOODS = {"A-17": "garden chair", "A-20": "garden table", "B-03": "reading lamp", "C-11": "kitchen shelf"}


def orders(rows: int = 240, seed: int = 1) -> dict[str, list[str]]:
    """Return a table in which the postcode determines city and country, and the code determines the goods."""
    draw = Random(seed)
    columns: dict[str, list[str]] = {
        name: [] for name in ("order", "postcode", "city", "country", "code", "goods", "weight")
    }
    for number in range(rows):
        postcode, code = draw.choice(list(CITIES)), draw.choice(list(GOODS))
        cells = (
            f"{50_000 + 7 * number}",
            postcode,
            *CITIES[postcode],
            code,
            GOODS[code],
            f"{draw.randint(20, 99) / 10}",
        )
        for column, cell in zip(columns.values(), cells, strict=True):
            column.append(cell)
    return columns


def with_errors(clean: dict[str, list[str]], every: int = 23) -> dict[str, list[str]]:
    """Return a copy with an error in every n-th cell: a doubled letter, or a weight with its unit."""
    dirty = {name: list(cells) for name, cells in clean.items()}
    cells = [(name, row) for row in range(len(clean["order"])) for name in clean if name != "order"]
    for name, row in cells[7::every]:
        value = dirty[name][row]
        dirty[name][row] = f"{value} kg" if name == "weight" else value[: row % 4] + "qxzw"[row % 3] + value[row % 4 :]
    return dirty


def labelled(dirty: dict[str, list[str]], clean: dict[str, list[str]], rows: range) -> Labels:
    """Return labels for whole rows."""
    return labels_of(Table.of(dirty), list(clean.values()), rows)


def find_violations(table, rules):
    """Check parsed constraints on the detector's table, without training it."""
    return ConstraintChecker(decided_values(table)).find_violations(rules)
