"""The steps of docs/how-to/security.md turn on TLS in a running cluster. Run with ``-s`` to see the pause."""

import subprocess
import sys
import time
from pathlib import Path

import pytest

from deploy.security.certificates import CertificateAuthority
from replica.client import NotCommitted, connect
from tests.support.nodes import free_addresses

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

REPLICAS = (1, 2, 3)


class Servers:
    def __init__(self, root):
        self._root, self._running, addresses = root, [], free_addresses(6)
        self._members = {replica: addresses[2 * replica - 2 : 2 * replica] for replica in REPLICAS}
        self.endpoints = ",".join(addresses[1::2])
        ca = CertificateAuthority(root / "certs")
        self.files = {replica: ca.replica(replica, ("127.0.0.1",)) for replica in REPLICAS}

    def stop(self):
        for process in self._running:
            process.terminate()
        while self._running:
            self._running.pop().communicate()

    def start(self, *secured):
        self._running = [subprocess.Popen(self._command(each, secured), stdout=subprocess.PIPE) for each in REPLICAS]
        for process in self._running:
            assert any(line.startswith(b"ready") for line in process.stdout)

    def _command(self, replica, secured):
        (peer, client), files = self._members[replica], self.files[replica]
        settings = ["bootstrap=true", "log.level=error", f"listen.peer={peer}", f"listen.client={client}"]
        for side in secured:
            names = ("certificate", "key", "authority") if side == "peer" else ("certificate", "key")
            settings += [f"security.{side}.{name}={getattr(files, name)}" for name in names]
        members = ",".join(f"{each}={'/'.join(addresses)}" for each, addresses in self._members.items())
        flags = ["--cluster=test", f"--replica={replica}", f"--members={members}", f"--data={self._root}/{replica}"]
        return [Path(sys.executable).with_name("synod"), "serve", *flags, *(f"--set={each}" for each in settings)]


def test_a_running_cluster_keeps_its_keys_and_leases_when_tls_is_turned_on(tmp_path):
    servers = Servers(tmp_path)
    try:
        servers.start()
        with connect(servers.endpoints, timeout_s=60) as plain:
            plain.put("leased", "value", ttl_s=600)
        began = time.monotonic()
        servers.stop()
        servers.start("peer", "client")
        with connect(servers.endpoints, timeout_s=60, tls_authority=str(servers.files[1].authority)) as secured:
            secured.put("key", "value")
            print(f"the pause lasted {time.monotonic() - began:.1f} s")  # noqa: T201
            assert secured.get("leased").lease
        with connect(servers.endpoints, timeout_s=2) as plain, pytest.raises(NotCommitted):
            plain.put("key", "value")
    finally:
        servers.stop()
