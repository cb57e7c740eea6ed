"""Smoke test of the large-store benchmark."""

import json
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.timeout(240)
@pytest.mark.heavy
def test_a_small_store_is_loaded_measured_and_measured_again(tmp_path: Path):
    command = [
        sys.executable,
        "-m",
        "bench.micro.scale",
        "--keys",
        "300",
        "--shuffled",
        "--cluster",
        str(tmp_path / "c"),
    ]
    done = subprocess.run([*command, "--json"], check=True, capture_output=True, text=True)
    result = json.loads(done.stdout)
    assert set(result) == {"load", "restart", "replace", "backup", "disk"}
    assert all(figure > 0 for figure in result.values())
    again = subprocess.run([*command, "--only", "disk"], check=True, capture_output=True, text=True)
    assert "times the data" in again.stdout
    assert "load" not in again.stdout
