"""Whatever a deletion, a collection or a restore does not take stays as it was, through both APIs."""

import contextlib
import time

import hypothesis
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

import synod
from synod.metadata.model import is_deleted
from tests.laws.test_laws import FRESH_EXAMPLES, law
from tests.model.clusters import in_process
from tests.model.drivers import REJECTIONS
from tests.model.world import World

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900 + 10 * FRESH_EXAMPLES)]

MEMBERS = {"default": {"scratch", "fold", "fork"}, "paper": {"cv", "fold", "fork", "stock"}}
RUNS = sorted(set().union(*MEMBERS.values()))
ENTRY_POINTS = {
    "trash": ["mlflow", "console"],
    "untrash": ["mlflow", "console"],
    "delete": ["python", "cli", "console"],
    "gc": ["python", "cli"],
    "restore": ["python", "cli"],
}
STEP = st.sampled_from(list(ENTRY_POINTS)).flatmap(
    lambda action: st.tuples(
        st.just(action), st.sampled_from(list(MEMBERS)) | st.sampled_from(RUNS), st.sampled_from(ENTRY_POINTS[action])
    )
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with in_process(tmp_path_factory.mktemp("survivors")) as opened:
        yield opened


def objects(world):
    return {each.name: each for kind in ("synod.run", "synod.experiment") for each in world.md.find(kind)}


def train(world, name, **options):
    """Log a run whose version has an earlier step, so that it reads its values from the run."""
    with world.on_host("host"), synod.start_run(name, params={"name": name}, **options, **world.address) as run:
        for step in (1, 2):
            run.log_metrics({"acc": len(name) / step}, step=step)
        run.log_artifact(name.encode(), "native")
        run.log_model(world.new_file(name.encode()), name, step=1, aliases="best")
    return run


def fill(world, is_default_older):
    api, starts = world.mlflow, [("cv", "paper"), ("scratch", None)]
    runs = {name: train(world, name, experiment=home) for name, home in sorted(starts, reverse=is_default_older)}
    train(world, "fold", parent=runs["cv"])
    train(world, "fork", fork_from=runs["cv"], step=1)
    api("POST runs/create", experiment_id=str(objects(world)["paper"].id), run_name="stock")
    for name in RUNS:
        run_id = objects(world)[name].mlflow_id
        info = api("GET runs/get", run_id=run_id)["run"]["info"]
        world.console.artifact("PUT", f"{info['artifact_uri']}/uploaded/weights", name.encode())
        api("POST runs/log-metric", run_id=run_id, key="loss", value=len(name), timestamp=1)
        source = {"source": f"runs:/{run_id}/uploaded"}
        if name in {"stock", "fold"}:
            model = api("POST logged-models", experiment_id=info["experiment_id"], source_run_id=run_id)["model"][
                "info"
            ]
            source = {"source": f"models:/{model['model_id']}", "model_id": model["model_id"]}
            world.console.artifact("PUT", f"{model['artifact_uri']}/weights", name.encode())
            api("POST runs/outputs", run_id=run_id, models=[{"model_id": model["model_id"], "step": 0}])
            point = {"key": "f1", "value": 0.5, "timestamp": int(time.time() * 1000) + 1, "dataset_name": "test"}
            api("POST runs/log-metric", run_id=run_id, model_id=model["model_id"], dataset_digest="d", **point)
        api("POST registered-models/create", name=f"of-{name}")
        api("POST model-versions/create", name=f"of-{name}", run_id=run_id, **source)
        api("POST registered-models/alias", name=f"of-{name}", alias="best", version="1")
        api("POST runs/update", run_id=run_id, status="FINISHED")
    world.md.backup(world.directory / "backup")


def download(world, *what):
    synod.download(*what, target=(target := world.new_path()), **world.address)
    return {str(path.relative_to(target)): path.read_bytes() for path in target.rglob("*") if path.is_file()}


def read_run(world, run):
    shown = world.mlflow("GET runs/get", run_id=run.mlflow_id)["run"]
    names, files, uri = world.md.metric_names(run), download(world, run, "."), shown["info"]["artifact_uri"]
    return {
        "params": (world.md.params(run), shown["data"].get("params")),
        "curves": [list(world.md.metric(run, name)) for name in names],
        "history": [world.mlflow("GET metrics/get-history", run_id=run.mlflow_id, metric_key=name) for name in names],
        "files": (uri, files, {name: world.console.artifact("GET", f"{uri}/{name}") for name in files}),
    }


def read_model(world, name):
    (version,) = world.md.model_versions(name)
    number = world.mlflow("GET registered-models/alias", name=name, alias="best")["model_version"]["version"]
    uri = world.mlflow("GET model-versions/get-download-uri", name=name, version=number)["artifact_uri"]
    if uri.startswith("runs:/"):
        uri = world.mlflow("GET runs/get", run_id=uri.split("/")[1])["run"]["info"]["artifact_uri"] + "/uploaded"
    assert version.metrics, name
    return {
        "scores": (version.step, version.metrics, version.metric_origins, version.metric_datasets),
        "files": download(world, f"{name}@best"),
        "served": world.console.artifact("GET", uri.removesuffix("/weights") + "/weights"),
    }


def read(world):
    runs = {name: read_run(world, each) for name, each in objects(world).items() if name in RUNS}
    return runs | {f"{each.name}@best": read_model(world, each.name) for each in world.md.assets()}


def apply(world, action, target, via):
    backup, is_run = world.directory / "backup", target is not None and target.kind == "execution"
    verb = "delete" if action == "trash" else "restore"
    match action, via:
        case "gc", _:
            world.md.gc(grace_s=0) if via == "python" else world.cli("gc", "--grace", "0")
        case "restore", _:
            world.md.restore(backup) if via == "python" else world.cli("restore", backup)
        case "delete", "python":
            world.md.delete(target, cascade=not is_run, keep="used")
        case "delete", "cli":
            world.cli("delete", target.id, "--keep", "models", *["--cascade"] * (not is_run))
        case "delete", "console":
            world.form(target.id, "purge", keep="used", confirmed="1")
        case _, "console" if is_run:
            world.form([target.id], verb)
        case "untrash", "console":
            world.form(target.id, "restore-experiment")
        case _ if is_run:
            world.mlflow(f"POST runs/{verb}", run_id=target.mlflow_id)
        case _:
            world.mlflow(f"POST experiments/{verb}", experiment_id=str(target.id))


def may_take(action, name, before):
    """Return the names of the runs that a step may mark or remove."""
    live = {each for each in before if not is_deleted(before[each])}
    if action == "gc":
        return before.keys() - live
    if action in {"untrash", "restore"}:
        return set()
    return MEMBERS.get(name, {name}) - (MEMBERS["paper"] if name == "default" and "paper" in live else set())


@hypothesis.settings(law, max_examples=FRESH_EXAMPLES // 10 or 5)  # an example takes ten times as long as another law's
@given(is_default_older=st.booleans(), steps=st.lists(STEP, min_size=2, max_size=6))
@example(is_default_older=True, steps=[("trash", "default", "mlflow"), ("gc", "", "cli"), ("restore", "", "python")])
@example(is_default_older=False, steps=[("delete", "paper", "cli"), ("restore", "", "cli")])
def test_what_is_not_taken_stays_as_it_was(cluster, is_default_older, steps):
    with contextlib.closing(World(cluster)) as world, world.active():
        fill(world, is_default_older)
        seen = read(world)
        for action, name, via in steps:
            before = objects(world)
            if action in {"gc", "restore"}:
                apply(world, action, None, via)
            elif name in before:
                with contextlib.suppress(*REJECTIONS if action != "delete" else ()):  # it is in that state already
                    apply(world, action, before[name], via)
            after, now = objects(world), read(world)
            marked = {
                each
                for each in RUNS
                if each in before and each in after and is_deleted(after[each]) > is_deleted(before[each])
            }
            assert marked | (seen.keys() - now.keys()) <= may_take(action, name, before)
            for each in seen.keys() & now.keys():
                assert now[each] == seen[each], each
            seen = now
