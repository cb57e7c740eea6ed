"""Publishing findings as an annotation of a dataset version."""

import hashlib

import numpy as np
import pandas as pd
import pytest

from replica.client import connect
from synod.datasets.detection import Findings, Table, TableError, annotate, detect, read_table, wrong_rows
from synod.metadata import Metadata, WrongState
from tests.unit.datasets.detection.tables import labelled, orders, with_errors

pytestmark = pytest.mark.heavy


@pytest.fixture
def md(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(tmp_path / "data"))
    with connect("memory:") as store:
        yield Metadata(store)


def test_lineage_leads_from_the_data_over_the_findings_to_a_model(md, caplog):
    clean = orders()
    dirty = with_errors(clean)
    found = detect(dirty, labelled(dirty, clean, range(10)))
    data = md.publish(md.draft("dataset", "orders", uri="file:orders.csv"))
    note = annotate(md, data, found)
    assert "without checking" in caplog.text
    assert (note.name, note.custom["wrong_cells"]) == ("orders-errors@1.0.0", found.wrong.sum())
    assert wrong_rows(note) == sorted({each.row for each in found.worst()})
    md.define_type("Model")
    md.define_type("Train", kind="execution")
    with md.execution("Train", inputs=[note]) as run:
        model = run.output("Model", name="m")
    assert data.id in md.lineage(model.artifact, direction="up", hops=5).nodes


def test_a_draft_cannot_be_annotated(md):
    with pytest.raises(WrongState):
        annotate(md, md.draft("dataset", "orders"), detect({"a": ["1", "2"]}))


def test_a_truncated_annotation_points_to_the_findings_file(md):
    few = {"cells": [[1, 2, 0.9]], "wrong_cells": 2}
    with pytest.raises(ValueError, match="read the file"):
        wrong_rows(md.draft("annotation", "orders-errors", properties=few))


CSV = "id,price,day,open,city\n" + "".join(
    f"{n},{n}.10,2024-01-0{n + 1},TRUE,{'Romme' if n == 1 else 'NA' if n == 2 else 'Rome'}\n" for n in range(6)
)


def flagging(source):
    """Return findings whose one error is the misspelt city."""
    table = Table.of(source)
    wrong = np.array([[table.value(r, c) == "Romme" for c in range(len(table.names))] for r in range(table.rows)])
    return Findings(table, wrong.astype(float), 0.5, np.zeros_like(wrong))


@pytest.fixture
def cities(tmp_path):
    (tmp_path / "cities.csv").write_text(CSV)
    return tmp_path / "cities.csv"


@pytest.mark.parametrize("key", [None, "id"])
def test_findings_of_a_copy_name_the_rows_of_the_version(md, cities, key):
    version = md.publish(md.draft("dataset", "cities", data=cities, key=key))
    frame = pd.read_csv(cities, parse_dates=["day"])
    copies = [read_table(cities), md.open(version), frame[::-1], frame.iloc[[4, 3, 1]][["city", "id"]]]
    assert [wrong_rows(annotate(md, version, flagging(copy))) for copy in copies] == [[1]] * 4
    note = annotate(md, "cities", flagging(frame[::-1]), uri="file:///findings-of-the-copy.csv")
    assert md.open(note).to_arrow(["row", "value"]).to_pylist() == [{"row": 2, "value": "Romme"}]
    assert len(md.open(md.package("both", [version, note])).to_arrow().column_names) == 5


@pytest.mark.parametrize("key", [None, "id"])
@pytest.mark.parametrize(
    "change",
    [
        lambda frame: frame.assign(id=frame.id + 100),
        lambda frame: frame.assign(city=frame.city[::-1].tolist()),
        lambda frame: frame.rename(columns={"city": "town"}),
        lambda frame: frame[["city"]][::-1],
        lambda frame: pd.concat([frame, frame]),
    ],
)
def test_findings_of_other_rows_are_refused(md, cities, key, change):
    version = md.publish(md.draft("dataset", "cities", data=cities, key=key))
    with pytest.raises(TableError, match=r"not about cities@1\.0\.0"):
        annotate(md, version, flagging(change(pd.read_csv(cities))))
    assert [each.name for each in md.assets()] == ["cities"]


def test_findings_of_one_split_say_which(md, tmp_path):
    (root := tmp_path / "splits").mkdir()
    (root / "train.csv").write_text("id,city\n1,Oslo\n")
    (root / "test.csv").write_text("id,city\n2,Rome\n3,Romme\n")
    note = annotate(md, md.publish(md.draft("dataset", "d", data=root)), flagging(read_table(root / "test.csv")))
    assert (note.custom["split"], wrong_rows(note)) == ("test", [1])


@pytest.mark.parametrize("copy", [None, False])
def test_more_findings_than_the_properties_hold_are_read_from_their_table(md, tmp_path, copy):
    table = {"city": ["Romme", "Rome"] * 1200}
    (file := tmp_path / "f.csv").write_text("row,column\n" + "".join(f"{n},city\n" for n in range(1, 2400, 2)))
    digest = f"sha256:{hashlib.sha256(file.read_bytes()).hexdigest()}"
    version = md.publish(md.draft("dataset", "cities", data=table))
    note = annotate(md, version, flagging(table), uri=file.as_uri(), digest=digest, copy=copy)
    if copy is None:
        file.unlink()
    assert wrong_rows(note) == wrong_rows(md.open(note)) == list(range(0, 2400, 2))
