import json
import shlex

import pytest
from click.testing import CliRunner

from bench.advisor import report
from bench.model.cli import advise


@pytest.fixture
def invoke(tmp_path, monkeypatch):
    """Runs `synod advise` in an empty directory. The picture takes most of the time, so it is drawn only on request."""
    monkeypatch.chdir(tmp_path)

    def run(arguments, *, picture=False):
        with monkeypatch.context() as patch:
            if not picture:
                patch.setattr(report, "draw", lambda summary: b"")
            return CliRunner().invoke(advise, shlex.split(arguments), catch_exceptions=False)

    return run


@pytest.fixture
def ask(invoke):
    def run(arguments):
        result = invoke(f"{arguments} --json")
        assert result.exit_code == 0, result.output
        return json.loads(result.stdout)

    return run
