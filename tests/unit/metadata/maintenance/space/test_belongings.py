"""Every operation treats every kind of belonging as `TREATMENTS` says. The export's test needs a server."""

import contextlib
from typing import get_args
from unittest import mock

import pytest

import synod
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.api.models import versions
from synod.metadata.runs.lifecycle.belongings import TREATMENTS, Belonging, Operation, classify_output, takes
from synod.metadata.storage.keys import ArchiveSection
from tests.laws.survivors_support import log_trace, objects, resolve_in_run
from tests.model.clusters import in_process
from tests.model.drivers import Rejected
from tests.model.world import World
from tests.support import traces
from tests.support.moves import interrupted_move

TRACE = traces.trace_id(1)


@pytest.fixture
def world(tmp_path):
    with in_process(tmp_path) as cluster, contextlib.closing(World(cluster)) as opened, opened.active():
        with opened.on_host("host"):
            yield opened
        assert not cluster.store.call(lambda store: check(store, prefix=opened.prefix)).faults


def start(world, name, experiment="old", **options):
    return synod.start_run(name, experiment=experiment, **options, **world.address)


@pytest.fixture
def run(world):
    """A run in the experiment ``old`` with one belonging of each kind."""
    with start(world, "source") as source:
        source.log_metrics({"loss": 1}, step=0)
    start(world, "owner", key="job", fork_from=source, step=1).finish(MemoryError())
    with start(world, "owner", key="job", step=1) as owner:
        owner.log({"sample": synod.Image(b"\x89PNG ")}, step=1)
        owner.log_artifact(b"notes", "notes")
        owner.log_model(world.new_file(b"weights"), "net")
        start(world, "child", parent=owner).finish()
    stored, experiment = world.md.get(owner.id), str(objects(world)["old"].id)
    log_trace(world, TRACE, experiment, stored.mlflow_id)
    created = world.mlflow("POST logged-models", experiment_id=experiment, source_run_id=stored.mlflow_id, name="model")
    world.console.artifact("PUT", f"{created['model']['info']['artifact_uri']}/weights", b"logged")
    assert present(world) == set(Belonging)
    return stored


def model_id(world):
    return world.md.by_name("synod.logged_model", "model").external_id.removeprefix("mlflow:")


def log_output(world, run):
    world.mlflow("POST runs/outputs", run_id=run.mlflow_id, models=[{"model_id": model_id(world), "step": 0}])


def search_traces(world, experiment, condition=""):
    request = {"locations": [traces.location(str(objects(world)[experiment].id))], "filter": condition}
    found = world.console.request("POST", traces.V3 + "traces/search", json=request).json()
    return [each["trace_id"] for each in found.get("traces", ())]


def present(world, experiment="old"):
    """Return the kinds that an experiment has."""
    md = world.md
    members = {each.name: each for each in md.members_of(objects(world)[experiment]) if each.state != "PURGED"}
    found = {
        Belonging.CHILDREN: "child" in members,
        Belonging.ATTEMPTS: "owner" in members and len(md.attempts(members["owner"])) == 2,
        Belonging.SHARED_CURVES: "owner" in members and md.shared_metrics(members["owner"]),
        Belonging.TRACES: TRACE in search_traces(world, experiment, "span.name = 'span1'"),
        Belonging.LOGGED_MODELS: "model" in members,
        Belonging.VERSIONS: "net@1" in members,
        Belonging.MEDIA: any(name.startswith("images/") for name in members),
        Belonging.FILES: "notes" in members,
    }
    return {kind for kind in Belonging if found[kind]}


def taken_by(operation):
    return {kind for kind in Belonging if takes(operation, kind)}


def collect(world, experiment):
    world.mlflow("POST experiments/delete", experiment_id=str(objects(world)[experiment].id))
    world.md.gc(grace_s=0)


def homes(world, name):
    return {each.name for each in world.md.contexts_of(objects(world)[name])}


def test_every_operation_states_what_it_does_with_every_kind(world, run):
    assert {name: set(row) for name, row in TREATMENTS.items()} == dict.fromkeys(
        get_args(Operation), frozenset(Belonging)
    )
    # Whatever else comes to be stored with a run needs a kind, or a place in one.
    outputs = [world.md.get(edge.target) for edge in world.md.edges(run) if edge.kind == "output"]
    assert all(classify_output(each.type, each.name) for each in outputs)
    sections = {
        Belonging.ATTEMPTS: "ATTEMPTS CLAIMS DEFAULT_STEPS MARKER HIDDEN JOURNALS LATE MEDIA PARAMS",
        Belonging.SHARED_CURVES: "SHARED",
        Belonging.VERSIONS: "LATER_VALUES",
    }
    assert set(" ".join(sections.values()).split()) == set(filter(str.isupper, vars(ArchiveSection)))


def test_a_move(world, run):
    world.md.move_run(run, "new")
    assert (present(world, "new"), present(world)) == (taken_by("move"), set(Belonging) - taken_by("move"))
    collect(world, "old")
    assert present(world, "new") == taken_by("move")
    assert world.console.artifact("GET", resolve_in_run(world, run.mlflow_id, "model") + "/weights") == b"logged"


@pytest.mark.heavy
@pytest.mark.parametrize("operation", ["delete", "gc"])
def test_a_removal(world, run, operation):
    log_output(world, run)
    world.form([run.id], "delete")
    world.md.gc(grace_s=0) if operation == "gc" else world.md.delete(run, cascade=True)
    assert set(Belonging) - present(world) == taken_by(operation)


@pytest.mark.heavy
def test_the_restore_of_one_run(world, run):
    world.md.backup(backup := world.new_path())
    world.md.delete(objects(world)["old"], cascade=True)
    report = world.md.restore(backup, runs="owner")
    assert present(world) == taken_by("backup")
    assert report.imported.left_out[TREATMENTS["backup"][Belonging.SHARED_CURVES]] == 1
    world.md.restore(backup, runs="source")
    assert present(world) == set(Belonging)


@pytest.mark.heavy
@pytest.mark.parametrize("has_edge", [True, False], ids=["today's", "of release 0.9.0"])
def test_a_copy(world, run, has_edge):
    log_output(world, run)
    for name in ("dev", "prod"):
        world.mlflow("POST registered-models/create", name=name)
    world.mlflow(
        "POST model-versions/create", name="dev", source=f"models:/{model_id(world)}", model_id=model_id(world)
    )
    with (
        contextlib.nullcontext()
        if has_edge
        else mock.patch.object(versions, "read_copied_dependencies", return_value=[])
    ):
        world.mlflow("POST model-versions/create", name="prod", source="models:/dev/1")
    world.mlflow("DELETE registered-models/delete", name="dev")
    world.md.alias("prod@champion", 1)
    world.md.delete(run, cascade=True, keep="used")
    collect(world, "old")
    left = {classify_output(each.type, each.name) for each in world.md.find_all(kind="artifact") if not each.asset}
    assert (synod.download("prod@champion", **world.address) / "weights").read_bytes() == b"logged"
    assert left | {Belonging.FILES} == taken_by("copy")
    world.md.backup(backup := world.new_path())
    other = synod.Metadata(world.cluster.store, prefix="other/")
    other.restore(backup, models="prod")
    assert len(other.find("synod.logged_model")) == 1


@pytest.mark.heavy
@pytest.mark.parametrize("after", [1, 2, 3, 4])
@pytest.mark.parametrize("then", ["clean up", "repeat", "move on"])
def test_an_interrupted_move_loses_nothing(world, run, after, then):
    with interrupted_move(after), pytest.raises(synod.PartlyMoved, match="repeat the move"):
        world.md.move_run(run, "between" if then == "move on" else "new")
    with pytest.raises(synod.WrongState, match="unfinished"):
        world.md.delete(objects(world)["old"], cascade=True)
    if then == "clean up":
        collect(world, "old")
    else:
        world.md.move_run(run, "new")
        world.md.delete(objects(world)["old"], cascade=True)
    assert (present(world, "new"), homes(world, "child")) == (set(Belonging), {"new"})


def start_family(world):
    with start(world, "owner") as owner, start(world, "child", parent=owner) as child:
        start(world, "grandchild", parent=child).finish()
    return owner.id


@pytest.mark.heavy
@pytest.mark.parametrize(("deleted", "after"), [("owner", 1), ("child", 1), ("child", 2)])
def test_a_run_that_is_deleted_during_a_move_leaves_nothing_behind(world, deleted, after):
    owner = start_family(world)
    log_trace(world, TRACE, str(objects(world)["old"].id), objects(world)[deleted].mlflow_id)
    with interrupted_move(after), pytest.raises(synod.PartlyMoved):
        world.md.move_run(owner, "new")
    revision = world.md.revision()
    world.md.delete(objects(world)[deleted], keep="used", dry_run=True)
    assert world.md.revision() == revision
    world.md.delete(objects(world)[deleted], keep="used")
    collect(world, "old")
    assert objects(world).keys() >= {"owner", "child", "grandchild"} - {deleted}
    assert search_traces(world, "new") == [TRACE]


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("target", "after", "taken"),
    [("owner", 1, "owner child grandchild"), ("child", 2, "child grandchild"), ("new", 1, "new owner")],
)
def test_a_cascade_during_a_move_takes_what_its_dry_run_lists(world, target, after, taken):
    world.md.move_run(owner := start_family(world), "between")  # a cascade spares only children that have moved
    with interrupted_move(after), pytest.raises(synod.PartlyMoved):
        world.md.move_run(owner, "new")
    stored = objects(world)
    for dry_run in (True, False):
        report = world.md.delete(stored[target], cascade=True, dry_run=dry_run)
        assert report.deleted.keys() == {stored[name].id for name in taken.split()}


@pytest.mark.heavy
def test_a_deletion_takes_no_run_that_matches_only_because_it_has_finished_a_move(world):
    owner = start_family(world)
    with interrupted_move(1), pytest.raises(synod.PartlyMoved):
        world.md.move_run(owner, "new")
    assert world.md.delete_all("synod.run", "context = 'new'", keep="used").deleted.keys() == {owner}
    assert homes(world, "child") == {"new"}


@pytest.mark.heavy
def test_children_keep_their_other_experiments_and_forks_and_linked_traces_stay(world, run, caplog):
    start(world, "grandchild", "other", parent=objects(world)["child"].id).finish()
    world.md.associate(objects(world)["grandchild"], objects(world)["old"])
    start(world, "elsewhere", parent=run.id).finish()
    start(world, "fork", fork_from=run.id, step=1).finish()
    world.cli("move", "elsewhere", "other")
    log_trace(world, linked := traces.trace_id(2), str(objects(world)["old"].id), "")
    world.mlflow("POST traces/link-to-run", trace_ids=[linked], run_id=run.mlflow_id)
    world.md.move_run("synod.run:owner", "new")
    assert [homes(world, name) for name in ("grandchild", "elsewhere", "fork")] == [
        {"new", "other"},
        {"other"},
        {"old"},
    ]
    assert search_traces(world, "old") == [linked]
    assert "only linked" in caplog.text


@pytest.mark.heavy
def test_a_moved_trace_still_gets_its_late_spans_and_a_restore_does_not_undo_the_move(world, run):
    world.md.backup(backup := world.new_path())
    world.md.move_run(run, "new")
    headers = {"x-mlflow-experiment-id": str(objects(world)["old"].id)}
    world.console.request("POST", "/v1/traces", json=traces.export_request(traces.span(TRACE, 2)), headers=headers)
    world.md.restore(backup)
    assert (search_traces(world, "new", "span.name = 'span2'"), present(world)) == ([TRACE], set())


@pytest.mark.heavy
def test_a_run_with_more_files_than_a_transaction_holds(world):
    with start(world, "owner") as run:
        for number in range(80):
            run.log_artifact(b"x", f"file-{number}")
    world.md.move_run(run.id, "new")
    assert list(world.md.members_of(objects(world)["old"])) == []


@pytest.mark.heavy
@pytest.mark.parametrize(("field", "home"), [(["0", "1"], "new"), (["0"], "old")])
def test_the_dialog_lists_the_children_and_a_request_must_say_whether_they_move(world, run, field, home):
    for wrong in ("yes", []):
        with pytest.raises(Rejected, match="children must be"):
            world.form([run.id], "move", experiment="new", children=wrong)
    form = {"form_key": world.console._form_key, "runs": run.id}
    dialog = world.console.request("POST", "/change/runs/move", data=form).text
    assert 'name="children" value="1" checked' in dialog
    assert ">child</a>" in dialog
    form |= {"confirmed": "", "experiment": "new", "children": field}
    response = world.console.request("POST", "/change/runs/move", data=form)
    assert (response.status_code, homes(world, "child")) == (303, {home})
    assert present(world, "new") >= set(Belonging) - {Belonging.CHILDREN}


@pytest.mark.heavy
def test_a_restore_reports_files_outside_the_root_only_if_they_differ(world):
    with start(world, "own", artifacts=(elsewhere := world.new_path())) as run:
        run.log_model(world.new_file(b"weights").parent, "net")
        run.log_artifact(b"notes", "notes")
    world.md.backup(backup := world.new_path())
    assert world.md.restore(backup).imported.conflicts == []
    next(elsewhere.rglob("weights")).unlink()
    (conflict,) = world.md.restore(backup).imported.conflicts
    assert "net@1" in conflict


def test_a_move_says_that_it_takes_no_run_out_of_the_trash(world, caplog):
    start(world, "owner").finish()
    world.mlflow("POST experiments/delete", experiment_id=str(objects(world)["old"].id))
    world.md.move_run(objects(world)["owner"], "new")
    assert "stays marked as deleted" in caplog.text


@pytest.mark.heavy
def test_a_move_warns_of_a_child_that_still_runs(world, caplog):
    with start(world, "owner") as owner:
        pass
    with start(world, "fold", parent=owner.id):
        world.md.move_run(owner.id, "new")
    assert "fold' has not ended" in caplog.text


@pytest.mark.heavy
def test_moving_back_and_forth_collects_what_a_backup_during_a_move_left_apart(world, run):
    with interrupted_move(1), pytest.raises(synod.PartlyMoved):
        world.md.move_run(run, "new")
    world.md.backup(backup := world.new_path())
    other = synod.Metadata(world.cluster.store, prefix="other/")
    other.restore(backup)
    for experiment in ("old", "new"):
        other.move_run("synod.run:owner", experiment)
    assert [each.name for each in other.members_of("synod.experiment:old")] == ["source"]
