"""Random typed frames, and the ways in which files spell them."""

import csv
import datetime as dt
import io
from dataclasses import dataclass, field

import numpy as np
import pandas as pd
import xlsxwriter

LEVELS = ["low", "medium", "high", "extreme"]
_START = pd.Timestamp("2023-12-01")
DRAWS = {
    "whole": lambda rng: rng.choice([rng.randint(-3, 12), rng.randint(-5000, 2_000_000)]),
    "price": lambda rng: rng.randint(-20_000, 400_000) / rng.choice([1, 10, 100, 1000]),
    "ratio": lambda rng: rng.randint(0, 20) / rng.choice([10, 100]),
    "day": lambda rng: _START + pd.DateOffset(months=rng.randrange(14), days=rng.randrange(rng.choice([12, 12, 28]))),
    "time": lambda rng: _START + pd.Timedelta(days=rng.randrange(40), minutes=rng.choice([0, rng.randrange(1440)])),
    "instant": lambda rng: DRAWS["time"](rng).tz_localize("UTC"),
    "flag": lambda rng: rng.random() < 0.5,
    "town": lambda rng: rng.choice(["Oslo", "Zürich", "Au, SG", "a;b", 'the "Hague"', "none", "unknown", "bern"]),
    "level": lambda rng: rng.choice(LEVELS),
}
_DTYPES = {
    "whole": "Int64",
    "price": "float64",
    "ratio": "float32",
    "flag": "boolean",
    "town": "string",
    "day": "datetime64[us]",
    "time": "datetime64[ns]",
    "instant": "datetime64[us, UTC]",
    "level": pd.CategoricalDtype(LEVELS, ordered=True),
}


def kind_of(name):
    return name.partition("_")[0]


def generate(rng):
    """Return a training frame, and a test frame that repeats some of its rows and may lack its last column."""
    kinds, count = rng.choices(list(DRAWS), k=rng.randint(2, 4)), rng.randint(8, 40)
    columns = {}
    for letter, kind in zip("abcdef", ["whole", kinds[0], *kinds], strict=False):
        pool, share = [DRAWS[kind](rng) for _ in range(rng.choice([3, 8, 60]))], rng.choice([0, 0.1, 0.4])
        # No row and no column is empty: a file cannot show the type of an empty column.
        cells = [None if columns and row and rng.random() < share else rng.choice(pool) for row in range(count)]
        columns[f"{kind}_{letter}"] = pd.Series(cells, dtype=_DTYPES[kind])
    frame, cut = pd.DataFrame(columns), count * 2 // 3
    test = frame.iloc[[*range(cut, count), *rng.sample(range(cut), rng.randint(0, 4))]].reset_index(drop=True)
    return frame[:cut], test.iloc[:, :-1] if rng.random() < 0.5 else test


def shown(series):
    """Return a column's values as it shows them, in types that do not depend on the format."""
    if series.dtype == np.float32:
        return [None if np.isnan(each) else float(str(each)) for each in series.to_numpy()]
    return [None if pd.isna(each) else each for each in series.tolist()]


def _german(number):
    text = f"{number:,}".translate(str.maketrans(",.", ".,"))
    return text.removesuffix("0") + "-" if text.endswith(",0") else text


@dataclass(frozen=True)
class Spelling:
    """A file format, with how it writes each kind of value and the read options that declare that."""

    suffix: str
    null: str = ""
    separator: str = ","
    writers: dict = field(default_factory=dict)
    types: dict = field(default_factory=dict)
    options: dict = field(default_factory=dict)

    def read_options(self, frame):
        types = self.types | ({} if self.suffix == "parquet" else {"instant": "timestamptz"})
        declared = {name: types[kind_of(name)] for name in frame if kind_of(name) in types}
        return self.options | {"types": declared} | ({"missing": [self.null]} if self.null else {})

    def spell(self, kind, value):
        if value is None:
            return self.null
        if kind in self.writers:
            return self.writers[kind](value)
        if "%" in self.types.get(kind, ""):
            return value.strftime(self.types[kind])
        return (
            value.date()
            if kind == "day"
            else value.tz_convert("Asia/Kolkata").isoformat()
            if kind == "instant"
            else value
        )

    def encode(self, frame):
        if self.suffix == "parquet":
            return frame.to_parquet(index=False, row_group_size=5)
        columns = [[name, *(self.spell(kind_of(name), each) for each in shown(frame[name]))] for name in frame]
        if self.suffix == "csv":
            csv.writer(text := io.StringIO(), delimiter=self.separator).writerows(zip(*columns, strict=True))
            return text.getvalue()
        with xlsxwriter.Workbook(file := io.BytesIO(), {"default_date_format": "yyyy-mm-dd hh:mm"}) as book:
            sheet = book.add_worksheet()
            for place, cells in enumerate(columns):
                sheet.write_column(0, place, [c.to_pydatetime() if isinstance(c, dt.datetime) else c for c in cells])
        return file.getvalue()


SPELLINGS = {
    "parquet": Spelling("parquet"),
    "workbook": Spelling("xlsx"),
    "pandas": Spelling("csv"),
    "R": Spelling("csv", "NA", writers={"flag": lambda value: str(value).upper(), "time": pd.Timestamp.isoformat}),
    "German": Spelling(
        "csv",
        "k.A.",
        ";",
        writers={"whole": _german, "price": _german, "ratio": lambda value: str(value).replace(".", ",")},
        types={"price": "number_comma", "day": "%d/%m/%Y", "time": "%d.%m.%y %H:%M"},
        options={"decimal": ",", "thousands": "."},
    ),
    "accounts": Spelling(
        "csv",
        "-99999",
        "\t",
        writers={
            "price": lambda value: f"(${-value:,})" if value < 0 else f"${value:,}",
            "day": lambda value: int(value.strftime("%d%m%Y")),
            "flag": int,
        },
        types={"price": "number", "day": "%d%m%Y", "time": "%b %d, %Y %I:%M %p", "flag": "bool"},
    ),
}
