"""Upload a large file and files with awkward names, download the whole run, and print its id."""

import random
import sys
from pathlib import Path

import mlflow

files = {
    f"i%step%{step}%timestamp%17%{tail}.png": tail.encode()
    for step, tail in [(25, "ab"), (23, "11"), (1, "00"), (2, "2f"), (3, "0a")]
}
files |= {"large.bin": random.Random(1).randbytes(21 << 20), "empty": b""}
Path("up").mkdir()
for name, content in files.items():
    Path("up", name).write_bytes(content)
with mlflow.start_run() as run:
    mlflow.log_artifacts("up")
mlflow.artifacts.download_artifacts(run_id=run.info.run_id, dst_path="down")
assert sorted(file.read_bytes() for file in Path("down").rglob("*") if file.is_file()) == sorted(files.values())
sys.stdout.write(run.info.run_id)
