"""The helpers that `test_requeue` shares with other tests."""

import uuid
from itertools import count

import pytest

import synod
from synod.metadata.api import fluent
from synod.metadata.maintenance.check import check
from synod.metadata.model import now_ms
from synod.metadata.tracking.processes import owner, ranks, worker
from synod.metadata.tracking.upload.recovery import spooled_runs, upload_run
from tests.support.trainings import TIMEOUT_S, stop_local_replica

PREEMPTED = RuntimeError("preempted")


class Job:
    """Plays the processes of a job, in a metadata store of its own."""

    def __init__(self, store):
        self.store, self.prefix = store, f"{uuid.uuid4().hex}/"
        self.md = synod.Metadata(store, prefix=self.prefix)
        self.started = []

    def start(self, **options):
        run = synod.start_run(**{"key": 17, "endpoints": self.store.url, "prefix": self.prefix, "ttl_s": 600} | options)
        self.started.append(run)
        return run

    @property
    def run(self):
        (run,) = self.md.find("synod.run", deleted=True)
        return run

    def values(self, name="loss"):
        """Return a metric's values, which must have every step once."""
        points = list(self.md.metric(self.run, name))
        assert [point.step for point in points] == list(range(len(points)))
        return [point.value for point in points]

    async def upload(self, store, paths, **options):
        runs = spooled_runs(paths)
        for run in runs:
            await upload_run(synod.AsyncMetadata(store, prefix=self.prefix).backend, run, **options)
        return [problem for run in runs for problem in run.problems]

    def sync(self, *paths, **options):
        return self.store.call(lambda store: self.upload(store, paths, **options))


def log(run, values, name="loss"):
    for value in values:
        run.log_metrics({name: value})
    return run


@pytest.fixture(scope="module")
def local_store(tmp_path_factory):
    directory = tmp_path_factory.mktemp("store")
    with synod.connect(f"local:{directory}", timeout_s=TIMEOUT_S) as store:
        store.get("ready")
        yield store
    stop_local_replica(directory)


@pytest.fixture
def job(local_store, monkeypatch):
    ticks = count(now_ms())
    monkeypatch.setattr(fluent, "provenance", dict)
    monkeypatch.setattr(fluent, "now_ms", lambda: next(ticks))
    monkeypatch.setattr(ranks, "JOIN_TIMEOUT_S", TIMEOUT_S)
    for module in (owner, worker):
        monkeypatch.setattr(module, "UPLOAD_EVERY_S", 3600)
    job = Job(local_store)
    yield job
    for run in job.started:
        run.finish(PREEMPTED)
    assert not local_store.call(lambda store: check(store, prefix=job.prefix)).faults


@pytest.fixture
def alike_launches(monkeypatch):
    """Launch this process as torchrun does on several nodes of a Slurm job, so that its launches all have one name."""
    for name, value in {"SLURM_JOB_ID": "7", "TORCHELASTIC_RUN_ID": "job", "GROUP_WORLD_SIZE": "2"}.items():
        monkeypatch.setenv(name, value)


def losses(job, run):
    return [point.value for point in job.md.metric(run, "loss")]
