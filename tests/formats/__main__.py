"""``python -m tests.formats``: archive a small data directory of the current format, as a killed process leaves it.

To archive an earlier format, run this file by its path with that commit's code on the PYTHONPATH.
"""

import json
import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

KEYS = 50
"""The keys ``k/00`` and on, each with the value ``value N ü``; the last one was deleted."""

COUNTED = 3
"""The counter ``visits``."""

LONG_KEY = b"long/".ljust(4096, b"\x00")
"""From format 6 on, with the value ``long``."""

WRITER = f"""
import asyncio, gc, os, sys
from replica.client import connect
from replica.kv.operations import KEY_BYTES_MAX
from replica.node.embedded import FileReplica
from replica.storage import recovery
recovery.EMBEDDED_FORMAT = 99  # as for the replica of a cluster
with connect("file:" + sys.argv[1]) as store:
    for number in range({KEYS}):
        store.put("k/%02d" % number, "value %d ü" % number)
    if KEY_BYTES_MAX >= {len(LONG_KEY)}:
        store.put({LONG_KEY!r}, "long")
store = connect("file:" + sys.argv[1])
store.delete("k/{KEYS - 1}")
[replica] = [each for each in gc.get_objects() if isinstance(each, FileReplica) and each.engine.running]
asyncio.run_coroutine_threadsafe(replica.snapshots.take(), replica.engine.failed.get_loop()).result()
for _ in range({COUNTED}):
    store.add("visits", 1)
os._exit(0)
"""


def main() -> int:
    """Write the data directory and archive it."""
    with tempfile.TemporaryDirectory() as scratch:
        data = Path(scratch) / "data"
        subprocess.run([sys.executable, "-c", WRITER, str(data)], check=True, env={**os.environ})
        number = json.loads((data / "FORMAT").read_bytes())["format"]
        path = Path(__file__).with_name(f"{number}.tar.xz")
        if path.exists():
            sys.stderr.write(f"{path} is there already\n")
            return 1
        with tarfile.open(path, "w:xz") as archive:
            archive.add(data, "data")
    sys.stdout.write(f"{path}: {path.stat().st_size} bytes\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
