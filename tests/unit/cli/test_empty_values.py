"""An unset shell variable never widens what a command acts on, or turns it to another store."""

import shlex

import pytest
from click.testing import CliRunner

from synod.cli import main


def run(command):
    return CliRunner().invoke(main, shlex.split(command), env={"SYNOD_ENDPOINTS": "memory:"})


@pytest.mark.parametrize(
    "command",
    [
        "put key value --endpoints ''",
        "member remove 2 --endpoints=",
        "cluster down --wipe --folder ''",
        "backup '' --prune --keep 1",
        "restore saved --endpoints '' --replace",
        "restore saved --snapshot '' --files",
        "restore saved --extract ''",
        "restore saved --files --artifacts ''",
        "recover data --cluster new --survivors '' --accept-loss",
        "md gc --pattern ''",
        "md gc --team ''",
        "md delete --filter 'name = \"a\"' --type '' --yes",
        "md protect-alias production --lift --model ''",
        "md rollback net@production --if-current ''",
        "auth create-token job --prefix a/ --prefix ''",
        "role grant-permission app readwrite '' --prefix",
        "role grant-permission app readwrite '' ''",
    ],
)
def test_an_empty_selection_is_a_usage_error(command, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = run(command)
    assert result.exit_code == 2
    assert "empty" in result.stderr


@pytest.mark.parametrize("command", ["put key ''", "put key a= --token=", "range ''", "put -- --prefix ''"])
def test_other_values_may_be_empty(command):
    assert run(command).exit_code == 0
