"""The terminology check of `make check`."""

import runpy
from pathlib import Path

import pytest

findings = runpy.run_path(str(Path(__file__).resolve().parents[2] / "scripts/vocabulary.py"))["findings"]

WORD = "less" + "on"  # in two parts, or the check would report this file


@pytest.mark.parametrize(
    ("path", "text", "lines"),
    [
        ("a.py", f"x = 1\n# a {WORD}\n", [2]),
        ("a.py", f"class First{WORD.title()}s: ...\nnext_{WORD} = 1\n", [1, 2]),
        (f"{WORD}s.py", "x = 1\n", [0]),
        ("a.md", f"one\ntwo\na {WORD}\n", [3]),
        ("a.py", f"un{WORD}like = 1\n", []),
        ("fixed/a.py", f'{WORD} = f("{WORD}")  # `{WORD}`\n', []),
        ("fixed/a.py", f"{WORD} = 1\n# a {WORD}\nnext_{WORD} = 2\n", [2, 3]),
        ("fixed/a.md", f"`{WORD}`\na {WORD}\n", [2]),
    ],
)
def test_a_discouraged_word_is_found_unless_it_is_a_fixed_name(path, text, lines):
    assert [line for line, _, _ in findings(path, text, [(WORD, ["fixed/*"])])] == lines
