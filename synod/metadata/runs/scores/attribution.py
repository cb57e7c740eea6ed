"""Which values of a metric belong to a version: the recorded facts, and `attribute`, the pure function that reads them.

A value may have been measured on the version with its step, on the one saved before it, or on the one saved after it.
Two separate questions follow from that.

**Which versions must retention spare?** All three, unless the steps decide the matter. A version records the values
since the previous save for that (`_find_owner`, `scores.intervals`).

**Which value does a version show?** The one that arrives at its step, its *own*. It also has a *claim* to the last
value before its save. A value is *shared* if one version owns it and a later one claims it, as the second validation in
"validate 0, save 1, validate 1, save 2". A version with an own value has two readings if it has a claim too, or shares
that value (`scores.readings`). It shows the earlier one once the loop has proved to validate first.

The table in ``tests/support/loop_shapes.py`` is the specification, and ``generated_loops.py`` beside it widens that.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple, TypeAlias

import msgspec

from synod.metadata.runs.scores.call_order import NO_CALL, Call, Step
from synod.metadata.runs.scores.intervals import Owner

Claim: TypeAlias = Literal["same step", "other step"]
"""Where the value before a save was logged."""

BATCHES_MIN: Final = 2
"""An epoch has at least this many batches."""


class SaveFacts(msgspec.Struct, frozen=True, kw_only=True):
    """Where a process's curves were when it saved a version."""

    number: int
    """Counts the process's saves of that model, from 0."""
    step: Step
    names_step: bool
    """The caller has given the step."""
    is_repeated: bool
    """The previous save had the same step, and no call came between them."""
    curves: Call
    """The last call before the save."""
    since: Call
    """The last call before the previous save. Repeated saves count as one."""
    opening: Call
    """Of the metrics in the first call after `since`, the one that was last logged longest ago: that last call."""


class Attribution(NamedTuple):
    """What the facts say about one metric of one version."""

    save: SaveFacts
    follows: bool
    """The loop saved right after the value, before it began another iteration."""
    claim: Claim | None
    is_validated: bool
    """It has a value from its step, from before or after the save."""
    interval: Owner | None
    """It records the values since the previous save, with this owner."""
    has_two_readings: bool
    may_be_unsaved: bool
    """Its own value may describe later weights, which a job that ends now never saves. It records both readings too."""
    may_validate_first: bool
    """A loop that validates first is a likely source of those readings, and not only a possible one."""
    validates_first: bool
    """The calls show such a loop, so all its versions with two readings show the earlier value."""
    counts_other_unit: bool
    """The metric's steps are not those of the saves. Its epoch 99 must not reach the earlier version of batch 99."""


class MetricFacts(msgspec.Struct, kw_only=True):
    """The calls that logged one metric around one save. Other versions appear with their result at that moment."""

    save: SaveFacts
    first: Call = NO_CALL
    """The first one after the previous save, unless that version alone has received its value."""
    before: Call = NO_CALL
    """The last one before the save."""
    holder: Attribution | None = None
    """The earlier version that has received that value."""
    first_save: SaveFacts | None = None
    """The first save after that value, if it is an earlier one."""
    precedent: Attribution | None = None
    """The last earlier version with two readings."""
    previous: Attribution | None = None
    """The version of the previous save, unless the caller has given it the metric."""
    first_steps: tuple[Step, Step] | None = None
    """The steps of the metric and of the save, at the process's first save that came after a value."""
    own: Call | None = None
    """The last one at the version's step after the save."""
    overtaken_by: Attribution | None = None
    """The newest version at that time, if it has another step."""
    is_shared: bool = False
    """A later version claims the value of `own`."""
    ends: Literal["run", "keyed run"] | None = None
    """The run is complete, no later save has come after a new value, and no version has received one."""


def attribute(facts: MetricFacts) -> Attribution:
    """Return what a metric's values are to a version."""
    save, claim = facts.save, _find_claim(facts)
    # "Validate 0, log 5, save 5" has probably trained in between, so only a shared value makes it a second reading.
    # In "validate 0, log 1, save 1", the log may as well be the next learning rate.
    is_weak = claim == "other step" and save.curves.step == save.step and not _is_one_step_ahead(facts)
    # "Save 1, save 2, validate 1": a newer version is waiting too, so the validation lags.
    lags = facts.overtaken_by is not None and facts.overtaken_by.claim is None
    has_two_readings = facts.own is not None and not lags and (facts.is_shared or (claim is not None and not is_weak))
    return Attribution(
        save=save,
        follows=_follows(facts),
        claim=claim,
        is_validated=facts.own is not None or claim == "same step",
        interval=_find_owner(facts),
        has_two_readings=has_two_readings,
        may_be_unsaved=facts.own is not None and facts.overtaken_by is None and _was_one_step_ahead(facts),
        # "Validate 3, save 3, validate 3" evaluates the same weights again, unless the next save shares that value.
        may_validate_first=facts.is_shared if claim == "same step" else not is_weak,
        validates_first=_has_epochs_around_save(facts) if has_two_readings else _ends_with_save(facts, claim),
        counts_other_unit=_counts_other_unit(facts),
    )


def _distance(start: Step, end: Step) -> int:
    return 0 if start[0] is None or end[0] is None else end[0] - start[0]


def _is_one_step_ahead(facts: MetricFacts) -> bool:
    return _distance(facts.before.step, facts.save.step) == 1


def _was_one_step_ahead(facts: MetricFacts) -> bool:
    """True for the last save of "validate 0, save 1, save 2"."""
    return facts.first_save is not None and _distance(facts.before.step, facts.first_save.step) == 1


def _follows(facts: MetricFacts) -> bool:
    """True for "train, validate, log the learning rate", but not for "train, validate, train" or "validate, train"."""
    save, before = facts.save, facts.before
    if before.number <= save.since.number:
        return False
    if before.number == save.since.number + 1:
        return before == save.curves
    return save.opening.number <= before.number or save.opening.step == before.step


def _find_claim(facts: MetricFacts) -> Claim | None:
    save, before = facts.save, facts.before
    if before.number <= save.since.number:
        return None
    has_trained = save.curves.moves - before.moves >= BATCHES_MIN
    if has_trained and _distance(before.step, save.step) not in {0, 1}:  # "validate 0, train 8, train 9, save 9"
        return None
    claim: Claim = "same step" if before.step == save.step else "other step"
    return claim if facts.holder is None or _may_share(facts.holder, facts, claim) else None


def _may_share(holder: Attribution, facts: MetricFacts, claim: Claim) -> bool:
    """True if the version that has received a value may have been saved without needing it."""
    if holder.claim == claim:  # "validate 0, save 1, validate 1, save 2": it has another candidate
        return True
    is_initial = holder.save.step[0] == 0
    # "Save 0, validate 0, save 1": it may have the initial weights, also if it follows a baseline.
    if holder.save.curves == NO_CALL or (is_initial and holder.follows):
        return is_initial or _is_one_step_ahead(facts)
    # "Train 0, save 1, train 1, validate 1, save 2": not every epoch is validated.
    was_ahead = is_initial or holder.save.curves.step != holder.save.step
    return was_ahead and _is_one_step_ahead(facts) and facts.before.moves == facts.save.curves.moves


def _find_owner(facts: MetricFacts) -> Owner | None:
    """Return whose the last value since the previous save is by its step, or None if the steps decide that."""
    save, before, previous = facts.save, facts.before, facts.previous
    if before.number <= save.since.number or save.is_repeated:
        return None
    if facts.holder is not None:
        if previous is None or facts.holder.save != previous.save:  # "save 1, save 2, validate 1, save 3"
            return "other"
        if _distance(before.step, save.step) in {0, 1}:  # "save 1, validate 1, save 2"
            return "unknown" if _has_stray_first_value(facts) else "previous"
    # "Validate 100, save 1, validate 200, save 2" counts in two units. A single such save registers earlier weights.
    elif _distance(save.step, before.step) > 0:
        return "unknown" if previous is not None and previous.interval else "other"
    elif previous is not None and _may_describe(previous, facts):
        return "unknown"
    # "Save 1, validate 1, validate 2, save 3" validates more often than it saves.
    elif previous is not None and before.step != save.step and previous.is_validated:
        return "other" if _has_stray_first_value(facts) else "unsaved"
    return "other" if _has_stray_first_value(facts) else None


def _has_stray_first_value(facts: MetricFacts) -> bool:
    """True for "save 1, validate 0, validate 1", where the earlier value may be the previous version's."""
    if facts.previous is None or facts.first in {NO_CALL, facts.before}:
        return False
    return _distance(facts.first.step, facts.previous.save.step) in {0, 1}


def _may_describe(previous: Attribution, facts: MetricFacts) -> bool:
    """True if a value that no version has received may be taken for the previous version's."""
    save, before = facts.save, facts.before
    if before.step == previous.save.step:
        # A second value at its step, as after a baseline. Trials that repeat a step each have a copy of their own
        # value, but a version that was saved before any call shows what the curve has there.
        return before.step != save.step or previous.save.curves == NO_CALL
    if previous.is_validated or before.step == save.step:
        return False
    # The loop may save first if an earlier value was in doubt, or if its first one was a baseline at the same step.
    if previous.interval == "unknown" or (facts.first_steps is not None and facts.first_steps[0] == before.step):
        return True
    # "Validate 0, save 100, validate 1, save 200" is how people validate by epoch and save by batch.
    return not (_distance(previous.save.step, save.step) >= BATCHES_MIN and previous.follows and _follows(facts))


def _has_epochs_around_save(facts: MetricFacts) -> bool:
    """True for "batches, validate 0, save 1, batches, validate 1". No batches come before a baseline."""
    save, before, own = facts.save, facts.before, facts.own
    if own is None or before.moves != save.curves.moves or facts.precedent is not None:
        return False
    return min(before.moves - save.since.moves, own.moves - before.moves) > BATCHES_MIN


def _ends_with_save(facts: MetricFacts, claim: Claim | None) -> bool:
    """True if the loop's last save was never validated, as it would have been in a loop that saves first."""
    save, precedent = facts.save, facts.precedent
    if facts.ends is None or claim is None:
        return False
    if precedent is None:  # a job that was requeued for its last epoch has the precedent in an earlier attempt
        return facts.ends == "keyed run" and save.number == 0 and _is_one_step_ahead(facts)
    # A final save after the loop does not count. It has the last validation's step, or alone names no step.
    if not precedent.may_validate_first or (precedent.save.names_step and not save.names_step):
        return False
    return precedent.claim in {None, claim}


def _counts_other_unit(facts: MetricFacts) -> bool:
    """True if the last value had no version's step, and the metric has not kept pace with the saves."""
    if facts.first_steps is None or facts.before.step == facts.save.step:
        return False
    if facts.holder is not None and facts.holder.save.step == facts.before.step:
        return False
    logged_at, saved_at = facts.first_steps
    return not BATCHES_MIN * _distance(logged_at, facts.before.step) > _distance(saved_at, facts.save.step) > 0
