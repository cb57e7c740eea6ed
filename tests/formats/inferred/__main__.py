"""``python -m tests.formats.inferred``, under release 0.11.0: archive spools of loops whose scores it had to guess.

Each loop has two spools, one with ``keep_best`` and one without. ``expected.json`` has what that release showed after
it had synced each, and which versions it kept.
"""

import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from contextlib import chdir
from pathlib import Path
from unittest.mock import patch

import synod
from tests.support.loop_shapes import RETENTION, Call, epochs, loop, play, requeued, without

ARCHIVE = Path(__file__).with_name("0.11.0.tar.xz")

BASELINE, KILL = [Call("val", 0)], [Call("kill")]
LOOPS = {
    "saves-first": loop("train e, save e, val e"),
    "one-step-ahead": loop("val e, save e+1"),
    "one-step-ahead-killed": loop("val e, save e+1") + KILL,
    "one-step-ahead-requeued": requeued("val e, save e+1"),
    "behind-the-batches": loop("train 10*e+8, train 10*e+9, val e, lr 10*e+9, save e+1"),
    "default-steps": loop("train None, save None, val None"),
    "by-batch-after-a-baseline": BASELINE + loop("save 10*e+9, val e"),
    "by-epoch": BASELINE + loop("val 10*e+9, save e+1"),
    "rare-validations": without(loop("train e, save e, val e"), "val", (1, 3, 5)),
    "trials": loop("val 0, save 0"),
}


def write(name, calls, retention):
    spool, store = Path("sample", name), f"file:stores/{name}"
    with patch.dict(os.environ, SYNOD_SPOOL=str(spool)):
        play(calls, Path("weights"), {"endpoints": "memory:", "offline": True}, **retention)
    for closed in spool.rglob("closed-*"):
        closed.unlink()
    copy = shutil.copytree(spool, Path("copies", name))
    subprocess.run([sys.executable, "-m", "synod.cli", "md", "sync", copy, "--endpoints", store], check=True)
    with synod.connect(store) as connection:
        md = synod.Metadata(connection)
        shown = [[each.custom["epoch"], each.step, each.metrics] for each in md.model_versions("net")]
        md.prune(md.find("synod.run")[0], pattern="net", **RETENTION)
        return {"shown": shown, "kept": epochs(md)}


if __name__ == "__main__":
    if ARCHIVE.exists():
        sys.exit(f"{ARCHIVE} is there already")
    os.environ.update(SYNOD_HOME="home", LOGNAME="user", PATH="")
    sys.argv = ["train.py"]
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch), patch("socket.gethostname", lambda: "host"):
        expected = {
            name + suffix: write(name + suffix, calls, retention)
            for name, calls in LOOPS.items()
            for suffix, retention in (("", {}), ("-kept", RETENTION))
        }
        Path("sample/expected.json").write_text(json.dumps(expected))
        with tarfile.open(ARCHIVE, "w:xz") as archive:
            archive.add("sample")
