"""Tests of when a replica formats its data directory."""

import shutil
from pathlib import Path

import pytest

from replica.consensus.interface import ConfigurationError
from replica.node.config import NodeConfig, load_config
from replica.node.errors import BadDataDirectory
from replica.node.startup import format_data_directory, open_data

MEMBERS = "1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103"


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def marker(tmp_path: Path) -> Path:
    return tmp_path / "markers" / "1"


def configure(data: Path, **variables: object) -> NodeConfig:
    environment = {f"SYNOD_{name.upper()}": str(value) for name, value in variables.items()}
    flags = {"cluster": "c", "replica": "1", "members": MEMBERS, "data": str(data)}
    return load_config(None, environment=environment, flags=flags)


@pytest.mark.parametrize("predates_the_marker", [False, True])
def test_a_founder_that_has_had_data_does_not_found_again(data, marker, predates_the_marker):
    if predates_the_marker:
        open_data(configure(data, bootstrap="true")).close()
    config = configure(data, bootstrap="true", bootstrap_marker=marker)
    for _ in range(2):
        open_data(config).close()
    shutil.rmtree(data)
    with pytest.raises(BadDataDirectory, match=f"mount it.*delete {marker}"):
        open_data(config)
    assert not data.exists()
    marker.unlink()
    open_data(config).close()


def test_the_marker_allows_joining_and_explicit_formatting(data, marker):
    founder = configure(data, bootstrap="true", bootstrap_marker=marker)
    open_data(founder).close()
    shutil.rmtree(data)
    format_data_directory(founder)
    open_data(founder).close()
    shutil.rmtree(data)
    open_data(configure(data, join="true", bootstrap_marker=marker)).close()


def test_a_replica_does_not_start_without_its_marker(data, marker):
    marker.parent.write_text("not a directory")
    config = configure(data, bootstrap="true", bootstrap_marker=marker)
    with pytest.raises(BadDataDirectory, match="bootstrap_marker"):
        open_data(config)
    marker.parent.unlink()
    open_data(config).close()
    assert marker.exists()


@pytest.mark.parametrize("marker", ["configmap:markers", "configmap:markers/$(POD)", "configmap:markers/format"])
def test_a_malformed_config_map_marker_is_not_taken_for_a_file(data, marker):
    with pytest.raises(ConfigurationError, match="configmap:NAME/KEY"):
        configure(data, bootstrap_marker=marker)


def test_a_missing_directory_is_first_taken_for_an_unmounted_volume(data):
    with pytest.raises(BadDataDirectory, match=r"does not exist.*mount.*--bootstrap") as refusal:
        open_data(configure(data))
    assert "format it first" not in str(refusal.value)
