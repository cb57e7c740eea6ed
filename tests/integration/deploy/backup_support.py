"""The helpers that `test_backup` shares with other tests."""

from __future__ import annotations

import json
from typing import Any

from click.testing import CliRunner

from synod.cli import main


def synod(*arguments: str, status: int = 0) -> Any:
    """Run the CLI and return its output, parsed if it is JSON."""
    done = CliRunner().invoke(main, list(arguments))
    assert done.exit_code == status, done.output
    return json.loads(done.stdout) if done.stdout.startswith("{") else done.output
