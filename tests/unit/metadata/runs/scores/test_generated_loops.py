"""No generated loop loses its best version, wherever it ends. Only pure code runs here, without a store."""

import random

import pytest

from synod.metadata.maintenance.space.checkpoints import best_candidates
from synod.metadata.runs.scores.intervals import INTERVALS_PROPERTY
from synod.metadata.runs.scores.readings import READINGS_PROPERTY, choose_metrics, readings_of
from synod.metadata.runs.scores.stray_values import is_borrowed
from synod.metadata.tracking.saved_versions import SavedVersions
from synod.metadata.tracking.spooling.records import Checkpoint, LoggedFile, model_with_later_values
from tests.support.generated_loops import LOOPS
from tests.support.loop_shapes import RETENTION, best_epoch


class Process:
    """A training's versions, from what `SavedVersions` hands to the spool."""

    def __init__(self):
        self.saved = SavedVersions(lambda topic, text: None)
        self.records, self.notes, self.curve = [], {}, {}

    def note(self, notes):
        for subject, values in (notes or {}).items():
            self.notes.setdefault(subject, {}).update(values)

    def log(self, call):
        values = {call.action: call.value}
        matched, notes = self.saved.match(call.step, False, values)
        self.note(dict.fromkeys(matched or (), values) | (notes or {}))
        if call.action == "val":
            self.curve[call.step] = call.value

    def save(self, call):
        calls, identity = self.saved.calls, str(len(self.records))
        copy = dict(calls.values) if call.step >= (calls.newest.step[0] or 0) else {}
        checkpoint = Checkpoint(call.step, False, copy, keep_best=RETENTION["keep_best"])
        properties, notes = self.saved.add("net", identity, checkpoint, keep=1, given=None, names_step=True)
        self.note(notes)
        properties["epoch"] = call.epoch
        self.records.append(LoggedFile("net", identity, model=True, properties=properties, checkpoint=checkpoint))
        return self.records[-1]

    def shown(self, record):
        steps = [step for step in self.curve if step <= record.checkpoint.step]
        metrics = record.checkpoint.metrics or ({"val": self.curve[max(steps)]} if steps else {})
        return choose_metrics(metrics, readings_of(record.properties))

    def spared(self, records, *, has_keep_best):
        """Return what ``keep=1`` leaves. Saves without ``keep_best`` record fewer properties."""
        current = [model_with_later_values(each, self.notes) for each in records]
        metrics, properties = list(map(self.shown, current)), [each.properties for each in current]
        if not any("val" in each for each in metrics):
            return records
        if not has_keep_best:
            names = {INTERVALS_PROPERTY, READINGS_PROPERTY}
            properties = [{name: each[name] for name in names & each.keys()} for each in properties]
        waiting = [is_borrowed(*each, "val") for each in zip(metrics, properties, strict=True)]
        indexes = {*best_candidates(metrics, properties, waiting, "val", "min"), len(records) - 1}
        return [records[index] for index in sorted(indexes)]


def has_best(calls, records):
    return best_epoch(calls) in {None, *(each.properties["epoch"] for each in records)}


def loses_best(calls):
    """Return True if ``keep_best`` purges the best so far, or ``prune`` does after a kill or after completion."""
    process, kept = Process(), []
    for end, call in enumerate(calls, 1):
        if call.action == "save":
            kept = process.spared([*kept, process.save(call)], has_keep_best=True)
        else:
            process.log(call)
        if call.action in {"save", "val"}:
            outcomes = process.spared(kept, has_keep_best=True), process.spared(process.records, has_keep_best=False)
            if not all(has_best(calls[:end], left) for left in outcomes):
                return True
    process.note(process.saved.completion_notes(is_keyed=False))
    return not has_best(calls, process.spared(process.records, has_keep_best=False))


@pytest.mark.parametrize("count", [150, pytest.param(len(LOOPS), marks=[pytest.mark.slow, pytest.mark.timeout(1200)])])
def test_the_best_version_is_never_deleted(count):
    rng, lost = random.Random(0), []
    for choices in rng.sample(LOOPS, count) * 4:
        calls = choices.calls(rng)
        calls = calls[: rng.randrange(2 * len(calls))]  # half of them stop early
        if loses_best(calls):
            lost.append(calls)
    assert lost == []


def test_a_call_is_recorded_under_the_lock_that_a_save_takes(monkeypatch):
    saved, held = Process().saved, []
    monkeypatch.setattr(saved.calls, "add", lambda *_: held.append(saved._lock._is_owned()))
    saved.match(0, False, {"val": 1.0})
    assert held == [True]
