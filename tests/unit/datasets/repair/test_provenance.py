"""`impact` follows nested runs and versions that were published inside a run, and survives the deletion of runs."""

from contextlib import nullcontext
from random import Random

import pytest
from click.testing import CliRunner

import synod
from synod.cli import main
from synod.metadata.maintenance.check import check
from synod.metadata.maintenance.space.provenance import ProvenanceKeeper
from synod.metadata.runs.attempts.forks import link_tags
from tests.support.sweeps import sweep

pytestmark = pytest.mark.heavy


@pytest.fixture
def train(md, tmp_path):
    """Return a function that runs a training, and returns its id. Its model has its name."""
    md.define_type("Train", kind="execution")
    (tmp_path / "weights").write_text("w")

    def train(name, *inputs, model=True, parent=None, fork_from=None):
        tags = fork_from and link_tags(md.get(fork_from), 0, "")
        with md.execution("Train", name=name, parent=parent, tags=tags) as run:
            for each in inputs:
                run.log_input(each)
            if model:
                run.log_model(tmp_path / "weights", name)
        return run.id

    return train


def publish(md, name):
    return md.publish(md.draft("dataset", name))


def models(md, version):
    return {each.name.removesuffix("@1") for each in md.impact(version).models}


def test_a_model_keeps_its_inputs_which_block_no_deletion_and_are_no_outputs(md, train):
    claims = publish(md, "claims")
    run = train("fraud", claims)
    md.alias("fraud@production", "fraud@1")
    md.delete(run, keep="used", dry_run=True)
    assert not md.tags(md.resolve("fraud@1"))
    md.delete(run, keep="used")
    found = md.impact(claims)
    assert [(each.name, each.aliases, each.via) for each in found.models] == [
        ("fraud@1", ("fraud@production",), ("(a deleted run)",))
    ]
    assert (found.unfollowed, md.edges(claims.id)) == ((), [])
    md.archive(claims)
    md.purge(claims)
    assert models(md, claims) == {"fraud"}
    assert not md.store.call(check).count


def test_a_sweep_is_followed_down_and_up_but_not_to_a_trial_with_other_data(md, train):
    shared, own, other = (publish(md, name) for name in ("shared", "own", "other"))
    parent = train("best", shared)
    train("first", own, parent=parent)
    train("second", other, parent=parent)
    train("third", parent=parent)
    assert models(md, shared) == {"best", "first", "second", "third"}
    assert models(md, own) == {"best", "first", "third"}


def test_a_data_set_that_was_published_inside_a_run_is_followed(md, train):
    raw = publish(md, "raw")
    with md.execution("Train") as run:
        run.log_input(raw)
        features = publish(md, "features")
    train("unrelated", publish(md, "later"))
    train("net", features)
    assert [(each.name, each.via) for each in md.impact(raw).models] == [("net@1", ("features@1.0.0",))]
    md.delete(run.id)
    assert models(md, raw) == {"net"}


def test_so_is_one_of_asyncio(md, train):
    raw = publish(md, "raw")
    md.define_type("Prepare", kind="execution")

    async def prepare(store):
        inner = md._inner(store)
        async with inner.execution("Prepare") as run:
            run.log_input(raw)
            return await inner.publish(await inner.draft("dataset", "features"))

    train("net", md.store.call(prepare))
    assert models(md, raw) == {"net"}


def test_a_model_without_provenance_is_named(md, train, monkeypatch):
    async def forget(*_):
        """Delete as earlier releases do."""

    claims = publish(md, "claims")
    assert md.impact(claims).unfollowed == ()
    monkeypatch.setattr(ProvenanceKeeper, "preserve", forget)
    md.delete(train("fraud", claims), keep="models")
    monkeypatch.setattr("synod.cli.datasets.impact.open_metadata", lambda *_, **__: nullcontext(md))
    said = CliRunner().invoke(main, ["data", "impact", "claims@1.0.0"]).output
    assert "No run or model is known to have used claims@1.0.0" in said
    assert "only if it gave log_input the version" in said
    assert "the model fraud@1 has no run" in said


@pytest.mark.parametrize("seed", range(sweep(12)))
def test_no_deletion_hides_a_model_that_it_leaves(md, train, seed):
    draw, runs, made = Random(seed), [], []
    data = [publish(md, f"d{number}") for number in range(3)]
    for number in range(8):
        inputs = draw.sample(data + [f"{name}@1" for name in made], draw.choice((0, 0, 1, 2)))
        links = {}
        if runs and draw.random() < 0.7:
            links = draw.choice([{"parent": draw.choice(runs)}] * 2 + [{"fork_from": draw.choice(runs)}])
        has_model = draw.random() < 0.7
        runs.append(train(f"m{number}", *inputs, model=has_model, **links))
        made += [f"m{number}"] * has_model
    before = [models(md, each) for each in data]
    for run in draw.sample(runs, len(runs)):
        try:
            md.delete(run, keep=draw.choice(("models", "models", "used")), cascade=draw.random() < 0.2)
        except (synod.NotFound, synod.Referenced):
            continue
        left = {name for name in made if md.versions(name)[0].state != "PURGED"}
        assert [models(md, each) & left for each in data] == [each & left for each in before]
