"""End-to-end test of publishing a table, detecting its errors and training a model, across leader failures."""

import pytest

from deploy import Cluster
from replica.client import connect
from synod.metadata import Metadata
from tests.support.clusters import wait_for_leader
from tests.unit.datasets.detection.tables import labelled, orders, with_errors

pytestmark = pytest.mark.heavy

pytest.importorskip("pyarrow", reason="the extra `data` is not installed")


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(tmp_path / "data"))
    cluster = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0)
    try:
        cluster.up()
        yield cluster
    finally:
        cluster.down(timeout_s=5.0)


def kill_leader(cluster):
    leader = wait_for_leader(cluster)
    cluster.kill(leader)
    return leader


@pytest.mark.timeout(300)
def test_lineage_links_the_data_its_findings_and_a_model_trained_without_the_wrong_rows(cluster, tmp_path):
    from synod.datasets.detection import annotate, detect, wrong_rows
    from synod.datasets.inspection import Records, inspect, words

    clean = orders()
    dirty = with_errors(clean)
    with connect(",".join(cluster.endpoints), timeout_s=60) as store:
        md = Metadata(store)
        md.define_type("Model", properties={"rows": int})
        md.define_type("Train", kind="execution")
        version = md.publish(md.draft("dataset", "orders", data=dirty))

        lost = kill_leader(cluster)
        data = md.open("orders@1.0.0")
        note = annotate(md, version, detect(data, labelled(dirty, clean, range(20))))
        cluster.restart(lost)

        table, wrong = data.to_arrow(), set(wrong_rows(note))
        assert wrong
        with md.execution("Train", inputs={"data": version, "errors": note}, ttl_s=60) as run:
            kill_leader(cluster)
            kept = [row for row in range(len(table)) if row not in wrong]
            output = run.output("Model", name="orders", properties={"rows": len(table.take(kept))})
        model = output.artifact
        texts = [f"{row} one two" if row % 3 else f"{row} two" for row in range(600)]
        found = inspect(
            lambda block: [[[float(letter.isdigit())] for letter in text] for text in block],
            Records(texts, artifact=version),
            words("one"),
            "correlation",
            metadata=md,
            output=tmp_path / "findings.jsonl",
        )

        above = md.lineage(model, direction="up", hops=5).nodes
        assert {version.id, note.id} <= set(above)
        below = md.lineage(version, direction="down", hops=5).nodes
        assert {note.id, model.id, found.execution.id} <= set(below)
        assert model.properties["rows"] == len(table) - len(wrong)
