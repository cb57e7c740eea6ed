"""The helpers that `test_commands` shares with other tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from deploy import Cluster
from synod.cli import main


def synod(*arguments: str) -> Result:
    return CliRunner().invoke(main, arguments, prog_name="synod")


def done(*arguments: str) -> str:
    result = synod(*arguments)
    assert result.exit_code == 0, result.output
    return result.output


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[str]:
    path = tmp_path / "cluster"
    yield str(path)
    if Cluster.exists(path):
        Cluster.open(path).down(timeout_s=5.0)
