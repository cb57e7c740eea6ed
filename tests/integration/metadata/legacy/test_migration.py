"""The upgrade of the layout, with the clients of earlier releases as processes."""

import signal
from contextlib import closing

import pytest

from synod.metadata.storage.keys import LAYOUT
from tests.support.local_store import lasting_tmp_path  # noqa: F401
from tests.support.releases import LAST_AT_LEVEL_2, released_sources
from tests.support.trainings import Workstation, stop_local_replica

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]

OLD_TRAINING = """
    assert "0.3.0" in sys.modules["replica"].__file__
    md = synod.Metadata(synod.connect())
    md.define_type("Train", kind="execution")
    for number in range(20):
        ended = md.put_execution("Train")
        for start in range(0, 500, 100):
            md.log_metrics(ended, {"loss": [(step, 1.0) for step in range(start, start + 100)]})
    with synod.start_run("old", exit_timeout_s=1) as run:
        for step in range(50):
            run.log_metrics({"loss": step}, step=step)
            run.flush()
        say(run.id)
        input()
        (new,) = md.find("synod.run", "name = 'new' AND metrics.loss >= 0")
        say(next(md.metric(new, "loss")).step, synod.download("new@1").read_text())
        input()
        for client in (md, synod.Metadata(synod.connect())):
            try:
                client.put_execution("Train")
            except synod.WrongLayout:
                say("locked out")
        for step in range(50, 100):
            run.log_metrics({"loss": step}, step=step)
        run.set_tags({"late": "yes"})
        pathlib.Path("old.bin").write_text("old weights")
        run.log_model("old.bin", "old")
"""

NEW_TRAINING = """
    import select
    with synod.start_run("new") as run:
        pathlib.Path("new.bin").write_text("new weights")
        run.log_model("new.bin", "new")
        step = 0
        while not select.select([sys.stdin], [], [], 0.01)[0]:
            run.log_metrics({"loss": step}, step=step)
            run.flush()
            if not step:
                say(run.id)
            step += 1
    say(step)
"""

KILLED_UPGRADE = """
    synod.Metadata(synod.connect()).upgrade(progress=lambda *_: os.kill(os.getpid(), signal.SIGKILL))
"""


@pytest.fixture
def lab(tmp_path):
    with closing(Workstation(tmp_path, f"local:{tmp_path / 'store'}")) as lab:
        yield lab
    stop_local_replica(tmp_path / "store")


def test_two_releases_share_a_store_until_a_killed_and_resumed_upgrade(lab, tmp_path):
    lab.store.put("started", b"by this release")
    old = lab.start(OLD_TRAINING, PYTHONPATH=str(released_sources(tmp_path / "0.3.0", LAST_AT_LEVEL_2)))
    old_run = int(old.read_line())
    new = lab.start(NEW_TRAINING)
    new_run = int(new.read_line())
    old.resume()
    assert (old.read_line(), lab.md.upgrade(dry_run=True).before) == ("0 new weights", 2)

    for _ in range(2):
        assert lab.start(KILLED_UPGRADE).wait() == -signal.SIGKILL
        lab.check()
    resumed = lab.command("md", "upgrade")
    assert (resumed["before"], bool(resumed["steps"])) == (LAYOUT, True)
    new.resume()
    assert list(range(int(new.read_line()))) == lab.steps(new_run)
    new.succeeds()

    old.resume()
    assert [old.read_line(), old.read_line()] == ["locked out"] * 2
    old.succeeds()
    assert lab.steps(old_run) == list(range(50))
    lab.command("md", "sync")
    assert lab.steps(old_run) == list(range(100))
    assert (lab.md.get(old_run).state, lab.md.tags(old_run), lab.spooled()) == ("COMPLETE", {"late": "yes"}, [])
    assert [lab.steps(run) for run in lab.md.find("Train")] == [list(range(500))] * 20
    assert lab.command("md", "check", "--files")["files"]["files"] == 2
