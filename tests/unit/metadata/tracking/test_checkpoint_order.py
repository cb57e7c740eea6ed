"""Retention keeps the checkpoints that were logged last, in whatever order the spools of ranks and attempts arrive."""

import itertools

import pytest

import synod
from replica.metadata.transfer.exporter import export
from replica.metadata.transfer.importer import import_records
from tests.unit.metadata.tracking.test_requeue import PREEMPTED, job, local_store  # noqa: F401 - fixtures

pytestmark = pytest.mark.usefixtures("local_store")


@pytest.fixture
def start(job, tmp_path, monkeypatch):  # noqa: F811
    """Starts an offline process on a node of its own."""

    def on_node(node, **options):
        monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / f"node-{node}"))
        return job.start(offline=True, **options)

    return on_node


@pytest.mark.parametrize(
    ("name", "keep"), [("step-{step}/{rank}.pt", 1), ("step-{step}/{rank}.pt", 2), ("step-{step}-{rank}.pt", 2)]
)
def test_early_shards_of_one_rank_do_not_supersede_the_last_of_another(job, start, tmp_path, name, keep):  # noqa: F811
    ranks = [start(rank, rank=rank, attempt="first") for rank in range(2)]
    for step, rank in itertools.product(range(4), range(2)):
        ranks[rank].log_artifact(b"shard", name.format(step=step, rank=rank), keep=keep, pattern="step-*")
    for run in ranks:
        run.finish()
    assert not job.sync(*(tmp_path / f"node-{rank}" for rank in range(2)))
    files = set(job.md.files(job.run))
    assert {name.format(step=3, rank=rank) for rank in range(2)} <= files
    if "/" in name:
        assert len(files) == 2 * keep
    assert not [each for each in files if each.startswith(("step-0", "step-1"))]


def test_a_purged_version_of_a_late_attempt_does_not_count_as_a_later_one(job, start, tmp_path):  # noqa: F811
    (weights := tmp_path / "weights").write_bytes(b"weights")
    for attempt in range(3):
        run = start(attempt, step=0)
        for epoch in ((0, 1), (2,), ())[attempt]:
            run.log_model(weights, "net", properties={"epoch": epoch})
            run.log_artifact(b"weights", f"epoch-{epoch}.pt")
        run.finish(PREEMPTED)
    for attempt in (2, 0, 1):
        assert not job.sync(tmp_path / f"node-{attempt}")
        job.md.prune(job.run, pattern="net")
    job.md.prune(job.run, pattern="epoch-*")
    assert list(job.md.files(job.run)) == ["epoch-2.pt"]
    assert job.md.resolve("net").custom["epoch"] == 2


def test_the_order_of_attempts_survives_an_export(job, start, tmp_path):  # noqa: F811
    for attempt in range(2):
        run = start(attempt, step=0)
        run.log_artifact(b"weights", f"epoch-{attempt}.pt", background=True)
        run.finish(PREEMPTED)
    for attempt in (1, 0):
        assert not job.sync(tmp_path / f"node-{attempt}")
    prefix = f"copy-{job.prefix}"

    async def copy(store):
        records = [record async for record in export(synod.AsyncMetadata(store, prefix=job.prefix))]
        await import_records(synod.AsyncMetadata(store, prefix=prefix), records)

    job.store.call(copy)
    imported = synod.Metadata(job.store, prefix=prefix)
    (run,) = imported.find("synod.run")
    imported.prune(run, pattern="epoch-*")
    assert list(imported.files(run)) == ["epoch-1.pt"]
