"""Commands without any option, on the default local store."""

import os
import shlex
from unittest import mock

import pytest
from click.testing import CliRunner

import synod
from replica.client.transport.grpc import GrpcPort
from synod.cli import local_store, main
from synod.cli.connection import DEFAULT_ENDPOINTS
from synod.metadata.tracking.local import LocalPort


@pytest.fixture(name="shell")
def default_local_store(tmp_path, monkeypatch):
    """A new user's machine: no variables, and nothing at the default endpoints. Yields a runner of commands."""
    for name in [name for name in os.environ if name.startswith("SYNOD_") and not name.startswith("SYNOD_TEST")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)
    # The real default ports may be another cluster's. The addresses are still parsed.
    monkeypatch.setattr(
        local_store, "socket", mock.Mock(create_connection=mock.Mock(side_effect=ConnectionRefusedError))
    )
    parse_endpoints = GrpcPort.__init__

    def refuse_default(port, url, *arguments, **options):
        assert url != DEFAULT_ENDPOINTS, "the command has not fallen back to the local store"
        parse_endpoints(port, url, *arguments, **options)

    def run(command, *, fails=False):
        result = CliRunner().invoke(main, shlex.split(command)[1:], catch_exceptions=False)
        assert bool(result.exit_code) == fails, (command, result.output)
        return result

    monkeypatch.setattr(GrpcPort, "__init__", refuse_default)
    with synod.connect("local:", timeout_s=120) as store:
        synod.Metadata(store).open()
        yield run
    with LocalPort("local:", store.options.port_options()).stopped():
        pass
