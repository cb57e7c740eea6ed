"""The versions in the spools of release 0.11.0 show what that release showed, and retention spares its candidates."""

import json
import tarfile

import pytest

from tests.formats.inferred.__main__ import ARCHIVE, LOOPS
from tests.support.loop_shapes import RETENTION, epochs
from tests.unit.metadata.runs.attempts.requeue_support import job, local_store  # noqa: F401 - fixtures

# ruff: noqa: F811

pytestmark = [pytest.mark.heavy, pytest.mark.usefixtures("local_store")]


def sync(job, directory, name):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(directory)
    for problem in job.sync(directory / "sample" / name):  # the sample has lost the records of its writers' hosts
        assert name.startswith("one-step-ahead-requeued")
        assert f"synod md attempts {job.run.id} --prefix {job.prefix} --endpoints {job.store.url}" in problem
        assert not job.sync(directory / "sample" / name, attempt_number=2)
    return json.loads((directory / "sample/expected.json").read_bytes())[name]


@pytest.mark.parametrize("suffix", ["", "-kept"])
@pytest.mark.parametrize("name", LOOPS)
def test_an_old_spool_gives_the_same_values_marked_as_inferred_and_keeps_the_same_versions(job, tmp_path, name, suffix):
    expected = sync(job, tmp_path, name + suffix)
    versions = job.md.model_versions("net")
    assert [[each.custom["epoch"], each.step, each.metrics] for each in versions] == expected["shown"]
    assert {origin for each in versions for origin in each.metric_origins.values()} == {"inferred"}
    assert [job.md.get(each).metrics for each in versions] == [each.metrics for each in versions]
    job.md.prune(job.run, pattern="net", **RETENTION)
    assert epochs(job.md) == expected["kept"]


def test_gc_spares_the_candidates_of_an_old_training_and_the_order_warns(job, tmp_path, caplog):
    expected = sync(job, tmp_path, "one-step-ahead-kept")
    job.md.gc(keep_checkpoints=1, pattern="net")
    assert sorted(epochs(job.md, "metrics.val")) == expected["kept"] == [1, 2, 5]
    assert "may be off by one version" in caplog.text
