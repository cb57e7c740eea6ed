"""The memory of transfers of 1.6 GB to and from SeaweedFS on loopback. ``-s`` prints the figures."""

import os
import random
import shutil
import subprocess
import sys

import pytest

from tests.support.s3 import BUCKET, s3_server

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800), pytest.mark.skipif(sys.platform != "linux", reason="/proc")]

PRELUDE = r"""
import os, re, shutil, sys
from contextlib import contextmanager
from pathlib import Path
import pandas, pyarrow, synod
from synod.filestore import chunker
from synod.metadata.tracking.artifacts.files import fetch_files

def megabytes(field):
    return int(re.search(field + r":\s*(\d+)", Path("/proc/self/status").read_text())[1]) * 1024 // 10**6

@contextmanager
def measured(step):
    shutil.rmtree("cache", ignore_errors=True)
    Path("/proc/self/clear_refs").write_text("5")  # resets the peak
    yield
    print(step, megabytes("VmHWM") - before, flush=True)

chunker.TARGET_BYTES_MIN = int(sys.argv[1]) << 20
md = synod.Metadata(synod.connect("memory:", timeout_s=90))
md.define_type("Train", kind="execution")
"""

PUBLISH_TABLE = """
before = megabytes("VmRSS")
with measured("draft"):
    md.draft("dataset", "table", data=sys.argv[2])
"""

TRANSFERS = """
with md.execution("Train", reclaim=True) as run:
    run.log_artifact(b"1", "first")
    before = megabytes("VmRSS")
    with measured("log_model"):
        run.log_model("checkpoint", "net")
with measured("download"):
    fetch_files(md.resolve("net"), None, None)
with measured("draft"):
    version = md.draft("dataset", "data", data=md.resolve("net").uri, options={"format": "files"})
with measured("open"), md.open(version).open("0.bin") as file:
    while file.read(1 << 20):
        pass
"""


@pytest.mark.parametrize(("shards", "block_mib"), [(8, 1), (1, 32)], ids=["shards", "largest blocks"])
def test_memory_stays_under_256_mb(tmp_path, shards, block_mib):
    (directory := tmp_path / "large" / "checkpoint").mkdir(parents=True)
    noise = random.Random(0).randbytes((1 << 20) - 8)
    try:
        with s3_server(directory.parent) as url:
            for number in range(1600):
                with (directory / f"{number % shards}.bin").open("ab") as file:
                    file.write(number.to_bytes(8) + noise)
            variables = {"SYNOD_HOME": "home", "SYNOD_DATA_CACHE": "cache", "SYNOD_ARTIFACTS": f"s3://{BUCKET}/team"}
            environment = os.environ | variables | {"FSSPEC_S3_ENDPOINT_URL": url}
            command = [sys.executable, "-c", PRELUDE + TRANSFERS, str(block_mib)]
            output = subprocess.check_output(command, cwd=directory.parent, env=environment, text=True)
    finally:
        shutil.rmtree(directory.parent)
    growth = {step: int(megabytes) for step, megabytes in map(str.split, output.splitlines())}
    print(growth)  # noqa: T201
    assert len(growth) == 4
    assert max(growth.values()) < 256, growth


@pytest.mark.parametrize(
    ("name", "row"), [("t.csv", "%d,%s\n"), ("t.jsonl", '{"a":%d,"b":"%s"}\n')], ids=["csv", "jsonl"]
)
def test_parsing_a_table_with_the_largest_blocks_stays_under_256_mb(tmp_path, name, row):
    generator = random.Random(0)
    with (tmp_path / name).open("w") as file:
        file.writelines(row % (number, generator.randbytes(300).hex()) for number in range(600_000))
    environment = os.environ | {"SYNOD_HOME": "home", "SYNOD_DATA_CACHE": "cache"}
    command = [sys.executable, "-c", PRELUDE + PUBLISH_TABLE, "32", name]
    try:
        output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
    finally:
        (tmp_path / name).unlink()
    assert int(output.split()[1]) < 256
