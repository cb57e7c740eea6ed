"""Splitting a batch by key, and applying the resulting commands to registers."""

from typing import Any

import pytest

from replica.kv.batches import decode_results, encode_operations, unpack
from replica.kv.memory import MemoryStore
from replica.kv.objects import AtomicRegisters, BatchPart, ObjectMachine, PlainRegisters, split_batch
from replica.kv.objects.batch_split import split_plain_puts
from replica.kv.objects.registers import Registers
from replica.kv.operations import (
    VALUE_BYTES_MAX,
    Add,
    AnyOperation,
    Compare,
    Delete,
    Deleted,
    Failure,
    Get,
    Got,
    Put,
    Range,
    Transaction,
    Written,
)

from .support import command


def parts_of(*operations: AnyOperation, most: int = 100) -> list[BatchPart]:
    return split_batch(operations, encode_operations(operations), acknowledged=3, operations_max=most)


def test_the_fast_path_splits_plain_puts_like_the_general_path():
    run = [Put(b"a", b"1"), Put(b"b", b"2"), Put(b"a", b"3")]
    parts = split_batch(run, encode_operations(run), acknowledged=7, operations_max=100)
    assert split_plain_puts(run, encode_operations(run), 7) == ([b"a", b"b", b"a"], [part.payload for part in parts])


@pytest.mark.parametrize(
    "other",
    [Put(b"a", b""), Put(b"b", b"", previous=True), Put(b"b", b"", lease=1), Put(b"b", b"", if_revision=0), Get(b"b")],
)
def test_no_other_batch_takes_the_fast_path(other):
    run = [Put(b"a", b"1"), other]
    assert split_plain_puts(run, encode_operations(run), 0) is None


def test_neighbours_on_one_key_stay_together():
    parts = parts_of(Put(b"a", b"1"), Add(b"a", 1), Put(b"b", b"2"), Put(b"a", b"3"))
    assert [(part.offset, part.count, part.touched.writes) for part in parts] == [
        (0, 2, (b"a",)),
        (2, 1, (b"b",)),
        (3, 1, (b"a",)),
    ]
    assert unpack(parts[0].payload).operations == [Put(b"a", b"1"), Add(b"a", 1)]
    assert unpack(parts[0].payload).acknowledged == 3


def test_reads_are_split_from_writes():
    parts = parts_of(Get(b"a"), Get(b"a"), Put(b"a", b"1"))
    assert [(part.count, part.touched.read_only) for part in parts] == [(2, True), (1, False)]


def test_a_multi_key_operation_is_its_own_command():
    pair = Transaction((Compare(b"a", "exists", "=", 0),), (Put(b"b", b"1"),))
    parts = parts_of(Put(b"a", b"1"), pair, Range(b"", b""), Range(b"", b""))
    assert [part.count for part in parts] == [1, 1, 1, 1]
    assert (parts[1].touched.reads, parts[1].touched.writes) == ((b"a",), (b"b",))


def test_a_part_is_bounded():
    assert [part.count for part in parts_of(*[Put(b"a", b"")] * 5, most=2)] == [2, 2, 1]


def test_puts_share_a_command_where_that_is_asked_for_and_nothing_else_does():
    run = [Put(b"a", b"1"), Put(b"b", b"2"), Put(b"a", b"3"), Put(b"c", b"4"), Delete(b"d"), Put(b"e", b"5")]
    parts = split_batch(run, encode_operations(run), acknowledged=3, operations_max=100, shared_puts_max=3)
    assert [(part.offset, part.touched.writes) for part in parts] == [
        (0, (b"a", b"b")),
        (3, (b"c",)),
        (4, (b"d",)),
        (5, (b"e",)),
    ]
    assert [operation for part in parts for operation in unpack(part.payload).operations] == run


def test_puts_that_share_a_command_are_bounded_like_any_others():
    run = [Put(b"%d" % number, b"") for number in range(5)]
    parts = split_batch(run, encode_operations(run), acknowledged=3, operations_max=2, shared_puts_max=100)
    assert [part.count for part in parts] == [2, 2, 1]


def test_large_previous_values_of_different_keys_do_not_crowd_each_other_out():
    machine = ObjectMachine(MemoryStore())
    keys = [b"%d" % number for number in range(5)]
    machine.apply("fill", 1, [command(Put(key, bytes(VALUE_BYTES_MAX)), session=0) for key in keys])
    run = [Put(key, b"", previous=True) for key in keys]
    parts = split_batch(run, encode_operations(run), acknowledged=0, operations_max=100, shared_puts_max=100)
    commands = [command(*unpack(part.payload).operations, session=7, sequence=1 + part.offset) for part in parts]
    results = [result for outcome in machine.apply("swap", 1, commands) for result in outcome.results()]
    assert [type(result) for result in results] == [Written] * 5


def transition(
    registers: Registers, record: bytes | None, *operations: AnyOperation, **how: int
) -> tuple[bytes, list[Any]]:
    made = command(*operations, session=how.get("session", 0), sequence=how.get("sequence", 1))
    after, results = registers.transition(record, made)
    return after, list(decode_results(results, len(operations)))


def read(registers: Registers, record: bytes | None, *operations: AnyOperation) -> list[Any]:
    return list(decode_results(registers.read(record, command(*operations)), len(operations)))


def test_a_plain_register_is_written_whatever_it_held():
    registers = PlainRegisters()
    assert read(registers, None, Get(b"a")) == [Got(0, None)]
    one, results = transition(registers, None, Put(b"a", b"1"))
    assert results == [Written(0)]
    over, _ = transition(registers, one, Put(b"a", b"2"))
    fresh, _ = transition(registers, None, Put(b"a", b"2"))
    assert over == fresh
    assert read(registers, over, Get(b"a"))[0].item.value == b"2"
    gone, results = transition(registers, over, Delete(b"a"))
    assert results == [Deleted(0, 1)]
    assert read(registers, gone, Get(b"a")) == [Got(0, None)]


@pytest.mark.parametrize("never", [True, False], ids=["never written", "deleted before"])
def test_a_deletion_of_what_is_not_there_says_so_and_writes_nothing(never):
    registers = PlainRegisters()
    one, _ = transition(registers, None, Put(b"a", b"1"))
    gone = None if never else transition(registers, one, Delete(b"a"))[0]
    assert transition(registers, gone, Delete(b"a")) == (b"", [Deleted(0, 0)])


@pytest.mark.parametrize(
    "operation",
    [Add(b"a", 1), Put(b"a", b"1", if_revision=1), Put(b"a", b"1", previous=True), Transaction((), (Put(b"a", b"1"),))],
)
def test_a_plain_register_refuses_conditional_operations(operation):
    registers = PlainRegisters()
    held, _ = transition(registers, None, Put(b"a", b"x"))
    after, results = transition(registers, held, operation)
    assert (after, results[0].code) == (b"", Failure.UNSUPPORTED)


def test_an_atomic_register_counts_adds_and_remembers():
    registers = AtomicRegisters()
    once, first = transition(registers, None, Add(b"n", 5), session=9, sequence=1)
    again, second = transition(registers, once, Add(b"n", 5), session=9, sequence=1)
    assert first == second
    assert read(registers, again, Get(b"n"))[0].item.value == b"5"
    _, refused = transition(registers, again, Put(b"n", b"0", if_revision=9))
    assert refused[0].code == Failure.CONDITION
