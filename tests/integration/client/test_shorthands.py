"""Operations made of text, keys that expire, and the timeout and prefix of locks."""

import asyncio

import pytest
from click.testing import CliRunner

import synod
from replica.kv.operations import GrantLease
from synod.cli import main
from tests.support.trainings import wait_until

pytestmark = pytest.mark.heavy


@pytest.fixture
def store():
    with synod.connect("memory:") as store:
        yield store


def test_operations_and_conditions_take_text(store):
    store.execute(synod.Put("näme", "Zoë"))
    conditions = [synod.Compare("näme", "value", "=", "Zoë"), synod.Unchanged("a", "b", 1)]
    then = [synod.Put("a", "1"), synod.Add("a", 2), synod.Put("b", b"\xff"), synod.Put("c", ""), synod.Delete("näme")]
    done = store.transaction(conditions, [*then, synod.DeleteRange("c", "d"), synod.Get("a")])
    assert (done.succeeded, done.results[-1].item.value) == (True, b"3")
    assert [item.key for item in store.read(synod.Range("a", "")).items] == [b"a", b"b"]
    with store.lock("l") as lock:
        lock.transaction([synod.Put("a", "4")], [synod.Compare("a", "exists", "=", 1)])
    assert store.read_nearby(synod.Get("a")).item.value == b"4"
    with pytest.raises(synod.InvalidArgument, match="surrogate"):
        store.transaction([], [synod.Put("a", "\ud800")])


async def test_submit_takes_text():
    async with synod.connect_async("memory:") as store:
        for operation in (synod.Put("a", "1"), synod.Add("a", 1), synod.Get("a")):
            store.submit(operation, reply := asyncio.get_running_loop().create_future())
            result = await reply
        assert result.item.value == b"2"


def test_a_key_expires_unless_a_later_put_replaces_its_time(store):
    for key in ("permanent", "prolonged", "expiring"):
        store.put(key, "1", ttl_s=3600 if key != "expiring" else 0.3)
    store.put("permanent", "2")
    store.put("prolonged", "2", ttl_s=7200)
    wait_until(lambda: store.get("expiring") is None, "the key has expired")
    assert store.get("permanent").lease == 0
    assert store.describe_lease(store.get("prolonged").lease).ttl_ms == 7_200_000


def test_a_refreshed_key_and_a_refused_put_leave_no_lease_behind(store):
    for number in range(20):
        store.put("heartbeat", str(number), ttl_s=3600)
    with pytest.raises(synod.ConditionFailed):
        store.put("heartbeat", "new", ttl_s=3600, if_revision=0)
    wait_until(lambda: [each.lease for each in store.leases()] == [store.get("heartbeat").lease], "one is left")


async def test_a_replaced_lease_is_revoked_although_stale_reads_lag(monkeypatch):
    async with synod.connect_async("memory:", consistency="stale") as store:
        monkeypatch.setattr(store, "_stale_reader", None)  # it must not be asked
        for number in range(2):
            await store.put("heartbeat", str(number), ttl_s=3600)
        await store._cleanup().close(60)
        assert len(await store.leases(consistency="linearizable")) == 1


async def test_a_put_revokes_no_lease_that_is_in_other_use(tmp_path):
    async with synod.connect_async(f"file:{tmp_path}") as store:
        own = await store.lease(3600, keep_alive=False)
        await store.put("a", "1", lease=own.id)
        await store.put("a", "2", ttl_s=3600)
        await store.put("companion", "1", lease=(await store.get("a")).lease)
        await store.put("a", "3", ttl_s=3600)
    async with synod.connect_async(f"file:{tmp_path}") as store:  # closing has waited for the revocations
        assert (len(await store.leases()), await store.count("")) == (3, 2)


async def test_a_put_that_was_ordered_before_its_grant_is_repeated():
    async with synod.connect_async("memory:") as store:
        execute = store.execute

        async def later(operation):
            return await execute(operation)

        store.execute = lambda each, **options: later(each) if type(each) is GrantLease else execute(each, **options)
        await store.put("a", "1", ttl_s=3600)
        assert (await store.get("a")).version == 1


@pytest.mark.parametrize("options", [{"ttl_s": 0}, {"ttl_s": "1"}, {"ttl_s": 1, "lease": 7}])
def test_a_bad_ttl_writes_nothing(store, options):
    with pytest.raises(synod.InvalidArgument):
        store.put("a", "1", **options)
    assert (store.get("a"), store.leases()) == (None, [])


def test_the_commands_take_a_ttl_and_a_prefix(tmp_path):
    url = f"file:{tmp_path}"
    assert CliRunner().invoke(main, ["put", "a", "1", "--ttl", "1h", "--endpoints", url]).exit_code == 0
    script = f'printf %s "$SYNOD_LOCK_KEY" > {tmp_path}/key'
    CliRunner().invoke(main, ["lock", "m", "--prefix", "app/", "--endpoints", url, "--", "sh", "-c", script])
    assert (tmp_path / "key").read_text().startswith("app/locks/m/")
    with synod.connect(url) as store:
        assert store.describe_lease(store.get("a").lease).ttl_ms == 3_600_000


async def test_a_block_gives_up_after_the_timeout_of_its_lock(store):
    with store.lock("l"), pytest.raises(synod.NotAcquired), store.lock("l", timeout_s=0.01):
        pass
    async with synod.connect_async("memory:") as other, other.lock("l"):
        with pytest.raises(synod.NotAcquired):
            async with other.lock("l", timeout_s=0):
                pass


def test_a_prefix_separates_locks_and_elections(store):
    with store.lock("l"), store.lock("l", prefix="app/", timeout_s=0) as lock:
        election = store.election("e", prefix="app/")
        election.campaign("me")
        assert [item.key for item in store.range("app/")] == [election.key, lock.key]
        assert (store.election("e").leader(), store.election("e", prefix=b"app/").leader().value) == (None, b"me")
