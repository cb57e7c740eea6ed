"""The client process: calls the functions of one file of `programs`. It imports nothing from this project.

A call takes three lines of input, each answered by a line of JSON: the function with its arguments, the signal to call
it, and the request for its outcome. So the caller can measure the call without the encoding of either.
The line ``null`` asks for the process id.
"""

from __future__ import annotations

import gc
import json
import os
import runpy
import sys
import traceback
from collections.abc import Callable
from typing import Any


def _answer(value: Any) -> None:
    print(json.dumps(value, default=bytes.decode), file=sys.__stdout__, flush=True)


def _serve(function: Callable[..., Any], arguments: dict[str, Any]) -> None:
    gc.collect()  # no call pays for the garbage of an earlier one
    _answer(None)
    sys.stdin.readline()
    try:
        outcome = {"result": function(**arguments)}
    except Exception:  # noqa: BLE001 - the caller reports it
        outcome = {"error": traceback.format_exc()}
    _answer(None)
    sys.stdin.readline()
    _answer(outcome)


def main() -> None:
    sys.stdout = sys.stderr  # libraries print too
    program = runpy.run_path(sys.argv[1])
    for module in program.get("IMPORTS", ()):
        __import__(module)
    while line := sys.stdin.readline():
        if request := json.loads(line):
            _serve(program[request["function"]], request["arguments"])
        else:
            _answer(os.getpid())


if __name__ == "__main__":
    main()
