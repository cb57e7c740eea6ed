"""``python -m tests.formats.metadata``: archive a small metadata store of the current layout.

To archive an earlier layout, run this file by its path with that commit's code on the PYTHONPATH.
"""

import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

RUNS = 5
"""The executions ``run 0`` and on, of the type ``Train``; each made the model of its number."""

ARTIFACTS = "memory://synod-sample/"

WRITER = f"""
import os, socket, sys
os.environ.update(SYNOD_HOME=sys.argv[1] + "-home", SYNOD_ARTIFACTS="{ARTIFACTS}", LOGNAME="user")
socket.gethostname = lambda: "host"
from replica.client import connect
from synod.metadata import Metadata
from synod.metadata.storage.keys import LAYOUT
with connect("file:" + sys.argv[1]) as store:
    md = Metadata(store)
    md.define_type("Model", properties={{"acc": float}}, index=["acc"])
    md.define_type("Train", kind="execution", properties={{"epochs": int}})
    for number in range({RUNS}):
        with md.execution("Train", name=f"run {{number}}", context="first", properties={{"epochs": 3}}) as run:
            for epoch in range(3):
                run.log(epoch, {{"loss": (number + 1) / (epoch + 1), "acc": number / 10 + (epoch == 1)}})
            if LAYOUT >= 3:
                run.log_artifact(b"notes", "notes.txt")
            run.output("Model", name=f"model {{number}}", properties={{"acc": number / 10}})
        md.log_metrics(run.id, {{"loss": [(1, float("nan")), (2, 10.0 + number)]}})
        if LAYOUT >= 3 and number == 2:  # the earlier runs have only columns, and the later ones rows too
            store.call(lambda inner: md._inner(inner).backend.merger.merge_all())
print(LAYOUT)
"""


def main() -> int:
    """Write the store and pack it."""
    with tempfile.TemporaryDirectory() as scratch:
        data = Path(scratch) / "data"
        written = subprocess.run([sys.executable, "-c", WRITER, str(data)], check=True, capture_output=True, text=True)
        path = Path(__file__).with_name(f"{int(written.stdout)}.tar.xz")
        if path.exists():
            sys.stderr.write(f"{path} is there already\n")
            return 1
        with tarfile.open(path, "w:xz") as archive:
            archive.add(data, "data")
    sys.stdout.write(f"{path}: {path.stat().st_size} bytes\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
