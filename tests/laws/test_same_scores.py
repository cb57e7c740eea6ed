"""After any history, a version has the same metrics in every call, command and page, and in MLflow's API."""

import contextlib
import itertools
import random
import re
import time
from unittest import mock

import pytest
import uvloop

import synod
from tests.laws.laws_support import FRESH_EXAMPLES
from tests.model.clusters import in_process
from tests.model.world import World
from tests.support.sweeps import sweep

pytestmark = pytest.mark.heavy


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with (
        mock.patch("asyncio.new_event_loop", uvloop.new_event_loop),
        in_process(tmp_path_factory.mktemp("scores"), direct_reads=True) as opened,
    ):
        yield opened


class History:
    """Random changes, and the score ``f1`` that each version of ``net`` must have after them."""

    def __init__(self, world, rng):
        self.world, self.rng = world, rng
        self.scores, self.logged_models = {}, {}
        self._values, self._steps = (each / 64 for each in itertools.count(33)), itertools.count(1)
        self.run = self._start()
        self.passed()

    def _start(self):
        with self.world.on_host("host"):
            return synod.start_run(experiment="paper", **self.world.address)

    def _save(self, score, **options):
        self.scores[self.run.log_model(self.world.new_file(b"weights"), "net", **options).version] = score

    def passed(self):
        self._save(value := next(self._values), metrics={"f1": value})

    def logged_before(self):
        self.run.log({"f1": (value := next(self._values))}, step=(step := next(self._steps)))
        self._save(value, step=step)

    def logged_after(self):
        self._save(value := next(self._values), step=(step := next(self._steps)))
        self.run.log({"f1": value}, step=step)
        self.run.flush()

    def unscored(self):
        self.run.log({"f1": next(self._values)})
        self._save(None)

    def from_mlflow(self):
        api, run_id = self.world.mlflow, self.run.mlflow_id
        experiment = api("GET runs/get", run_id=run_id)["run"]["info"]["experiment_id"]
        model = api("POST logged-models", experiment_id=experiment, source_run_id=run_id, name="m")["model"]["info"]
        source = {"source": f"models:/{model['model_id']}", "model_id": model["model_id"]}
        number = api("POST model-versions/create", name="net", run_id=run_id, **source)["model_version"]["version"]
        self.scores[number] = value = next(self._values)
        point = {"key": "f1", "value": value, "timestamp": int(time.time() * 1000) + 1}
        api("POST runs/log-metric", run_id=run_id, model_id=model["model_id"], **point)

    def scored_again(self):
        self.scores[number := self.rng.choice(list(self.scores))] = value = next(self._values)
        synod.get_version(f"net@{number}", **self.world.address).log_metrics({"f1": value})

    def copied(self):
        number = self.rng.choice(list(self.scores))
        copy = self.world.mlflow("POST model-versions/create", name="net", source=f"models:/net/{number}")
        self.scores[copy["model_version"]["version"]] = self.scores[number]

    def protected(self):
        self.world.md.alias("net@production", 1)
        self.world.md.protect("production")

    def next_run(self):
        self.run.finish()
        if self.rng.random() < 0.6:
            self.world.md.delete(self.run.id, keep="models")
        self.run = self._start()


ACTIONS = [name for name in vars(History) if not name.startswith("_")]


def read_everywhere(world, number):
    """Return the score of one version, by the way that it was read."""
    md, ref = world.md, f"net@{number}"
    identity = md.resolve(ref).id
    listed = {
        "model_versions": md.model_versions("net"),
        "versions": md.versions("net"),
        "synod.versions": synod.versions("net", **world.address),
        "find": md.find("synod.model"),
        "find_all": md.find_all("synod.model"),
        "lineage": md.lineage(identity).nodes.values(),
    }
    found = {way: next(each for each in objects if each.id == identity) for way, objects in listed.items()}
    found["set_alias"] = synod.set_alias("net@read", number, **world.address)
    found |= {"alias": md.resolve("net@read"), "get": md.get(identity), "by_name": md.by_name("synod.model", ref)}
    found["get_version"] = version = synod.get_version("net@read", **world.address)
    if run := version.run:
        for way, objects in {"models": run.models(), "outputs": run.outputs}.items():
            found[way] = next(each for each in objects if each.id == identity)
    scores = {way: each.metrics.get("f1") for way, each in found.items()}
    printed = {"md versions": world.cli("versions", "net"), "md find": world.cli("find", "synod.model", "")["items"]}
    printed["md show"] = [world.cli("show", ref)["object"]]
    for way, objects in printed.items():
        scores[way] = next(each for each in objects if each["id"] == identity).get("metrics", {}).get("f1")
    served = world.mlflow("GET model-versions/get", name="net", version=number)["model_version"]
    scores["MLflow"] = next((each["value"] for each in served.get("model_metrics", ())), None)
    row = re.search(rf">v{number}</a>[^\n]*</th>.*?</tr>", world.console.page("/models", name="net").text, re.DOTALL)[0]
    cell = re.search(r'class="number">(\d+\.\d+)', row)
    scores["console"] = cell and pytest.approx(float(cell[1]), abs=1e-3)
    return scores


@pytest.mark.parametrize("seed", range(FRESH_EXAMPLES // 10 or sweep(18)))
def test_a_version_has_the_same_metrics_everywhere(cluster, seed):
    rng = random.Random(seed)
    with contextlib.closing(World(cluster)) as world, world.active():
        history = History(world, rng)
        try:
            for action in rng.choices(ACTIONS, k=8):
                getattr(history, action)()
            for number, score in history.scores.items():
                scores = read_everywhere(world, number)
                assert scores == dict.fromkeys(scores, score)
            ranked = sorted((score, number) for number, score in history.scores.items() if score is not None)
            bound = ranked[len(ranked) // 2][0]
            found = world.md.find("synod.model", f"metrics.f1 >= {bound}", order_by="metrics.f1")
            assert [each.metrics["f1"] for each in found] == [score for score, _ in ranked if score >= bound]
        finally:
            history.run.finish()
