"""The fixture of the tests in which hosts disagree about the time."""

import pytest
from click.testing import CliRunner

from synod.cli.md.tracking import sync
from synod.metadata.api import fluent
from synod.metadata.model import now_ms
from tests.support.host_clocks import HostClocks


@pytest.fixture
def hosts(job, tmp_path, monkeypatch):
    monkeypatch.setattr(fluent, "now_ms", now_ms)
    return HostClocks(monkeypatch, tmp_path)


def follow_advice(problem, number):
    """Run the command with which a refusal ends, for the attempt with a number."""
    arguments = problem.rpartition("synod md sync ")[2].replace("NUMBER", str(number)).split()
    return CliRunner().invoke(sync, arguments)
