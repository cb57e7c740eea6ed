"""Generated filters and constraints have their exact answers, and those of earlier releases unless these were wrong."""

import os
import pickle
import subprocess
import sys
from collections.abc import Callable
from typing import NamedTuple

import pytest

from tests.support.releases import PREVIOUS, RELEASE_0_9, RELEASE_0_10, environment_of, released_sources
from tests.unit.datasets.content.tables import answers
from tests.unit.datasets.content.tables.generated_questions import Question, generate

SEED = int(os.environ.get("QUESTIONS_SEED", "0"))
MEMBERSHIP = {"in", "not in"}
FLOATS = {"float", "NumPy float", "NumPy float32", "Arrow float"}
OWN_RULES = {"missing", "ordered", "float16", "float32"}
TUPLES = {"tuple of one", "tuple of two", "tuple of three", "tuple of lists", "list of tuples of terms"}


class Correction(NamedTuple):
    last_release: str
    """The last one that gave the wrong result."""
    reason: str
    applies: Callable[[Question], object]
    may_refuse: bool = False
    """True if the release answered without looking at values that cannot be compared with the column."""


def has(*groups):
    """Return a test for questions with a fact of each group."""
    return lambda question: all(question.facts & ({each} if isinstance(each, str) else each) for each in groups)


CORRECTIONS = [
    Correction(RELEASE_0_9, "Ordered categories were compared alphabetically.", has("ordered")),
    Correction(RELEASE_0_9, "A bound was not rounded like narrow floats.", has({"float16", "float32"})),
    Correction(RELEASE_0_9, "Validation used up an iterator of members.", has("iterator", MEMBERSHIP), may_refuse=True),
    Correction(RELEASE_0_9, "None matched nothing in a tuple of terms.", has("missing", {f"as {t}" for t in TUPLES})),
    Correction(RELEASE_0_9, "A constant was compared with a float's text.", has("float64", {"EQ", "IQ"})),
    Correction(RELEASE_0_10, "Nanoseconds were dropped.", has("nanoseconds")),
    Correction(RELEASE_0_10, "A member's time of day was dropped.", has("a time among dates", MEMBERSHIP)),
    Correction(RELEASE_0_10, "A Decimal was not rounded like floats.", has("float", "Decimal")),
    Correction(RELEASE_0_10, "A float was not the decimal that it shows.", has("decimal", FLOATS)),
    Correction(RELEASE_0_10, "A tuple of three terms had Arrow's meaning.", has("as tuple of three", OWN_RULES)),
    Correction(RELEASE_0_10, "Constraints compared some dates as text.", has("dates as text")),
    Correction(
        RELEASE_0_10, "Constraints ignored an order of numbers.", has("ordered numbers", {"LT", "LTE", "GT", "GTE"})
    ),
]
"""The closed list of the results that have changed. A corrected result must still be the exact one."""

RELEASES = [RELEASE_0_9, RELEASE_0_10]


def ask(questions, directory, sources):
    (directory / "questions").write_bytes(pickle.dumps([each[:3] for each in questions]))
    command = [sys.executable, "-P", answers.__file__, "questions", "answers"]
    subprocess.run(command, cwd=directory, env=environment_of(sources), check=True)
    return pickle.loads((directory / "answers").read_bytes())


def test_generated_questions_have_their_exact_answers(tmp_path):
    questions = [each for each in generate(SEED, 90, tmp_path) if each.expected is not None]
    assert answers.answer_all([each[:3] for each in questions]) == [each.expected for each in questions]


@pytest.mark.heavy
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("count", "releases"),
    [pytest.param(400, [PREVIOUS], id="sample"), pytest.param(12_000, RELEASES, marks=pytest.mark.slow, id="all")],
)
def test_what_a_release_answered_is_answered_alike(tmp_path, count, releases):
    questions = generate(SEED + 1, count, tmp_path)
    current = ask(questions, tmp_path, None)
    faults = [
        f"{question}: {answer}"
        for question, answer in zip(questions, current, strict=True)
        if question.expected not in (None, answer) or (isinstance(answer, str) and "ContentError" not in answer)
    ]
    for release in releases:
        corrections = [each for each in CORRECTIONS if each.last_release in RELEASES[RELEASES.index(release) :]]
        released = ask(questions, tmp_path, released_sources(tmp_path / release, release))
        assert sum(isinstance(each, list) for each in released) > count / 2
        for question, before, now in zip(questions, released, current, strict=True):
            is_corrected = any(c.applies(question) and (c.may_refuse or isinstance(now, list)) for c in corrections)
            if isinstance(before, list) and before != now and not is_corrected:
                faults.append(f"{question}: was {before} in {release[:8]}, is {now}")
    assert not faults, "\n".join(faults)
