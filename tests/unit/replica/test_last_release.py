"""Which clients and peers count as older than the last release."""

import pytest

from replica import __version__
from replica.kv.features import SUPPORTED_LEVEL
from replica.last_release import describe_outdated_client, describe_outdated_replica


@pytest.mark.parametrize("version", ["0.1.0", "0.9.0.dev0", "0.10.0", "0.10.99"])
def test_an_older_python_client_is_told_to_upgrade(version):
    assert "upgrade Synod where the client runs" in describe_outdated_client(f"synod-python/{version}")


@pytest.mark.parametrize("version", ["0.11.0.dev0", "0.11.0", __version__, "0.100.0", "1.0.0", "", "x"])
def test_no_other_version_is_refused(version):
    assert not describe_outdated_client(f"synod-python/{version}")


@pytest.mark.parametrize("client", ["", "synod-go/0.1.0", "synod-bench-probe"])
def test_a_client_of_the_grpc_contract_is_not_refused(client):
    assert not describe_outdated_client(client)


def test_a_peer_is_refused_for_the_level_of_its_release():
    assert [bool(describe_outdated_replica(2, level)) for level in (0, 8, 9, SUPPORTED_LEVEL)] == [1, 1, 0, 0]
