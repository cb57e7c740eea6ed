"""A fetched run and a live one read alike, and nothing that is logged to either gets lost."""

import pickle
from pathlib import Path

import pandas as pd
import pytest
from click.testing import CliRunner

import synod
from synod.cli import main

CONFIG = {"opt": {"lr": 0.1, "betas": [0.9, 0.99]}, "seed": 1}


def read(run):
    return {
        "values": (run.state, run.params, run.config, run.metrics, run.tags),
        "relatives": (run.parent.name, [child.name for child in run.children]),
        "data": ([each.name for each in run.inputs], [each.name for each in run.outputs], list(run.files())),
        "models": [(each.name, each.metrics) for each in run.models()],
        "curve": [point.value for point in run.curves("loss")[0].points],
    }


def test_a_live_run_and_a_fetched_one_read_alike():
    with synod.start_run("outer"), synod.start_run("net", params=CONFIG, tags=["a"], parent="outer") as run:
        synod.start_run("fold", parent=run).finish()
        run.log_input(Path("weights"))
        run.log_artifact("weights", directory="kept")
        run.log_model("weights", "net", step=1)
        run.log({"loss": 0.5}, step=1)
        assert read(run) == {
            "values": (
                "RUNNING",
                {"opt.lr": 0.1, "opt.betas": [0.9, 0.99], "seed": 1},
                CONFIG,
                {"loss": 0.5},
                {"a": "true"},
            ),
            "relatives": ("outer", ["fold"]),
            "data": (["weights"], ["net@1"], ["kept/weights"]),
            "models": [("net@1", {"loss": 0.5})],
            "curve": [0.5],
        }
        assert read(run) == read(synod.get_run("net"))
    assert (run.state, read(run)) == ("COMPLETE", read(synod.get_run(run)))


@pytest.mark.parametrize("mode", ["offline", "disabled"])
def test_a_run_without_its_store_knows_what_it_has_logged(mode):
    with synod.start_run(params=CONFIG, tags={"a": 1}, **{mode: True}) as run:
        run.log({"loss": 0.5})
        assert (run.config, run.metrics, run.tags, run.state) == (CONFIG, {"loss": 0.5}, {"a": "1"}, "RUNNING")
        with pytest.raises(synod.WrongState, match="offline"):
            run.models()


def test_a_configuration_loses_no_parameter_whose_name_begins_with_another():
    with synod.start_run(params={"a": 1, "a.b": 2, "c": {"d": {}}}) as run:
        assert run.config == {"a": 1, "a.b": 2, "c": {"d": {}}}


def test_a_fetched_run_takes_a_model_and_is_renamed_moved_deleted_and_restored(md):
    synod.start_run("old").finish()
    run = synod.get_run("old")
    assert run.log_model("weights", "net", metrics={"f1": 0.5}, aliases="staging").run.id == run.id
    run.rename("new"), run.move("keepers"), run.delete()
    assert (run.name, run.experiment, run.state, run.is_deleted) == ("new", "keepers", "COMPLETE", True)
    assert (len(synod.runs()), len(md.find("synod.run")), len(md.find("synod.run", deleted=True))) == (0, 0, 1)
    run.restore()
    assert (len(synod.runs("keepers")), run.models()[0].metrics) == (1, {"f1": 0.5})


@pytest.mark.parametrize(("is_permanent", "error"), [(False, synod.WrongState), (True, synod.NotFound)])
def test_a_deleted_run_refuses_every_write(md, is_permanent, error):
    synod.start_run("gone").finish()
    run = synod.get_run("gone")
    md.delete("gone") if is_permanent else synod.get_run("gone").delete()
    writes = [(run.log, {"a": 1}), (run.log_params, {"a": 1}), (run.set_tags, ["a"]), (run.log_artifact, "weights")]
    for write, argument in writes:
        with pytest.raises(error):
            write(argument)


def test_a_name_means_the_run_before_a_model_and_must_be_unique(md):
    with synod.start_run("net", params={"a": 1}) as run:
        run.log({"loss": 1})
        run.log_model("weights", "net")
        run.finish(1)
    assert (md.params("net"), len(md.attempts("net")), md.get("net").kind) == ({"a": 1}, 1, "artifact")
    with synod.start_run(fork_from="net", step=1) as fork, synod.start_run(parent=synod.get_run(run)) as child:
        assert (md.fork_source(fork).run.id, child.parent.id) == (run.id, run.id)
    with synod.start_run(resume="net") as resumed:
        assert resumed.id == run.id
    synod.start_run("net").finish()
    with pytest.raises(synod.InvalidValue, match="several runs are called 'net'"):
        synod.start_run(parent="net")


def test_a_file_or_a_frame_is_an_input_with_the_digest_that_publishing_gives(md, tmp_path):
    frame = pd.DataFrame({"id": [1, 2]})
    Path("images").mkdir()
    Path("images/cat.png").write_bytes(b"cat")
    given = [Path("weights"), Path("images"), frame]
    for offline in (False, True):
        with synod.start_run(offline=offline) as run:
            for each in given:
                run.log_input(each, role="train")
    assert CliRunner().invoke(main, ["md", "sync"]).exit_code == 0
    first, second = (synod.get_run(each).inputs for each in synod.runs().index)
    assert (first, first[0].custom["path"]) == (second, str(tmp_path / "weights"))
    assert not Path("data").exists()
    published = [synod.publish(f"data{at}", each, copy=False) for at, each in enumerate(given)]
    assert [each.digest for each in first] == [each.digest for each in published]
    with synod.start_run() as run, pytest.raises(synod.InvalidValue, match="not recorded"):
        run.log_input(Path("missing"))


def test_a_replaced_parameter_leaves_its_former_values():
    with synod.start_run(params={"optimizer": "sgd", "same": 1}) as run:
        run.log_params({"optimizer": "adagrad", "same": 1})
    (fetched := synod.get_run(run)).log_params({"optimizer": "adam", "new": 1})
    assert fetched.tags == {"synod.replaced.optimizer": '"adagrad"\n"sgd"'}


def test_the_pickles_of_runs_from_the_last_release_load():
    def load_as_released(run):
        content = pickle.dumps(run, 3)  # this protocol writes the name of a module without its length
        for part in (b"runs.lifecycle", b"api.logged_run"):
            content = content.replace(b"metadata." + part, b"metadata." + part.partition(b".")[2])
        return pickle.loads(content.replace(b"metadata.api.connection", b"metadata.logged_run"))

    with synod.start_run(key="job", params={"lr": 1}) as run:
        (worker := load_as_released(run)).log({"acc": 1})
        worker.flush()
    del (fetched := synod.get_run(run))._known
    assert (load_as_released(fetched).params, load_as_released(fetched).metrics) == ({"lr": 1}, {"acc": 1})


def test_a_replaced_secret_leaves_no_copy():
    secrets = {"api_key": "hunter2", "repository": "https://hunter2@example.org/net"}
    with synod.start_run(params=secrets, mask_secrets=False) as run:
        run.log_params({"api_key": None})
    (fetched := synod.get_run(run)).log_params({"repository": None})
    assert fetched.tags == {
        "synod.replaced.api_key": '"REDACTED"',
        "synod.replaced.repository": '"https://REDACTED@example.org/net"',
    }


def test_a_parameter_that_changes_in_every_step_leaves_only_its_last_values():
    with synod.start_run() as run:
        for batch in range(100):
            run.log_params({"batch": batch})
    assert run.tags["synod.replaced.batch"].split() == [str(batch) for batch in range(98, 88, -1)]


def test_the_last_score_counts_whichever_call_gives_it(md):
    with synod.start_run() as run:
        version = run.log_model("weights", "net")
    for loss in (3, 1, 2):
        version.log_metrics({"loss": loss})
        assert version.metrics == {"loss": loss}
    md.log_metrics("net@1", {"loss": [(0, 4)]})
    assert synod.get_version("net@1").metrics == {"loss": 4}
    md.log_metrics("net@1", {"loss": [(7, 5, 2**42)]})  # a later step, from a clock that is ahead
    version.log_metrics({"loss": 0})
    assert synod.get_version("net@1").metrics == {"loss": 0}


def test_two_files_under_the_name_of_a_directory_are_both_seen_and_kept(md, caplog):
    with synod.start_run() as run:
        for name in ("roc.png", "pr.png", "pr.png"):
            Path(name).write_text(name)
            run.log_artifact(name, "plots")
            run.log_artifact(name, "last.png")
    md.prune(run)
    contents = {each.name: each.read_text() for each in synod.download(run, ".").iterdir()}
    assert contents == {"plots": "pr.png", "plots-roc.png": "roc.png", "last.png": "pr.png"}
    assert caplog.text.count("directory='plots'") == 1


def test_secrets_are_masked_in_tags_urls_and_short_names():
    secrets = {
        "hf_token": "S3CRET",
        "repo": "https://S3CRET@host/a.git",
        "odbc": "Uid=a;Pwd=S3CRET;",
        "pg_pass": "S3CRET",
    }
    secrets["command"] = "train --pwd S3CRET --from https://S3CRET:x-oauth-basic@host"
    kept = {"pwd": "/home/ada", "forward_pass": "fused", "data": "abfs://container@account", "git": "ssh://git@host"}
    with synod.start_run(params=secrets | kept, tags=secrets | kept) as run:
        run.set_tags({"db": "postgresql://ada:S3CRET@db/x"})
        run.set_tags({"password": "public"}, mask_secrets=False)
    assert "S3CRET" not in repr((run.params, run.tags))
    assert (kept.items() <= run.params.items(), (kept | {"password": "public"}).items() <= run.tags.items()) == (
        True,
        True,
    )


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("params.x != 'cosine'", "auto none number yaml"),
        ("NOT params.x = 'cosine'", "auto none number yaml"),
        ("params.x NOT IN (0.1, 'auto')", "cosine none yaml"),
        ("params.x != TRUE", "auto cosine none number yaml"),
        ("params.x < 0.05", "yaml"),
        ("params.x = 0.001", "yaml"),
        ("NOT params.x < 0.05", "number"),
        ("params.x IS NULL", "missing none"),
    ],
)
def test_a_filter_sees_none_and_numbers_that_are_text(md, condition, expected):
    for name, value in {"none": None, "yaml": "1e-3", "number": 0.1, "auto": "auto", "cosine": "cosine"}.items():
        synod.start_run(name, params={"x": value}).finish()
    synod.start_run("missing").finish()
    assert sorted(synod.runs(filter=condition)["name"]) == expected.split()
    assert sorted(run.name for run in md.find("synod.run", condition)) == expected.split()
    assert list(synod.runs(order_by="params.x")["name"][:2]) == ["yaml", "number"]


def test_a_frame_of_runs_is_grouped_by_a_list():
    for seed in (0, 1):
        synod.start_run(params={"layers": [[64, 32], {"a": 1}], "seed": seed}).finish()
    assert synod.runs().groupby("params.layers").size().tolist() == [2]


def test_runs_at_their_best_step_show_only_the_values_of_that_step():
    for name, accuracies in {"late": [0.1, 0.2, 0.6], "early": [0.1, 0.9, 0.2], "unscored": []}.items():
        with synod.start_run(name) as run:
            run.log({"once": 1}, step=2)
            for step, acc in enumerate(accuracies):
                run.log({"acc": acc, "loss": 3 - step}, step=step)
    frame = synod.runs(at_best={"acc": "max"}, columns=["name", "metrics.loss", "metrics.once"])
    assert frame.fillna(-1).to_numpy().tolist() == [["early", 2, -1, 1], ["late", 1, 1, 2], ["unscored", -1, -1, -1]]
    with pytest.raises(synod.InvalidValue, match="last value of 'loss'"):
        synod.runs(at_best={"acc": "max"}, order_by="metrics.loss")
