"""Which store a command uses when it is given no endpoints."""

import socket

import click
import pytest
from click.testing import CliRunner

from synod.cli.local_store import with_local_default
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture


@pytest.mark.parametrize(
    ("listening", "exists", "create", "given", "local"),
    [
        (False, True, False, False, True),
        (False, False, True, False, True),
        (False, False, False, False, False),
        (True, True, True, False, False),
        (False, True, True, True, False),
    ],
)
def test_the_local_store_only_stands_in_for_an_absent_default_cluster(*, home, listening, exists, create, given, local):
    if exists:
        (home / "store").mkdir(parents=True)
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        if listening:
            server.listen()
        default = f"127.0.0.1:{server.getsockname()[1]}"

        @click.command()
        @click.option("--endpoints", default=default)
        def command(**connection):
            click.echo(with_local_default(connection, create=create)["endpoints"])

        result = CliRunner().invoke(command, ["--endpoints", default] if given else [])
    assert result.stdout.strip() == ("local:" if local else default)
