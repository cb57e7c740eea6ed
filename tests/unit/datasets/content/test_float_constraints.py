"""A number that is stored as a float has one reading in a constraint, even if every value looks like 1.125."""

import pandas as pd
import pytest

from synod.datasets.detection import Table, read_table
from synod.datasets.detection.constraints import parse
from synod.datasets.detection.gate import check_constraints
from tests.unit.datasets.detection.tables import find_violations

pytestmark = pytest.mark.filterwarnings("ignore:.*stays text")

FRAME = {"count": [1.125, 2.375], "b": ["3,2", "1,5"]}
RULES = ["t1&GT(t1.count,'2')", "t1&GT(t1.count,t1.b)"]
WRITERS = {
    "parquet": lambda frame, path: frame.to_parquet(path),
    "feather": lambda frame, path: frame.to_feather(path),
    "xlsx": lambda frame, path: frame.to_excel(path, index=False),
    "json": lambda frame, path: frame.to_json(path, orient="records"),
    "jsonl": lambda frame, path: frame.to_json(path, orient="records", lines=True),
    "csv": lambda frame, path: frame.to_csv(path, index=False),
}


def rows_of(table):
    return [each.rows for each in find_violations(table, parse(RULES, table.names)).values()]


@pytest.mark.parametrize("suffix", WRITERS)
@pytest.mark.parametrize(("types", "second"), [({}, ()), ({"b": "number_comma"}, (1,))])
def test_a_file_gives_the_same_violations_by_path_and_as_a_version(open_draft, tmp_path, *, suffix, types, second):
    WRITERS[suffix](pd.DataFrame(FRAME), path := tmp_path / f"t.{suffix}")
    options = {"types": types, "decimal": "."}
    data = open_draft("t", path, options)
    checks = check_constraints(data, RULES), check_constraints(str(path), RULES, options)
    found = [[each.rows for each in check.violations] for check in checks]
    assert [*found, rows_of(read_table(data)), rows_of(read_table(path, options))] == [[(1,), second]] * 4


def test_the_floats_of_a_frame_need_no_declaration():
    assert rows_of(Table.of({name: iter(cells) for name, cells in FRAME.items()}))[0] == (1,)


def test_a_stored_fraction_is_not_read_as_thousands(tmp_path):
    pd.DataFrame({"count": [1.125, "1,5"], "b": 2}).to_excel(path := tmp_path / "t.xlsx", index=False)
    with pytest.raises(ValueError, match="may be stored as a number"):
        check_constraints(str(path), RULES, {"types": {"count": "number_comma"}})
