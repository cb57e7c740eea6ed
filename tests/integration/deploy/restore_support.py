"""The helpers that `test_restore` shares with other tests."""

from click.testing import CliRunner

from synod.cli import main


def synod(command, status=0, **options):
    result = CliRunner().invoke(main, command, catch_exceptions=False, **options)
    assert result.exit_code == status, result.output
    return result
