"""Entry point of the linearizability checker: a model partitions the history, then a fast path or a search decides."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from msgspec.structs import replace

from replica.system.garbage import gc_disabled
from replica.text.plurals import counted

from .history import History
from .keyvalue import KeyValueModel
from .kv_by_key import KeyedModel
from .models import Case, Model, Part, RegisterModel, Step, SwapRegisterModel
from .register_zones import is_surely_linearizable
from .search import BudgetUsage, Search, SearchResult
from .verdict import Budget, Method, Report, Verdict, Violation

MODELS: Final[Mapping[str, Model]] = MappingProxyType(
    {model.name: model for model in (RegisterModel(), SwapRegisterModel(), KeyValueModel(), KeyedModel())}
)
"""The built-in models, by name."""

FIRST_ALLOWANCE: Final = 64
"""States per operation that each part may explore in the first pass, so that one hard part does not hide a violation in
another.
"""


class UnknownModel(ValueError):
    """No model has that name. Nothing was checked."""

    def __init__(self, name: str) -> None:
        known = ", ".join(sorted(MODELS))
        super().__init__(
            f"there is no model {name!r}; there are: {known}"
            if name
            else f"the history names no model; there are: {known}"
        )


def find_model(name: str) -> Model:
    """Return the named model. Raises `UnknownModel`."""
    model = MODELS.get(name)
    if model is None:
        raise UnknownModel(name)
    return model


def check(
    history: History,
    model: Model | str | None = None,
    *,
    budget: Budget | None = None,
    clock: Callable[[], float] = time.monotonic,
    witness: bool = True,
) -> Report:
    """Check whether a history is linearizable.

    Fast paths are tried first, such as replaying operations in the order of their reported revisions. With
    ``witness=False`` every part is searched instead. Revisions must agree with real time either way.

    Args:
        history: The history to check.
        model: A model or its name; by default the one that the history's header names.
        budget: Limits of the search. If they are exceeded, the verdict is unknown.
        clock: Returns seconds. Read only if the budget limits time.


    Raises:
        HistoryError: The history contains something that the model does not support; the error names the line.
        UnknownModel: There is no such model.
    """
    chosen = model if isinstance(model, Model) else find_model(history.header.model if model is None else model)
    with gc_disabled():  # collections would take most of the time on a long history
        case = chosen.prepare(history)
        report = _Check(chosen, case, BudgetUsage(budget or Budget(), clock), use_shortcuts=witness).report()
    if report.verdict is Verdict.OK and (stale := history.count_stale_reads()):
        exemption = f"but linearizability was not checked for {counted(stale, 'read')} marked stale"
        return replace(report, explanation=f"{report.explanation}, {exemption}")
    return report


class _Check:
    def __init__(self, model: Model, case: Case, usage: BudgetUsage, *, use_shortcuts: bool) -> None:
        self._model = model
        self._case = case
        self._usage = usage
        self._use_shortcuts = use_shortcuts

    def report(self) -> Report:
        parts: Sequence[Part] = self._case.parts
        if self._case.precheck is not None:
            result = self._case.precheck(self._use_shortcuts)
            if result.violation is not None:
                return self._report(Verdict.VIOLATION, Method.WITNESS, result.violation.reason, result.violation)
            parts = result.parts
            if not parts:
                return self._report(
                    Verdict.OK, Method.WITNESS, "the order of revisions agrees with time and with all answers"
                )
        return self._search(parts)

    def _search(self, parts: Sequence[Part]) -> Report:
        """Search small parts first, then retry the undecided ones with the remaining budget."""
        budget = self._usage.budget
        waiting = sorted(parts, key=lambda part: len(part.entries))
        if self._use_shortcuts:
            waiting = [part for part in waiting if not is_surely_linearizable(part) and not self._follows_hints(part)]
        orders: list[Sequence[Step]] = []
        for allowance in (FIRST_ALLOWANCE, None):
            undecided: list[Part] = []
            for part in waiting:
                left = budget.states - self._usage.states
                found = Search(part).run(
                    left if allowance is None else min(left, allowance * (len(part.entries) + 1)), self._usage
                )
                if found.verdict is Verdict.VIOLATION:
                    violation = _violation(part, found)
                    return self._report(Verdict.VIOLATION, Method.SEARCH, violation.reason, violation)
                if found.verdict is Verdict.UNKNOWN:
                    undecided.append(part)
                else:
                    orders.append(found.order)
            waiting = undecided
        if waiting:
            names = ", ".join(part.label for part in waiting[:3]) + (", …" if len(waiting) > 3 else "")
            return self._report(
                Verdict.UNKNOWN,
                Method.SEARCH,
                f"the budget ran out after {self._usage.states} states, with {len(waiting)} of {len(parts)} parts "
                f"undecided: {names}",
            )
        if self._case.conflict is not None and (conflict := self._case.conflict(orders)) is not None:
            return self._report(Verdict.UNKNOWN, Method.SEARCH, conflict)
        return self._report(Verdict.OK, Method.SEARCH, "a linearization was found for every part")

    def _follows_hints(self, part: Part) -> bool:
        """Return True if a search guided by the entries' hints finds a linearization."""
        if all(entry.hint is None for entry in part.entries):
            return False
        allowance = min(self._usage.budget.states - self._usage.states, FIRST_ALLOWANCE * (len(part.entries) + 1))
        return Search(part, guided=True).run(allowance, self._usage).verdict is Verdict.OK

    def _report(self, verdict: Verdict, method: Method, explanation: str, violation: Violation | None = None) -> Report:
        case = self._case
        return Report(
            verdict=verdict,
            model=self._model.name,
            method=method,
            operations=case.operations,
            uncertain=case.uncertain,
            parts=len(case.parts),
            states=self._usage.states,
            unchecked=dict(case.unchecked),
            explanation=explanation,
            violation=violation,
        )


def _violation(part: Part, found: SearchResult) -> Violation:
    stuck = found.stuck
    assert stuck is not None
    return Violation(
        where=part.label,
        reason=f"{stuck.operation} cannot take effect: {part.explain(found.state, stuck)}",
        stuck=stuck.operation.id,
        prefix=tuple(entry.operation.id for entry, _ in found.order),
        concerned=tuple(entry.operation.id for entry in part.near(stuck)),
    )
