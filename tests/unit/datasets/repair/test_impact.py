"""Which runs and models used a version."""

import pytest

import synod
from synod.datasets.repair import repair
from synod.metadata.mlflow.api import MlflowStore

pytestmark = pytest.mark.heavy


@pytest.fixture
def train(md, tmp_path):
    md.define_type("Train", kind="execution")
    (tmp_path / "weights").write_text("w")

    def train(name, *inputs):
        with md.execution("Train", name=name) as run:
            for each in inputs:
                run.log_input(each)
            return run.log_model(tmp_path / "weights", name)

    return train


def publish(md, kind, name, of=(), **columns):
    return md.publish(md.draft(kind, name, of=of, data={"id": [1, 2], **columns}, key="id"))


def test_users_of_a_version_are_listed_apart_from_those_of_its_repair(md, train):
    old = publish(md, "dataset", "d", city=["Romme", "Oslo"])
    split = publish(md, "split", "s", [old], part=["train", "test"])
    repaired = repair(md, old, {0: {"city": "Rome"}}).version
    unrelated = publish(md, "dataset", "d", city=["Bern", "Riga"])
    staged = train("staged", md.open(md.package("p", [old, split])).split("train"))
    md.set_stage(staged, "Production")
    md.alias("derived@live", train("derived", publish(md, "dataset", "features", [old])))
    train("tuned", staged, repaired)
    train("clean", md.package("p", [repaired, split]))
    train("other", md.package("p", [unrelated]), split)
    found = md.impact("d@1.0.0")
    assert [(each.name, each.promotions, each.via) for each in found.models] == [
        ("staged@1", ("Production",), ("p@1.0.0",)),
        ("derived@1", ("derived@live",), ("features@1.0.0",)),
        ("tuned@1", (), ("p@1.0.0", "staged@1")),
    ]
    assert [each.name for each in found.runs] == ["tuned", "derived", "staged"]
    assert [each.name for each in (*found.repaired_models, *found.repaired_runs)] == ["clean@1", "clean"]
    assert (found.repairs, found.complete, md.impact(old, nodes_max=3).complete) == (("d@1.0.1",), True, False)
    assert {each.name for each in md.impact(split).runs} == {"staged", "tuned", "clean", "other"}


@pytest.mark.parametrize("name", ["d", "d@latest", "d@stable"])
def test_an_input_is_what_its_name_meant_when_it_was_logged(md, train, name):
    old = md.publish(md.draft("dataset", "d"))
    md.alias("d@stable", old)
    with md.execution("Train", name="clean") as run:
        run.log_input(name)
        md.alias("d@stable", md.publish(md.draft("dataset", "d")))
    assert [each.name for each in md.impact(old).runs] == ["clean"]


def test_a_data_set_of_mlflow_with_the_name_of_a_version_stands_for_it(md, train):
    old, new = (md.publish(md.draft("dataset", "d")) for _ in range(2))
    md.store.call(lambda store: md._inner(store).backend.types.define_built_in("synod.dataset_reference"))
    train("net", md.put_artifact("synod.dataset_reference", name=old.name))
    assert [each.name for each in md.impact(old).models] == ["net@1"]
    assert not md.impact(new).models
    derived = md.publish(md.draft("dataset", "features", of=[new]))
    train("tuned", md.put_artifact("synod.dataset_reference", name=derived.name))
    assert [(each.name, each.via) for each in md.impact(new).models] == [("tuned@1", ("features@1.0.0",))]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_file_or_a_frame_with_the_bytes_of_a_version_stands_for_it(md, train, tmp_path, is_deleted):
    (table := tmp_path / "table.csv").write_text("id,city\n1,Romme\n")
    old = md.publish(md.draft("dataset", "d", data=table))
    train("net", table)
    table.write_text("id,city\n1,Rome\n")
    train("other", table)
    publish(md, "dataset", "features", [old], size=[3, 4])
    train("tuned", {"id": [1, 2], "size": [3, 4]})
    for run in md.find("Train").items if is_deleted else ():
        md.delete(run)
    assert [each.name for each in md.impact(old).models] == ["tuned@1", "net@1"]


def test_a_frame_with_another_digest_leaves_the_answer_open(md, train, tmp_path):
    (table := tmp_path / "table.csv").write_text("id,city\n1,Romme\n")
    version, frame = md.publish(md.draft("dataset", "d", data=table)), {"id": [1], "city": ["Romme"]}
    table.write_text("id,city\n1,Rome\n")
    train("other-file", table)
    train("known", version, frame)
    assert md.impact(version).unfollowed == ()
    model = train("unknown", frame)
    found = md.impact(version)
    assert [each.name for each in found.runs] == ["known"]
    assert found.unfollowed == ("the run unknown logged a frame, which may have been read from d@1.0.0",)
    assert md.impact(model).unfollowed == ()


def test_the_evaluation_of_a_logged_model_is_a_use_of_its_version(md, train):
    md.store.call(lambda store: md._inner(store).backend.types.define_built_in("synod.logged_model"))
    logged = md.put_artifact("synod.logged_model")
    version, _sibling = (md.publish(md.draft("model", "net", of=[logged], properties={"mlflow": {}})) for _ in range(2))
    train("evaluation", logged)
    found = md.impact(version)
    assert [each.name for each in (*found.runs, *found.models)] == ["evaluation", "evaluation@1"]


def test_a_copy_of_a_version_is_a_use_of_it_and_shares_its_evaluations(md, train, tmp_path):
    async def register(store):
        mlflow = MlflowStore(md._inner(store), f"{tmp_path.as_uri()}/")
        model_id = (await mlflow.logged_models.create("0", name="model")).info.model_id
        for name in ("net", "live"):
            await mlflow.registry.models.create(name)
        await mlflow.registry.versions.create("net", f"models:/{model_id}", model_id=model_id)
        await mlflow.registry.versions.create("live", "models:/net/1")

    md.store.call(register)
    train("evaluation", *md.find("synod.logged_model"))
    train("serving", "live@1")
    found = md.impact("net@1")
    assert {each.name for each in found.runs} == {"evaluation", "serving"}
    assert "live@1" in {each.name for each in found.models}
    assert {each.name for each in md.impact("live@1").runs} == {"evaluation", "serving"}


def test_a_data_set_of_mlflow_with_the_name_of_an_alias_is_reported(md, train):
    md.alias("d@stable", version := md.publish(md.draft("dataset", "d")))
    md.store.call(lambda store: md._inner(store).backend.types.define_built_in("synod.dataset_reference"))
    train("net", md.put_artifact("synod.dataset_reference", name="d@stable"))
    assert "without saying which version" in md.impact(version).unfollowed[0]


def test_a_model_uri_of_mlflow_gets_a_hint(md):
    with pytest.raises(synod.NotFound, match="NAME@VERSION"):
        md.resolve("models:/net/1")


def test_an_input_keeps_all_of_its_roles(md, train, caplog):
    version = md.publish(md.draft("dataset", "d"))
    with md.execution("Train") as run:
        for role in ("", "train", "train", "test", "", "train", "test"):
            run.log_input(version, role=role)
    assert [edge.role for edge in md.edges(version.id)] == ["train,test"]
    assert not caplog.messages


def test_asyncio_reports_an_alias_that_is_resolved_by_the_upload(md, train, caplog):
    async def use(store):
        async with md._inner(store).execution("Train") as run:
            for name in ("d@1.0.0", "d@1", "d@latest", "d@latest"):
                run.log_input(name)

    md.publish(md.draft("dataset", "d"))
    md.store.call(use)
    (warning,) = caplog.messages
    assert "'d@latest' is recorded as" in warning


def test_an_archived_input_is_recorded_with_a_warning(md, train, caplog):
    version = publish(md, "dataset", "d")
    inputs = md.open(version), "d@1.0.0", md.package("p", [version])
    train("before", *inputs)
    md.archive(version)
    for number, each in enumerate(inputs):
        train(f"after{number}", each)
    assert caplog.text.count("'d@1.0.0', which is archived") == 3
    assert len(md.impact(version).runs) == 4


def test_a_fork_continues_the_use(tmp_path):
    url = f"file:{tmp_path / 'store'}"
    (tmp_path / "weights").write_text("w")
    with synod.connect(url) as store:
        version = publish(synod.Metadata(store), "dataset", "d")
    with synod.start_run("source", endpoints=url) as source:
        source.log_input(version)
    with synod.start_run("fork", endpoints=url, fork_from=source.id, step=1) as fork:
        fork.log_model(tmp_path / "weights", "net")
    with synod.connect(url) as store:
        found = synod.Metadata(store).impact(version)
    assert [each.name for each in (*found.models, *found.runs)] == ["net@1", "fork", "source"]
