"""Tests of argument conversion: every argument works or is rejected by name, without affecting other operations."""

import asyncio
import enum
import inspect
import math
from decimal import Decimal
from fractions import Fraction

import numpy as np
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from replica.client import (
    Add,
    AsyncStore,
    Compare,
    Delete,
    Get,
    InvalidArgument,
    NotANumber,
    Put,
    Range,
    SynodError,
    TooLarge,
    Unchanged,
    connect,
    connect_async,
)
from replica.kv.operations import REVISION_MAX, TRANSACTION_OPERATIONS_MAX
from tests.support.sweeps import sweep


class Colour(enum.StrEnum):
    RED = "red"


class Many(enum.IntEnum):
    TWO = 2


@pytest.fixture(scope="module")
def memory():
    with connect("memory:", timeout_s=5) as store:
        yield store


# ----------------------------------------------------------------------------------------------------------- conversion


@pytest.mark.parametrize("three", [3, np.int64(3), np.uint8(3), np.array(3)], ids=lambda value: type(value).__name__)
def test_integers_of_any_type_are_accepted(memory, three):
    memory.delete("n")
    assert memory.add("n", three).value == 3
    assert memory.add("n", Many.TWO).value == 5
    written = memory.put("n", "1", if_revision=np.int64(memory.get("n").mod_revision))
    assert memory.get("n", revision=np.int64(written.revision)).value == b"1"
    memory.put_many([(f"three/{index}", "") for index in range(5)])
    assert len(memory.range("three/", limit=three).all()) == 3
    with memory.txn() as txn:
        txn.add("n", three)
        assert len(txn.range("three/", limit=three)) == 3
    assert memory.get("n").value == b"4"


def test_operations_built_by_the_caller_are_converted_too(memory):
    memory.delete("m")
    operations = [Add(b"m", np.int64(4)), Put(np.bytes_(b"o"), np.bytes_(b"1")), Range(b"m", b"n", np.int64(1))]
    assert memory.transaction([Compare(b"m", "mod", "=", np.int64(0))], operations).succeeded
    assert memory.transaction([Compare(b"m", "exists", "=", True)], [Delete(b"m")]).succeeded
    assert memory.execute(Add(b"m", np.int64(4))).value == 4


def test_strings_of_any_type_are_accepted(memory):
    memory.put(np.str_("text"), Colour.RED)
    assert memory.get(bytearray(b"text")).value == b"red"
    memory.put("text", memoryview(b"a-b-c")[::2])
    assert memory.get("text").value == b"abc"


def test_a_huge_limit_means_no_limit(memory):
    memory.put("limit", "")
    assert [item.key for item in memory.range("limit", limit=2**80)] == [b"limit"]


def test_timeouts_of_any_numeric_type_are_accepted(memory):
    for time_s in (np.float64(5), Decimal(5), Fraction(10, 2), math.inf):
        memory.put("k", "v", timeout_s=time_s)
    with connect("memory:", timeout_s=np.float32(5), drain_s=Decimal(1)) as store:
        store.put("k", "v")


# ------------------------------------------------------------------------------------------------------------ rejection


@pytest.mark.parametrize(
    ("call", "name"),
    [
        (lambda store: store.add("n", 2**70), "delta"),
        (lambda store: store.add("n", 1.0), "delta"),
        (lambda store: store.add("n", 10**5000), "delta"),
        (lambda store: store.get("n", revision=10**20), "revision"),
        (lambda store: store.get("n", revision=-1), "revision"),
        (lambda store: store.put("n", "", if_revision=False), "if_revision"),
        (lambda store: store.put("n", "", if_revision="7"), "if_revision"),
        (lambda store: store.put("n", "", previous="no"), "previous"),
        (lambda store: store.put("n", "", lease=object()), "lease"),
        (lambda store: store.put("n", "", timeout_s=math.nan), "timeout_s"),
        (lambda store: store.put("n", "", timeout_s="5"), "timeout_s"),
        (lambda store: store.range("n", limit=-1), "limit"),
        (lambda store: store.compact(2**64), "revision"),
        (lambda store: store.count("n", revision=2**64), "revision"),
        (lambda store: store.watch("n", revision=2**64), "revision"),
        (lambda store: store.lease(math.nan), "ttl_s"),
        (lambda store: store.renew_lease(2**64), "lease"),
        (lambda store: store.lock("n", lease=7).acquire(), "lease"),
        (lambda store: store.transaction(None, []), "conditions"),
        (lambda store: store.execute(Add(b"n", 2**70)), r"Add\.delta"),
        (lambda store: store.read(Get(b"n", 2**70)), r"Get\.revision"),
        (lambda store: store.execute(object()), "object"),
        (lambda store: store.put("n", "half \ud83d"), "lone surrogate"),
        (lambda store: store.get("n", consistency=["stale"]), "consistency"),
        (lambda store: store.get("n", consistency=10**5000), "consistency"),
        (lambda store: store.retry(None), "work"),
    ],
)
def test_an_invalid_argument_is_rejected_by_name(memory, call, name):
    with pytest.raises(InvalidArgument, match=name):
        call(memory)


def test_a_transaction_that_is_too_large_is_refused_however_it_is_made(memory):
    puts = [Put(b"%d" % index, b"") for index in range(TRANSACTION_OPERATIONS_MAX + 1)]
    with pytest.raises(TooLarge, match=f"at most {TRANSACTION_OPERATIONS_MAX} .* not {len(puts)}"):
        memory.transaction([], puts)
    with memory.txn() as txn:
        for put in puts:
            txn.put(put.key, put.value)
        with pytest.raises(TooLarge):
            txn.commit()


def test_a_sum_that_overflows_in_a_transaction_is_rejected(memory):
    with memory.txn() as txn:
        txn.add("sum", REVISION_MAX)
        with pytest.raises(NotANumber, match="sum"):
            txn.add("sum", 1)
        txn.put("text", " 1")
        with pytest.raises(NotANumber, match="text"):
            txn.add("text", 1)
        txn.abandon()


@pytest.mark.parametrize(
    "options", [{"region": "\ud800"}, {"token": "secret\n"}, {"cluster": "a\0"}, {"timeout_s": "5"}, {"stall_s": None}]
)
def test_options_with_invalid_characters_are_rejected(options):
    with pytest.raises(InvalidArgument, match=next(iter(options))):
        connect("memory:", **options)


def test_a_url_that_is_not_a_string_is_rejected():
    with pytest.raises(InvalidArgument, match="URL"):
        connect(["127.0.0.1:7001", "127.0.0.1:7002"])


# ------------------------------------------------------------------------------------------------------------ isolation


async def test_an_invalid_operation_does_not_affect_its_batch():
    async with connect_async("memory:", timeout_s=5) as store:
        bad = [Add(b"n", 2**70), object(), {"k": {1, 2}}, Put(b"k", b"v", "lease"), Put("text", 5)]
        loops: list = []
        loops.append(loops)
        futures = []
        for index, operation in enumerate([*bad, loops]):
            futures += [store.put(f"good/{index}", "before"), store.execute(operation), store.put(f"good/{index}", "v")]
        outcomes = await asyncio.gather(*futures, return_exceptions=True)
        assert all(isinstance(outcome, InvalidArgument) for outcome in outcomes[1::3])
        assert not any(isinstance(outcome, Exception) for outcome in [*outcomes[::3], *outcomes[2::3]])
        assert await store.count("good/") == len(bad) + 1


class BadValue:
    """Raises on every conversion."""

    def __index__(self) -> int:
        raise ValueError

    def __bool__(self) -> bool:
        raise TypeError

    def __eq__(self, other: object) -> bool:
        raise TypeError

    def __hash__(self) -> int:
        raise TypeError


ODD = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(),
    st.integers(2**62, 2**66),
    st.floats(),
    st.text(st.characters(), max_size=8),
    st.binary(max_size=8),
    st.lists(st.integers(), max_size=2),
    st.sampled_from(
        [np.int64(2), np.float64("nan"), np.bool_(True), np.arange(3), np.datetime64("now"), 10**5000, Decimal("nan"),
         BadValue(), object, {}, "locks/x", "x" * 300, memoryview(b"ab"), (Put("a", 1),), [Unchanged(b"", b"", -1)]]
    ),
)  # fmt: skip

A_FUTURE = object()

USUAL = {
    "items": {"key": "value"},
    "waiter": A_FUTURE,
    "key": "odd/key", "value": "1", "delta": 1, "revision": 0, "operation": Get(b"odd/key"), "conditions": (),
    "then": (), "lease": 0, "name": "odd", "prefix": "odd/", "limit_bytes": 1 << 40,
}  # fmt: skip
"""Values for the required arguments that are not under test."""

METHODS = sorted(
    name
    for name, method in vars(AsyncStore).items()
    if inspect.isfunction(method)
    and not name.startswith("_")
    and name not in {"close", "suspend", "resume", "begin_anew", "watching", "key", "value", "retry"}
)


async def perform(store, method, arguments):
    """Call the method and consume its result in the intended way."""
    returned = asyncio.get_running_loop().create_future()
    if arguments.get("waiter") is A_FUTURE:
        arguments = {**arguments, "waiter": returned}
    if method == "submit":
        store.submit(**arguments)
    else:
        returned = getattr(store, method)(**arguments)
    match method:
        case "range":
            await returned.all()
        case "watch":
            async with returned:
                pass
        case "txn":
            async with returned as txn:
                await txn.get("odd/key")
        case "lease":
            async with returned:
                pass
        case "lock":
            async with returned:
                pass
        case "election":
            await returned.campaign()
            await returned.resign()
        case _:
            await returned


@st.composite
def calls(draw):
    method = draw(st.sampled_from(METHODS))
    parameters = list(inspect.signature(getattr(AsyncStore, method)).parameters.values())[1:]
    odd = draw(st.sets(st.sampled_from([each.name for each in parameters]), max_size=2)) if parameters else set()
    arguments = {
        each.name: draw(ODD) if each.name in odd else USUAL[each.name]
        for each in parameters
        if each.name in odd or each.default is each.empty
    }
    return method, arguments


@pytest.mark.heavy
@settings(max_examples=sweep(300), deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
@given(call=calls())
@example(call=("put", {"key": "k", "value": "v", "timeout_s": -1.0}))
def test_any_argument_works_or_is_rejected_in_isolation(memory, call):
    method, arguments = call

    async def run(store):
        others = [store.put(f"others/{index}", "v") for index in range(2)]
        attempt = asyncio.ensure_future(perform(store, method, arguments))
        others += [store.put(f"others/{index}", "v") for index in range(2)]
        done, _ = await asyncio.wait([attempt], timeout=20)
        assert done, "it hangs"
        error = attempt.exception()
        assert error is None or isinstance(error, SynodError), repr(error)
        await asyncio.gather(*others)

    memory.call(run)


# ------------------------------------------------------------------------------------------------------------- put_many


def test_put_many_accepts_a_dict(memory):
    memory.put_many({"de": "Germany"})
    assert memory.get("d") is None
    assert memory.get("de").value == b"Germany"


def test_put_many_accepts_a_generator_that_reads_the_store(memory):
    memory.put("original", "v")
    memory.put_many((key, memory.get("original").value) for key in ["copy"])
    assert memory.get("copy").value == b"v"


@pytest.mark.parametrize("wrong", [("k", None), ("", "v"), ("k", "v", "w"), "kv", {"key": "k", "value": "v"}, None])
def test_put_many_writes_nothing_if_one_item_is_invalid(memory, wrong):
    before = memory.put("mark", "").revision
    with pytest.raises(InvalidArgument):
        memory.put_many([("good", "v"), wrong])
    assert memory.put("mark", "").revision == before + 1
