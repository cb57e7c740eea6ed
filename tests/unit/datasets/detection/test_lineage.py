"""Publishing findings as an annotation of a dataset version."""

import pytest

from replica.client import connect
from replica.datasets.detection import annotate, detect, wrong_rows
from replica.metadata import Metadata, WrongState
from tests.unit.datasets.detection.tables import labelled, orders, with_errors


@pytest.fixture
def md():
    with connect("memory:") as store:
        yield Metadata(store)


def test_lineage_leads_from_the_data_over_the_findings_to_a_model(md):
    clean = orders()
    dirty = with_errors(clean)
    found = detect(dirty, labelled(dirty, clean, range(10)))
    data = md.publish(md.draft("dataset", "orders", uri="file:orders.csv"))
    note = annotate(md, data, found)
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
