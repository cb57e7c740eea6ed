"""Every public call stays within its budget of consensus rounds and requests."""

import inspect

import pytest

from synod.metadata import AlreadyExists, AsyncMetadata, Metadata, NotFound, WrongState
from synod.metadata.model import SERIAL_BITS
from synod.metadata.storage.serials import BLOCK_SERIALS
from synod.metadata.sync_run import SyncRun
from tests import counts

from .calls import LOW_LEVEL, READS, RUN_CALLS, TTL_S, WRITES, enter_and_leave

pytestmark = pytest.mark.heavy

CALLS = {f"md.{name}": call for name, call in (READS | WRITES | LOW_LEVEL).items()}
CALLS |= {f"run.{name}": call for name, call in RUN_CALLS.items()}


def public_methods(cls):
    return {name for name, _ in inspect.getmembers(cls, inspect.isfunction) if not name.startswith("_")}


def test_every_public_method_has_a_budget():
    assert public_methods(Metadata) == READS.keys() | WRITES.keys()
    assert public_methods(AsyncMetadata) - public_methods(Metadata) == LOW_LEVEL.keys()
    assert public_methods(SyncRun) == RUN_CALLS.keys()


@pytest.mark.parametrize("name", CALLS)
@pytest.mark.counts
def test_a_warm_call_keeps_its_budget(name, new_scene, meter):
    call = CALLS[name]
    call(new_scene())
    with meter.measure() as cost:
        call(new_scene())
    counts.check(name, cost, at_most=("trips", "requests"))
    if call in READS.values() and name != "md.diff":  # which is given its revisions
        assert cost.rounds, "a read without a round is not linearizable"


STARTS = {
    "plain": lambda s: s.md.execution("Train", ttl_s=TTL_S),
    "with parameters": lambda s: s.md.execution("Train", params={"lr": 1}, ttl_s=TTL_S),
    "md.resume": lambda s: s.md.resume(s.failed, ttl_s=TTL_S),
}


@pytest.mark.counts
@pytest.mark.parametrize("name", STARTS)
def test_the_start_of_a_run_keeps_its_budget(name, new_scene, meter):
    enter_and_leave(STARTS[name](new_scene()))
    with meter.measure() as cost, STARTS[name](new_scene()):
        counts.check(f"start: {name}", cost, at_most=())


@pytest.mark.parametrize("name", ["resolve", "find", "lineage", "alias", "tag", "put_input", "publish"])
def test_the_first_call_of_a_client_takes_one_round_too(name, new_scene, meter):
    scene = new_scene()
    scene.md = Metadata(scene.md.store, prefix=scene.md._prefix)
    with meter.measure() as cost:
        CALLS[f"md.{name}"](scene)
    assert cost.rounds == 1, cost.log


def test_an_error_or_no_change_takes_one_round(new_scene, meter):
    s = new_scene()
    s.md.put_artifact("Data")
    for error, call in [
        (AlreadyExists, lambda: s.md.put_artifact("Data", name=s.data.name)),
        (NotFound, lambda: s.md.update(s.data.id + 1000, uri="x")),
        (WrongState, lambda: s.md.publish(s.version)),
    ]:
        with meter.measure() as cost, pytest.raises(error):
            call()
        assert cost.rounds == 1, cost.log
    with meter.measure() as cost:
        s.md.tag(s.data, {"absent": None})
    assert cost.rounds == 1, cost.log


def test_a_new_block_of_serial_numbers_adds_no_round(lab, meter):
    first = lab.put_artifact("Data")
    with meter.measure() as cost:
        ids = [lab.put_artifact("Data").id for _ in range(BLOCK_SERIALS)]
    assert (cost.rounds, cost.requests) == (BLOCK_SERIALS, BLOCK_SERIALS + 1)
    assert ids == list(range(first.id + 1, first.id + 1 + BLOCK_SERIALS))


def test_only_a_reference_that_needs_a_lookup_adds_a_round(new_scene, meter):
    s = new_scene()
    run = s.failed
    s.md.get(run)
    for ref, rounds in [(str(run.id), 1), (run.mlflow_id, 1), (f"#{run.id % (1 << SERIAL_BITS)}", 2)]:
        with meter.measure() as cost:
            s.md.tags(ref)
        assert cost.rounds == rounds, cost.log
    alias = s.moved
    with meter.measure() as cost:
        s.md.alias(alias, 1, if_current=2)
    assert cost.rounds == 1, cost.log
