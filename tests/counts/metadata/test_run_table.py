"""The table of runs: its content, its cost, and the warnings of frames that lack rows."""

import random

import pandas as pd
import pytest

import synod
from synod.metadata import AsyncMetadata
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Metric, Pair
from synod.metadata.model import RUN_TYPE
from synod.metadata.query import run_table
from synod.metadata.storage import id_scan
from synod.metadata.storage.keys import hexadecimal
from synod.metadata.tracking import connections
from tests import counts

from .calls import TTL_S

pytestmark = pytest.mark.heavy

SEED = 2**62 + 1


@pytest.fixture
def where(new_scene, md, store, monkeypatch):
    monkeypatch.setattr(store, "close", lambda: None)
    monkeypatch.setattr(connections, "Store", lambda *_: store)
    return {"endpoints": "memory:", "prefix": md._prefix}


def log_through_mlflow(md, experiment, count, *, deleted=()):
    async def log(store):
        mlflow = MlflowStore(AsyncMetadata(store, prefix=md._prefix), "")
        experiment_id = await mlflow.experiments.create(experiment)
        for number in range(count):
            run_id = (await mlflow.runs.create(experiment_id, name=f"m{number}", start_time=1 + number)).info.run_id
            params = [Pair("lr", "1e-5"), Pair("depth", str(number))]
            await mlflow.logger.log_batch(run_id, [Metric("acc", number / 8, 1, 0)], params, [Pair("team", "b")])
            await mlflow.runs.update(run_id, "FINISHED", 1000, None)
            if number in deleted:
                await mlflow.runs.set_deleted(run_id, deleted=True)
        await mlflow.metadata.backend.merger.merge_all()

    md.store.call(log)


def test_native_and_mlflow_runs_share_one_frame(md, where):
    log_through_mlflow(md, "it's", 3, deleted=[0])
    with synod.start_run("elsewhere", ttl_s=TTL_S, **where):
        pass
    params = {"lr": 0.1, "seed": SEED, "net": {"layers": [1, 2]}}
    with synod.start_run("live", experiment="it's", params=params, tags={"team": "a"}, ttl_s=TTL_S, **where) as run:
        run.log_metrics({"acc": 0.9})
        run.log_metrics({"acc": 0.5})
        run.flush()
        frame = synod.runs("it's", **where)
    assert frame.index[0] == run.id
    assert frame[["name", "state", "params.lr", "metrics.acc", "tags.team"]].to_numpy().tolist() == [
        ["live", "RUNNING", 0.1, 0.5, "a"],
        ["m2", "COMPLETE", 1e-5, 0.25, "b"],
        ["m1", "COMPLETE", 1e-5, 0.125, "b"],
    ]
    assert frame["params.seed"].tolist() == [SEED, pd.NA, pd.NA]
    assert frame["params.net.layers"].iloc[0] == (1, 2)
    assert not [name for name in frame if "synod.param" in name]
    assert md.runs("it's", at=frame.attrs["revision"]).equals(frame)
    assert len(md.runs("it's", deleted=True)) == 4
    assert md.runs()["experiment"].value_counts().to_dict() == {"it's": 3, "default": 1}
    assert md.runs(["default", "it's"]).equals(md.runs())


def test_a_filter_matches_what_find_matches(md, meter, monkeypatch):
    monkeypatch.setattr(run_table, "BATCH_RUNS", 4)
    log_through_mlflow(md, "a", 6)
    log_through_mlflow(md, "b", 3)
    for text, count in {
        "metrics.acc.max > 0.3 OR params.depth = 0": 4,
        "name = 'm1'": 1,
        "context = 'b'": 0,
        "context = 'a' AND tags.team = 'b' AND NOT params.depth IN (1, 2)": 4,
        "metrics.acc IS NULL": 0,
        "params.depth IS NOT NULL": 6,
    }.items():
        frame = md.runs("a", text)
        assert sorted(frame.index) == [run.id for run in md.find_all(RUN_TYPE, f"context = 'a' AND ({text})")]
        assert len(frame["name"]) == count
    with pytest.raises(synod.NotFound, match=r"no experiment 'c'.*'a'.*'b'"):
        md.runs("c")
    with pytest.raises(synod.FilterError):
        md.runs("a", "metrics.acc >")
    with pytest.raises(synod.InvalidValue):
        md.runs(7)


def test_an_empty_store_has_an_empty_frame(md, meter):
    assert md.runs()["state"].tolist() == []


@pytest.mark.counts
def test_more_runs_than_a_page_take_no_more_requests(md, meter, where):
    costs = {}
    for count in (2, 101):
        log_through_mlflow(md, f"e{count}", count)
        with meter.measure() as costs[count]:
            assert len(synod.runs(f"e{count}", filter="params.depth >= 0", **where)) == count
    assert costs[101].rounds == 1, costs[101].log
    assert costs[101].requests == costs[2].requests, costs[101].log
    counts.check("synod.runs", costs[101])
    assert costs[101].records - costs[2].records == 99 * 7  # membership, run, two parameters, two tags, metric
    page = md.find(RUN_TYPE)
    with pytest.raises(synod.InvalidValue, match=r"only 100 rows\. There are more"):
        page.to_pandas()
    assert len(page.to_pandas(partial=True)) == 100
    assert md.find(RUN_TYPE, page=page.next).to_pandas().attrs["complete"]


def test_every_cut_result_says_so(lab, meter):
    data, model = lab.put_artifact("Data"), lab.put_artifact("Model")
    training = lab.put_execution("Train")
    lab.put_input(training, data)
    lab.put_output(training, model)
    lab.update(data, properties={"rows": 1})
    for result in (lab.find(limit=1), lab.lineage(model, hops=1), lab.history(data, limit=1)):
        assert not result.to_pandas().attrs["complete"]
        assert "re more" in result._repr_html_()


def test_a_skip_scan_finds_every_key_and_reads_few_others(md, store, meter, monkeypatch):
    monkeypatch.setattr(id_scan, "PAGE_KEYS_MAX", 8)
    monkeypatch.setattr(id_scan, "SKIPPED_KEYS_MAX", 2)
    monkeypatch.setattr(id_scan, "FETCHES_MAX", 4)
    rng = random.Random(1)
    keys = [[b"scan/%s/%02d" % (hexadecimal(n), k) for k in range(rng.choice((0, 1, 3, 12)))] for n in range(60)]
    for group in keys:
        for key in group:
            store.put(key, b"")
    revision = md.revision()
    for count in range(61):
        ids = sorted(rng.sample(range(60), count))
        with meter.measure() as cost:
            groups = store.call(
                lambda inner, ids=ids: id_scan.scan_ids(AsyncMetadata(inner).backend.db, b"scan/", ids, revision)
            )
        assert [[item.key for item in group] for group in groups] == [keys[number] for number in ids]
        assert cost.records <= sum(map(len, groups)) + 4 * count + 8


@pytest.mark.parametrize("sparse_max", [0, 1000])
def test_runs_are_ordered_limited_and_cut_to_columns(md, where, monkeypatch, sparse_max):
    monkeypatch.setattr(run_table, "SPARSE_RUNS_MAX", sparse_max)
    log_through_mlflow(md, "a", 5, deleted=[4])
    log_through_mlflow(md, "b", 7)
    whole = md.runs("a")
    assert md.runs("a", "metrics.acc >= 0").equals(whole)
    assert md.runs("a", limit=2).equals(whole[:2])
    assert md.runs("a", order_by="params.depth").equals(whole[::-1])
    assert md.runs("a", columns=whole.columns[::-1]).equals(whole[whole.columns[::-1]])
    assert md.runs([], limit=1).empty
    md.log_metrics(whole.index[-1], {"acc": [(1, 0.7), (2, 0.0)], "grad.max": [(0, 5.0)]})
    best = synod.runs("a", order_by="-metrics.acc.max", limit=2, **where)
    assert best[["name", "metrics.acc.max"]].to_numpy().tolist() == [["m0", 0.7], ["m3", 0.375]]
    columns = ["experiment", "metrics.acc.max_step", "metrics.grad.max"]
    chosen = synod.runs(order_by=["-metrics.acc.max", "name"], limit=2, columns=columns, **where)
    assert chosen.fillna(-1).to_numpy().tolist() == [["b", 0, -1], ["a", 1, 5]]
    assert chosen.attrs["revision"]
    assert list(md.runs("a", "name = 'none'", columns=columns)) == columns


def test_a_wrong_order_limit_or_column_is_refused(md, meter):
    log_through_mlflow(md, "a", 1)
    for arguments, problem in [
        ({"order_by": "metrics.ac"}, "did you mean 'acc'"),
        ({"order_by": "metrics.acc DESC"}, "'-metrics.acc' descending"),
        ({"columns": ["params.dept"]}, "did you mean 'depth'"),
        ({"columns": "lr"}, "write 'params.lr'"),
        ({"columns": [1]}, "name of a column"),
        ({"limit": 0}, "limit"),
    ]:
        with pytest.raises(synod.MetadataError, match=problem):
            md.runs("a", **arguments)


def test_a_selective_call_moves_at_most_twice_the_bytes_of_find_and_its_rows(md, meter, where):
    with meter.elsewhere():
        for number in range(40):
            params = {f"model.p{each}": each for each in range(60)} | {"seed": number % 20}
            with synod.start_run(f"r{number % 20}", params=params, tags={"fold": number % 20}, **where) as run:
                run.log_metrics({f"m{each}": number % 20 for each in range(10)})
    queries = [{"filter": text} for text in ("params.seed = 7", "metrics.m0 > 18", "tags.fold = '3'", "name = 'r5'")]
    for query in [*queries, {"order_by": "metrics.m1", "limit": 2}, {"order_by": "-params.seed", "limit": 2}]:
        md.find(kind="execution", **query)  # fills the caches for both calls
        with meter.measure() as reference:
            found = md.find(kind="execution", **query)
            md.summaries(found.items)
            for each in found:
                md.params(each)
                md.tags(each)
        with meter.measure() as cost:
            assert len(md.runs(**query)) == len(found) == 2
        assert cost.bytes <= 2 * reference.bytes, query
    with meter.measure() as whole:
        md.runs()
    with meter.measure() as narrow:
        md.runs(columns=["params.seed", "metrics.m0"])
    assert narrow.bytes < whole.bytes / 3


def test_a_finished_run_is_read_without_opening_the_store(md, where, tmp_path):
    weights = tmp_path / "weights.txt"
    with synod.start_run("net", experiment="e", params={"opt": {"lr": 0.1}}, tags={"a": "b"}, **where) as logged:
        logged.log_artifact(b"notes", "notes.txt")
        for step, loss in enumerate((3.0, 1.0, 2.0)):
            logged.log_metrics({"val/loss": loss}, step=step)
            weights.write_text(f"step {step}")
            logged.log_model(weights, "net", step=step)
    run = synod.get_run(synod.runs("e", **where).index[0], **where)
    assert run.mlflow_id == logged.mlflow_id
    assert (run.name, run.state, run.experiment) == ("net", "COMPLETE", "e")
    assert (run.params, run.tags, run.metrics) == ({"opt.lr": 0.1}, {"a": "b"}, {"val/loss": 2.0})
    assert run.curves("val/loss").to_pandas()["value"].tolist() == [3, 1, 2]
    assert (list(run.files()), run.download("notes.txt").read_text(), run.logs()) == (["notes.txt"], "notes", "")
    assert synod.download(run.models(order_by="metrics.val/loss")[0], **where).read_text() == "step 1"
    for ref in (logged, run, "net", run.execution.mlflow_id):
        assert synod.get_run(ref, **where).id == logged.id
    with pytest.raises(synod.NotFound, match="available: val/loss"):
        run.curves("loss")
    with pytest.raises(synod.InvalidValue, match="not a run"):
        synod.get_run("net@1", **where)
    with pytest.raises(synod.NotFound, match="no run is called"):
        synod.get_run("net", experiment="other", **where)


def test_a_broad_or_an_indexed_filter_takes_no_request_for_each_run(md, meter, where):
    with meter.elsewhere():
        for number in range(80):
            params = {f"p{each}": number for each in range(8)}
            with synod.start_run(params=params, tags={"team": "a", "number": number}, **where) as run:
                run.log_metrics({"acc": number, "loss": -number})
    whole = md.runs()
    queries = [{"filter": text} for text in ("params.p0 > 0", "metrics.acc > 0", "metrics.acc != 0")]
    for query in [*queries, {"filter": "tags.team = 'a' AND params.p1 > 0", "order_by": "metrics.loss"}]:
        for experiment in (None, "default"):
            with meter.measure() as cost:
                assert md.runs(experiment, **query).equals(whole[:-1])
            assert cost.requests <= 60, (query, cost.log)
    for text in ("params.p0 > 77", "metrics.acc > 77", "metrics.acc = 78 OR params.p0 = 79"):
        assert md.runs("default", text, order_by="params.p1").equals(whole[1::-1])
    for text in ("tags.number = '79'", "metrics.loss.min < -78"):  # an index also serves within an experiment
        with meter.measure() as cost:
            assert md.runs("default", text).equals(whole[:1])
        assert cost.requests <= 40, cost.log
