"""Check that no function is too complex.

The measure is radon's cyclomatic complexity. Unlike ruff's, it counts conditional expressions and boolean operators.
Assertions are free. Lower the limits when they allow it; to get under them, give a function's steps names.
"""

import sys
from collections.abc import Iterator
from pathlib import Path

from radon.visitors import ComplexityVisitor

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = ("bench", "deploy", "replica", "scripts", "synod")

COMPLEXITY_MAX = 29
HOT_PATHS = {
    "replica/rpc/connection.py:_read_frames": 34,  # loops over every HTTP/2 frame
    "synod/datasets/content/delimited/detection.py:_scan": 35,  # loops over every row of a file
}
"""Functions with a limit of their own, because named steps would cost a call for each item."""


def findings(path: str, text: str) -> Iterator[str]:
    """Yield a line for each function, method or closure of a module that is over its limit."""
    module = ComplexityVisitor.from_code(text, no_assert=True)
    functions = module.functions + [method for each in module.classes for method in each.methods]
    while functions:
        function = functions.pop()
        functions += function.closures
        limit = HOT_PATHS.get(f"{path}:{function.name}", COMPLEXITY_MAX)
        if function.complexity > limit:
            yield f"{path}:{function.lineno}: {function.name} has complexity {function.complexity}, over {limit}"


if __name__ == "__main__":
    files = sorted(file for package in PACKAGES for file in (ROOT / package).rglob("*.py"))
    found = [line for file in files for line in findings(file.relative_to(ROOT).as_posix(), file.read_text("utf-8"))]
    sys.exit("\n".join(found) or 0)
