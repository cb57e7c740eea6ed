"""The helpers that `test_trainers` shares with other tests."""

import sysconfig
from pathlib import Path

import pytest

from deploy import Cluster
from tests.support.peers import PEERS_DIRECTORY
from tests.support.trainings import Workstation

PYTHON = PEERS_DIRECTORY / "pytorch/bin/python"
HERE = Path(__file__).parent

# The peer's own packages come first, and this environment supplies Synod's dependencies.
LAUNCHER = f"""
import runpy, site, sys
site.addsitedir({sysconfig.get_path("purelib")!r})
runpy.run_path(sys.argv.pop(1), run_name="__main__")
"""
VARIABLES = {"OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo", "HF_HUB_OFFLINE": "1", "PYTHONDONTWRITEBYTECODE": ""}


@pytest.fixture
def cluster(tmp_path):
    made = Cluster.create(tmp_path / "cluster", replicas=1, base_port=0)
    try:
        made.up()
        yield made
    finally:
        made.down(timeout_s=5.0)


@pytest.fixture
def node(tmp_path, cluster):
    made = Workstation(tmp_path, ",".join(cluster.endpoints))
    yield made
    made.close()
