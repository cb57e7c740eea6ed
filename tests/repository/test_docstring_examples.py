"""The most used calls have an example in their docstring, which prints what it shows."""

import doctest
import inspect
from operator import attrgetter
from pathlib import Path

import pytest

import synod
from tests.support.trainings import stop_local_replica

FUNCTIONS = "connect connect_async start_run runs get_run download set_alias promotions rollback watch_promotions"
FUNCTIONS += " get_version versions publish"
METHODS = {
    "SyncRun": "log log_metrics log_params log_artifact log_model set_tags finish",
    "LoggedRun": "models curves",
    "LoggedVersion": "log_metrics",
    "Store": "put put_many get range delete add transaction txn watch lease lock election",
}
CALLS = [*FUNCTIONS.split(), *(f"{owner}.{name}" for owner, names in METHODS.items() for name in names.split())]


@pytest.fixture
def trained_model(tmp_path_factory):
    """What the examples take for granted: the run ``trained``, whose second model version is in production."""
    home = tmp_path_factory.mktemp("home")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(home)
        patch.setenv("SYNOD_HOME", str(home))
        patch.setenv("SYNOD_DATA_CACHE", str(home / "cache"))
        patch.setenv("SYNOD_ENDPOINTS", f"local:{home}/store")
        with synod.start_run("trained", params={"lr": 0.01}) as run:
            for step in (1, 2):
                run.log_metrics({"loss": 1 / step}, step=step)
                Path("weights.txt").write_text(f"weights {step}")
                run.log_model("weights.txt", name="classifier", step=step, aliases="production")
        yield
        stop_local_replica(home / "store")


@pytest.mark.heavy
def test_the_examples(trained_model):
    report = []
    for name in CALLS:
        with synod.connect("memory:") as store:
            text = inspect.getdoc(attrgetter(name)(synod))
            test = doctest.DocTestParser().get_doctest(text, {"synod": synod, "store": store}, name, None, 0)
            assert test.examples, f"{name} has no example"
            doctest.DocTestRunner().run(test, out=report.append)
    assert not report, "".join(report)
