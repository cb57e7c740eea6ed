"""The helpers that `test_cli` shares with other tests."""

import pytest
from click.testing import CliRunner

from synod.cli import main


@pytest.fixture
def run(tmp_path):
    def run(*arguments, status=0):
        command = ["data", *map(str, arguments), "--endpoints", f"file:{tmp_path / 'store'}"]
        result = CliRunner().invoke(main, command)
        assert result.exit_code == status, result.output
        return result.output

    return run
