"""Reads the manual's examples, and compares the output that a page shows with a command's real output.

A ``sh`` block has only commands. In a ``console`` block each command follows ``$``, and its output follows the command.
A line ``...`` there stands for any number of lines that the page leaves out.
"""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

DOCS = Path(__file__).resolve().parents[2] / "docs"

VARYING = {
    r"\b\d{8}-\d{8}T\d{6}Z-[0-9a-f]{8}\b": "<snapshot>",
    r"\b\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d)?(\+00:00| UTC)?": "<time>",
    r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b|\b[0-9a-f]{16,64}\b|(?<=\+)[0-9a-f]{12}\b": "<id>",
    r"(?m)^[\w-]{43}$": "<token>",
    r"(?<=, password )[\w-]+": "<password>",
    r"(?<=127\.0\.0\.1:)\d+": "<port>",
    r"(?<=version )\d[\w.]*": "<version>",
    r"\b\d[\d.,]* (B|bytes|[kKMG]i?B)\b": "<size>",
    r"(?<=position )\d+": "<position>",
    r"; writes paused for \d+ ms": "",  # not printed if no replica has measured it
    r"(?m)^replica \d+ leads$": "",  # not printed during an election
}
"""What differs from one run of a command to the next, and what stands for it in a comparison."""

VARYING_COLUMNS = {
    "ROLE": "leader|follower",
    "SYNC": "inline|thread",
    **dict.fromkeys(("LEADER", "BALLOT", "APPLIED", "DECIDED", "WRITES/S", "READS/S", "SYNC MS"), r"\d\S*"),
    **dict.fromkeys(("INBOX", "CLIENTS", "MEMORY MB"), r"\d+"),
}
"""The columns of `synod status` and `synod top` that depend on elections and timing, and their possible values."""


class Example(NamedTuple):
    """A command of a ``console`` block, the output shown for it, and the heading above it."""

    heading: str
    command: str
    output: str


def shell_blocks(page: str, heading: str) -> list[str]:
    """Return the shell examples of the section ``heading``, without its subsections and without their output."""
    section = (DOCS / page).read_text().split(f"# {heading}\n")[1].split("\n##")[0]
    return [
        text if language == "sh" else "".join(f"{command}\n" for command, _ in split_session(text))
        for language, text in re.findall(r"```(sh|console)\n(.*?)```", section, re.DOTALL)
    ]


def split_session(block: str) -> list[tuple[str, str]]:
    """Return each command of a ``console`` block, with its output."""
    return re.findall(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", block, re.MULTILINE)


def examples(page: str) -> list[Example]:
    """Return the commands of all ``console`` blocks of a page, in order."""
    found, heading = [], ""
    parts = re.findall(r"^#+ ([^\n]+)|^```(\w*)\n(.*?)^```", (DOCS / page).read_text(), re.MULTILINE | re.DOTALL)
    for title, language, block in parts:
        heading = title or heading
        if language == "console":
            found += [Example(heading, command, output) for command, output in split_session(block)]
    return found


def is_shown(printed: str, shown: str, also_varying: Sequence[str] = ()) -> bool:
    """Return True if a command's output is what a page shows, apart from what varies and from the width of columns."""
    lines = _normalize(shown, also_varying)
    pattern = "".join(r"(.*\n)*" if line == "..." else re.escape(f"{line}\n") for line in lines)
    return re.fullmatch(pattern, "".join(f"{line}\n" for line in _normalize(printed, also_varying))) is not None


def _normalize(output: str, also_varying: Sequence[str]) -> list[str]:
    output = _mask_columns(output)
    for pattern, placeholder in (dict.fromkeys(also_varying, "<varies>") | VARYING).items():
        output = re.sub(pattern, placeholder, output)
    return [" ".join(line.split()) for line in output.splitlines() if line.strip()]


def _mask_columns(output: str) -> str:
    lines, headings = [], []
    for line in output.splitlines():
        cells = re.split(" {2,}", line)
        if cells[0] == "REPLICA":
            headings = cells
        for column, (heading, cell) in enumerate(zip(headings, cells, strict=False)):
            if heading in VARYING_COLUMNS and re.fullmatch(VARYING_COLUMNS[heading], cell):
                cells[column] = f"<{heading}>"
        lines.append("  ".join(cells))
    return "\n".join(lines)
