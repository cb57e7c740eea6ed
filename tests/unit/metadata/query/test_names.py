"""Names in filters, orders and references, as people write them."""

from pathlib import Path

import pytest

from synod.metadata import FilterError, NotFound
from synod.metadata.model import SERIAL_BITS


@pytest.fixture
def runs(lab):
    made = []
    for loss in (0.3, 0.1, 0.2):
        run = lab.put_execution("Train", custom={"opt": {"lr": loss}, "weight decay": loss})
        lab.log_metrics(run, {"val/loss": [(0, loss)], "diverged": [(0, float("nan"))]})
        lab.log_params(run, {"batch size": loss})
        lab.tag(run, {"the stage": str(loss)})
        made.append(run.id)
    return made


@pytest.mark.heavy
@pytest.mark.parametrize(
    "field",
    [
        "metrics.`val/loss`", "metrics.`val/loss`.min", 'metrics."val/loss"', "custom.opt.lr", "custom.`weight decay`",
        'custom."weight decay"', "params.`batch size`",
    ],
)  # fmt: skip
def test_quoted_and_nested_names_filter_and_sort(lab, runs, field):
    assert [each.id for each in lab.find("Train", order_by=field)] == [runs[1], runs[2], runs[0]]
    assert [each.id for each in lab.find("Train", f"{field} > 0.25")] == [runs[0]]


@pytest.mark.parametrize(
    ("order", "meant"),
    [
        ("metrics.val_loss", "val/loss"),
        (["state", "-metrics.`val/los`.min"], "val/loss"),
        ("params.batch_size", "batch size"),
        ("tags.stage", "the stage"),
        ("custom.opt.rl", "opt.lr"),
    ],
)
def test_an_unknown_name_in_an_order_is_reported_with_near_matches(lab, runs, order, meant):
    with pytest.raises(FilterError, match=f"did you mean '{meant}'"):
        lab.find("Train", order_by=order)


def test_a_known_name_without_a_value_sorts_last_unless_no_match_has_one(lab, runs):
    bare = lab.put_execution("Train")
    assert [each.id for each in lab.find("Train", order_by="metrics.val/loss")] == [runs[1], runs[2], runs[0], bare.id]
    for source, order in ((f"id = {bare.id}", "metrics.val/loss"), ("", "metrics.diverged.min")):
        with pytest.raises(FilterError, match="none of the selected runs has the metric"):
            lab.find("Train", source, order_by=order)


def test_none_and_paths_are_kept_and_none_deletes_in_an_update(lab):
    made = lab.put_artifact("Data", uri=Path("/data"), custom={"depth": None, "out": {"dir": Path("/out")}, "x": 1})
    assert (made.uri, lab.get(made).custom) == ("/data", {"depth": None, "out": {"dir": "/out"}, "x": 1})
    assert lab.update(made, custom={"x": None}).custom == {"depth": None, "out": {"dir": "/out"}}
    assert lab.update(made, custom={"depth": None}).custom == {"out": {"dir": "/out"}}
    with lab.execution("Train", custom={"depth": None}) as run:
        output = run.output("Model", uri=Path("/model"), custom={"depth": None})
    assert run.execution.custom == output.artifact.custom == {"depth": None}


def test_every_printed_reference_is_accepted(lab):
    model, run = lab.put_artifact("Model", name="a:b"), lab.put_execution("Train")
    version = lab.publish(lab.draft("dataset", "iris"))
    assert (lab.resolve("Model:a:b"), lab.resolve(version.label)) == (model, version)
    number = run.id & (1 << SERIAL_BITS) - 1
    for text in (run.label, str(run.id), f"#{number}", f"Train #{number}", str(number)):
        assert lab.lookup(text) == run
    for text in ("Model:c", "#999999", f"Model:{run.id}", "9" * 30):
        with pytest.raises(NotFound):
            lab.lookup(text)
    with pytest.raises(NotFound, match="not an artifact"):
        lab.resolve(run.label)
