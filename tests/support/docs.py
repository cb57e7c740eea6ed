"""The location of the manual, for tests that run its examples."""

import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"


def shell_blocks(page: str, heading: str) -> list[str]:
    """Return the shell examples of the section ``heading``, without its subsections."""
    section = (DOCS / page).read_text().split(f"# {heading}\n")[1].split("\n##")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
