"""The image's health check and the manifests' probes tell a serving replica from another, whatever its TLS settings."""

import asyncio

import pytest
import tomli_w
import yaml
from click.testing import CliRunner

from deploy import health
from deploy.security.certificates import CertificateAuthority
from replica.node.availability import Condition
from synod.cli import main
from tests.integration.node.conformance_support import http_get
from tests.integration.node.security_support import listener
from tests.support.containers import PROJECT
from tests.support.nodes import eventually, nodes

pytestmark = pytest.mark.heavy

MANIFEST = yaml.safe_load((PROJECT / "deploy/kubernetes/statefulset.yaml").read_text())


@pytest.mark.parametrize("metrics", [True, False], ids=["metrics", "no metrics"])
@pytest.mark.parametrize("tls", ["plain", "tls", "mutual"])
async def test_probes_follow_the_readiness_of_a_replica(tmp_path, tls, metrics):
    settings = {} if tls == "plain" else listener("client", CertificateAuthority(tmp_path).replica(1, ["db.test"]))
    if tls == "tls":
        del settings["security.client.authority"]
    (container,) = MANIFEST["spec"]["template"]["spec"]["containers"]
    async with nodes(tmp_path, 1, listen__metrics="127.0.0.1:0") as cluster:
        await cluster.start(**settings)
        node = await cluster.leader()
        port = node.metrics_server.port
        flags = [f"--set={path}={value}" for path, value in settings.items()]
        known = health.ReplicaSettings(
            ["serve", *flags], {"SYNOD_LISTEN_METRICS": f"0.0.0.0:{port}"} if metrics else {}
        )

        def probe():
            results = [health.is_replica_ready(node.config.listen.client, known)]
            for name in ("readinessProbe", "livenessProbe", "startupProbe"):
                assert container[name]["httpGet"]["port"] == "metrics"
                results.append(http_get(f"127.0.0.1:{port}", container[name]["httpGet"]["path"])[0] == 200)
            return results

        await eventually(lambda: node.housekeeper.ready, "ready")
        assert await asyncio.to_thread(probe) == [True, True, True, True]
        node.engine.availability.set(Condition.DRAINED)
        await eventually(lambda: not node.housekeeper.ready, "not ready")
        assert await asyncio.to_thread(probe) == [False, False, True, True]


def test_the_health_check_reads_settings_in_the_order_of_a_replica(tmp_path):
    file = tmp_path / "1.toml"
    file.write_text(tomli_w.dumps({"listen": {"peer": "file", "client": "file", "metrics": "file"}}))
    command = ["/sbin/docker-init", "--", "synod", "serve", "--bootstrap", "-c", str(file), "--set", "listen.peer=flag"]
    settings = health.ReplicaSettings(command, {"SYNOD_LISTEN_PEER": "variable", "SYNOD_LISTEN_CLIENT": "variable"})
    assert [settings.get(f"listen.{name}") for name in ("peer", "client", "metrics")] == ["flag", "variable", "file"]
    assert settings.get("security.client.key") == ""


def test_a_servers_certificate_keeps_its_hosts_and_cannot_name_a_replica(tmp_path):
    from cryptography import x509

    def certs(*arguments):
        return CliRunner().invoke(main, ["certs", str(tmp_path), *arguments])

    assert certs("--server", "console", "--host", "ml.test").exit_code == 0
    before = (tmp_path / "console.pem").read_bytes()
    assert certs("--renew").exit_code == 0
    renewed = (tmp_path / "console.pem").read_bytes()
    extension = x509.load_pem_x509_certificate(renewed).extensions.get_extension_for_class
    assert renewed != before
    assert extension(x509.SubjectAlternativeName).value.get_values_for_type(x509.DNSName) == ["ml.test"]
    assert x509.ExtendedKeyUsageOID.SERVER_AUTH in extension(x509.ExtendedKeyUsage).value
    assert "a replica's name" in certs("--server", "other", "--host", "replica-1.synod").output
