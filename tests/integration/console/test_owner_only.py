"""The console of the local store serves only its owner."""

import os
import shutil
import socket
import subprocess
import sys

import httpx
import pytest
from click.testing import CliRunner

from replica.client.port import PortOptions
from synod.cli import main
from synod.console.auth import owner_only
from synod.console.auth.owner_only import find_owner, is_own_connection
from synod.metadata.tracking.local import LocalPort
from tests.support.mlflow import console_process


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the owners of sockets")
def test_a_socket_has_its_owner_until_it_is_closed():
    with socket.create_server(("127.0.0.1", 0)) as server:
        with socket.create_connection(server.getsockname()) as client:
            ends = client.getsockname(), server.getsockname()
            assert find_owner(*ends) == os.geteuid()
        assert find_owner(*ends) is None


@pytest.mark.parametrize("platform", sorted({sys.platform, "darwin"}))
def test_only_an_open_connection_of_this_user_is_admitted(monkeypatch, platform):
    monkeypatch.setattr(owner_only, "PLATFORM", platform)
    server = socket.create_server(("127.0.0.1", 0))
    with server, socket.create_connection(server.getsockname()) as client, server.accept()[0]:
        ends = client.getsockname(), server.getsockname()
        assert is_own_connection(*ends)
        if platform == "darwin":
            with monkeypatch.context() as patch:
                patch.setattr(os, "geteuid", lambda: 54321)
                assert not is_own_connection(*ends)
        client.close()
        assert not is_own_connection(*ends)  # although this process has the other end


@pytest.mark.parametrize("scheme", ["local", "LOCAL", "file"])
def test_the_local_store_is_not_opened_to_the_network_unasked(tmp_path, monkeypatch, scheme):
    monkeypatch.setattr("synod.console.server._listen", lambda *_: pytest.fail("it listens"))
    result = CliRunner().invoke(main, f"console --endpoints {scheme}:{tmp_path} --host 0.0.0.0 --plain --port 0")
    assert (result.exit_code, "--allow-other-users" in result.stderr) == (2, True)


@pytest.mark.heavy
@pytest.mark.parametrize(("options", "status"), [((), "403"), (("--allow-other-users",), "200")])
def test_another_user_is_served_only_on_request(tmp_path, options, status):
    if os.geteuid() or not shutil.which("curl"):
        pytest.skip("needs root and curl, to act as another user")
    url = f"local:{tmp_path / 'store'}"
    with console_process(url, tmp_path / "artifacts", *options) as console:
        assert httpx.get(f"{console.url}/runs", trust_env=False, timeout=120).status_code == 200
        command = ["curl", "-q", "-s", "--noproxy", "*", "-o", os.devnull, "-w", "%{http_code}", f"{console.url}/runs"]
        assert subprocess.check_output(command, user=65534, cwd="/", text=True, timeout=120) == status
    with LocalPort(url, PortOptions()).stopped():
        pass
