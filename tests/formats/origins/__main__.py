"""``python -m tests.formats.origins``: archive a store that remembers where and when its objects were logged.

The archive has the store, an export that it has imported, and one directory of spools for each of `JOBS`.
"""

import asyncio
import contextlib
import os
import shutil
import sys
import tarfile
import tempfile
import time
from pathlib import Path
from unittest.mock import patch

import synod
from tests.formats.releases.__main__ import mlflow_api, run_command

ARCHIVE = Path(__file__).with_name("3.tar.xz")
ARTIFACTS = "memory://synod-origins"

JOBS = ("deleted", "earlier", "synced", "later")
"""Offline runs in the order of logging. Each logs a model with the alias ``net@prod``.

After the last one ended, copies of ``deleted`` and ``synced`` were uploaded, and the former run was deleted.
Each also logs a model with the alias ``old@prod``, and that model was then renamed.
"""


def write():
    Path("weights.bin").write_bytes(b"weights")
    for job in JOBS:
        with patch.dict(os.environ, SYNOD_SPOOL=f"sample/{job}"), synod.start_run(job, offline=True) as run:
            run.log_model("weights.bin", "net", aliases="prod", properties={"job": job})
            run.log_model("weights.bin", "old", aliases="prod")
        time.sleep(0.01)  # the times are stored in milliseconds
    with synod.start_run("imported", endpoints="file:other", experiment="first", key="job") as run:
        run.log_metrics({"loss": 1.0})
    with synod.connect("file:other") as store:
        md = synod.Metadata(store)
        md.update(md.contexts_of(run.id)[0], name="second")
    run_command("md", "export", "sample/export.jsonl", "--endpoints", "file:other")
    run_command("md", "import", "sample/export.jsonl")
    for job in ("deleted", "synced"):
        run_command("md", "sync", shutil.copytree(f"sample/{job}", job))
    with synod.connect(os.environ["SYNOD_ENDPOINTS"]) as store:
        md = synod.Metadata(store)
        md.delete(*md.find("synod.run", "name = 'deleted'"))
    asyncio.run(rename_model())


async def rename_model():
    async with mlflow_api(os.environ["SYNOD_ENDPOINTS"]) as post:
        await post("registered-models/rename", name="old", new_name="new")


def write_archive(path, write_sample):
    if path.exists():
        sys.exit(f"{path} is there already")
    os.environ.update(SYNOD_HOME="home", SYNOD_ARTIFACTS=ARTIFACTS, SYNOD_ENDPOINTS="file:sample/store", LOGNAME="user")
    with (
        tempfile.TemporaryDirectory() as scratch,
        contextlib.chdir(scratch),
        patch("socket.gethostname", lambda: "host"),
        patch("synod.metadata.api.fluent.provenance", dict),
    ):
        write_sample()
        with tarfile.open(path, "w:xz") as archive:
            archive.add("sample")


if __name__ == "__main__":
    write_archive(ARCHIVE, write)
