"""Four laws of tracking. `make laws` tries each on 2,000 fresh examples."""

import itertools
import logging
import math
from dataclasses import replace

import hypothesis
import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from synod.metadata.metrics.archive import PointArchive
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.model.clocks import ClockReading
from synod.metadata.runs.attempts.starter import AttemptStarter
from synod.metadata.tracking.upload.backfill import Backfill
from synod.metadata.transfer.resumed_runs import ResumedRunLoader
from tests.laws.events import Continue, Detach, Evaluate, Maintain, Move, Promote, Sync, play, spooled_processes
from tests.laws.frameworks import TRAINERS
from tests.laws.jobs import HOSTS, Job, Launch, jobs, pick
from tests.laws.laws_support import BATCH_EXAMPLES, FRESH_EXAMPLES, law
from tests.laws.world import new_world
from tests.model.planted import PlantedBug
from tests.model.rules.declaration import one_of

pytestmark = pytest.mark.timeout(900 + 5 * BATCH_EXAMPLES)


ENDS = ("failed", "complete", "killed")
POSITION = st.integers(0, 3)
CONNECTED_JOB = jobs(offline=[False], model=["net@best", "net", None], keep=[1, None])
ENDED_JOB = jobs(offline=[False], end=ENDS)
OFFLINE_JOB = jobs(offline=[True], api=["start_run", "start_run", *TRAINERS], end=ENDS)
PROMOTE = st.builds(Promote, one_of(*HOSTS), st.none() | POSITION)
MOVE = st.builds(Move, one_of(True, True, False))


def few(element, least):
    """Return a strategy for lists of ``least`` elements, or less often of one more. Each job takes about 40 ms."""
    return one_of(least, least, least + 1).flatmap(lambda size: st.lists(element, min_size=size, max_size=size))


def histories(job, *others):
    """Return a strategy for a few jobs, each followed by some other events."""
    episodes = few(st.tuples(job, st.lists(st.one_of(others), max_size=2)), 2)
    return episodes.map(lambda drawn: [event for first, rest in drawn for event in (first, *rest)])


def with_exact_key(job):
    """Avoid the one exception to the law of order: a key that may continue the child of another parent."""
    if job.parent == "":
        return replace(job, key=None, api="start_run")
    if job.parent and job.key:
        return replace(job, key=f"{job.key}-child")
    return job


if FRESH_EXAMPLES:

    @pytest.fixture(scope="module", autouse=True, params=range(math.ceil(FRESH_EXAMPLES / BATCH_EXAMPLES)))
    def batch():
        """Split a long search into short tests in which the laws alternate, so that a time budget can end it."""


@pytest.fixture(autouse=True)
def without_warnings(caplog):
    caplog.set_level(logging.ERROR, "synod")


@law
@given(
    events=histories(
        jobs(),
        st.builds(Sync, POSITION),
        st.builds(Continue, POSITION, one_of(*ENDS), st.booleans()),
        st.builds(Evaluate, POSITION, one_of("loss/0", "score"), POSITION),
        st.builds(Detach, POSITION, POSITION),
        st.just(Maintain()),
        MOVE,
    )
    | histories(jobs(offline=[False]), MOVE)
)
def test_acknowledged_points_and_parameters_stay_readable(tmp_path, events):
    with new_world(tmp_path) as world, world.new_store() as first:
        for store in play(first, events):
            for position in range(len(spooled_processes(store))):
                Sync(position).apply(store)
            readable = set()
            for run in store.runs():
                for params, curves in [(store.md.params(run), store.curves(run)), *store.attempts(run)]:
                    values = [value for curve in curves.values() for _, value in curve]
                    assert len(values) == len(set(values)), f"a point was stored twice: {curves}"
                    readable.update(values, params.values())
            assert sorted(store.acknowledged - readable) == []
            assert store.faults() == []


@pytest.mark.heavy
@law
@given(
    offline=few(st.tuples(one_of(60, 60, 0), OFFLINE_JOB.map(with_exact_key)), 2),
    connected=st.lists(st.tuples(one_of(25, 70, 130), ENDED_JOB.map(with_exact_key) | PROMOTE), max_size=2),
    order=st.lists(st.integers(0, 8), max_size=4),
)
@example(
    offline=[(60, Job(offline=True, image=True, model="net@best")), (60, Job(offline=True, step=2, model="net"))],
    connected=[],
    order=[],
)
@example(offline=[(60, Job(offline=True, parent="", step=step, ranks=2)) for step in (0, 2)], connected=[], order=[])
@example(
    offline=[(60, Job(offline=True, parent="", step=step)) for step in (0, 0, 2)], connected=[], order=[5, 4, 1, 0]
)
def test_the_order_and_the_number_of_syncs_change_no_curve_and_no_alias(tmp_path, offline, connected, order):
    """Each event comes with the seconds since the last of its list. ``order`` picks the spools that go first."""

    def happen(store, events, first_number):
        started_s = 0
        for number, (pause_s, event) in enumerate(events, first_number):
            world.time_s = started_s = started_s + pause_s
            if isinstance(event, Job):
                Launch(store, event, number)
            else:
                event.apply(store)

    def describe(store, run):
        images = sorted(file.digest for name, file in store.md.files(run).items() if name.endswith(".png"))
        return store.lineage_of(run), sorted(store.curves(run).items()), images, store.md.params(run).get("lr", 0)

    def outcome(commands):
        with world.new_store() as store:
            happen(store, connected, 11)
            world.time_s = 3600
            while commands:  # a rank that comes before its rank 0 is refused, and is synced again
                refused = [command for command in commands if store.sync(*command)]
                assert len(refused) < len(commands), store.sync(*refused[0])
                commands = refused
            return sorted(describe(store, run) for run in store.runs()), store.aliases()

    with new_world(tmp_path) as world:
        with world.new_store() as unreachable:
            happen(unreachable, offline, 1)
        spools = [process.spool for process in spooled_processes(unreachable)]
        shuffled = [pick(spools, position) for position in order]
        shuffled += [spool for spool in reversed(spools) if spool not in shuffled]
        assert outcome([[spool] for spool in shuffled]) == outcome([spools])


@pytest.mark.heavy
@law
@given(
    events=histories(CONNECTED_JOB, st.builds(Continue, POSITION, one_of(*ENDS)), PROMOTE, MOVE),
    skews_s=st.permutations([86_400, 0, -86_400, -90, 90]),
)
def test_clocks_change_nothing_that_was_logged_while_connected(tmp_path, events, skews_s):
    def describe(store):
        runs = [
            (run.name, run.state, store.lineage_of(run), store.md.params(run), store.curves(run), store.attempts(run))
            for run in store.runs()
        ]
        return runs, {version.name: version.digest for version in store.versions()}, store.aliases()

    def outcome(skews_s):
        with new_world(tmp_path) as world, world.new_store() as store:
            world.skews_s = dict(zip(HOSTS, skews_s, strict=False))
            return [describe(each) for each in play(store, events)]

    hosts = itertools.cycle(HOSTS)
    events = [replace(event, host=next(hosts)) if isinstance(event, Job) else event for event in events]
    assert outcome(skews_s) == outcome([])


@pytest.mark.heavy
@law
@given(
    events=st.lists(ENDED_JOB, min_size=1, max_size=2),
    kind=one_of("runs", "models", "experiments"),
    position=POSITION,
    collects=st.booleans(),
    by_name=st.booleans(),
)
def test_a_restore_undoes_a_deletion(tmp_path, *, events, kind, position, collects, by_name):
    def describe_run(run):
        files = sorted(store.read_bytes(file) for file in md.files(run).values())
        return run.name, store.lineage_of(run), md.params(run), store.curves(run), store.attempts(run), files

    def describe():
        versions = {version.name: store.read_bytes(version) for version in store.versions()}
        return sorted(map(describe_run, store.runs()), key=repr), versions, store.aliases()

    with new_world(tmp_path) as world, world.new_store() as store:
        play(store, events)
        md, backup = store.md, world.new_path()
        before, runs = describe(), store.runs()
        assert md.backup(backup).problems == []
        world.time_s += 60
        if kind == "models" and (model := pick(md.assets(kind="model"), position)):
            store.call(lambda inner: MlflowStore(inner, "").registry.models.delete(model.name))
            selection = {"models": model.name}
        elif kind == "experiments":
            md.delete(md.by_name("synod.experiment", "default"), cascade=True, keep="used")
            selection = {"experiments": "default"} if by_name else {}
        else:
            md.log_metrics(pick(runs, position), {"loss/0": [(9, 0.5)]})  # the backup does not have it
            md.delete(pick(runs, position), cascade=True, keep="used")
            deleted = {run.id for run in runs} - {run.id for run in store.runs()}
            selection = {"runs": sorted(deleted)} if by_name else {}
        if collects:
            world.time_s += 86_400
            md.gc(grace_s=0)
        assert md.restore(backup, **selection).problems == []
        assert describe() == before
        assert store.faults() == []


def _do_nothing(*_):
    return None


def _overwrite_later_parameters(original, self, *arguments):
    return original(msgspec.structs.replace(self, params=set()), *arguments)


def _trust_the_clock(original, self, *arguments, **options):
    original(self, *arguments, **options | {"connected": False})
    self._record = msgspec.structs.replace(self._record, clock=ClockReading("any host", self._record.time_ms))


ORDER = test_the_order_and_the_number_of_syncs_change_no_curve_and_no_alias
PLANTED = {
    "archive": (test_acknowledged_points_and_parameters_stay_readable, PointArchive, "add", _do_nothing),
    "late-parameters": (ORDER, Backfill, "write", _overwrite_later_parameters),
    "late-media": (ORDER, Backfill, "hides", _do_nothing),
    "clock": (
        test_clocks_change_nothing_that_was_logged_while_connected,
        AttemptStarter,
        "__init__",
        _trust_the_clock,
    ),
    "restored-attempts": (test_a_restore_undoes_a_deletion, ResumedRunLoader, "add", _do_nothing),
}


@pytest.mark.heavy
@pytest.mark.parametrize("name", PLANTED)
def test_a_law_finds_a_planted_bug(tmp_path, monkeypatch, name):
    test, owner, method, override = PLANTED[name]
    until_found = hypothesis.settings(law, max_examples=500, phases=["explicit", "generate"])
    monkeypatch.setattr(test, "_hypothesis_internal_use_settings", until_found)
    with PlantedBug(owner, method, override, "", "").patch(), pytest.raises(AssertionError, match="=="):
        test(tmp_path)
