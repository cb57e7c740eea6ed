"""Whatever a move, a copy, a deletion, a collection or a restore does not take stays as it was, through both APIs."""

import contextlib
import math
import os
import time
from unittest import mock

import hypothesis
import pytest
import uvloop
from hypothesis import given
from hypothesis import strategies as st

import synod
from synod.metadata.maintenance.check import check
from synod.metadata.model import is_deleted
from tests.laws.laws_support import BATCH_EXAMPLES, FRESH_EXAMPLES, law
from tests.laws.survivors_support import log_trace, objects, resolve_in_run
from tests.model.clusters import in_process
from tests.model.drivers import REJECTIONS, Rejected
from tests.model.world import World
from tests.support import traces
from tests.support.moves import interrupted_move

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900 + 30 * BATCH_EXAMPLES)]

EXPERIMENTS = ["paper", "default", "keepers"]
RUNS = ["cv", "stock", "fold", "fork", "scratch", "trial"]
CHILDREN = ["fold", "trial"]
"""Of ``cv``. The trial names its experiment, and the fold is in ``default`` without having named it."""

WITH_LOGGED_MODEL = ["stock", "fold", "cv"]
TRACES = {name: traces.trace_id(number) for number, name in enumerate(WITH_LOGGED_MODEL, 1)}


def steps_of(action, targets, entry_points):
    return st.tuples(st.just(action), targets, st.sampled_from(entry_points))


def histories(runs):
    """Return a strategy for the steps in a store with these runs."""
    run = st.sampled_from(runs)
    target = st.sampled_from(EXPERIMENTS) | run
    # A number stands for a move that is interrupted after so many transactions.
    moves = steps_of("move", st.tuples(run, st.sampled_from(EXPERIMENTS[::-1])), ["console", "python", "cli", 1, 2, 4])
    copies = steps_of("copy", run, ["and delete the source", "only"])
    removal = steps_of("trash", target, ["mlflow", "console"]) | steps_of(
        "delete", target, ["python", "cli", "console"]
    )
    gc, restore = (steps_of(action, st.just(""), ["python", "cli"]) for action in ("gc", "restore"))
    cascade = steps_of("cascade", st.sampled_from([runs[0], "paper"]), ["python", "cli"])
    naming = steps_of("name default", st.just("fold"), ["python"]) if "fold" in runs else st.nothing()
    untrash = steps_of("untrash", target, ["mlflow", "console"])
    step = st.one_of(moves, copies, removal, cascade, naming, gc, restore, untrash)
    return st.one_of(
        st.lists(step, min_size=2, max_size=6),
        st.tuples(moves | copies, step, removal, gc),
        st.tuples(moves | naming, step, cascade),
    )


# Each step reads every run, so a generated store has only two. The fixed histories have all six.
PAIRS = [("cv", "fold"), ("cv", "trial"), ("stock", "scratch"), ("cv", "fork"), ("cv", "stock")]
CASES = st.one_of([st.tuples(st.just(runs), st.booleans(), histories(runs)) for runs in PAIRS])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with (
        mock.patch("asyncio.new_event_loop", uvloop.new_event_loop),
        in_process(tmp_path_factory.mktemp("survivors"), direct_reads=True) as opened,
    ):
        yield opened


def train(world, name, **options):
    """Log a run whose version gets its value after the save."""
    with world.on_host("host"), synod.start_run(name, params={"name": name}, **options, **world.address) as run:
        run.log_artifact(name.encode(), "native")
        run.log_model(world.new_file(name.encode()), name, step=1, aliases="best")
        for step in (1, 2):
            run.log_metrics({"acc": len(name) / step}, step=step)
    return run


def fill(world, names, is_default_older):
    api, runs = world.mlflow, {}
    for name in sorted(("default", "paper"), reverse=not is_default_older):
        api("POST experiments/create", name=name)
    for name in names:
        if name == "stock":
            api(
                "POST runs/create",
                experiment_id=str(world.md.by_name("synod.experiment", "paper").id),
                run_name="stock",
            )
        else:
            cv = runs.get("cv")
            options = {"cv": {"experiment": "paper"}, "fold": {"parent": cv}, "fork": {"fork_from": cv, "step": 1}}
            options["trial"] = {"parent": cv, "experiment": "paper"}
            runs[name] = train(world, name, **options.get(name, {}))
        run_id = objects(world)[name].mlflow_id
        info = api("GET runs/get", run_id=run_id)["run"]["info"]
        world.console.artifact("PUT", f"{info['artifact_uri']}/uploaded/weights", name.encode())
        api("POST runs/log-metric", run_id=run_id, key="loss", value=len(name), timestamp=1)
        source = {"source": f"runs:/{run_id}/uploaded"}
        if name in WITH_LOGGED_MODEL:
            log_trace(world, TRACES[name], info["experiment_id"], run_id)
            created = api("POST logged-models", experiment_id=info["experiment_id"], source_run_id=run_id, name=name)
            model = created["model"]["info"]
            source = {"source": f"models:/{model['model_id']}", "model_id": model["model_id"]}
            if name == "cv":  # such a version has no edge from its logged model
                source = {"source": f"runs:/{run_id}/cv"}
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


def read_logged_model(world, model):
    model_id = model.external_id.removeprefix("mlflow:")
    shown = world.mlflow("GET logged-models/{model_id}", model_id=model_id, allow_deleted=True)["model"]
    return model_id, shown["data"], world.console.artifact("GET", f"{shown['info']['artifact_uri']}/weights")


def read_traces(world):
    found = {}
    for name, identity in TRACES.items():
        with contextlib.suppress(Rejected):
            found[name] = world.console.page(traces.V3 + "traces/get", trace_id=identity).json()["trace"]
    return found


def read_model(world, name):
    (version,) = world.md.model_versions(name)
    number = world.mlflow("GET registered-models/alias", name=name, alias="best")["model_version"]["version"]
    uri = world.mlflow("GET model-versions/get-download-uri", name=name, version=number)["artifact_uri"]
    if uri.startswith("runs:/"):
        uri = resolve_in_run(world, *uri.split("/")[1:])
    assert version.metrics or ("of-" in name and name.rpartition("of-")[2] not in WITH_LOGGED_MODEL), name
    return {
        "scores": (version.step, version.metrics, version.metric_origins, version.metric_datasets),
        "files": download(world, f"{name}@best"),
        "served": world.console.artifact("GET", uri.removesuffix("/weights") + "/weights"),
    }


def read(world):
    found = {name: read_run(world, each) for name, each in objects(world).items() if name in RUNS}
    models = [each.name for each in world.md.assets() if "~" not in each.name and each.count]
    found |= {f"{name}@best": read_model(world, name) for name in models}
    found |= {f"model of {each.name}": read_logged_model(world, each) for each in world.md.find("synod.logged_model")}
    return found | {f"trace of {name}": trace["spans"] for name, trace in read_traces(world).items()}


def read_state(world):
    """Return what changes with any record or file."""
    files = [os.path.join(directory, name) for directory, _, names in os.walk(world.artifacts) for name in names]
    return world.md.revision(), {path: os.stat(path).st_mtime_ns for path in files}


def read_homes(world):
    """Return the names of the experiments of each run and trace."""
    stored = objects(world)
    names = {str(each.id): name for name, each in stored.items()}
    homes = {name: {each.name for each in world.md.contexts_of(stored[name])} for name in RUNS if name in stored}
    for name, trace in read_traces(world).items():
        homes[f"trace of {name}"] = {names[trace["trace_info"]["trace_location"]["mlflow_experiment"]["experiment_id"]]}
    return homes


def move(world, run, experiment, via):
    if via == "console":
        world.form([run.id], "move", experiment=experiment, children="1")
    elif via == "cli":
        world.cli("move", run.id, experiment)
    else:
        with contextlib.nullcontext() if via == "python" else interrupted_move(after=via):
            world.md.move_run(run, experiment)


def homes_after_move(homes, name, experiment):
    """Return where a move puts things. The fork never follows."""
    moved = {name: {experiment}}
    for child in CHILDREN if name == "cv" else ():
        if homes.get(child, set()) & {experiment, *homes["cv"]}:
            moved[child] = homes[child] - homes["cv"] | {experiment}
    left = [f"trace of {run}" for run in moved if not homes.get(f"trace of {run}", set()) <= moved[run]]
    return homes | moved | {trace: {experiment} for trace in left}


def copy(world, source, name, via):
    world.mlflow("POST registered-models/create", name=name)
    world.mlflow("POST model-versions/create", name=name, source=f"models:/{source}/1")
    world.mlflow("POST registered-models/alias", name=name, alias="best", version="1")
    if via != "only":
        world.mlflow("DELETE registered-models/delete", name=source)


def apply(world, action, target, via):
    backup, is_run = world.directory / "backup", target is not None and target.kind == "execution"
    verb = "delete" if action == "trash" else "restore"
    match action, via:
        case "gc", _:
            world.md.gc(grace_s=0) if via == "python" else world.cli("gc", "--grace", "0")
        case "restore", _:
            world.md.restore(backup) if via == "python" else world.cli("restore", backup)
        case "name default", _:
            world.md.associate(target, objects(world)["default"])
        case "cascade", "python":
            world.md.delete(target, cascade=True, keep="used")
        case "cascade", "cli":
            world.cli("delete", target.id, "--keep", "models", "--cascade")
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


def may_take(action, name, before, homes):
    """Return what a step may mark or remove. That is never a version or a logged model: an alias needs each."""
    live = {each for each in before if not is_deleted(before[each])}
    if action == "gc":
        return before.keys() - live | {each for each in homes if each not in RUNS and not homes[each] & live}
    if (action, name) == ("cascade", "cv"):
        return {name, *CHILDREN}
    if action not in {"trash", "delete", "cascade"}:
        return set()
    members = {each for each in homes if name in homes[each]}
    return {name} | {each for each in members if name != "default" or not (homes[each] - {name}) & live}


def runs_taken(action, name, homes, is_implicit):
    """Return exactly the runs that a permanent deletion takes. ``is_implicit`` is about the fold and ``default``."""
    named = {run: homes[run] for run in RUNS if run in homes}
    if is_implicit and "fold" in named:
        named["fold"] = named["fold"] - {"default"}
    if name in EXPERIMENTS:
        taken = {run for run in named if homes[run] == {name}}
        is_orphan = "cv" not in named.keys() - taken and named.get("fold") == {name}
        return taken | ({"fold"} if is_orphan else set())
    children = named.keys() & CHILDREN if (action, name) == ("cascade", "cv") else ()
    places = {run: own - {"default"} or own for run, own in named.items()}
    return {name} | {child for child in children if not places[child] or places[child] & places["cv"]}


class History:
    """Takes steps, and compares the store with what it was before each."""

    def __init__(self, world):
        self._world, self._seen, self._homes = world, read(world), read_homes(world)
        self._models = {name: f"of-{name}" for name in RUNS}
        self._unfinished = None
        self._is_implicit = True

    def take(self, action, name, via):
        world = self._world
        if action in {"move", "restore", "name default"}:
            self.repeat_move()
        before, state, homes = objects(world), read_state(world), self._homes
        if action == "name default" and "default" not in homes.get(name, ()):
            return
        if action == "move":
            self._move(before, *name, via)
        elif action == "copy":
            source = self._models[name]
            self._models[name] = f"copy-{source}"
            copy(world, source, self._models[name], via)
            self._seen[f"copy-{source}@best"] = self._seen[f"{source}@best"]
            if via != "only":
                del self._seen[f"{source}@best"]
        elif action in {"gc", "restore"} or name in before:
            # It may be in that state already, and an unfinished move forbids the deletion of its experiment.
            may_fail = action in {"trash", "untrash"} or (action in {"delete", "cascade"} and self._unfinished)
            with contextlib.suppress(*REJECTIONS if may_fail else ()):
                apply(world, action, before.get(name), via)
        if read_state(world) != state or action == "move":  # reading everything is most of an example's cost
            self._compare(before, may_take(action, name, before, self._homes), is_move=action == "move")
        if action in {"delete", "cascade"} and name in before and not self._unfinished:
            taken = (before.keys() - objects(world).keys()) & set(RUNS)
            is_ignored = via == "console" and name in RUNS and not is_deleted(before[name])  # it empties the trash only
            assert taken == (set() if is_ignored else runs_taken(action, name, homes, self._is_implicit))
        if action == "name default":
            self._is_implicit = False
        elif action == "restore" and "default" not in homes.get("fold", ()):
            self._is_implicit = True  # as in the backup

    def repeat_move(self):
        """Repeat an interrupted move, or leave it to gc if its run or its target is gone."""
        if self._unfinished is None:
            return
        (name, experiment), stored = self._unfinished, objects(self._world)
        self._unfinished = None
        if name in stored and experiment in stored and not is_deleted(stored[experiment]):
            kept = self._homes.keys() & self._seen.keys()
            self._homes = {each: self._homes[each] & stored.keys() for each in kept}
            self.take("move", (name, experiment), "python")
        else:
            self.take("gc", "", "python")

    def _move(self, stored, name, experiment, via):
        if name in stored and not (experiment in stored and is_deleted(stored[experiment])):
            fold, self._homes = self._homes.get("fold"), homes_after_move(self._homes, name, experiment)
            if experiment == "default" and (name == "fold" or fold != self._homes.get("fold")):
                self._is_implicit = False
            try:
                move(self._world, stored[name], experiment, via)
            except synod.PartlyMoved:
                self._unfinished = name, experiment
                return
            for run in {name, "fold"}.intersection(WITH_LOGGED_MODEL, stored):
                if experiment in self._homes[run] and name in {run, "cv"}:
                    uri = resolve_in_run(self._world, stored[run].mlflow_id, run)
                    assert self._world.console.artifact("GET", f"{uri}/weights") == run.encode()

    def _compare(self, before, allowed, *, is_move):
        after, now, seen = objects(self._world), read(self._world), self._seen
        stayed = before.keys() & after.keys() & set(RUNS)
        marked = {each for each in stayed if is_deleted(after[each]) > is_deleted(before[each])}
        assert marked | (seen.keys() - now.keys()) <= allowed
        for each in seen.keys() & now.keys():
            assert now[each] == seen[each], each
        self._seen = now
        if self._unfinished and self._unfinished[0] in after and self._unfinished[1] in after:
            return  # things count as being where the move will put them
        expected, self._homes = self._homes, read_homes(self._world)
        assert not is_move or self._homes == expected


def play(cluster, runs, is_default_older, steps):
    with contextlib.closing(World(cluster)) as world, world.active():
        fill(world, runs, is_default_older)
        history = History(world)
        for step in steps:
            history.take(*step)
        history.repeat_move()
        assert not cluster.store.call(lambda store: check(store, prefix=world.prefix)).faults


@pytest.mark.parametrize("batch", range(math.ceil(FRESH_EXAMPLES / 100) or 1))
@hypothesis.settings(law, max_examples=BATCH_EXAMPLES or 5, phases=["generate"])  # examples are short, and slow
@given(case=CASES)
def test_what_is_not_taken_stays_as_it_was(cluster, batch, case):
    play(cluster, *case)


@pytest.mark.parametrize(
    ("is_default_older", "steps"),
    [
        (True, [("trash", "default", "mlflow"), ("gc", "", "cli"), ("restore", "", "python")]),
        (False, [("delete", "paper", "cli"), ("restore", "", "cli")]),
        (False, [("move", ("cv", "keepers"), "console"), ("restore", "", "cli"), ("delete", "paper", "python")]),
        (False, [("move", ("cv", "keepers"), 1), ("trash", "paper", "mlflow"), ("gc", "", "python")]),
        (True, [("move", ("trial", "keepers"), "cli"), ("cascade", "cv", "cli")]),
        (True, [("name default", "fold", "python"), ("cascade", "paper", "python")]),
        (False, [("copy", "stock", "and delete the source"), ("trash", "paper", "mlflow"), ("gc", "", "python")]),
    ],
)
def test_fixed_histories(cluster, is_default_older, steps):
    play(cluster, RUNS, is_default_older, steps)


def test_a_child_is_deleted_before_its_trace_has_followed_it(cluster):
    play(cluster, ("cv", "fold"), True, [("move", ("cv", "keepers"), 4), ("delete", "fold", "cli")])
