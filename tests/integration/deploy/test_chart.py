"""Tests of the Helm chart: what it renders, and its life on a real API server, where no pod runs."""

import base64
import hashlib
import json
import os
import re
import subprocess
import tomllib

import pytest
import yaml
from cryptography import x509

from replica.node.config import load_config
from tests.integration.deploy.test_kubernetes_manifests import NAMESPACE, restricted_namespace
from tests.support.commands import parse_command
from tests.support.containers import PROJECT
from tests.support.docs import DOCS
from tests.support.helm import CHART, Shell, needs_helm
from tests.support.kubernetes import needs_kubernetes, wait_for

pytestmark = [pytest.mark.peers, needs_helm]

IMAGE = "image.repository=synod,image.tag=test"
GIVEN = "tls.existingSecrets.replicas=mine,tls.existingSecrets.console=theirs,auth.existingSecret=tokens"


def template(*settings):
    command = ["helm", "template", "synod", CHART, "--namespace=ml", *(f"--set={each}" for each in (IMAGE, *settings))]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def render(*settings):
    done = template(*settings)
    assert done.returncode == 0, done.stderr
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in yaml.safe_load_all(done.stdout) if each}


def pod_of(resource):
    return resource["spec"].get("jobTemplate", resource)["spec"]["template"]["spec"]


def variables_of(resource):
    return {each["name"]: each.get("value") for each in pod_of(resource)["containers"][0]["env"]}


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("replicas=2", "/replicas"),
        ("console.replica=3", "'replica' not allowed"),
        ("image.repository=", "/image/repository"),
        ("artifacts.url=/srv/files", "/artifacts/url"),
        ("members={1,2,2}", "/members"),
        ("members={2,1,3}", "belongs to the pod synod-1"),
        ("tls.enabled=false", "need tls.enabled"),
        ("auth.enabled=false,ingress.host=ml.test", "needs auth.enabled"),
        ("tls.existingSecrets.replicas=mine", "needs both"),
        (f"{GIVEN},tls.issuerRef.name=ca", "excludes"),
        ("artifacts.url=s3://a/b,backup.url=s3://a/b/c", "must not contain each other"),
        (r"replica.settings.security\.tokens=", "the chart manages"),
    ],
)
def test_wrong_values_are_refused_with_their_name(settings, message):
    done = template(settings)
    assert done.returncode
    assert message in done.stderr


def test_the_resources_are_those_of_the_sizing_page():
    page = " ".join((DOCS / "how-to/production.md").read_text().split())
    assert "two cores, 4 GiB of memory and 20 GiB of disk, and a further core and GiB for a console" in page
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    assert values["replica"]["resources"]["requests"] == {"cpu": 2, "memory": "4Gi"}
    assert values["replica"]["storage"]["size"] == "20Gi"
    assert values["console"]["resources"]["requests"] == {"cpu": 1, "memory": "1Gi"}


@pytest.mark.parametrize(
    "settings", ["ingress.host=ml.test", "console.tls=false", "auth.enabled=false,tls.enabled=false"]
)
def test_the_commands_accept_their_arguments(settings):
    rendered = render(GIVEN, settings)
    for name in ("Deployment/synod-console", "CronJob/synod-backup", "CronJob/synod-rehearsal", "CronJob/synod-gc"):
        parse_command(pod_of(rendered[name])["containers"][0]["args"])


def test_a_replica_starts_with_tls_and_a_token_file_or_not_at_all(tmp_path):
    rendered = render(GIVEN, "members={1,4,3}", r"replica.settings.limits\.queued_bytes_max=1000000000")
    for directory, files in {"members": rendered["ConfigMap/synod-members"]["data"], "auth": {}}.items():
        (tmp_path / directory).mkdir()
        for name, text in files.items():
            (tmp_path / directory / name).write_text(
                text.replace("/etc/synod", str(tmp_path)).replace("exec synod", "echo")
            )
    tokens = {"admin": "a" * 32, "jobs": "j" * 32}

    def start(pod):
        for name, token in tokens.items():
            (tmp_path / "auth" / f"{name}-token").write_text(f"{token}\n")
        variables = {"PATH": os.defpath, "HOSTNAME": pod, "SYNOD_SECURITY_TOKENS": str(tmp_path / "tokens.toml")}
        command = ["sh", tmp_path / "members/run", "serve"]
        return subprocess.run(command, env=variables, capture_output=True, text=True, check=False)

    assert start("synod-0").stdout.startswith("serve --replica 1 --bootstrap")
    assert start("synod-1").stdout.startswith("serve --replica 4 --join")
    entries = tomllib.loads((tmp_path / "tokens.toml").read_text())["tokens"]
    assert [each["sha256"] for each in entries] == [
        hashlib.sha256(each.encode()).hexdigest() for each in tokens.values()
    ]
    variables = variables_of(rendered["StatefulSet/synod"])
    variables["SYNOD_ADVERTISE_CLIENT"] = variables["SYNOD_ADVERTISE_CLIENT"].replace("$(POD)", "synod-0")
    flags = {"cluster": "c", "replica": "1", "members": start("synod-0").stdout.split()[-1]}
    config = load_config(None, environment=variables, flags=flags)
    assert all((config.security.tokens, config.security.client.certificate, config.security.peer.authority))
    assert config.limits.queued_bytes_max == 10**9
    assert "do not scale" in start("synod-3").stderr
    tokens["jobs"] = ""
    assert (start("synod-0").returncode, start("synod-0").stdout) == (2, "")


def test_given_secrets_and_s3_leave_nothing_to_generate_and_no_shared_volume():
    rendered = render(GIVEN, "artifacts.url=s3://a/files,backup.url=s3://a/backups,s3.existingSecret=keys")
    assert not [name for name in rendered if name.startswith(("Secret/", "PersistentVolumeClaim/"))]
    console = rendered["Deployment/synod-console"]
    assert "affinity" not in pod_of(console)
    assert "SYNOD_TOKEN" not in variables_of(console)
    assert "keys" not in json.dumps(rendered["StatefulSet/synod"])


def test_cert_manager_is_asked_for_the_names_of_the_generated_certificates():
    generated = render("ingress.host=ml.test")
    requested = render("ingress.host=ml.test,tls.issuerRef.name=internal")
    for name in ("synod-replicas-tls", "synod-console-tls"):
        assert f"Secret/{name}" not in requested
        spec = requested[f"Certificate/{name}"]["spec"]
        assert (spec["secretName"], spec["dnsNames"]) == (name, hosts_of(generated[f"Secret/{name}"]))
    assert not [host for host in hosts_of(generated["Secret/synod-console-tls"]) if host.startswith("replica-")]


def hosts_of(secret):
    certificate = x509.load_pem_x509_certificate(base64.b64decode(secret["data"]["tls.crt"]))
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    return names.value.get_values_for_type(x509.DNSName)


def test_the_alerts_are_the_shipped_ones_and_select_the_monitors_jobs():
    rendered = render(
        GIVEN, "monitoring.podMonitors=true,monitoring.alerts=true,monitoring.job=ml,monitoring.labels.a=b"
    )
    shipped = (PROJECT / "deploy/observability/alerts.yaml").read_text()
    rules = rendered["PrometheusRule/synod"]
    assert rules["metadata"]["labels"]["a"] == "b"
    assert set(re.findall(r'"alert": "(\w+)"', json.dumps(rules))) == set(re.findall(r"alert: (\w+)", shipped))
    jobs = set()
    for name, workload in (("replica", "StatefulSet/synod"), ("console", "Deployment/synod-console")):
        monitor, pods = rendered[f"PodMonitor/synod-{name}"]["spec"], rendered[workload]["spec"]["template"]
        (endpoint,) = monitor["podMetricsEndpoints"]
        assert monitor["selector"]["matchLabels"].items() <= pods["metadata"]["labels"].items()
        assert endpoint["port"] in [port["name"] for port in pods["spec"]["containers"][0]["ports"]]
        jobs.add(endpoint["relabelings"][0]["replacement"])
    assert {"ml"} <= set(re.findall(r'job=\\"([\w-]+)', json.dumps(rules))) <= jobs


@needs_kubernetes
@pytest.mark.timeout(900)
async def test_install_upgrade_and_uninstall_keep_the_data_and_the_secrets(tmp_path):
    async with restricted_namespace(tmp_path) as kubectl:
        shell = Shell(tmp_path / "operator", kubectl.kube.kubeconfig)
        shell(f"kubectl config set-context --current --namespace {NAMESPACE}")
        release = f"synod deploy/helm/synod --set {IMAGE}"

        def secrets():
            return {name: each["data"] for name, each in shell.get("secrets -l app.kubernetes.io/name=synod").items()}

        def claims():
            return {
                name: each["metadata"]["uid"]
                for name, each in shell.get("pvc").items()
                if "deletionTimestamp" not in each["metadata"]
            }

        async def has_pods(count):
            async def counted():
                return len(await kubectl.pods()) == count

            await wait_for(counted, f"{count} pods")

        def refusal(settings):
            done = shell.attempt(f"helm upgrade {release} --set '{settings}'")
            assert done.returncode
            return done.stderr

        shell(f"helm install {release}")
        for job in ("backup", "rehearsal", "gc"):
            shell(f"kubectl create job {job} --from cronjob/synod-{job}")
        await has_pods(3 + 2 + 1 + 3)
        shell("kubectl delete jobs --all")
        first, volumes = secrets(), claims()
        assert (len(first), len(volumes)) == (4, 5)

        shell(f"helm upgrade {release} --set console.replicas=3")
        await has_pods(3 + 3 + 1)
        assert secrets() == first
        shell(f"helm upgrade {release} --set ingress.host=ml.test")
        second = secrets()
        assert [name for name in first if second[name] != first[name]] == ["Secret/synod-console-tls"]
        assert "ml.test" in hosts_of({"data": second["Secret/synod-console-tls"]})

        ready = json.dumps({"status": {"conditions": [{"type": "Ready", "status": "True"}]}})
        shell(f"kubectl patch pod synod-2 --subresource status --patch '{ready}'")
        assert "replicas must stay 3" in refusal("replicas=5")
        assert "replicas must stay 3" in refusal("replicas=1")
        assert "still serves" in refusal("members={1,2}")
        assert "one at a time" in refusal("members={1,2,3,4,5}")
        before = shell.get("statefulset")["StatefulSet/synod"]["spec"]["template"]
        shell(f"helm upgrade {release} --set 'members={{1,4,3}}'")
        assert shell.get("statefulset")["StatefulSet/synod"]["spec"]["template"] == before, "no pod is restarted"
        assert "never reused" in refusal("members={1,2,3}")
        without_lookup = f"helm template {release} --set replicas=5 --show-only templates/replicas.yaml"
        assert "Forbidden" in shell.attempt(f"{without_lookup} | kubectl apply --dry-run=server -f -").stderr

        kept = secrets()
        shell("helm uninstall synod")
        await has_pods(0)
        assert (secrets(), claims()) == (kept, volumes)
        assert "replicas must stay 3" in shell.attempt(f"helm install {release} --set replicas=5").stderr
        shell(f"helm install {release} --set 'members={{1,4,3}}'")
        await has_pods(3 + 2 + 1)
        assert (secrets(), claims()) == (kept, volumes)
