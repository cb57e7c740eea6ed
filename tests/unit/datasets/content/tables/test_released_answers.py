"""Generated filters and constraints have their exact answers, and those of the last release unless these were wrong."""

import os
import pickle
import subprocess
import sys

import pytest

from tests.support.releases import PREVIOUS, environment_of, released_sources
from tests.unit.datasets.content.tables import answers
from tests.unit.datasets.content.tables.generated_questions import generate

SEED = int(os.environ.get("QUESTIONS_SEED", "0"))
CORRECTED = {"date", "datetime64 of days", "exact", "duration"}
"""The facts of questions whose answers have changed: a date meant midnight in UTC, and constraints compared times of
day and durations as text, and long integers as doubles. They must still be exact."""
REFUSALS = ("ContentError", "Undecidable", "undecided")


def is_right(question, answer):
    """Only dates that are text, and not in ISO 8601, may be refused."""
    return question.expected in (None, answer) or (answer == "undecided" and "not ISO" in question.facts)


def ask(questions, directory, sources):
    (directory / "questions").write_bytes(pickle.dumps([each[:3] for each in questions]))
    command = [sys.executable, "-P", answers.__file__, "questions", "answers"]
    subprocess.run(command, cwd=directory, env=environment_of(sources), check=True)
    return pickle.loads((directory / "answers").read_bytes())


def test_generated_questions_have_their_exact_answers(tmp_path):
    questions = [each for each in generate(SEED, 90, tmp_path) if each.expected is not None]
    found = answers.answer_all([each[:3] for each in questions])
    assert [(each, got) for each, got in zip(questions, found, strict=True) if not is_right(each, got)] == []


@pytest.mark.heavy
@pytest.mark.timeout(900)
@pytest.mark.parametrize("count", [400, pytest.param(12_000, marks=pytest.mark.slow)])
def test_what_the_last_release_answered_is_answered_alike(tmp_path, count):
    questions = generate(SEED + 1, count, tmp_path)
    current = ask(questions, tmp_path, None)
    faults = [
        f"{question}: {answer}"
        for question, answer in zip(questions, current, strict=True)
        if not is_right(question, answer) or (isinstance(answer, str) and not answer.startswith(REFUSALS))
    ]
    released = ask(questions, tmp_path, released_sources(tmp_path / "release", PREVIOUS))
    assert sum(isinstance(each, list) for each in released) > count / 2
    for question, before, now in zip(questions, released, current, strict=True):
        is_corrected = (question.facts & CORRECTED and isinstance(now, list)) or "not ISO" in question.facts
        if isinstance(before, list) and before != now and not is_corrected:
            faults.append(f"{question}: was {before}, is {now}")
    assert not faults, "\n".join(faults)
