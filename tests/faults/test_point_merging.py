"""Processes that log and merge metric points are killed, and so is their replica."""

import random
import subprocess
import sys

import pytest

from deploy import Cluster
from replica.client import connect
from synod.metadata import Metadata
from synod.metadata.maintenance.check import check

METRICS = 60
"""So many that a merge takes several transactions."""

TRAINING = f"""
import itertools, sys, synod
from synod.metadata.metrics import merger
merger.TAIL_WEIGHT = 100
url, identity, first = sys.argv[1], *map(int, sys.argv[2:])
with synod.Metadata(synod.connect(url, timeout_s=60)).resume(identity, step=first) as run:
    for step in itertools.count(first):
        run.log_metrics({{f"m{{number}}": step for number in range({METRICS})}}, step)
        run.flush()
        print(step, flush=True)
"""


@pytest.mark.heavy
@pytest.mark.timeout(600)
def test_every_flushed_point_is_stored_once_after_kills(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    rng, first = random.Random(1), 0
    cluster = Cluster.create(tmp_path / "cluster", replicas=1, base_port=0)
    try:
        cluster.up()
        (url,) = cluster.endpoints
        with connect(url, timeout_s=60) as store:
            md = Metadata(store)
            md.define_type("Train", kind="execution")
            run = md.put_execution("Train", state="FAILED")
            for life in range(4):
                command = [sys.executable, "-c", TRAINING, url, str(run.id), str(first)]
                with subprocess.Popen(command, stdout=subprocess.PIPE) as training:
                    try:
                        flushed = max(int(training.stdout.readline()) for _ in range(rng.randrange(4, 12)))
                    finally:
                        training.kill()
                if life == 2:
                    cluster.kill(1)
                    cluster.start(1)
                curves = [[point.value for point in curve.points] for curve in md.curves([run])]
                assert len(curves[0]) > flushed
                assert curves == [list(range(len(curves[0])))] * METRICS
                assert not store.call(check).faults
                first = flushed - rng.randrange(3)
    finally:
        cluster.down(timeout_s=5.0)
