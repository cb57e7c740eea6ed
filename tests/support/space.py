"""Runs with files, for the tests of deletion and garbage collection."""

import tempfile
from pathlib import Path
from types import SimpleNamespace

from synod.datasets.content import Cache, download
from synod.metadata.mlflow.api.store import MlflowStore


def contents(root):
    """Return the contents of all files below a directory, sorted."""
    return sorted(path.read_bytes() for path in root.rglob("*") if path.is_file())


def fetch(artifact):
    """Download and verify an artifact that is one file, without the help of any cache."""
    with tempfile.TemporaryDirectory() as scratch:
        return download(artifact.uri, artifact.digest, artifact.custom, cache=Cache(scratch)).read_bytes()


async def log_model(run, content, name="net", **options):
    with tempfile.TemporaryDirectory() as scratch:
        (path := Path(scratch, "weights")).write_bytes(content)
        return await run.log_model(path, name, **options)


async def train(md, experiment="exp", **options):
    """Complete a run with a point, the file ``plot`` and the model ``weights``."""
    async with md.execution("synod.run", context=experiment, **options) as run:
        await run.log(0, {"loss": 1.0})
        file = await run.log_artifact(b"plot", "plots/[a]* ü%20.png")
        return SimpleNamespace(id=run.id, file=file, model=await log_model(run, b"weights"))


async def share(md, artifact, name="shared"):
    """Publish a version that points at another artifact's files, without an edge to it."""
    draft = await md.draft("model", name, uri=artifact.uri, digest=artifact.digest, properties=artifact.custom)
    return await md.publish(draft)


async def create_delete_and_collect(md, root, list_root, rounds):
    """Create and delete three runs in each round, and check that only audit, history and tombstone records remain."""
    mlflow, totals, listings = MlflowStore(md, root), [], []
    keeper = await train(md, "kept")
    for number in range(rounds):
        first, second, _ = [await train(md, "round", params={"lr": number}, tags={"n": str(n)}) for n in range(3)]
        await md.delete(first.id, cascade=True)
        await md.delete_all("synod.run", "tags.n = '2'", remove_files=False, cascade=True)
        await md.purge(await md.archive(second.model), remove_files=False)
        await mlflow.runs.set_experiment_deleted(str((await md.by_name("synod.experiment", "round")).id), deleted=True)
        report = await md.gc(grace_s=0)
        assert (report.files.count, report.files_left, report.errors) == (4, {}, [])
        listings.append(list_root())
        totals.append((await md.usage()).records)
    assert listings == listings[:1] * rounds
    later_runs = 3 * (rounds - 1)
    assert (fetch(keeper.file), fetch(keeper.model)) == (b"plot", b"weights")
    grown = {name: (size.count - totals[0][name].count) / later_runs for name, size in totals[-1].items()}
    # For each run: two tombstones of uploads, and a purged version with its marker, its number and its name.
    assert {name: count for name, count in grown.items() if count and name not in {"audit", "history"}} == {
        "tombstones": 3,
        "objects": 2,
        "indexes": 2,
    }
    growth = {
        name: (size.bytes - totals[0][name].bytes) // later_runs for name, size in totals[-1].items() if grown[name]
    }
    print("bytes for each deleted run:", growth)  # noqa: T201 - the manual quotes it
    assert growth["tombstones"] + growth["objects"] + growth["indexes"] < 600
    assert sum(growth.values()) < 3000
