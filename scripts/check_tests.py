"""Check that the tests mirror the source, and that no file imports a test module."""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]

MIRRORS = ("tests/unit", "tests/integration")
OMITTED_PACKAGES = ("replica", "synod")
"""Their subpackages have distinct names, so the path of a test leaves these out."""

_MAY_IMPORT_A_TEST = re.compile(r"^\s*(?:from |import |test_\w+,)(?:.*\btest_|$)", re.MULTILINE)


def misplaced_modules(root: Path) -> Iterator[str]:
    """Describe each test module whose directory matches no package."""
    for mirror in MIRRORS:
        for path in sorted((root / mirror).rglob("test_*.py")):
            package = path.parent.relative_to(root / mirror)
            exists = any((root / top / package / "__init__.py").exists() for top in ("", *OMITTED_PACKAGES))
            if not (package.parts and exists):
                yield f"{path.relative_to(root)}: move it to the directory that is named after the package it tests"


def imports_of_tests(root: Path) -> Iterator[str]:
    """Describe each import of a test module, or from one."""
    for path in sorted((root / "tests").rglob("*.py")):
        source = path.read_text("utf-8")
        for node in ast.walk(ast.parse(source)) if _MAY_IMPORT_A_TEST.search(source) else ():
            if isinstance(node, ast.Import | ast.ImportFrom) and re.search(r"\btest_", ast.unparse(node)):
                yield f"{path.relative_to(root)}:{node.lineno}: import it from a support module, not from a test"


if __name__ == "__main__":
    sys.exit("\n".join([*misplaced_modules(ROOT), *imports_of_tests(ROOT)]) or None)
