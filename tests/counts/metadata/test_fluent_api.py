"""The cost of the top-level functions of `synod`, their connection reuse, and slow links."""

import asyncio
from contextlib import closing
from types import SimpleNamespace

import pytest

import synod
from replica.client.errors import WrongCluster
from replica.client.options import make_options
from synod.metadata.api import fluent
from synod.metadata.tracking import connections
from synod.metadata.tracking.connections import ConnectionCache
from synod.metadata.tracking.processes.owner import ANSWER_TIMEOUT_S
from synod.metadata.tracking.upload import progress
from tests import counts
from tests.support.trainings import wait_until

from .calls import TTL_S

pytestmark = pytest.mark.heavy

OPTIONS = make_options({})


@pytest.fixture
def where(s, store, monkeypatch):
    """The arguments with which a top-level function reaches the metered store, as a new client."""
    monkeypatch.setattr(store, "close", lambda: None)
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(s.path.parent / "cache"))
    monkeypatch.setattr(connections, "Store", lambda *_: store)
    return {"endpoints": "memory:", "prefix": s.md._prefix}


def train(s, where):
    with synod.start_run("t", params={"lr": 1}, ttl_s=TTL_S, **where) as run:
        run.log_metrics({"loss": 1.0})
        return run.log_model(s.path, name="m")


FUNCTIONS = {
    "a whole training": train,
    "synod.set_alias": lambda _, where: synod.set_alias("m@production", 1, **where),
    "synod.download": lambda _, where: synod.download("m@1", **where),
}


@pytest.mark.parametrize("name", FUNCTIONS)
@pytest.mark.counts
def test_a_function_keeps_its_budget(s, where, name):
    train(s, where)
    with s.meter.measure() as cost:
        FUNCTIONS[name](s, where)
    counts.check(name, cost)


@pytest.mark.parametrize("version", ["m", 2])
def test_set_alias_finds_a_version_that_the_nearest_replica_lacks(s, where, version):
    train(s, where)
    with s.meter.elsewhere():
        newest = s.other.publish(s.other.draft("model", "m"))
    assert synod.set_alias("m@production", version, **where) == newest == s.md.resolve("m@production")


@pytest.mark.parametrize(("unit", "latency_s"), [("rounds", ANSWER_TIMEOUT_S * 0.9), ("trips", ANSWER_TIMEOUT_S / 5)])
def test_a_slow_link_is_not_taken_for_an_outage(s, where, monkeypatch, caplog, *, unit, latency_s):
    train(s, where)
    wait = asyncio.wait
    # Time passes only with requests, and the deadline is checked in every iteration of the loop.
    monkeypatch.setattr(progress, "now", lambda: getattr(s.meter.cost, unit) * latency_s)
    monkeypatch.setattr(
        progress, "asyncio", SimpleNamespace(**vars(asyncio) | {"wait": lambda tasks, **_: wait(tasks, timeout=0)})
    )
    assert train(s, where).version == "2"
    assert "cannot be written" not in caplog.text


def test_consecutive_calls_share_a_connection(s, where, store, monkeypatch):
    opened = []
    monkeypatch.setattr(connections, "Store", lambda *arguments: opened.append(arguments) or store)
    monkeypatch.setattr(connections, "scheme_of", lambda _: "synod")
    monkeypatch.setattr(connections, "IDLE_S", 3600)
    monkeypatch.setattr(store, "options", fluent.own_options(store.url))
    with closing(connections.CONNECTIONS):
        train(s, where)
        synod.set_alias("m@production", train(s, where), **where)
    assert len(opened) == 1


class FakeStore:
    def __init__(self, url, options):
        self.url, self.options, self.closed = url, options, False

    def close(self):
        self.closed = True


@pytest.fixture
def cache(monkeypatch):
    monkeypatch.setattr(connections, "Store", FakeStore)
    monkeypatch.setattr(connections, "IDLE_S", 3600)
    with closing(ConnectionCache()) as cache:
        yield cache


def used(cache, url="host:1", options=OPTIONS):
    return cache.call(url, options, lambda store: store)


def test_a_connection_is_reused_only_for_the_same_cluster_and_credentials(cache):
    first = used(cache)
    assert used(cache) is first
    assert not first.closed
    assert used(cache, options=make_options({"token": "other"})) is not first
    assert first.closed
    assert used(cache, "local:/store").closed


def test_an_idle_connection_is_closed(cache, monkeypatch):
    monkeypatch.setattr(connections, "IDLE_S", 0)
    store = used(cache)
    wait_until(lambda: store.closed, "the connection to close")


def test_a_replaced_cluster_gets_a_new_connection(cache):
    old = used(cache)

    def work(store):
        if store is old:
            raise WrongCluster("restored")
        return store

    assert not cache.call("host:1", OPTIONS, work).closed
    assert old.closed


def test_no_connection_is_kept_once_the_interpreter_exits(cache, monkeypatch):
    monkeypatch.setattr(connections.threading.main_thread(), "is_alive", lambda: False)
    assert used(cache).closed


@pytest.mark.counts
def test_the_attempts_of_a_requeued_job_keep_their_budgets(s, where, monkeypatch):
    monkeypatch.setenv("MASTER_PORT", "29500")
    train(s, where)
    attempts = {"creating": {"step": 0}, "with a step": {"step": 1}, "resuming": {}, "joining": {"rank": 1}}
    for name, options in attempts.items():
        with s.meter.measure() as cost:
            run = synod.start_run(key="job", reopen=True, ttl_s=TTL_S, **options, **where)
        if run.is_owner:
            run.log_metrics({"loss": 1.0})
        run.finish()
        counts.check(f"job: {name}", cost, exactly=(), at_most=("rounds",))
