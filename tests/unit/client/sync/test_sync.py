"""Tests of the synchronous `Store` over gRPC: its thread, foreign event loops, forks and pickling."""

# ruff: noqa: PT012 - a transaction is a block, and its errors come from the end of it

import asyncio
import gc
import os
import pickle
import subprocess
import sys
import textwrap
import threading
import warnings
from typing import Any

import pytest

from replica.client import (
    AsyncStore,
    Closed,
    Compare,
    ConditionFailed,
    Conflict,
    InvalidArgument,
    Store,
    Unavailable,
    Unsupported,
    connect,
    connect_async,
)
from replica.client.options import make_options
from tests.support.doubles import ClusterDouble, DoublePort


@pytest.fixture
def cluster(served):
    return served


@pytest.fixture
def server():
    """A fake cluster in a separate process, for tests that fork: gRPC servers do not survive a fork."""
    program = textwrap.dedent(
        """
        import asyncio, sys
        from tests.support.doubles import ClusterDouble, serve

        async def run():
            cluster = ClusterDouble(2)
            async with serve(cluster):
                print(",".join(cluster.endpoints), flush=True)
                await asyncio.to_thread(sys.stdin.read)

        asyncio.run(run())
        """
    )
    process = subprocess.Popen(
        [sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    assert process.stdin is not None
    assert process.stdout is not None
    yield process.stdout.readline().strip()
    process.stdin.close()
    process.stdout.close()
    process.wait(10)


def value_of(store: Store, key: str) -> int:
    item = store.get(key)
    assert item is not None
    return int(item.value)


@pytest.fixture
def store(cluster):
    with connect(",".join(cluster.endpoints)) as store:
        yield store


def test_operations_wait_for_their_results(store):
    assert store.put("a", "1").revision == 1
    assert store.get("a").value == b"1"
    assert store.add("n", 2).value == 2
    assert [item.key for item in store.range("")] == [b"a", b"n"]
    assert store.range("").all()[0].key == b"a"
    assert store.count("") == 2
    assert store.delete("a").count == 1
    with pytest.raises(ConditionFailed):
        store.put("n", "1", if_revision=0)
    assert store.delete_range("").count == 1
    assert store.compact(2).compacted == 2


def test_put_many_writes_all_items(store):
    written = store.put_many([(f"k{n}", "v") for n in range(2000)])
    assert [result.revision for result in written] == list(range(1, 2001))
    assert len(list(store.range("k"))) == 2000


def test_a_transaction_commits_at_the_end_of_its_block(store):
    store.put("a", "1")
    with store.txn() as t:
        t.put("b", t.get("a").value)
        assert [item.key for item in t.range("")] == [b"a", b"b"]
    assert t.result.succeeded
    with pytest.raises(Conflict), store.txn() as t:
        t.get("a")
        store.put("a", "2")
        t.put("b", "x")
    with pytest.raises(ZeroDivisionError), store.txn() as t:
        t.put("c", "1")
        raise ZeroDivisionError
    assert store.get("c") is None


def test_retry_runs_the_work_in_this_thread_until_it_commits(store):
    store.put("n", "0")
    interfered: list[Any] = []

    def increment(t: Any) -> int:
        assert threading.current_thread() is threading.main_thread()
        value = int(t.get("n").value)
        if not interfered:
            interfered.append(store.add("n", 10))
        t.put("n", str(value + 1))
        return value

    assert store.retry(increment) == 10
    assert value_of(store, "n") == 11


def test_threads_share_a_store(store):
    def work():
        for _ in range(20):
            store.add("n", 1)

    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert value_of(store, "n") == 160


async def test_it_works_where_a_loop_is_running_already(cluster):
    with connect(",".join(cluster.endpoints)) as store:
        assert store.put("a", "1").revision == 1
        assert value_of(store, "a") == 1
    assert asyncio.get_running_loop().is_running()


@pytest.mark.filterwarnings("ignore:.*get_event_loop_policy:DeprecationWarning")  # since Python 3.14
def test_it_sets_no_policy_and_no_loop(store):
    policy = asyncio.get_event_loop_policy()
    store.put("a", "1")
    assert asyncio.get_event_loop_policy() is policy
    assert asyncio._get_running_loop() is None


def test_its_thread_ends_with_it(cluster):
    before = threading.active_count()
    store = connect(",".join(cluster.endpoints))
    assert threading.active_count() == before
    store.put("a", "1")
    thread = store._runner.start().thread
    store.close()
    assert not thread.is_alive()
    with pytest.raises(Closed):
        store.put("a", "2")
    store.close()


def test_a_garbage_collected_store_is_closed(cluster):
    store = connect(",".join(cluster.endpoints))
    store.put("a", "1")
    thread = store._runner.start().thread
    del store
    gc.collect()
    assert not thread.is_alive()


@pytest.mark.heavy
def test_a_store_that_is_not_closed_does_not_hold_up_the_exit(server):
    program = f"from replica.client import connect; s = connect({server!r}); print(s.put('a', '1').revision)"
    result = subprocess.run(
        [sys.executable, "-W", "always", "-c", program], capture_output=True, text=True, timeout=100, check=False
    )
    assert (result.returncode, result.stdout, result.stderr) == (0, "1\n", "")


def test_a_call_from_its_own_thread_is_refused_rather_than_waiting_for_itself(store):
    store.put("a", "1")

    def call() -> bool:
        with pytest.raises(InvalidArgument):
            store.get("a")
        return True

    async def run(_store):
        return call()

    assert store.call(run)


def test_a_pickled_store_has_a_session_of_its_own(store, cluster):
    store.put("a", "1")
    with pickle.loads(pickle.dumps(store)) as copy:
        copy.put("a", "2")
        assert copy.options == store.options
    store.put("a", "3")
    assert len({hello.nonce for hello in cluster.replicas[0].hellos if hello.nonce}) == 2


def test_other_schemes_are_found_by_their_entry_points():
    with pytest.raises(InvalidArgument, match="nosuch"):
        connect("nosuch:thing")


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_an_endpoint_in_the_form_of_etcd_is_rejected_with_the_correct_form(scheme):
    with pytest.raises(InvalidArgument, match=f"without {scheme}://, as host:port,host:port"):
        connect(f"{scheme}://127.0.0.1:7001")


@pytest.mark.parametrize(
    ("target", "relation", "message"),
    [
        ("mod", "==", "relation must be one of =, !=, <, >, not '=='"),
        ("mod_revision", "=", "target must be one of value, version, create, mod, exists, not 'mod_revision'"),
    ],
)
def test_a_mistyped_comparison_is_rejected_with_the_valid_choices(target, relation, message):
    with connect("memory:") as store, pytest.raises(InvalidArgument, match=message):
        store.transaction([Compare("key", target, relation, 1)], [])


# ------------------------------------------------------------------------------------------------------------ forks


# Each runs in a subprocess: other users of gRPC in this process would not survive a fork.


@pytest.mark.heavy
@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
def test_forked_children_have_sessions_of_their_own_while_the_parent_goes_on(server):
    program = textwrap.dedent(
        f"""
        import multiprocessing, threading
        from replica.client import connect

        def in_child(store):
            for _ in range(10):
                store.add("n", 1)
            store.close()

        done, stop = 0, threading.Event()

        def work():
            global done
            while not stop.is_set():
                store.add("n", 1)
                done += 1

        with connect({server!r}, timeout_s=60) as store:
            store.add("n", 1)
            worker = threading.Thread(target=work)
            worker.start()
            fork = multiprocessing.get_context("fork")
            children = [fork.Process(target=in_child, args=(store,)) for _ in range(3)]
            for child in children:
                child.start()
            for child in children:
                child.join()
            stop.set()
            worker.join()
            print([child.exitcode for child in children], int(store.get("n").value) - done)
        """
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=100, check=False)
    assert (result.returncode, result.stdout) == (0, "[0, 0, 0] 31\n"), result.stderr


@pytest.mark.heavy
@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
def test_a_fork_beside_a_running_loop_leaves_both_with_a_working_store(server):
    program = textwrap.dedent(
        f"""
        import asyncio, os
        from replica.client import connect_async

        async def in_child(store):
            await store.add("n", 1)
            await store.close()

        async def in_parent():
            async with connect_async({server!r}, timeout_s=60) as store:
                await store.add("n", 1)

                def fork():
                    child = os.fork()
                    if child == 0:
                        asyncio.run(in_child(store))
                        os._exit(0)
                    return os.waitpid(child, 0)[1]

                print(await asyncio.to_thread(fork), (await store.add("n", 1)).value)

        asyncio.run(in_parent())
        """
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=100, check=False)
    assert (result.returncode, result.stdout) == (0, "0 3\n"), result.stderr


@pytest.mark.heavy
@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
def test_a_replica_in_memory_stays_with_the_parent():
    program = textwrap.dedent(
        """
        import os
        from replica.client import connect

        with connect("memory:") as store:
            store.put("a", "1")
            child = os.fork()
            if child == 0:
                os._exit(7 if store.get("a") is None else 8)
            print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), store.get("a").value)
        """
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=100, check=False)
    assert (result.returncode, result.stdout) == (0, "7 b'1'\n"), result.stderr


def test_a_reset_after_fork_opens_a_new_session(monkeypatch):
    cluster = ClusterDouble(1)
    store = AsyncStore("double:", make_options({}), opener=lambda _url, _options: DoublePort(cluster))

    async def use() -> None:
        await store.put("a", "1")
        store.begin_anew()
        await store.put("a", "2")
        await store.close()

    asyncio.run(use())
    assert len({hello.nonce for hello in cluster.replicas[0].hellos}) == 2


def test_unreachable_endpoints_are_reported():
    with connect("127.0.0.1:1", timeout_s=0.3) as store, pytest.raises(Unavailable, match=r"127\.0\.0\.1:1"):
        store.put("a", "1")


def test_the_store_is_what_connect_returns():
    assert isinstance(connect("127.0.0.1:1"), Store)


@pytest.mark.heavy
def test_a_store_left_open_in_a_closed_loop_is_collected_silently(server, caplog, capfd):
    async def use(store):
        await store.put("key", "value")
        with pytest.raises(Unsupported):  # from the fake; the watch connection remains
            await anext(store.watch("key"))

    loop, store = asyncio.new_event_loop(), connect_async(server)
    loop.run_until_complete(use(store))
    loop.close()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)  # of the socket, which is closed now
        del loop, store
        gc.collect()
    assert not caplog.records
    assert not capfd.readouterr().err


def test_methods_can_be_handed_to_a_pool_of_processes(store):
    for method in (type(store).put, type(store).get, type(store).status):
        assert pickle.loads(pickle.dumps(method)) is method


def test_a_call_that_loses_the_race_with_close_raises_closed() -> None:
    store = connect("memory:")
    thread = store._runner.start()
    store.close()
    with pytest.raises(Closed):
        thread.call(lambda: thread.store.get("key"))
