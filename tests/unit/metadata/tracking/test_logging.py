"""Parameters, outputs, files and models of a live run."""

import argparse
import dataclasses
import enum
from pathlib import Path

import numpy as np
import pytest

from replica.client import connect_async
from synod.metadata import AlreadyExists, AsyncMetadata, InvalidValue, NotFound, RunLost, UnitTooLarge, WrongState
from synod.metadata.objects.params import flatten
from synod.metadata.tracking.artifacts import progress
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.tracking.capture.provenance import command_line
from synod.metadata.tracking.upload.recovery import spooled_runs, upload_run

# ruff: noqa: PT012


class Activation(enum.Enum):
    RELU = "relu"


@dataclasses.dataclass
class Optimizer:
    lr: float = 0.1
    betas: tuple = (0.9, 0.99)


def test_configurations_are_flattened_and_found(lab):
    config = argparse.Namespace(
        opt=Optimizer(), data={"path": Path("/data"), "depth": None, "none": {}}, act=Activation.RELU, n=np.int64(3)
    )
    with lab.execution("Train", params=config) as run:
        assert lab.params(run.id)["n"] == 3
        run.log_params({"n": 4})
    with lab.execution("Train", params={"opt": {"lr": 0.5}}) as other:
        pass
    assert lab.params(run.id) == {
        "opt.lr": 0.1, "opt.betas": [0.9, 0.99], "data.path": "/data", "data.depth": None, "data.none": {},
        "act": "relu", "n": 4,
    }  # fmt: skip
    assert [each.id for each in lab.find("Train", "params.opt.lr < 0.2")] == [run.id]
    assert [each.id for each in lab.find("Train", order_by="-params.opt.lr")] == [other.id, run.id]
    lab.delete(run.id)
    assert lab.params(run.id) == {}


def test_parameters_that_cannot_be_serialised_give_one_warning(lab, caplog):
    class Hostile:
        def __repr__(self):
            raise RuntimeError

    cycle = {}
    cycle["again"] = cycle
    odd = {"function": len, "hostile": Hostile(), "cycle": cycle, "huge": 2**70, "long": "x" * 99_999, "half": "\ud83d"}
    with lab.execution("Train", params=odd | {"": 1, "lr": 0.1}) as run:
        pass
    found = lab.params(run.id)
    assert (found["lr"], found["function"], found["hostile"]) == (0.1, "<built-in function len>", "<Hostile>")
    assert (len(found), len(caplog.records)) == (7, 1)
    with pytest.raises(InvalidValue, match="not a list"):
        flatten([1])


def test_many_parameters_are_stored_outside_the_object(lab):
    count = 300
    params = {f"p{number}": number for number in range(count)}
    with lab.execution("Train", params=params) as run, pytest.raises(InvalidValue, match="at most 10000"):
        run.log_params({f"q{number}": 1 for number in range(10_001 - count)})
    assert (lab.params(run.id), run.execution.custom, run.execution.state) == (params, {}, "COMPLETE")


def test_log_metrics_counts_steps_and_skips_non_numeric_values(lab, caplog):
    with lab.execution("Train") as run:
        for _ in range(3):
            run.log_metrics({"loss": np.float32(1), "note": "text"})
        run.log_metrics({"loss": 1}, step=10)
        run.log_metrics({"loss": 1})
    assert [each.step for each in lab.metric(run.id, "loss")] == [0, 1, 2, 10, 11]
    assert (lab.metric_names(run.id), len(caplog.records)) == (["loss"], 1)


def test_a_taken_name_or_external_id_is_refused_at_the_call(lab):
    taken = lab.put_artifact("Model", name="taken", external_id="x")
    with lab.execution("Train") as run:
        for fields in ({"name": "taken"}, {"external_id": "x"}):
            with pytest.raises(AlreadyExists) as caught:
                run.output("Model", **fields)
            assert caught.value.id == taken.id
        run.output("Model", name="free")
    assert (run.execution.state, len(lab.find("Model"))) == ("COMPLETE", 2)


async def test_asyncio_runs_check_names_and_log_models(tmp_path):
    (tmp_path / "weights").write_bytes(b"1")
    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        await md.define_type("Model")
        await md.define_type("Train", kind="execution")
        await md.put_artifact("Model", name="taken")
        async with md.execution("Train") as run:
            with pytest.raises(AlreadyExists):
                await run.add_output("Model", name="taken")
            assert (await run.log_model(tmp_path / "weights", "net")).name == "net@1"


@pytest.mark.heavy
def test_two_hundred_outputs_appear_at_one_revision(lab):
    with lab.execution("Train", context=["one", "two"]) as run:
        outputs = [
            run.output("Model", name=f"m{each}", external_id=f"x{each}", properties={"acc": each / 200})
            for each in range(200)
        ]
        with pytest.raises(UnitTooLarge, match="at most 200"):
            run.output("Model")
    revision = run.execution.revision
    assert {each.artifact.created for each in outputs} == {revision}
    assert len(lab.find("Model", "properties.acc >= 0 AND context = 'two'", limit=500)) == 200
    assert not lab.find("Model", "properties.acc >= 0 OR name = 'm1'", at=revision - 1)
    assert len(lab.edges(run.id, at=revision - 1)) == 2
    with pytest.raises(NotFound):
        lab.by_name("Model", "m1", at=revision - 1)


def test_a_cancelled_run_publishes_nothing(lab):
    with pytest.raises(RunLost, match="CANCELED"), lab.execution("Train", reclaim=True) as run:
        run.output("Model")
        lab.cancel(run.id)
    assert (lab.get(run.id).state, len(lab.find("Model"))) == ("CANCELED", 0)
    with pytest.raises(WrongState):
        lab.cancel(run.id)


def test_models_are_numbered_at_once_and_survive_a_failed_run(lab, tmp_path):
    data = lab.publish(lab.draft("dataset", "iris"))
    (tmp_path / "model" / "sub").mkdir(parents=True)
    with pytest.raises(MemoryError), lab.execution("Train", context="exp") as run:
        run.log_input("iris@latest", role="train")
        for number in range(1, 4):
            (tmp_path / "model/sub/weights").write_text(f"epoch {number}")
            made = run.log_model(tmp_path / "model", "net", aliases=["best"] * (number < 3), properties={"acc": number})
            assert made == lab.resolve("net") == lab.resolve(f"net@{number}")
        raise MemoryError
    best = lab.resolve("net@best")
    assert (fetch_files(best, None, None) / "sub/weights").read_text() == "epoch 2"
    assert data.id in lab.lineage(best, direction="up").nodes
    assert [each.version for each in lab.find("synod.model", "properties.acc > 1 AND context = 'exp'")] == ["2", "3"]
    with pytest.raises(NotFound, match="synod md alias net@production net@3"):
        lab.resolve("net@production")
    with pytest.raises(InvalidValue):
        lab.alias("net@1", best)


@pytest.mark.heavy
def test_files_figures_and_images_are_logged(lab, tmp_path):
    from matplotlib.figure import Figure
    from PIL import Image

    pixels = np.arange(24, dtype="uint8").reshape(2, 4, 3)
    (tmp_path / "a.txt").write_text("old")
    with lab.execution("Train") as run:
        run.log_artifact(tmp_path / "a.txt")
        run.log_artifact(tmp_path / "a.txt", "copies/b.txt")
        run.log_artifact(b"new", "a.txt")
        run.log_artifact(Figure(figsize=(1, 1)), "plots/figure.png")
        run.log_artifact(pixels, "array.png")
        run.log_artifact(pixels / 255, "floats.png")
        run.log_artifact(Image.fromarray(pixels), "pillow.png")
    paths = {name: fetch_files(each, None, None) for name, each in lab.files(run.id).items()}
    assert paths["a.txt"].read_text() == "new"
    assert (paths["copies/b.txt"].name, paths["copies/b.txt"].read_text()) == ("b.txt", "old")
    assert paths["plots/figure.png"].read_bytes().startswith(b"\x89PNG")
    for name in ("array.png", "floats.png", "pillow.png"):
        with Image.open(paths[name]) as image:
            assert (np.asarray(image) == pixels).all()


@pytest.mark.parametrize("name", ["../x", "/etc/x", "a/../../x", "", "a//b", "..", "a\0b"])
def test_a_name_cannot_leave_its_directory(lab, home, tmp_path, name):
    (tmp_path / "weights").touch()
    with lab.execution("Train") as run:
        with pytest.raises(InvalidValue):
            run.log_artifact(b"x", name)
        with pytest.raises(InvalidValue):
            run.log_model(tmp_path / "weights", name)
    assert not (home / "artifacts").exists()


def test_an_unwritable_location_keeps_artifacts_in_the_spool_for_sync(lab, tmp_path, monkeypatch, caplog):
    (tmp_path / "weights").write_text("1")
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "weights" / "below a file"))
    with lab.execution("Train") as run:
        for text in "12":
            (tmp_path / "weights").write_text(text)
            assert run.log_model(tmp_path / "weights", "net") is None
        run.log(0, {"loss": 1.0})
        assert len(caplog.records) == 1
    assert (run.execution.state, lab.metric_names(run.id)) == ("COMPLETE", ["loss"])
    monkeypatch.delenv("SYNOD_ARTIFACTS")
    lab.store.call(lambda store: upload_run(lab._inner(store).backend, *spooled_runs()))
    assert [fetch_files(each, None, None).read_text() for each in lab.versions("net")] == ["1", "2"]


def test_a_record_that_the_store_refuses_is_reported_and_stops_nothing(lab, tmp_path, caplog):
    lab.draft("dataset", "iris")
    (tmp_path / "weights").write_text("1")
    with lab.execution("Train") as run:
        run.log_input("nothing@1")
        assert run.log_model(tmp_path / "weights", "iris") is None
        run.log(0, {"loss": 1.0})
    assert (run.execution.state, lab.metric_names(run.id), len(caplog.records)) == ("COMPLETE", ["loss"], 2)
    assert "rejected the input 'nothing@1'" in caplog.messages[0]
    assert "'iris' is a dataset" in caplog.messages[1]


def test_long_transfers_show_their_progress(lab, monkeypatch, capsys):
    with lab.execution("Train") as run:
        run.log_artifact(b"quick", "quick.bin")
        assert capsys.readouterr().err == ""
        monkeypatch.setattr(progress, "LOG_LINE_S", 0)
        run.log_artifact(bytes(3_000_000), "long.bin")
    assert "uploading long.bin [########################] 100% of 3.0 MB" in capsys.readouterr().err


def test_the_command_line_is_recorded_without_secrets():
    arguments = ["train.py", "--hf-token", "abc", "--api_key=def", "db.password=ghi", "--max-tokens", "5", "a b"]
    assert command_line(arguments) == (
        "train.py --hf-token REDACTED --api_key=REDACTED db.password=REDACTED --max-tokens 5 'a b'"
    )
