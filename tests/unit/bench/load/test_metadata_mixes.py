"""Metadata mixes: their files and plans, every call on a real store, and the verdict on planted faults."""

import itertools
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from typing import Any, get_args

import pytest

import synod
from bench.load.metadata.aliases import AliasRecorder
from bench.load.metadata.calls import UserState
from bench.load.metadata.catalog import Site
from bench.load.metadata.driver import MetadataDriver
from bench.results import RunVerdict
from bench.runs.planning import SuitePlan, plan_suite
from bench.suites.config import HistoryOptions, SuiteError, parse_suite
from bench.verdicts.linearizability import check_history
from bench.verdicts.metadata import check_metadata, combine_verdicts
from bench.workloads.calls import CALLS, Call, call_sequence
from bench.workloads.config import WorkloadError, load_workload, parse_workload
from tests.support.replica_process import replica_process


@pytest.mark.parametrize("name", ["sweep", "training", "serving", "browsing", "team"])
def test_even_a_short_sequence_of_calls_has_the_shares_of_its_mix(name):
    workload = load_workload(name)
    for seed in range(20):
        counts = Counter(itertools.islice(call_sequence(workload.calls, Random(seed)), 100))
        assert counts == pytest.approx({call: 100 * share for call, share in workload.shares.items()}, abs=2)


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ({"calls": {"log": 1}}, "there is no 'log'.*log_metrics"),
        ({"calls": {"lineage": 0}}, "all weights are 0"),
        ({"calls": {"lineage": float("nan")}}, "calls.lineage"),
        ({"calls": {"lineage": 1}, "writes": 0.5}, "writes: cannot be combined"),
        ({"calls": {"lineage": 1}, "tracking": {"steps": 251}}, "tracking.steps"),
        ({"tracking": {"runs": 5}}, "there are no calls"),
    ],
)
def test_an_invalid_mix_is_rejected_by_field(table, message):
    with pytest.raises(WorkloadError, match=message):
        parse_workload(table)


def planned(**fields: Any) -> SuitePlan:
    targets = [{"protocol": "raft"}, {"protocol": "epaxos"}, {"target": "simulated"}]
    experiment = {"name": "mix", "workload": "team", "cluster": {"topology": "wan3"}, **fields}
    return plan_suite(parse_suite({"repetitions": 1, "targets": targets, "experiments": [experiment]}))


def test_users_are_divided_by_weight_among_regions_with_and_without_replicas():
    suite = planned(cluster={"topology": "wan5"}, load={"in_flight": 8, "clients": {"japan": 3, "ohio": 1}})
    [plan] = suite.plans
    assert (plan.client_shares, plan.in_flight_by_generator()) == ({"ohio": 0.25, "japan": 0.75}, [2, 6])
    assert "total order" in suite.skipped[0].reason
    assert "needs the target synod" in suite.skipped[1].reason


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"load": {"clients": {"mars": 1}}}, "no region 'mars'"),
        ({"load": {"clients": {"ohio": -1}}}, "load.clients.ohio"),
        ({"load": {"clients": {"ohio": 1}}, "cluster": {}}, "need a topology"),
        ({"load": {"in_flight": 1000}}, "at most 64 users"),
        ({"cluster": {"consistency": "stale"}}, "cluster.consistency"),
        ({"cluster": {"topology": "wan5", "leader": "japan"}, "load": {"clients": {"ohio": 1}}}, "no replica is in"),
        ({"faults": [{"at_s": 1, "kind": "kill", "region": "mars"}]}, "no replica is in 'mars'"),
    ],
)
def test_an_impossible_run_is_refused_before_anything_starts(fields, message):
    with pytest.raises(SuiteError, match=message):
        planned(**fields)


def test_a_full_alias_history_ends_before_the_first_call_that_it_lacks():
    recorder = AliasRecorder(1)

    def overtaken() -> int:
        recorder.write("model", 1, lambda: None)
        recorder.write("model", 2, lambda: None)
        return 2

    recorder.read("model", overtaken)
    recording = recorder.finish()
    [kept] = recording.operations
    assert recording.until is not None
    assert recording.until <= kept.invoked


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory) -> Iterator[str]:
    with replica_process(tmp_path_factory.mktemp("replica")) as address:
        yield address


@pytest.fixture
def site(endpoint: str, tmp_path: Path) -> Site:
    return Site(url=endpoint, prefix=f"{uuid.uuid4().hex}/", directory=tmp_path, timeout_s=60.0)


@contextmanager
def one_user(site: Site, *calls: str) -> Iterator[MetadataDriver]:
    workload = parse_workload({"calls": dict.fromkeys(calls, 1), "tracking": {"runs": 1, "models": 1}})
    with closing(MetadataDriver(workload, site, operations_max=1000)) as driver:
        driver.prepare(["user"], seed=1, preload=True)
        yield driver


def verdict_of(driver: MetadataDriver, site: Site) -> RunVerdict:
    aliases = check_history(
        [("user", driver.aliases.finish())],
        loaded=[("loader", driver.preloaded.finish())],
        start=0.0,
        total=1,
        stale=False,
        revisions="none",
        options=HistoryOptions(),
        faults=[],
        directory=site.directory,
        run_id="run",
        attributes={},
    )
    with synod.connect(site.url) as store:
        return combine_verdicts(aliases, store.call(lambda inner: check_metadata(inner, site.prefix, driver.ledgers())))


def test_every_call_works_and_the_verdict_covers_both_apis(site):
    with one_user(site, *get_args(Call)) as driver:
        for call in ("end_run", *CALLS):
            driver.users[0].perform(call)
    verdict = verdict_of(driver, site)
    assert (verdict.answer, verdict.checked) == ("ok", 8)
    assert verdict.metadata is not None
    assert verdict.metadata.points == 2 * 2 * 5 * 4, "each API logs once in the warm-up, and once after it"


def test_the_warm_up_makes_every_call_and_leaves_a_run_to_end(site):
    with one_user(site, "start_run", "log_metrics", "log_model") as driver:
        ended, current = driver.users[0].state.ledgers
        assert (ended.ended, current.ended, current.steps, len(current.models)) == (True, False, 5, 1)


def test_a_planted_stale_read_fails_the_verdict(site, monkeypatch):
    monkeypatch.setattr(UserState, "choose_version", lambda _: ("model-0", 1))
    with one_user(site, "resolve_alias") as driver, synod.connect(site.url) as store:
        before, resolve = synod.Metadata(store, prefix=site.prefix).revision(), synod.Metadata.resolve
        driver.users[0].perform("set_alias")
        driver.users[0].perform("resolve_alias")
        assert verdict_of(driver, site).good
        monkeypatch.setattr(synod.Metadata, "resolve", lambda self, text: resolve(self, text, at=before))
        driver.users[0].perform("resolve_alias")
    assert verdict_of(driver, site).answer == "violation"


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("stored", "message"),
    [
        ([], "the acknowledged point at step 7 is lost"),
        ([0.125, 0.125], "the point at step 7 is stored 2 times"),
        ([7.0], "the value 7.0 at step 7 was never logged"),
    ],
)
def test_a_planted_lost_doubled_or_changed_point_fails_the_verdict(site, monkeypatch, stored, message):
    log = synod.SyncRun.log

    def planted(run: synod.SyncRun, step: int, values: dict[str, float]) -> None:
        for loss in stored if step == 7 else [values["loss"]]:
            log(run, step, values | {"loss": loss})

    with one_user(site, "log_metrics") as driver:
        monkeypatch.setattr(synod.SyncRun, "log", planted)
        driver.users[0].perform("log_metrics")
    verdict = verdict_of(driver, site)
    assert (verdict.answer, verdict.reason) == ("violation", f"run user-0, loss: {message}")


@pytest.mark.heavy
def test_a_write_may_be_missing_only_if_it_was_not_acknowledged(site):
    with one_user(site, "log_metrics", "resolve_alias") as driver:
        pass
    driver.ledgers()[0].send_steps(5)
    unsent = driver.users[0].state.new_ledger()
    assert verdict_of(driver, site).good
    unsent.created = True
    assert verdict_of(driver, site).reason == "run user-1 is stored 0 times"
    unsent.created, unsent.models = False, [12345]
    assert verdict_of(driver, site).answer == "violation"


@pytest.mark.heavy
def test_a_mix_that_only_reads_is_checked_against_its_preload(site):
    with one_user(site, "resolve_alias") as driver, synod.connect(site.url) as store:
        assert verdict_of(driver, site).good
        synod.Metadata(store, prefix=site.prefix).delete(driver.users[0].state.choose_run())
    assert verdict_of(driver, site).reason == "run preloaded-0 is stored 0 times"
