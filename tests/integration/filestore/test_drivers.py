"""An object store stays usable until the process has ended."""

import json
import os
import subprocess
import sys
from functools import partial

import pytest

pytestmark = [pytest.mark.timeout(600), pytest.mark.peers]

SCRIPT = """
import atexit, pathlib, weakref, synod

def log(name):
    pathlib.Path(name).write_text(name)
    run.log_artifact(name)

weakref.finalize(log, int)  # as most programs have, this registers the finalizers' handler before fsspec's
run = synod.start_run("training")
atexit.register(log, "at-exit.txt")
log("early.txt")
run.flush()
"""


@pytest.mark.parametrize("storage", ["s3", "azure", "google"], indirect=True)
def test_a_file_from_an_exit_handler_arrives_and_the_process_ends_without_a_traceback(storage, tmp_path):
    scheme = storage.url.partition(":")[0]
    options = json.dumps(pytest.importorskip("fsspec.config").conf[scheme])
    environment = os.environ | {f"FSSPEC_{scheme.upper()}": options, "SYNOD_ENDPOINTS": f"file:{tmp_path}/store"}
    run = partial(subprocess.run, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True)
    errors = run([sys.executable, "-c", SCRIPT]).stderr
    assert "Traceback" not in errors
    assert "fsspec IO thread" not in errors
    if scheme != "gs":  # the other drivers need a thread pool, which Python has shut down
        run([sys.executable, "-m", "synod.cli", "md", "sync"])
    assert {name.rpartition("/")[2] for name in storage.files()} >= {"early.txt", "at-exit.txt"}
