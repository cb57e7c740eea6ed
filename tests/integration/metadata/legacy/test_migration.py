"""The migration of an old layout while a client of the last release uses the store, as processes."""

import signal
from contextlib import closing

import pytest

from synod.metadata.storage.keys import LAYOUT
from tests.support.local_store import lasting_tmp_path  # noqa: F401
from tests.support.releases import PREVIOUS, released_sources
from tests.support.trainings import Workstation, stop_local_replica

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]

OLD_TRAINING = """
    assert "release" in sys.modules["replica"].__file__
    md = synod.Metadata(synod.connect())
    md.define_type("Train", kind="execution")
    for number in range(20):
        ended = md.put_execution("Train")
        for start in range(0, 500, 100):
            md.log_metrics(ended, {"loss": [(step, 1.0) for step in range(start, start + 100)]})
    with synod.start_run("old") as run:
        for step in range(50):
            run.log_metrics({"loss": step}, step=step)
            run.flush()
        say(run.id)
        input()
        for step in range(50, 100):
            run.log_metrics({"loss": step}, step=step)
        run.set_tags({"late": "yes"})
        pathlib.Path("old.bin").write_text("old weights")
        run.log_model("old.bin", "old")
"""

KILLED_WRITE = """
    from synod.metadata.legacy import migration
    step = migration.STEPS["points"]
    async def dying(db, cursor):
        async for following in step(db, cursor):
            yield following
            os.kill(os.getpid(), signal.SIGKILL)
    migration.STEPS["points"] = dying
    synod.Metadata(synod.connect()).put_execution("Train")
"""


@pytest.fixture
def lab(tmp_path):
    with closing(Workstation(tmp_path, f"local:{tmp_path / 'store'}")) as lab:
        yield lab
    stop_local_replica(tmp_path / "store")


def test_a_training_of_the_last_release_goes_on_through_a_killed_migration(lab, tmp_path):
    lab.store.put("md/layout", b"2")
    lab.store.put("md/summarised", b"")
    old = lab.start(OLD_TRAINING, PYTHONPATH=str(released_sources(tmp_path / "release", PREVIOUS)))
    old_run = int(old.read_line())
    assert (lab.steps(old_run), lab.md.upgrade(dry_run=True).before) == (list(range(50)), 2)
    for _ in range(2):
        assert lab.start(KILLED_WRITE).wait() == -signal.SIGKILL
        lab.check()
    assert lab.command("md", "upgrade", "--dry-run") == {"before": LAYOUT, "layout": LAYOUT, "steps": ["points"]}
    lab.md.tag(old_run, {"new": "yes"})
    assert (lab.md.upgrade(dry_run=True).steps, list(lab.store.range(prefix="md/m/"))) == ((), [])

    old.resume()
    old.succeeds()
    assert lab.steps(old_run) == list(range(100))
    assert (lab.md.get(old_run).state, lab.spooled()) == ("COMPLETE", [])
    assert lab.md.tags(old_run) == {"late": "yes", "new": "yes"}
    assert [lab.steps(run) for run in lab.md.find("Train")] == [list(range(500))] * 20
    assert lab.command("md", "check", "--files")["files"]["files"] == 1
