"""Export of the simulated clients' history to the format of `replica.verification`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeAlias

from replica.kv import operations as kv
from replica.kv.transcript import describe_operation, describe_result
from replica.simulation.oracles.history_checks import is_mutation
from replica.simulation.oracles.total_order_model import TotalOrderModel
from replica.simulation.workload.history import FAIL, OK, PENDING, UNKNOWN, ClientOperation
from replica.verification.history import Recorder, text

ENDS, BEGINS, ENDS_AT_ONCE = range(3)
"""The order of events within one instant."""

Description: TypeAlias = "tuple[str, str | None, dict[str, Any]]"


def record_total_order(
    recorder: Recorder,
    history: Iterable[ClientOperation],
    model: TotalOrderModel,
    faults: Iterable[tuple[float, str]] = (),
) -> None:
    """Write a run's operations to ``recorder`` in time order, and close it.

    ``model`` has executed every decided command, so it resolves the operations with unknown outcomes.
    """
    for identifier, call in _record_operations(recorder, list(history), describe_operation, describe_result):
        if call.outcome in {UNKNOWN, PENDING} and call.session:
            executed = model.executed.get((call.session, call.sequence))
            # An operation that changed nothing is indistinguishable from one that was never executed.
            took_effect = executed is not None and is_mutation(executed[0])
            recorder.resolved(identifier, executed[0].revision if executed and took_effect else None)
    _finish(recorder, faults)


def record_per_object(
    recorder: Recorder,
    history: Iterable[ClientOperation],
    executed: Callable[[ClientOperation], bool],
    faults: Iterable[tuple[float, str]],
) -> None:
    """Write a history, with its per-key revisions if the recorder's model has those.

    ``executed`` tells whether an operation was eventually executed.
    """
    answer = describe_result if recorder.header.model == "kv-by-key" else _without_revisions
    for identifier, call in _record_operations(recorder, list(history), describe_operation, answer):
        if call.outcome in {UNKNOWN, PENDING} and call.session and not executed(call):
            recorder.resolved(identifier, None)
    _finish(recorder, faults)


def record_registers(
    recorder: Recorder, history: Iterable[ClientOperation], faults: Iterable[tuple[float, str]]
) -> None:
    """Write a history as register reads and writes, with null for an absent key."""
    _record_operations(recorder, list(history), _register_operation, _register_result)
    _finish(recorder, faults)


def record_by_key(recorder: Recorder, history: Iterable[ClientOperation], faults: Iterable[tuple[float, str]]) -> None:
    """Write a history of single-key operations whose revisions count each key's changes."""
    _record_operations(recorder, list(history), describe_operation, describe_result)
    _finish(recorder, faults)


def _finish(recorder: Recorder, faults: Iterable[tuple[float, str]]) -> None:
    for time, kind in faults:
        recorder.fault(time, kind)
    recorder.close()


def _record_operations(
    recorder: Recorder,
    operations: list[ClientOperation],
    describe: Callable[[kv.AnyOperation], Description],
    answer: Callable[[kv.AnyResult], dict[str, Any]],
) -> list[tuple[int, ClientOperation]]:
    """Record all operations and return each with its id in the history."""
    moments: list[tuple[float, int, int]] = []
    for index, call in enumerate(operations):
        # A client issues its next operation at the instant of a reply, so the reply sorts first. An operation that is
        # abandoned at the instant of its invocation sorts last.
        moments.append((call.invoked, BEGINS, index))
        if call.completed is not None:
            moments.append((call.completed, ENDS if call.completed > call.invoked else ENDS_AT_ONCE, index))
    moments.sort()
    identifiers: dict[int, int] = {}
    for time, what, index in moments:
        call = operations[index]
        if what == BEGINS:
            name, key, arguments = describe(call.operation)
            identifiers[index] = recorder.invoke(
                call.client, name, time, key=key, arguments=arguments, stale=call.consistency == "stale"
            )
        elif call.outcome == OK:
            assert call.result is not None
            recorder.ok(identifiers[index], time, answer(call.result))
        elif call.outcome == FAIL:
            recorder.fail(identifiers[index], time, "refused")
        else:
            recorder.unknown(identifiers[index], time, "given up")
    return [(identifiers[index], call) for index, call in enumerate(operations)]


def _without_revisions(result: kv.AnyResult) -> dict[str, Any]:
    return {name: _strip_revisions(value) for name, value in describe_result(result).items() if name not in _REVISIONS}


def _strip_revisions(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _strip_revisions(each) for name, each in value.items() if name not in _REVISIONS}
    return [_strip_revisions(each) for each in value] if isinstance(value, list) else value


_REVISIONS = frozenset({"revision", "create", "mod", "detail"})


def _register_operation(operation: kv.AnyOperation) -> Description:
    match operation:
        case kv.Put():
            return "write", text(operation.key), {"value": text(operation.value)}
        case kv.Delete():
            return "write", text(operation.key), {"value": None}
        case kv.Get():
            return "read", text(operation.key), {}
        case _:
            raise TypeError(f"{type(operation).__name__} is not an operation of registers")


def _register_result(result: kv.AnyResult) -> dict[str, Any]:
    if isinstance(result, kv.Got):
        return {"value": None if result.item is None else text(result.item.value)}
    return {}
