"""The manual's loader, and a shard, on two ranks of plain DDP, Lightning and Trainer."""

import json
import os
import re
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.docs import DOCS

from .trainers_support import HERE, LAUNCHER, PYTHON, VARIABLES


@pytest.mark.peers
@pytest.mark.timeout(900)
@pytest.mark.skipif(not PYTHON.exists(), reason="needs the peer pytorch: make peers")
def test_each_row_is_seen_once_or_the_shard_is_refused(tmp_path):
    (example,) = re.findall(r"```python\n(.*?)```", (DOCS / "how-to/datasets.md").read_text(), re.DOTALL)
    with socket.create_server(("127.0.0.1", 0)) as server:
        job = {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(server.getsockname()[1]), "TORCHELASTIC_RUN_ID": "job"}
    job |= {"WORLD_SIZE": "2", "LOCAL_WORLD_SIZE": "2", "GROUP_RANK": "0", "SYNOD_DATA_CACHE": str(tmp_path / "cache")}

    def run(rank):
        command = [PYTHON, "-c", LAUNCHER, HERE / "loaders.py", example]
        env = os.environ | VARIABLES | job | {"RANK": rank, "LOCAL_RANK": rank}
        done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False, timeout=800)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout.splitlines()[-1])

    with ThreadPoolExecutor(2) as pool:
        first, second = pool.map(run, "01")
    outcomes = {
        name: (sorted(each["rows"] + second[name]["rows"]) == list(range(192)), each["is_refused"])
        for name, each in first.items()
    }
    whole = dict.fromkeys(
        ("plain manual", "plain shard", "with_lightning manual", "with_trainer manual"), (True, False)
    )
    assert outcomes == whole | dict.fromkeys(("with_lightning shard", "with_trainer shard"), (False, True))
