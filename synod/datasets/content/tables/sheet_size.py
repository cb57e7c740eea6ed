"""Measures a sheet in a child process with limited memory. The child runs this file, which imports no other of ours.

The workbook library allocates the whole rectangle around a sheet's cells, and aborts the process if that fails. Neither
the rectangle nor the size of the text can be told from the sizes that a file declares.
"""

from __future__ import annotations

import inspect
import io
import json
import subprocess
import sys
from contextlib import suppress
from typing import Any, Final

MEMORY_MAX: Final = 1 << 30
SECONDS_MAX: Final = 120
CELL_BYTES: Final = 8
"""What a cell counts besides its text, as does a number in Parquet."""


def measure_sheet(content: bytes, name: str | None) -> int:
    """Return the decoded size of a sheet, or of all sheets; ``sys.maxsize`` if the child's limits do not suffice."""
    from replica.system.children import python_command  # here, because the child may not find this package

    command = python_command("-P", __file__, json.dumps(name))
    try:
        return int(subprocess.run(command, input=content, capture_output=True, timeout=SECONDS_MAX, check=True).stdout)
    except subprocess.SubprocessError:
        return sys.maxsize


def load_sheet(book: Any, name: str) -> Any:
    """Return a sheet of a ``CalamineWorkbook``, without its merged ranges where the library lets the caller choose."""
    # Recent versions of python-calamine warn unless they get this argument, and earlier ones reject it.
    if "load_merged_cells" in inspect.signature(book.get_sheet_by_name).parameters:
        return book.get_sheet_by_name(name, load_merged_cells=False)
    return book.get_sheet_by_name(name)


def _measure(content: bytes, name: str | None) -> int:
    from python_calamine import CalamineError, CalamineWorkbook

    with suppress(ImportError, ValueError, OSError):  # not every system has these limits
        import resource

        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_MAX, MEMORY_MAX))
    size = 0
    with suppress(CalamineError):  # the caller gets the same error, and reports it
        book = CalamineWorkbook.from_filelike(io.BytesIO(content))
        for each in book.sheet_names if name is None else [name]:
            for row in load_sheet(book, each).to_python():
                size += CELL_BYTES * len(row) + sum(len(cell) for cell in row if isinstance(cell, str))
    return size


if __name__ == "__main__":
    sys.stdout.write(str(_measure(sys.stdin.buffer.read(), json.loads(sys.argv[1]))))
