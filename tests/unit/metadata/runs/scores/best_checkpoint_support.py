"""The helpers that `test_best_checkpoint` shares with other tests."""

import pytest
from click.testing import CliRunner

from synod.cli.md.group import md as md_command

BEST = {"keep": 1, "keep_best": {"val": "min"}}


@pytest.fixture
def save(tmp_path):
    def save(run, content, **options):
        (path := tmp_path / "weights").write_text(str(content))
        return run.log_model(path, "net", properties={"content": content}, **options)

    return save


def contents(job, **options):
    return [version.custom["content"] for version in job.md.model_versions("net", **options)]


def command(job, *arguments):
    return CliRunner().invoke(md_command, [*arguments, "--endpoints", job.store.url, "--prefix", job.prefix])


def where(job):
    return {"endpoints": job.store.url, "prefix": job.prefix}
