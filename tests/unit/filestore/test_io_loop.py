"""fsspec's event loop at the interpreter's exit."""

import subprocess
import sys

PROGRAM = """
import atexit

def use_loop():
    import asyncio, fsspec.asyn
    from synod.filestore.sources import Source

    system, _ = Source("http://127.0.0.1/file").filesystem()  # which sends no request
    print(fsspec.asyn.sync(system.loop, asyncio.sleep, 0, "running"))

atexit.register(use_loop)
use_loop()
"""


def test_a_web_source_stays_usable_in_an_exit_handler():
    result = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    assert (result.stdout.split(), result.stderr) == (["running"] * 2, "")
