"""Quotas in the state machine: what they count, what they refuse, and that all replicas agree on both."""

from random import Random

import pytest

from replica.kv import operations as kv
from replica.kv import quota_operations, quotas
from replica.kv.auth.records import PROTECTED_PREFIX
from replica.kv.features import LEVEL_9, LEVEL_10, unmet_requirement
from replica.kv.fingerprints import fingerprint_of
from replica.kv.memory import MemoryStore
from replica.kv.objects import SupportedOperations
from replica.kv.quotas import allowance_bytes
from replica.kv.restore import restore
from replica.kv.settings import setting_records
from replica.kv.steps import STEP_RECORDS

from .support import Replica, codes, command

FULL = kv.Failure.QUOTA_EXCEEDED
MIB = 1 << 20


def sized(key, size, **options):
    """Return a put whose key and value have ``size`` bytes together."""
    return kv.Put(key, b"x" * (size - len(key)), **options)


def listed(replica):
    return {quota.prefix: quota for quota in replica.machine.query([kv.ListQuotas(b"", b"")])[0].quotas}


def used(replica):
    return {prefix: quota.used_bytes for prefix, quota in listed(replica).items()}


def recount(sizes, prefix):
    return sum(size for key, size in sizes.items() if key.startswith((prefix, PROTECTED_PREFIX + prefix)))


def items_in(replica):
    return [item for item in replica.machine.history.stored_items() if not item.key.startswith(kv.SYSTEM_PREFIX)]


def sizes_in(replica):
    return {item.key: len(item.key) + len(item.value) for item in items_in(replica)}


def restored_from(replica):
    replica.machine.commit()
    items, store = items_in(replica), MemoryStore()
    restore(store, revision=replica.machine.revision, pages=[items], settings=setting_records(replica.machine.store))
    return Replica(store)


def test_there_is_none_by_default_and_a_removed_one_leaves_no_trace(replica):
    replica.do(sized(b"a/1", 100))
    before = replica.machine.digest().digest
    assert listed(replica) == {}
    assert replica.one(kv.SetQuota(b"a/", 100)) == kv.QuotasListed(1, (kv.Quota(b"a/", 100, 100),))
    replica.restart()
    assert replica.machine.digest().digest != before
    assert [len(result.quotas) for result in replica.do(kv.RemoveQuota(b"a/"), kv.RemoveQuota(b"a/"))] == [1, 0]
    replica.restart()
    assert (replica.machine.digest().digest, setting_records(replica.machine.store)) == (before, ())


def test_a_write_must_fit_every_quota_above_it_and_the_refusal_names_the_innermost(replica):
    replica.do(kv.SetQuota(b"", 300), kv.SetQuota(b"a/", 200), kv.SetQuota(b"a/b/", 100))
    results = replica.do(*(sized(key, 100) for key in (b"a/b/1", b"a/b/2", b"a/1", b"a/2", b"c", b"d", b"a/b/3")))
    assert codes(results) == ["ok", FULL, "ok", FULL, "ok", FULL, FULL]
    assert results[3].message == "the quota of 200 bytes for 'a/' has no space for 100 more bytes; nothing was changed"
    assert "for the whole store" in results[5].message
    assert "for 'a/b/'" in results[6].message
    assert (replica.machine.revision, used(replica)) == (3, {b"": 300, b"a/": 200, b"a/b/": 100})


def test_a_write_that_does_not_grow_the_data_passes_above_a_lowered_quota(replica):
    replica.do(sized(b"a/1", 5000), sized(b"a/2", 100), kv.Put(b"a/n", b"9"), kv.SetQuota(b"a/", 0))
    replica.restart()
    puts = [sized(b"a/1", size) for size in (5000, 3000, 3001)]
    assert codes(replica.do(*puts, kv.Add(b"a/n", 1), kv.Add(b"a/n", -1))) == ["ok", "ok", FULL, FULL, "ok"]
    for size, code in ((101, FULL), (100, "ok")):
        assert codes(replica.do(kv.Transaction((), (sized(b"a/3", size), kv.Delete(b"a/2"))))) == [code]
    assert used(replica) == {b"a/": 3104}


def test_freeing_space_under_one_quota_makes_none_under_another(replica):
    replica.do(sized(b"a/1", 100), kv.SetQuota(b"b/", 50))
    assert codes(replica.do(kv.Transaction((), (kv.Delete(b"a/1"), sized(b"b/1", 100))))) == [FULL]
    assert sizes_in(replica) == {b"a/1": 100}


def test_protected_keys_count_with_their_prefix_and_system_keys_never(replica):
    replica.do(kv.SetQuota(b"", 100), kv.SetQuota(b"a/", 100), sized(PROTECTED_PREFIX + b"a/pin", 100))
    assert codes(replica.do(sized(kv.SYSTEM_PREFIX + b"x", 500), system=True)) == ["ok"]
    assert codes(replica.do(kv.AddUser("ada"), kv.GrantLease(1000), kv.SetQuota(b"\x00", 0))) == ["ok"] * 3
    assert used(replica) == {b"": 100, b"\x00": 0, b"a/": 100}
    assert codes(replica.do(kv.SetQuota(kv.SYSTEM_PREFIX, 1))) == [kv.Failure.INVALID]


def test_a_lease_is_renewed_and_expires_under_a_full_quota(replica):
    replica.do(kv.GrantLease(1000, 7), sized(b"a/1", 100, lease=7), kv.SetQuota(b"", 10))
    assert codes(replica.do(sized(b"a/2", 9, lease=7), kv.KeepAlive(7))) == [FULL, "ok"]
    assert replica.one(kv.RevokeLease(7), system=True).count == 1
    assert used(replica) == {b"": 0}


def test_a_large_deletion_of_uncached_keys_frees_their_bytes(replica):
    replica.do(*(sized(b"a/%04d" % n, 2000 if n % 50 == 0 else 20) for n in range(4 * STEP_RECORDS)))
    replica.do(kv.SetQuota(b"a/", 0))
    replica.restart()
    replacement = kv.Transaction((), (kv.DeleteRange(b"a/0001", b"a0"), sized(b"a/new", 20_000)))
    assert codes(replica.do(replacement)) == ["ok"]
    assert used(replica) == {b"a/": 22_000}


def test_an_import_is_counted_and_refused(replica):
    replica.do(kv.SetQuota(b"", 10), kv.BeginImport(b"source", 5))
    imports = [kv.ImportKeys(b"source", n, (kv.KeyValue(b"k%d" % n, b"value", 1, 1, 1),)) for n in range(2)]
    assert codes(replica.do(*imports, kv.SetQuota(b"", 14), imports[1])) == ["ok", FULL, "ok", "ok"]
    assert used(replica) == {b"": 14}


@pytest.mark.parametrize("data_bytes", [1000, 5 * MIB], ids=["full", "lowered"])
def test_only_deletions_of_metadata_get_the_allowance_and_marks_only_half_of_it(data_bytes):
    def reclaim(key, size, *, is_permanent):
        return codes(replica.do(kv.ReclaimingTransaction((), (sized(key, size),), (), is_permanent)))[0]

    replica, half = Replica(MemoryStore()), allowance_bytes(1000) // 2
    for number in range(5):
        replica.do(sized(b"a/%d" % number, data_bytes // 5))
    replica.do(kv.SetQuota(b"a/", 1000), kv.CountQuota())
    assert codes(replica.do(kv.Transaction((), (kv.DeleteRange(b"a/x", b"a/y"), sized(b"a/x", 10))))) == [FULL]
    assert [reclaim(b"a/mark", size, is_permanent=False) for size in (half + 1, half)] == [FULL, "ok"]
    replica.do(kv.SetQuota(b"a/", 1000))  # a repetition grants no second allowance
    replica.restart()
    assert [reclaim(b"a/plan", size, is_permanent=True) for size in (half + 1, half)] == [FULL, "ok"]
    replica.do(kv.Delete(b"a/mark"), kv.Delete(b"a/plan"), kv.DeleteRange(b"a/0", b"a/5"))
    assert reclaim(b"a/again", 2 * half, is_permanent=True) == "ok"
    assert reclaim(b"a/more", 1001, is_permanent=True) == FULL


def test_the_allowance_is_a_tenth_of_a_large_quota():
    assert [allowance_bytes(limit) for limit in (0, 100 * MIB)] == [2 * MIB, 10 * MIB]


def test_existing_data_is_counted_in_bounded_pages_between_other_writes():
    replica = Replica(MemoryStore())
    for page in range(3):
        replica.do(*(sized(b"a/%d%04d" % (page, number), 10) for number in range(1000)))
    replica.restart()
    assert replica.one(kv.SetQuota(b"a/", 0)).quotas == (kv.Quota(b"a/", 0, 10_240, is_counting=True),)
    assert (
        codes(replica.do(sized(b"a/0", 7), sized(b"a/9", 5), kv.Delete(b"a/00000"), kv.Delete(b"a/20000")))
        == ["ok"] * 4
    )
    assert listed(restored_from(replica)) == {b"a/": kv.Quota(b"a/", 0, 29_992)}
    replica.restart()
    for _ in range(2):
        count = [command(kv.CountQuota(), system=True)]
        costs = list(replica.machine.apply_steps(replica.machine.applied + 1, count, []))
        assert sum(costs) < 2 * quota_operations.COUNTED_KEYS_MAX
        assert max(costs) <= 2 * STEP_RECORDS
    assert listed(replica) == {b"a/": kv.Quota(b"a/", 0, 29_992)}
    assert codes(replica.do(sized(b"a/8", 5))) == [FULL]


def test_a_page_of_large_values_ends_at_its_bytes():
    replica = Replica(MemoryStore())
    for number in range(6):
        replica.do(sized(b"%d" % number, MIB))
    assert replica.one(kv.SetQuota(b"", 0)).quotas[0].used_bytes == quota_operations.COUNTED_BYTES_MAX


def test_their_number_is_limited(monkeypatch):
    monkeypatch.setattr(quota_operations, "QUOTAS_MAX", 2)
    changes = [kv.SetQuota(prefix, 1) for prefix in (b"a", b"b", b"c", b"a")]
    assert codes(Replica(MemoryStore()).do(*changes)) == ["ok", "ok", kv.Failure.INVALID, "ok"]


def test_a_backup_keeps_them_at_a_level_that_earlier_releases_lack():
    replica = Replica(MemoryStore())
    replica.do(sized(b"a/1", 60), sized(b"b", 5), kv.SetQuota(b"a/", 100))
    restored = restored_from(replica)
    assert (restored.machine.feature_level, listed(restored)) == (LEVEL_10, listed(replica))
    assert codes(restored.do(sized(b"a/2", 41), sized(b"a/2", 40))) == [FULL, "ok"]


def test_the_consistency_check_sees_a_wrong_count():
    replica = Replica(MemoryStore())
    replica.do(kv.SetQuota(b"", 100))
    replica.machine.commit()
    before = fingerprint_of(replica.machine.store)
    replica.machine.history.quotas.charge(b"key", 1)
    replica.machine.commit()
    assert fingerprint_of(replica.machine.store).content_sums != before.content_sums


@pytest.mark.parametrize("operation", [kv.SetQuota(b"", 1), kv.RemoveQuota(b""), kv.ReclaimingTransaction((), ())])
def test_they_need_level_10_and_a_total_order(operation):
    assert unmet_requirement([kv.Put(b"k", b""), operation], LEVEL_9).level == LEVEL_10
    assert unmet_requirement([operation], LEVEL_10) is None
    assert SupportedOperations(total_order=False).refusal(operation).startswith("a quota needs one revision")


def test_a_full_quota_does_not_slow_the_puts_of_other_prefixes(monkeypatch):
    replica = Replica(MemoryStore())
    replica.do(kv.SetQuota(b"a/", 0), kv.SetQuota(b"b/", 1 << 30), kv.SetQuota(b"", 1 << 30))
    monkeypatch.delattr("replica.kv.history.History.size_of")  # which only the exact check calls
    assert codes(replica.do(sized(b"b/1", 10), sized(b"c", 10), sized(b"b/1", 20, if_revision=1))) == ["ok"] * 3


PREFIXES = (b"", b"a", b"a/", b"a/b/", b"b/", b"\xff")
KEYS = [prefix + b"%d" % number for prefix in (*PREFIXES, PROTECTED_PREFIX + b"a/") for number in range(3)]


def random_write(random):
    key, choice = random.choice(KEYS), random.random()
    if choice < 0.75:
        return kv.Put(key, b"x" * random.choice([0, 10, 200, 1500]), previous=choice < 0.1)
    return kv.Delete(key) if choice < 0.95 else kv.DeleteRange(key, random.choice(KEYS))


def after_writes(sizes, writes):
    sizes = dict(sizes)
    for write in writes:
        if isinstance(write, kv.Put):
            sizes[write.key] = len(write.key) + len(write.value)
        elif isinstance(write, kv.Delete):
            sizes.pop(write.key, None)
        else:
            sizes = {key: size for key, size in sizes.items() if not write.first <= key < write.last}
    return sizes


@pytest.mark.parametrize("seed", range(12))
def test_replicas_that_differ_in_caches_and_shortcuts_refuse_what_a_recount_refuses(seed, monkeypatch):
    monkeypatch.setattr(quota_operations, "COUNTED_KEYS_MAX", 4)
    random, sizes, in_force, refused, sequence = Random(seed), {}, {}, 0, 1
    steady, restarting = replicas = Replica(MemoryStore()), Replica(MemoryStore())
    restarting.machine.history.meter.step_records = 2
    (session,) = {replica.open_session() for replica in replicas}
    for _ in range(150):
        if random.random() < 0.3:
            prefix = random.choice(PREFIXES)
            change = random.choice(
                [kv.SetQuota(prefix, random.randrange(9000)), kv.RemoveQuota(prefix)] + [kv.CountQuota()] * 2
            )
            assert steady.one(change) == restarting.one(change)
            in_force = {each.prefix: each.limit_bytes for each in listed(steady).values() if not each.is_counting}
        groups = [
            [random_write(random) for _ in range(random.choice([1] * 5 + [3]))] for _ in range(random.randint(1, 5))
        ]
        batch = [group[0] if len(group) == 1 else kv.Transaction((), tuple(group)) for group in groups]
        expected = []
        for group in groups:
            after = after_writes(sizes, group)
            fits = all(recount(after, each) <= max(limit, recount(sizes, each)) for each, limit in in_force.items())
            sizes = after if fits else sizes
            expected.append("ok" if fits else FULL)
        for replica, nearly_full_bytes in zip(replicas, (0, 1 << 30), strict=True):
            monkeypatch.setattr(quotas, "NEARLY_FULL_BYTES", nearly_full_bytes)
            assert codes(replica.run(session, sequence, *batch)) == expected
        sequence, refused = sequence + len(batch), refused + expected.count(FULL)
        if random.random() < 0.2:
            restarting.restart()
    assert refused
    assert steady.machine.digest() == restarting.machine.digest()
    assert sizes_in(steady) == sizes
    assert {each: used(steady)[each] for each in in_force} == {each: recount(sizes, each) for each in in_force}
