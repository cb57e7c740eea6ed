"""Every entry point reports the same home of a run, and deletions follow the memberships that a caller has named."""

import contextlib
import re
from unittest import mock

import pytest

import synod
from synod.metadata.maintenance.check import check
from synod.metadata.maintenance.space import executor
from tests.laws.survivors_support import objects
from tests.model.clusters import in_process
from tests.model.world import World


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with in_process(tmp_path_factory.mktemp("homes")) as opened:
        yield opened


@pytest.fixture
def world(cluster):
    """``default`` is older than ``paper``, which has the run ``cv`` and its child ``fold``."""
    with contextlib.closing(World(cluster)) as opened, opened.active(), opened.on_host("host"):
        opened.mlflow("POST experiments/create", name="default")
        train(opened, "fold", parent=train(opened, "cv", experiment="paper"), key="fold")
        yield opened
        assert not cluster.store.call(lambda store: check(store, prefix=opened.prefix)).faults


def train(world, name, **options):
    with synod.start_run(name, **options, **world.address) as run:
        return run


def delete(world, name):
    return world.md.delete(objects(world)[name], cascade=True)


def runs(world):
    return {each.name for each in world.md.find("synod.run")}


def test_a_child_has_its_parents_home_and_keeps_its_artifact_uri(world):
    fold, paper, default = (objects(world)[name] for name in ("fold", "paper", "default"))
    (listed,) = world.mlflow("POST runs/search", experiment_ids=[str(default.id)])["runs"]
    for info in (
        listed["info"],
        world.mlflow("GET runs/get", run_id=fold.mlflow_id)["run"]["info"],
        world.mlflow("POST runs/update", run_id=fold.mlflow_id, run_name="fold")["run_info"],
    ):
        assert info["experiment_id"] == str(paper.id)
        assert info["artifact_uri"] == f"mlflow-artifacts:/{default.id}/{fold.mlflow_id}/artifacts"
    assert synod.get_run("fold", **world.address).experiment == "paper"
    for options in ({}, {"limit": 2}):
        assert list(synod.runs(**options, **world.address)["experiment"]) == ["paper", "paper"]


def test_a_search_and_a_read_agree_after_a_rename(world):
    fold, default = objects(world)["fold"], str(objects(world)["default"].id)
    world.mlflow("POST runs/search", experiment_ids=[default])
    world.mlflow("POST experiments/update", experiment_id=default, new_name="misc")
    (listed,) = world.mlflow("POST runs/search", experiment_ids=[default])["runs"]
    assert listed["info"] == world.mlflow("GET runs/get", run_id=fold.mlflow_id)["run"]["info"]


def test_an_experiment_takes_its_descendants_but_no_fork(world):
    train(world, "seed", parent=objects(world)["fold"])
    fork = train(world, "fork", fork_from=objects(world)["cv"], step=0, parent=objects(world)["cv"])
    train(world, "evaluation", parent=fork)
    report = delete(world, "paper")
    assert runs(world) == {"fork", "evaluation"}
    world.cli(*re.search("`synod md (.*)`", report.kept[fork.id])[1].split())
    assert not runs(world)


@pytest.mark.parametrize("order", [("paper", "cv"), ("cv", "paper")])
def test_a_child_goes_once_both_its_parent_and_its_home_are_deleted(world, order):
    world.md.move_run(objects(world)["cv"], "keepers", children=False)
    world.md.delete(objects(world)[order[0]], cascade=order[0] == "paper", keep="used")
    assert "fold" in runs(world)
    delete(world, order[1])
    assert not runs(world)


@pytest.mark.parametrize("how", ["associate", "move", "key", "resume", "key alone"])
def test_naming_default_keeps_the_child(world, how):
    stored = objects(world)
    if how == "associate":
        world.md.associate(stored["fold"], stored["default"])
    elif how == "move":
        world.md.move_run(stored["fold"], "default")
    else:
        options = {"resume": stored["fold"].id} if how == "resume" else {"key": "fold", "parent": stored["cv"]}
        experiment = None if how == "key alone" else "default"
        assert train(world, "fold", experiment=experiment, reopen=True, **options).id == stored["fold"].id
    delete(world, "paper")
    assert runs(world) == (set() if how == "key alone" else {"fold"})


def test_naming_default_during_the_deletion_keeps_the_child(world):
    stored = objects(world)

    async def name_default(backend, *_):
        await backend.writer.put_edge("member", stored["fold"].id, stored["default"].id, "", ("execution", "context"))

    with mock.patch.object(executor, "preserve_survivors", name_default):
        delete(world, "paper")
    assert runs(world) == {"fold"}


def test_a_cascade_spares_a_moved_child_with_its_descendants(world):
    stored = objects(world)
    train(world, "seed", parent=stored["fold"])
    train(world, "started elsewhere", parent=stored["cv"], experiment="evaluations")
    world.md.move_run(stored["fold"], "keepers")
    assert "is in synod.experiment:keepers" in delete(world, "cv").kept[stored["fold"].id]
    assert runs(world) == {"fold", "seed"}
