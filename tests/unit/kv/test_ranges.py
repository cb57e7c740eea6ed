"""Ranges, counts and limits at any revision, against a model and on the layered storage; and their cost."""

import random

import msgspec
import pytest

from replica.kv import (
    deletion_index,
    evaluation,
    garbage,
    history,
    history_records,
    key_index,
    range_index,
    range_view,
    ranges,
    steps,
)
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.layout import DELETED_BLOCKS, DELETED_DIRECTORY, HISTORY, INDEX_BLOCKS, INDEX_DIRECTORY, INDEX_LOG, META
from replica.kv.long_keys import LongKeyStore
from replica.kv.machine import StateMachine, digest_of
from replica.kv.memory import MemoryStore
from replica.kv.operations import (
    Compact,
    Compare,
    Delete,
    DeleteRange,
    DescribeLease,
    Failed,
    Get,
    GrantLease,
    KeyValue,
    Put,
    Range,
    RevokeLease,
    Transaction,
    Unchanged,
)
from replica.kv.steps import finish
from replica.kv.watch_events import WatchCursor, WatchFilter, read_watch_page
from tests.unit.storage.support import commit_manifest, manifest_of, new_storage, opened

from .support import Replica, codes, command

PREFIXES = (b"", b"\x00", b"\x00synoe", b"p\x00" * 250, b"p\x00" * 250 + b"q" * 3590)

TINY = {
    "STEP_RECORDS": 3,
    "CHANGES_PER_STEP": 3,
    "RECENT_CHANGES_MAX": 8,
    "BLOCK_BYTES_MAX": 1,
    "BLOCK_KEYS_MIN": 3,
    "RECENT_REVISIONS_MAX": 3,
    "SEARCHED_BLOCKS_MAX": 3,
    "LOADED_BLOCKS_PER_STEP": 2,
    "OPENING_STEPS_MAX": 3,
    "CACHED_BYTES_MAX": 2000,
    "DIRTY_BYTES_MAX": 2000,
    "RECORD_BYTES_MAX": 40,
    "CACHED_KEYS_MAX": 8,
    "PENDING_KEYS_MAX": 4,
    "BATCH_KEYS_MAX": 4,
    "SCANNED_KEYS_PER_COST": 2,
}


@pytest.fixture
def tiny(monkeypatch):
    for module in (
        garbage,
        history,
        deletion_index,
        key_index,
        range_index,
        range_view,
        ranges,
        history_records,
        steps,
    ):
        for name, value in TINY.items():
            if hasattr(module, name):
                monkeypatch.setattr(module, name, value)


def some_key(rng):
    return rng.choice(PREFIXES) + bytes(rng.choice(b"\x00\x01\xff") for _ in range(rng.randrange(1, 4)))


def some_interval(rng):
    first, last = sorted([some_key(rng), some_key(rng)])
    return rng.choice([first, first, b""]), rng.choice([last, last, b""])


def inside(state, first, last):
    return [state[key] for key in sorted(state) if first <= key and (not last or key < last)]


def expected_of(state, operation):
    items = inside(state, operation.first, operation.last)
    items = [each for each in items if each.mod_revision > operation.changed_since][:: -1 if operation.reverse else 1]
    if operation.count_only:
        return (), len(items), False
    page = items[: operation.limit or None]
    return tuple(page), len(page), len(page) < len(items)


class Model:
    """The whole state at every revision."""

    def __init__(self):
        self.states = [{}]
        self.touched = [set()]

    def run(self, operations):
        """Apply the operations at one revision; returns what the ranges among them see."""
        state, revision, touched, seen = dict(self.states[-1]), len(self.states), set(), []
        for operation in operations:
            if isinstance(operation, Put):
                old = state.get(operation.key) or KeyValue(b"", b"", revision, 0, 0)
                state[operation.key] = KeyValue(
                    operation.key, operation.value, old.create_revision, revision, old.version + 1
                )
                touched.add(operation.key)
            elif isinstance(operation, Range):
                seen.append(expected_of(self.states[operation.revision] if operation.revision else state, operation))
            else:
                single = isinstance(operation, Delete)
                bounds = (operation.key, operation.key + b"\x00") if single else (operation.first, operation.last)
                touched.update(state.pop(each.key).key for each in inside(state, *bounds))
        if touched:
            self.states.append(state)
            self.touched.append(touched)
        return seen


def make_index_stale(machine):
    """As if a release without the index had written the last checkpoint."""
    machine.store.put(META, b"index", b"\x93\x00\x00\x00")


def make_index_legacy(machine):
    """As if release 0.4.0 had written the last checkpoint. It leaves the tables of deletions as it found them."""
    store, decode, encode = machine.store, msgspec.msgpack.decode, msgspec.msgpack.encode
    if machine.history.index.ready:
        for key, data in list(store.scan(INDEX_DIRECTORY, b"", b"")):
            if len(entry := decode(data)) > 2:
                store.put(INDEX_DIRECTORY, key, encode(entry[:2]))
                store.put(INDEX_BLOCKS, key, encode(decode(store.get(INDEX_BLOCKS, key))[0]))
        store.put(INDEX_LOG, bytes(16), encode([[1], [b"k"]]))
        store.put(META, b"index", encode([machine.revision, 0, 1]))


class InterleavedMachine:
    """A state machine on disk, whose applies, reads and garbage collection advance one step at a time in any order."""

    def __init__(self, path, rng):
        self.path, self.rng, self.model = path, rng, Model()
        self.storage = new_storage(path)
        self.paused = self.checked = 0
        self.load()

    def load(self):
        self.machine = StateMachine(LongKeyStore(self.storage.state))
        self.machine.history.feature_level = SUPPORTED_LEVEL
        self.reads, self.collecting = [], iter(())

    def readable_revision(self):
        return self.rng.randint(min(self.machine.revision, max(1, self.machine.compacted)), self.machine.revision)

    def some_range(self):
        rng = self.rng
        return Range(
            *some_interval(rng),
            limit=rng.choice([0, 0, 1, 4]),
            reverse=rng.random() < 0.4,
            count_only=rng.random() < 0.3,
            revision=rng.choice([0, self.readable_revision()]),
            changed_since=self.readable_revision() if rng.random() < 0.15 else 0,
        )

    def some_write(self):
        rng = self.rng
        if (draw := rng.random()) < 0.75:
            return Put(some_key(rng), rng.choice([b"", rng.randbytes(5), rng.randbytes(1500)]))
        return Delete(some_key(rng)) if draw < 0.93 else DeleteRange(*some_interval(rng))

    def background(self):
        """Begin a read, and advance the running ones and the collector."""
        if self.rng.random() < 0.4:
            operation = self.some_range()
            expected = expected_of(self.model.states[operation.revision or self.machine.revision], operation)
            self.machine.history.meter.take()
            self.reads.append((self.machine.query_steps([operation]), expected))
            self.advance(self.reads[-1])
        for read in self.rng.sample(self.reads, len(self.reads) // 2):
            self.advance(read)
        if next(self.collecting, None) is None:
            self.collecting = self.machine.history.collect(5)

    def advance(self, read):
        try:
            next(read[0])
            self.paused += 1
        except StopIteration as stop:
            (result,) = stop.value
            assert (result.items, result.count, result.more) == read[1]
            self.reads.remove(read)
            self.checked += 1

    def apply(self, *operations):
        outcomes = []
        for _ in self.machine.apply_steps(self.machine.applied + 1, [command(*operations)], outcomes):
            self.background()
        return outcomes[0].results()

    def transaction(self):
        rng, model = self.rng, self.model
        guard = Unchanged(*some_interval(rng), self.readable_revision())
        later = set().union(*model.touched[guard.revision + 1 :])
        holds = not any(guard.first <= key and (not guard.last or key < guard.last) for key in later)
        branch = tuple(rng.choice([self.some_write, self.some_range])() for _ in range(rng.randrange(1, 9)))
        seen = model.run(branch)
        (result,) = self.apply(Transaction((guard,), branch, branch))
        assert result.succeeded == holds
        pairs = zip(branch, result.results, strict=True)
        assert [(each.items, each.count, each.more) for asked, each in pairs if isinstance(asked, Range)] == seen

    def step(self):
        rng, draw = self.rng, self.rng.random()
        if draw < 0.5:
            writes = [self.some_write() for _ in range(rng.randrange(1, 8))]
            for write in writes:
                self.model.run([write])
            self.apply(*writes)
        elif draw < 0.8:
            self.transaction()
        elif draw < 0.86:
            self.apply(Compact(self.readable_revision()))
        elif draw < 0.95:
            self.machine.checkpoint()
            task = self.storage.begin_snapshot(manifest_of())
            task.write()
            commit_manifest(self.storage, task.manifest)
            self.storage.snapshot_taken(task.manifest)
        else:
            self.restart(rng.choice([None, None, make_index_stale, make_index_legacy]))
        self.background()

    def restart(self, rewrite):
        self.machine.checkpoint()
        if rewrite is not None:
            rewrite(self.machine)
        self.storage.close()
        self.storage = opened(self.path)
        self.load()


@pytest.mark.heavy
@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(4, 60))])
def test_interleaved_ranges_match_the_model_across_compaction_snapshots_and_restarts(tmp_path, tiny, seed):
    world = InterleavedMachine(tmp_path / "data", random.Random(seed))
    try:
        for _ in range(120):
            world.step()
        assert world.machine.revision == len(world.model.states) - 1
        assert list(world.machine.history.stored_items()) == inside(world.model.states[-1], b"", b"")
        assert world.paused > world.checked > 20
    finally:
        world.storage.close()


# ------------------------------------------------------------------------------------------------------------ cost


class CountingStore(MemoryStore):
    """Counts the records and bytes that are read and written, apart from the machine's own meter."""

    def __init__(self):
        super().__init__()
        self.take()

    def take(self):
        counts = getattr(self, "counts", None)
        self.counts = {"records": 0, "bytes": 0, "history": 0}
        return counts

    def note(self, table, value):
        self.counts["records"] += 1
        self.counts["bytes"] += len(value or b"")
        self.counts["history"] += table == HISTORY

    def get(self, table, key):
        self.note(table, value := super().get(table, key))
        return value

    def seek(self, table, key):
        found = super().seek(table, key)
        self.note(table, found and found[1])
        return found

    def scan(self, table, first, last, *, reverse=False):
        for item in super().scan(table, first, last, reverse=reverse):
            self.note(table, item[1])
            yield item

    def put_many(self, table, items, *, append=False):
        for _, value in items:
            self.note(table, value)
        super().put_many(table, items, append=append)

    def delete(self, table, key):
        self.note(table, None)
        return super().delete(table, key)


def filled(count, value=b"v"):
    store = CountingStore()
    replica = Replica(store)
    for start in range(0, count, 1000):
        replica.do(*(Put(b"k/%07d" % number, value) for number in range(start, min(count, start + 1000))))
    replica.restart()
    store.take()
    return replica, store


def cost_of(replica, store, operation):
    store.take()
    (result,) = replica.machine.query([operation])
    assert not isinstance(result, Failed), result
    return result, store.take()


def records_of_paging(count):
    """Page as etcd's clients do: at the first page's revision, with the count of the rest, while writes go on."""
    replica, store = filled(count)
    revision, first, total, seen = replica.machine.revision, b"k/", 0, 0
    while seen < count:
        rest, counting = cost_of(replica, store, Range(first, b"k0", count_only=True, revision=revision))
        page, reading = cost_of(replica, store, Range(first, b"k0", limit=500, revision=revision))
        assert (rest.count, page.items[0].key) == (count - seen, b"k/%07d" % seen)
        total += counting["records"] + reading["records"]
        seen += len(page.items)
        first = page.items[-1].key + b"\x00"
        replica.do(Put(b"k/%07d" % (count - 1), b"new"), Put(b"k/%07d+" % seen, b""), Delete(b"k/%07d" % seen))
    return total


@pytest.mark.parametrize("count", [1500, pytest.param(30_000, marks=pytest.mark.slow)])
def test_paging_ten_times_the_keys_reads_at_most_twelve_times_the_records(count):
    assert records_of_paging(10 * count) <= 12 * records_of_paging(count)


def cost_after_unrelated_writes(uploads, operation, *, reopen):
    """The cost of a read of 200 keys, at a revision before other clients created and deleted keys on both sides."""
    replica, store = filled(200)
    replica.do(Delete(b"k/0000007"), Put(b"k/0000007+", b""))
    for start in range(0, uploads, 500):
        keys = [b"%s/%02d/%07d" % (side, n % 30, n) for n in range(start, start + 500) for side in (b"a", b"z")]
        replica.do(*(Put(key, b"") for key in keys))
        replica.do(*map(Delete, keys[::3]))
    if reopen:
        replica.restart()
    replica.machine.query([Range(b"m", b"n", count_only=True)])  # the first range loads the directory of a large index
    store.take()
    metered = sum(replica.machine.query_steps([operation]))
    counts = store.take()
    assert replica.machine.query([operation])[0].count == (operation.limit or 200)
    return metered, counts["records"], counts["bytes"] // steps.COST_BYTES


@pytest.mark.heavy
@pytest.mark.parametrize("uploads", [1000, pytest.param(20_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    ("options", "reopen"),
    [({"limit": 50}, False), ({"limit": 50, "reverse": True}, True), ({"count_only": True}, True)],
    ids=["page", "reverse page after a restart", "count after a restart"],
)
def test_ten_times_the_unrelated_writes_at_most_double_the_cost_of_a_past_range(uploads, options, reopen):
    operation = Range(b"k/", b"k0", revision=200, **options)
    few, many = (cost_after_unrelated_writes(count, operation, reopen=reopen) for count in (uploads, 10 * uploads))
    assert all(later <= 2 * earlier for earlier, later in zip(few, many, strict=True)), (few, many)
    assert many[0] < 100


def test_a_past_count_skips_the_blocks_that_gained_few_keys():
    replica, store = filled(10_000)
    replica.do(*(Put(b"k/%07d+" % number, b"") for number in range(0, 10_000, 100)))
    replica.restart()
    result, cost = cost_of(replica, store, Range(b"k/", b"k0", count_only=True, revision=10_000))
    assert result.count == 10_000
    assert cost["records"] <= 2


def test_a_past_range_skips_the_deletions_before_its_revision():
    replica, store = filled(5000)
    replica.do(DeleteRange(b"k/0000005", b"k/0004995"), Delete(b"k/0004999"))
    replica.restart()
    result, cost = cost_of(replica, store, Range(b"k/", b"k0", revision=5001))
    assert (result.count, cost["history"]) == (10, 10)
    assert cost["records"] <= 13


def test_compaction_keeps_the_index_of_deletions_bounded_while_every_block_gets_new_ones():
    replica, _ = filled(0)
    sizes = []
    for round_ in range(12):
        keys = [b"%03d/%02d" % (number, round_) for number in range(500)]
        compacted = replica.machine.revision
        replica.do(*(Put(key, b"") for key in keys))
        replica.do(DeleteRange(b"", b""), Compact(compacted))
        replica.machine.commit()
        sizes.append(len(replica.machine.history.index.deletions.entries))
    assert max(sizes) <= 1000


def test_the_index_of_0_4_0_is_rebuilt():
    replica, store = filled(2000)
    replica.do(Delete(b"k/0000001"))
    replica.machine.checkpoint()
    make_index_legacy(replica.machine)
    replica.machine.reload()
    assert (replica.one(Range(b"", b"", count_only=True)).count, store.count(INDEX_LOG)) == (1999, 0)
    assert replica.one(Range(b"", b"", count_only=True, revision=2000)).count == 2000


def test_an_index_that_a_release_has_adopted_from_0_4_0_is_used():
    replica, store = filled(2000)
    replica.machine.checkpoint()
    validity = store.get(META, b"index")
    make_index_legacy(replica.machine)
    store.put(META, b"index", validity)
    replica.machine.reload()
    result, cost = cost_of(replica, store, Range(b"", b"", count_only=True))
    assert (result.count, cost["history"]) == (2000, 0)


def test_an_index_that_0_4_0_had_begun_to_rebuild_is_not_trusted():
    replica, store = filled(2000)
    store.delete(INDEX_DIRECTORY, store.seek_before(INDEX_DIRECTORY, b"")[0])
    replica.machine.reload()
    assert replica.one(Range(b"", b"", count_only=True)).count == 2000


def test_a_count_reads_no_values_at_any_revision():
    replica, store = filled(5000)
    replica.do(DeleteRange(b"k/0001000", b"k/0003000"), Put(b"k/new", b""))
    replica.restart()
    for revision, count in ((0, 3001), (5001, 3000), (5000, 5000), (1234, 1234)):
        result, cost = cost_of(replica, store, Range(b"k/", b"k0", count_only=True, revision=revision))
        assert (result.count, cost["history"]) == (count, 0)
        assert cost["records"] < 20


@pytest.mark.parametrize("reverse", [False, True])
def test_a_page_reads_neither_tombstones_nor_old_versions(reverse):
    replica, store = filled(5000)
    replica.do(DeleteRange(b"k/0000005", b"k/0004995"))
    for _ in range(50):
        replica.do(Put(b"k/0000001", bytes(3000)))
    replica.restart()
    result, cost = cost_of(replica, store, Range(b"k/", b"k0", limit=20, reverse=reverse))
    assert (result.count, cost["history"]) == (10, 10)


def largest_step(store, work):
    store.take()
    counts = [*(store.take() for _ in work), store.take()]
    return {name: max(each[name] for each in counts) for name in ("records", "bytes")}


@pytest.mark.heavy
@pytest.mark.parametrize(("count", "value"), [(12_000, b"v"), (100, bytes(200_000))], ids=["many keys", "large values"])
def test_every_step_of_long_work_is_bounded_in_records_and_bytes(count, value):
    store = CountingStore()
    replica = Replica(store)
    for start in range(0, count, batch := min(1000, 1_000_000 // len(value))):
        replica.do(*(Put(b"k/%07d" % number, value) for number in range(start, start + batch)))
    machine = replica.machine
    machine.history.feature_level = SUPPORTED_LEVEL

    def applying(operation):
        outcomes = []
        yield from machine.apply_steps(machine.applied + 1, [command(operation)], outcomes)
        assert not isinstance(outcomes[0].results()[0], Failed)

    def collecting():
        while machine.gc_pending:
            yield from machine.history.collect(8192)

    def rebuilding():
        machine.checkpoint()
        store.delete(META, b"index")
        machine.reload()
        store.take()
        yield from machine.history.index.build()

    everything = Range(b"", b"", keys_only=True)
    compares = tuple(Compare(b"k/%07d" % number, "exists", "=", 1) for number in range(100))
    for name, work in {
        "checkpoint": machine.checkpoint_steps(),
        "index build": rebuilding(),
        "range": machine.query_steps([everything]),
        "changed keys": machine.query_steps([Range(b"", b"", count_only=True, changed_since=1)]),
        "transaction": applying(Transaction(compares, (everything,))),
        "delete": applying(DeleteRange(b"", b"")),
        "past range": machine.query_steps([Range(b"", b"", keys_only=True, revision=count)]),
        "compaction": applying(Compact(count + 1)),
        "garbage collection": collecting(),
    }.items():
        largest = largest_step(store, work)
        assert largest["records"] <= 512, name
        assert largest["bytes"] <= 4 << 20, name
    assert [store.count(table) for table in (HISTORY, DELETED_BLOCKS, DELETED_DIRECTORY)] == [0, 0, 0]


def test_a_pinned_revision_outlives_its_compaction_and_is_collected_afterwards():
    replica, store = filled(1000)
    machine = replica.machine
    read = machine.query_steps([Range(b"", b"")])
    next(read)
    replica.do(DeleteRange(b"", b""), Compact(1001))
    while machine.history.collect_garbage(100):
        pass
    assert isinstance(machine.query([Get(b"k/0000999", 1000)])[0], Failed)
    assert len(finish(read)[0].items) == 1000
    machine.commit()
    assert store.count(HISTORY) == 0


def test_a_half_applied_delete_is_invisible_and_cannot_be_checkpointed():
    replica, _ = filled(2000)
    machine = replica.machine
    applying = machine.apply_steps(machine.applied + 1, [command(DeleteRange(b"", b""))], [])
    while machine.history.index.live.count(b"", b"") > 1000:
        next(applying)
    got, counted = machine.query([Get(b"k/0000000"), Range(b"", b"", count_only=True)])
    assert (got.item.value, counted.count, counted.revision) == (b"v", 2000, 2000)
    with pytest.raises(AssertionError, match="between two positions"):
        machine.checkpoint()
    finish(applying)
    assert machine.query([Range(b"", b"", count_only=True)])[0].count == 0


def test_a_key_that_one_transaction_creates_and_deletes_counts_as_a_change_however_long_ago(tiny):
    """The index answers this for old revisions, and must agree with the change log, which other replicas use."""
    for others in (0, 10):  # after many deletes, tombstones take another path
        replica, _ = filled(others)
        before = replica.machine.revision
        replica.do(Transaction((), (DeleteRange(b"k/", b"k0"), Put(b"x", b""), Delete(b"x"))))
        for _ in range(20):
            assert not replica.one(Transaction((Unchanged(b"x", b"y", before),), ())).succeeded
            assert replica.one(Range(b"", b"", count_only=True, revision=before or before + 1)).count == others
            replica.do(Put(b"z", b""))


def test_a_small_interval_is_checked_without_reading_a_few_large_revisions(monkeypatch):
    replica, _ = filled(1)
    before, history, pages = replica.machine.revision, replica.machine.history, []
    for revision in range(50):
        replica.one(Transaction((), tuple(Put(b"other/%d/%d" % (revision, key), b"") for key in range(200))))
    read_page = type(history).changes_page
    monkeypatch.setattr(type(history), "changes_page", lambda *given: pages.append(1) or read_page(*given))
    assert replica.one(Transaction((Unchanged(b"k/", b"k0", before),), ())).succeeded
    assert len(pages) == 1


def test_a_delete_beyond_two_limits_is_refused_for_the_one_that_it_reaches_first(monkeypatch):
    """As earlier releases do: the refusal decides whether the rest of the batch is executed."""
    monkeypatch.setattr(evaluation, "DELETE_RANGE_KEYS_MAX", 20)
    replica = Replica(MemoryStore())
    for number in range(21):
        replica.do(Put(b"large/%d" % number, bytes(200_000)), Put(b"small/%d" % number, bytes(100_000)))
    results = replica.do(DeleteRange(b"large/", b"large0", previous=True), Delete(b"small/0"))
    assert codes(results) == ["invalid", "crowded"]
    assert "the answer would exceed" in results[0].message
    refused, page = replica.do(DeleteRange(b"small/", b"small0", previous=True), Range(b"small/", b"small0"))
    assert "more than 20 keys" in refused.message
    assert page.count == 21


def hot_key(store, versions, value):
    replica = Replica(store)
    replica.machine.history.feature_level = SUPPORTED_LEVEL
    for _ in range(versions):
        replica.do(Put(b"hot", value))
    replica.machine.checkpoint()
    return replica


@pytest.mark.parametrize(("versions", "value"), [(1500, bytes(3000)), (60, bytes(200_000))], ids=["many", "large"])
def test_the_versions_of_one_key_are_collected_in_bounded_steps_and_never_reappear(versions, value):
    store = CountingStore()
    replica = hot_key(store, versions, value)
    replica.do(Delete(b"hot"), Compact(versions + 1))
    replica.machine.checkpoint()

    def collecting():
        for _ in replica.machine.history.collect(8192):
            yield
            assert replica.machine.history.at_many([b"hot"], versions + 1) == [None]

    largest = largest_step(store, collecting())
    assert largest["records"] <= 512
    assert largest["bytes"] <= 4 << 20
    assert store.count(HISTORY) == 0


def test_collecting_a_hot_key_does_not_seek_into_its_collected_versions(monkeypatch):
    """Layers still hold those, and a seek that finds nothing walks over all of them."""
    replica = hot_key(store := MemoryStore(), 10, bytes(3000))
    replica.do(Compact(5))
    replica.machine.commit()
    seek_many, found = store.seek_many, []
    monkeypatch.setattr(store, "seek_many", lambda *arguments: found.extend(seek_many(*arguments)) or found[-1:])
    replica.do(Compact(10))
    replica.machine.commit()
    assert None not in found
    assert store.count(HISTORY) == 1


def test_a_snapshot_from_the_middle_of_a_batch_of_garbage_does_not_offer_what_is_gone():
    """A watch on the replica that installs it may be before the compacted revision."""
    replica, store = filled(500)
    machine = replica.machine
    machine.history.feature_level = SUPPORTED_LEVEL
    replica.do(*(Put(b"k/%07d" % number, b"again") for number in range(500)), Compact(1000))
    collecting = machine.history.collect(8192)
    while machine.history.gc_floor == 0:
        next(collecting)
    machine.checkpoint()
    installed = StateMachine(store).history
    offered = [after for after in range(1000) if installed.has_changes_after(after)]
    piece = read_watch_page(
        installed, WatchFilter(b"", b""), WatchCursor(offered[0]), until=1000, writes_max=1000, bytes_max=1 << 20
    )
    assert [batch.events[0].item.version for batch in piece.batches] == [2]
    while installed.collect_garbage(100):
        pass
    assert store.count(HISTORY) == 500


def test_passing_a_seal_does_not_build_the_index():
    """It is not sliced, and follows the installation of a snapshot, which may lack the index."""
    replica, store = filled(2000)
    store.delete(META, b"index")
    replica.machine.reload()
    store.take()
    replica.machine.advance(replica.machine.applied + 1)
    assert store.take()["history"] == 0
    assert replica.one(Range(b"", b"", count_only=True)).count == 2000


def test_the_long_keys_of_a_lease_are_read_in_bounded_steps():
    store = CountingStore()
    replica = Replica(store)
    machine = replica.machine
    lease = replica.one(GrantLease(1000)).lease
    for start in range(0, 2000, 100):
        replica.do(*(Put(b"%04096d" % number, b"", lease) for number in range(start, start + 100)))
    machine.checkpoint()
    store.take()
    assert "ask without their names" in machine.query([DescribeLease(lease, True)])[0].message
    assert store.take()["records"] < 1000
    revoking = machine.apply_steps(machine.applied + 1, [command(RevokeLease(lease))], outcomes := [])
    assert largest_step(store, revoking)["records"] <= 512
    assert outcomes[0].results()[0].count == 2000


def test_a_checkpoint_at_the_base_level_finishes_in_steps_a_batch_of_garbage_that_began_meanwhile():
    replica, store = filled(2000)
    machine = replica.machine
    replica.do(DeleteRange(b"", b""), Compact(2001))
    checkpointing, collecting = machine.checkpoint_steps(), machine.history.collect(8192)
    next(checkpointing)
    while machine.history.gc_floor < 2001:
        next(collecting)
    finish(checkpointing)
    store.take()
    machine.checkpoint()
    assert store.take()["history"] == 0


@pytest.mark.usefixtures("tiny")
def test_a_digest_skips_a_large_directory_and_ranges_load_it_in_shared_steps(monkeypatch):
    machine, decoded, decode = StateMachine(MemoryStore()), [], key_index.decode_record
    for number in range(300):
        machine.apply(number + 1, [command(Put(b"%d" % number, b""))])
    machine.checkpoint()
    monkeypatch.setattr(key_index, "decode_record", lambda *record: decoded.append(1) or decode(*record))
    assert digest_of(machine.store).keys == 300
    assert len(decoded) == 6

    decoded.clear()
    machine.reload()
    cancelled = machine.history.index.build()
    next(cancelled)
    cancelled.close()
    assert len(decoded) == 8
    machine.checkpoint()
    assert machine.query([Range(b"", b"", count_only=True)])[0].count == 300
    assert len(decoded) == machine.store.count(INDEX_DIRECTORY)
    assert machine.history.index.since == 0, "it was not rebuilt"
