"""The helpers that `test_leader_region` shares with other tests."""

from click.testing import CliRunner

from synod.cli import main


def synod(*arguments, succeeds=True):
    result = CliRunner().invoke(main, list(map(str, arguments)), catch_exceptions=False)
    assert (result.exit_code == 0) == succeeds, result.output
    return result.output
