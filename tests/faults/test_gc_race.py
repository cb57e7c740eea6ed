"""Garbage collection and merging race against uploads, registration, alias changes, resuming and kill -9.

The seed fixes each process's choices, and which process is killed after how many of its operations.
"""

import os
import random
import signal
import time
from contextlib import closing
from pathlib import Path

import pytest

from synod.filestore.sources import local_path
from synod.metadata.backend import Backend
from tests.support.space import fetch
from tests.support.trainings import Workstation, local_replica_pid, stop_local_replica

STEPS = 6

COMMON = f"""
import random
from contextlib import suppress
from synod.metadata import PartlyDeleted
from tests.support.space import fetch

STEPS, rng = {STEPS}, random.Random(os.environ["SEED"])
md = synod.Metadata(synod.connect(timeout_s=90))
lost_race = suppress(synod.NotFound, synod.Referenced, synod.WrongState, synod.Conflict, PartlyDeleted)

def pick(type, filter=""):
    if not (objects := list(md.find_all(type, filter))):
        raise synod.NotFound(type)
    return rng.choice(objects)

def operations():
    # The test grants operations a few ahead, so that no process runs away from the others.
    while sys.stdin.readline():
        yield
        say("done")
"""

PROGRAMS = {
    "trainer": """
granted = operations()
while True:
    unfinished = list(md.find_all("synod.run", "state != 'COMPLETE'"))
    checkpoint = md.files(unfinished[0]).get("last.pt") if unfinished else None
    start = int(fetch(checkpoint)) + 1 if checkpoint else 0
    run = md.resume(unfinished[0], step=start, ttl_s=600) if unfinished else md.execution("synod.run", ttl_s=600)
    # The killed process may have left the end of its run in the spool.
    with suppress(synod.WrongState), run:
        for step in range(start, STEPS):
            next(granted)
            run.log(step, {"loss": step / 7, "acc": -step})
            run.log_artifact(b"%d" % step, "last.pt", keep=2)
            pathlib.Path("weights").write_bytes(b"%d" % step)
            run.log_model("weights", "net", keep=rng.choice([None, 2]), aliases=rng.choice([[], ["new"]]))
""",
    "registrar": """
for _ in operations():
    with lost_race:
        file = pick("synod.file")
        with lost_race:
            md.alias(rng.choice(["best", "good"]), pick("synod.model", "state = 'PUBLISHED'"))
        md.publish(md.draft("model", "copy", uri=file.uri, digest=file.digest, properties=file.custom))
""",
    "deleter": """
for _ in operations():
    with lost_race:
        md.purge(md.archive(pick("synod.model", "state = 'PUBLISHED'")), remove_files=rng.random() < 0.5)
    with lost_race:
        for run in list(md.find_all("synod.run", "state = 'COMPLETE'"))[2:]:
            if rng.random() < 0.5:
                md.delete(run, keep="used", remove_files=rng.random() < 0.5)
            else:
                md.update(run, custom={"mlflow.deleted_time": 1})
""",
    "collector": """
for _ in operations():
    with lost_race:
        assert not md.gc(grace_s=0, keep_checkpoints=rng.choice([None, 1])).errors
""",
}


def start(station, role, rng):
    process = station.start(COMMON + PROGRAMS[role], SEED=str(rng.random()), PYTHONPATH=str(Path(__file__).parents[2]))
    process.resume()
    return process


def verify(station):
    """Check every file and point at one revision, and return the paths of the files."""
    md, revision = station.md, station.md.revision()
    artifacts = list(md.find_all(None, "state != 'PURGED'", kind="artifact", at=revision))
    assert all(int(fetch(artifact)) in range(STEPS) for artifact in artifacts)
    assert set(md.aliases(at=revision).values()) <= {artifact.id for artifact in artifacts}
    for run in md.find_all("synod.run", at=revision):
        for name, value in (("loss", lambda step: step / 7), ("acc", lambda step: -step)):
            points = [(point.step, point.value) for point in md.metric(run, name, at=revision)]
            assert points == [(step, value(step)) for step in range(STEPS if run.state == "COMPLETE" else len(points))]
    station.check()
    return {local_path(artifact.uri) for artifact in artifacts}


def race(station, rng, kills):
    processes = {role: start(station, role, rng) for role in PROGRAMS}
    victims = [*PROGRAMS, "trainer", "replica"] * kills
    rng.shuffle(victims)
    for victim in [*victims, None]:
        for _ in range(rng.randint(4, 8)):
            for process in processes.values():
                process.resume()
            for process in processes.values():
                process.read_line()
        if victim == "replica":
            os.kill(local_replica_pid(station.directory / "store"), signal.SIGKILL)
        elif victim is not None:
            processes[victim].resume()
            processes[victim].read_line()
            time.sleep(rng.uniform(0, 0.03))  # not a wait: it moves the kill into the next operation
            processes[victim].close()
            processes[victim] = start(station, victim, rng)
    # Nothing may be in flight during the checks, and an idle process has nothing but points to upload.
    for process in processes.values():
        process.read_line()
        process.close()


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("seed", "kills"),
    [pytest.param(1, 1, marks=pytest.mark.heavy), *(pytest.param(n, 3, marks=pytest.mark.slow) for n in range(2, 6))],
)
def test_every_remaining_file_verifies_and_every_point_is_there_once(tmp_path, seed, kills):
    root = tmp_path / "home" / "artifacts"
    try:
        with closing(Workstation(tmp_path, f"local:{tmp_path}/store")) as station:
            md = station.md
            station.store.call(define_types)
            race(station, random.Random(seed), kills)
            verify(station)
            for run in md.find_all("synod.run", "state = 'RUNNING'"):
                md.cancel(run)
            md.gc(grace_s=0, unregistered=True, artifacts=root)
            assert verify(station) == {path for path in root.rglob("*") if path.is_file()}
            assert md.find("synod.run", "state = 'COMPLETE'")
            assert {"resume execution", "alias", "publish", "delete"} <= {record.action for record in md.audit()}
            assert station.store.count(prefix="md/D/c/") > STEPS
    finally:
        stop_local_replica(tmp_path / "store")


async def define_types(store):
    backend = Backend(store)
    await backend.types.define_built_in("synod.model")
    for name in ("synod.run", "synod.file"):
        await backend.types.define_built_in(name)
