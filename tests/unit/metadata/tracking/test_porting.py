"""What scripts from other trackers pass, and the switch that turns tracking off."""

import json
import os
import pickle
import subprocess
import sys

import numpy as np
import pytest

import synod
from tests.unit.metadata.runs.attempts.requeue_support import job, local_store  # noqa: F401 - fixtures

# ruff: noqa: F811

pytestmark = pytest.mark.usefixtures("local_store")


class Defaults:
    seed, lr, _private = 1, 0.5, 0


class Config(Defaults):
    lr, parse = 0.1, json.loads

    class Data:
        size = 32

    def __init__(self):
        self.seed = 2

    def method(self): ...

    @property
    def derived(self): ...

    @classmethod
    def load(cls): ...


@pytest.mark.parametrize("config", [Config, Config()], ids=["class", "instance"])
def test_a_class_is_a_configuration_and_a_list_names_tags(job, config):
    with job.start(key=None, params=config, tags=["baseline"]) as run:
        run.set_tags(("small",))
    assert job.md.params(job.run) == {"seed": config.seed, "lr": 0.1, "parse": "json.loads", "Data.size": 32}
    assert job.md.tags(job.run) == {"baseline": "true", "small": "true"}


def test_an_image_takes_a_batch_and_one_without_channels_gets_a_remedy(job, caplog):
    grey = np.zeros((5, 8, 8))
    with job.start() as run:
        run.log({"batch": synod.Image(grey[:, None], caption="digits"), "grey": grey, "listed": list(grey)})
    files = job.md.find("synod.file")
    assert (len(files), sum("digits" in each.custom.values() for each in files)) == (10, 5)
    assert caplog.text.count("log list(batch)") == 1


@pytest.mark.parametrize(("status", "state", "offline"), [(0, "COMPLETE", False), (3, "FAILED", True)])
def test_a_run_takes_an_exit_status_and_displays_its_name_state_and_link(job, status, state, offline):
    run = job.start(name="<b>", offline=offline)
    assert repr(run) == f"<Synod run <b>, RUNNING: {run.url}>"
    run.finish(status)
    assert run._repr_html_().startswith(f'Synod run &lt;b&gt;, {state}: <a href="{run.url}"')
    assert (job.sync(), job.run.state) == ([], state)


@pytest.mark.parametrize("options", [{}, {"key": 1, "rank": 1}, {"resume": 7, "step": 3, "capture_output": True}])
def test_a_disabled_run_takes_every_call_and_leaves_nothing(tmp_path, monkeypatch, caplog, options):
    monkeypatch.setenv("SYNOD_HOME", str(home := tmp_path / "untouched"))
    monkeypatch.setenv("SYNOD_DISABLED", "1" if options else "0")
    url = "local:" if options else f"file:{home}/store"
    with synod.start_run("off", params={"a": 1}, endpoints=url, disabled=not options, **options) as run:
        for each in (run, pickle.loads(pickle.dumps(run))):
            each.log({"loss": 1, "image": synod.Image(b"\x89PNG")})
            each.log_input("data@latest")
            assert (each.log_model(__file__, "net", aliases="best"), each.log_artifact(b"text", "notes")) == (
                None,
                None,
            )
            each.flush()
        run.output("Report")
    assert (run.id, run.pending, repr(run)) == (0, False, "<Synod run off, disabled>")
    assert (home.exists(), caplog.messages) == (False, [])


@pytest.mark.parametrize("relation", ["parent", "fork_from"])
def test_a_run_that_refers_to_a_disabled_one_is_recorded_on_its_own(job, relation):
    step = 3 if relation == "fork_from" else None
    with synod.start_run(disabled=True) as off, job.start(key=None, step=step, **{relation: off}) as run:
        assert run.id
        run.log({"loss": 1})
    assert (run.pending, job.run.state) == (False, "COMPLETE")
    assert [point.step for point in job.md.metric(job.run, "loss")] == [step or 0]


@pytest.mark.slow
def test_a_type_checker_rejects_a_misspelled_name(tmp_path):
    (tmp_path / "script.py").write_text("import synod\nsynod.start_run, synod.SyncRun, synod.repair\nsynod.strat_run\n")
    options = ["--follow-imports=skip", "--ignore-missing-imports", f"--cache-dir={os.devnull}"]
    command = [sys.executable, "-m", "mypy", *options, "script.py", os.path.dirname(synod.__file__)]
    printed = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    (error,) = [line for line in printed.splitlines() if line.startswith("script.py")]
    assert 'no attribute "strat_run"' in error
