"""Tests of the advice that ``synod backup`` and ``synod restore`` give about scheduled backups."""

import pytest
from click.testing import CliRunner

from deploy.drivers.base import free_ports
from synod.cli import main


@pytest.mark.parametrize(
    ("command", "status"),
    [
        (("backup", "--verify"), 2),
        (("restore", "--rehearse"), 1),
        (("restore", "--folder", "new"), 1),
        (("restore", "--endpoints", "file:new"), 1),
    ],
)
def test_a_directory_in_place_of_a_file_names_its_newest_backup(tmp_path, monkeypatch, command, status):
    monkeypatch.chdir(tmp_path)
    (directory := tmp_path / "nightly").mkdir()
    for day in ("20260101", "20260102"):
        (newest := directory / f"synod-{day}T000000.000000Z.backup").touch()
    result = CliRunner().invoke(main, [*command, str(directory)])
    assert result.exit_code == status
    assert f"the newest: {newest}" in result.stderr


@pytest.mark.parametrize("options", [("--rehearse",), ("--folder", "new")])
def test_a_file_url_of_a_directory_names_its_newest_backup(tmp_path, monkeypatch, options):
    monkeypatch.chdir(tmp_path)
    (newest := tmp_path / "synod-20260101T000000.000000Z.backup").touch()
    result = CliRunner().invoke(main, ["restore", *options, tmp_path.as_uri()])
    assert result.exit_code == 1
    assert f"the newest: {newest}" in result.stderr


def test_a_second_backup_to_one_file_points_to_rotation(tmp_path):
    command = ["backup", str(tmp_path / "nightly.backup"), "--endpoints", "memory:"]
    assert CliRunner().invoke(main, command).exit_code == 0
    result = CliRunner().invoke(main, command)
    assert result.exit_code == 1
    assert "--keep N" in result.stderr


@pytest.mark.parametrize("options", [(), ("--all",)])
def test_a_backup_that_finds_no_cluster_says_how_to_save_the_local_store(tmp_path, options):
    down = ["--endpoints", f"127.0.0.1:{free_ports(1)[0]}", "--timeout", "0.1"]
    result = CliRunner().invoke(main, ["backup", str(tmp_path / "saved"), *options, *down])
    assert (result.exit_code, "--endpoints local:" in result.stderr) == (5, True)
