"""Tests of the Helm chart: what it renders, and its life on a real API server, where no pod runs."""

import base64
import copy
import hashlib
import json
import os
import re
import shutil
import subprocess
import tomllib

import pytest
import yaml
from cryptography import x509

from replica.node.config import load_config
from tests.integration.deploy.kubernetes_manifests_support import NAMESPACE, restricted_namespace
from tests.support.commands import parse_command
from tests.support.containers import PROJECT
from tests.support.docs import DOCS, shell_blocks
from tests.support.helm import CHART, Shell, needs_helm
from tests.support.kubernetes import needs_kubernetes, wait_for
from tests.support.releases import PREVIOUS, extract_commit

pytestmark = [pytest.mark.peers, needs_helm]

IMAGE = "image.repository=synod,image.tag=test"
GIVEN = "tls.existingSecrets.replicas=mine,tls.existingSecrets.console=theirs,auth.existingSecret=tokens"
SSO = "ingress.host=ml.test,oidc.issuer=https://id.test,oidc.clientId=synod,oidc.groups={ml=vision:writer}"
API_SERVER = "networkPolicy.apiServer[0].to[0].ipBlock.cidr=10.0.0.1/32,networkPolicy.apiServer[0].ports[0].port=6443"
RESTRICTED_EGRESS = "networkPolicy.enabled=true,networkPolicy.restrictEgress=true"
ALLOW_MISSING = "--allow-missing-external"


def template(*settings, chart=CHART):
    command = ["helm", "template", "synod", chart, "--namespace=ml", *(f"--set={each}" for each in (IMAGE, *settings))]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def render(*settings, chart=CHART):
    done = template(*settings, chart=chart)
    assert done.returncode == 0, done.stderr
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in yaml.safe_load_all(done.stdout) if each}


def template_of(resource):
    return resource["spec"].get("jobTemplate", resource)["spec"]["template"]


def pod_of(resource):
    return template_of(resource)["spec"]


def arguments_of(resource):
    return pod_of(resource)["containers"][0]["args"]


def of_kind(rendered, *kinds):
    return [each for each in rendered.values() if each["kind"] in kinds]


def pods_by_component(rendered):
    pods = map(template_of, of_kind(rendered, "StatefulSet", "Deployment", "CronJob", "Job"))
    return {pod["metadata"]["labels"]["app.kubernetes.io/component"]: pod for pod in pods}


def released_chart(directory):
    extract_commit(directory, PREVIOUS, "deploy/helm", "deploy/observability")
    return directory / "deploy/helm/synod"


def without_markers(stateful_set):
    """Return the StatefulSet's spec without what its replicas need for their bootstrap markers."""
    spec = copy.deepcopy(stateful_set)
    pod = spec["template"]["spec"]
    (replica,) = pod["containers"]
    for field in ("serviceAccountName", "serviceAccount"):
        pod.pop(field, None)
    for owner, field in ((pod, "volumes"), (replica, "volumeMounts"), (replica, "env")):
        owner[field] = [each for each in owner[field] if each["name"] not in {"account", "SYNOD_BOOTSTRAP_MARKER"}]
    return spec


def variables_of(resource):
    variables = pod_of(resource)["containers"][0]["env"]
    return {each["name"]: each.get("value", "").replace("$(POD)", "synod-0") for each in variables}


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
        ("auth.enabled=false,external.host=kv.test", "needs auth.enabled"),
        ("auth.enabled=false,console.service.type=NodePort", "needs auth.enabled"),
        ("external.host=kv.test:7001", "/external/host"),
        ("podLabels.synod-founders=five", "selects by it"),
        ("paused=true,replica.partition=1", "would keep running"),
        ("networkPolicy.egress[0].ports[0].port=443", "needs networkPolicy.restrictEgress"),
        (RESTRICTED_EGRESS, "needs networkPolicy.apiServer"),
        ("replica.settings.bootstrap_marker=", "the chart manages"),
        (f"{SSO},ingress.host=", "redirect URI"),
    ],
)
def test_wrong_values_are_refused_with_their_name(settings, message):
    done = template(settings)
    assert done.returncode
    assert message in done.stderr


@pytest.mark.parametrize(("members", "may_found"), [("{1}", True), ("{1,2}", False)])
def test_a_sole_founder_loses_its_flag_when_the_cluster_grows(members, may_found):
    flags = render(GIVEN, f"replicas=1,members={members}")["ConfigMap/synod-members"]["data"]["synod-0.serve"]
    assert ("--bootstrap" in flags) == may_found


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
    flags = {"cluster": "c", "replica": "1", "members": start("synod-0").stdout.split()[-1]}
    config = load_config(None, environment=variables, flags=flags)
    assert all((config.security.tokens, config.security.client.certificate, config.security.peer.authority))
    assert config.limits.queued_bytes_max == 10**9
    assert "do not scale" in start("synod-3").stderr
    tokens["jobs"] = ""
    assert (start("synod-0").returncode, start("synod-0").stdout) == (2, "")


@pytest.mark.parametrize(
    ("values", "allowed"),
    [
        ("auth.enabled=true", set()),
        ("auth.enabled=false", {"ANONYMOUS"}),
        ("auth.enabled=false,tls.enabled=false", {"ANONYMOUS", "PLAIN_TEXT"}),
    ],
)
def test_the_replicas_are_open_only_as_far_as_the_values_say(values, allowed):
    variables, prefix = variables_of(render(values)["StatefulSet/synod"]), "SYNOD_SECURITY_ALLOW_"
    assert {name.removeprefix(prefix) for name in variables if name.startswith(prefix)} == allowed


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


def certificate_of(secret):
    return x509.load_pem_x509_certificate(base64.b64decode(secret["data"]["tls.crt"]))


def hosts_of(secret, kind=x509.DNSName):
    names = certificate_of(secret).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    return list(map(str, names.value.get_values_for_type(kind)))


def test_the_ca_outlives_renewed_certificates():
    rendered = render()
    ca, issued = (certificate_of(rendered[f"Secret/synod-{name}"]) for name in ("ca", "replicas-tls"))
    lifetime = issued.not_valid_after_utc - issued.not_valid_before_utc
    assert ca.not_valid_after_utc > issued.not_valid_after_utc + lifetime


@pytest.mark.parametrize(("host", "kind"), [("kv.test", x509.DNSName), ("192.0.2.7", x509.IPAddress)])
def test_outside_addresses_are_served_certified_and_announced(host, kind):
    rendered = render(f"external.host={host},external.port=443,console.publicUrl=https://{host}:8400")
    service = rendered["Service/synod-external"]["spec"]
    assert service["type"] == "LoadBalancer"
    assert service["ports"] == [{"name": "client", "port": 443, "targetPort": 7001}]
    assert all(host in hosts_of(rendered[f"Secret/synod-{each}-tls"], kind) for each in ("replicas", "console"))
    assert f"--public-endpoints={host}:443" in arguments_of(rendered["Deployment/synod-console"])
    consoles = variables_of(rendered["StatefulSet/synod"])["SYNOD_ARTIFACT_ROOT_CONSOLES"]
    assert consoles == f"https://synod-console.ml.svc:8400,https://{host}:8400"


@pytest.mark.parametrize(("owner", "suffix"), [("replica", ""), ("console", "-console"), ("external", "-external")])
def test_each_service_takes_options(owner, suffix):
    options = ("type=NodePort", "nodePort=30001", "annotations.a=b", "labels.c=d", "externalTrafficPolicy=Local")
    rendered = render(GIVEN, "external.host=kv.test", *(f"{owner}.service.{each}" for each in options))
    (service,) = [each for each in of_kind(rendered, "Service") if each["spec"].get("type") == "NodePort"]
    metadata, spec = service["metadata"], service["spec"]
    assert (metadata["name"], metadata["annotations"], metadata["labels"]["c"]) == (f"synod{suffix}", {"a": "b"}, "d")
    assert (spec["ports"][0]["nodePort"], spec["externalTrafficPolicy"]) == (30001, "Local")


def test_every_pod_gets_the_labels_volumes_and_priority():
    rendered = render(
        GIVEN,
        "auth.strictLeases=true,podLabels.cost=ml,priorityClassName=high,replica.priorityClassName=highest",
        "extraVolumes[0].name=ca,extraVolumes[0].configMap.name=ca",
        "extraVolumeMounts[0].name=ca,extraVolumeMounts[0].mountPath=/ca",
    )
    pods = pods_by_component(rendered)
    assert len(pods) == 7
    for component, pod in pods.items():
        assert pod["metadata"]["labels"]["cost"] == "ml"
        assert pod["spec"]["priorityClassName"] == ("highest" if component == "replica" else "high")
        assert {"name": "ca", "configMap": {"name": "ca"}} in pod["spec"]["volumes"]
        assert {"name": "ca", "mountPath": "/ca"} in pod["spec"]["containers"][0]["volumeMounts"]


def test_the_network_policies_open_each_port_to_its_clients_only():
    peers = {"replicas": "job", "consoles": "ingress", "metrics": "prometheus"}
    settings = [f"networkPolicy.{name}From[0].podSelector.matchLabels.app={app}" for name, app in peers.items()]
    rendered = render(GIVEN, "networkPolicy.enabled=true", *settings)
    own = {name: pod["metadata"]["labels"] for name, pod in pods_by_component(rendered).items()}
    labels = own | {app: {"app": app} for app in (*peers.values(), "stranger")}

    def selected(peer):
        return {name for name, each in labels.items() if peer["podSelector"]["matchLabels"].items() <= each.items()}

    policies = [each["spec"] for each in of_kind(rendered, "NetworkPolicy")]
    assert set().union(*map(selected, policies)) == set(own)
    admitted = {
        (*selected(policy), port["port"]): set().union(*map(selected, rule["from"]))
        for policy in policies
        for rule in policy.get("ingress", ())
        for port in rule["ports"]
    }
    assert admitted == {
        ("replica", 7001): {"job", *own},
        ("replica", 7101): {"replica"},
        ("replica", 7201): {"prometheus"},
        ("console", 8400): {"ingress", *own},
        ("console", 9400): {"prometheus"},
    }


def test_only_the_replicas_get_a_token_and_a_route_to_the_api_server():
    rendered = render(GIVEN, "auth.strictLeases=true", RESTRICTED_EGRESS, API_SERVER)
    pods = {name: pod["spec"] for name, pod in pods_by_component(rendered).items()}
    assert not any(pod["automountServiceAccountToken"] for pod in pods.values())
    assert [name for name, pod in pods.items() if "serviceAccountToken" in json.dumps(pod)] == ["replica"]
    assert [name for name, pod in pods.items() if pod["serviceAccountName"] == "synod-replica"] == ["replica"]
    (policy,) = [each["spec"] for each in of_kind(rendered, "NetworkPolicy") if "10.0.0.1" in json.dumps(each)]
    assert policy["podSelector"]["matchLabels"]["app.kubernetes.io/component"] == "replica"
    assert "Egress" in policy["policyTypes"]
    assert policy["egress"] == [{"to": [{"ipBlock": {"cidr": "10.0.0.1/32"}}], "ports": [{"port": 6443}]}]


def test_single_sign_on_configures_replicas_and_consoles_and_only_consoles_get_the_secret():
    options = r"oidc.groups[1]=cn=leads\,ou=ml=vision:maintainer,oidc.rolesTtlSeconds=7776000,oidc.existingSecret=idp"
    rendered = render(GIVEN, SSO, options, "oidc.scopes={openid,groups},external.host=kv.test,auth.strictLeases=true")
    variables = variables_of(rendered["StatefulSet/synod"])
    flags = {"cluster": "c", "replica": "1", "members": "1=h:1/h:2"}
    oidc = load_config(None, environment=variables, flags=flags).security.oidc
    assert (oidc.issuer, oidc.client_id, oidc.roles_ttl_s) == ("https://id.test", "synod", 7776000)
    assert list(oidc.groups) == ["ml=vision:writer", "cn=leads,ou=ml=vision:maintainer"]
    console = arguments_of(rendered["Deployment/synod-console"])
    assert {"--oidc-scopes=openid groups", "--public-url=https://ml.test"} <= set(console)
    parse_command(console)
    parse_command(arguments_of(*of_kind(rendered, "Job")))
    assert [name for name, each in rendered.items() if '"idp"' in json.dumps(each)] == ["Deployment/synod-console"]


@pytest.mark.parametrize(
    ("settings", "allowed"),
    [
        ("backup.keep=1", True),
        ("backup.allowMissingExternal=false", False),
        ("image.tag=0.5.0", False),
        ("auth.existingSecret=tokens,backup.allowMissingExternal=true", True),
    ],
)
def test_a_new_installation_allows_missing_external_files(settings, allowed):
    arguments = arguments_of(render("tls.issuerRef.name=ca", settings)["CronJob/synod-backup"])
    assert (ALLOW_MISSING in arguments) == allowed
    parse_command(arguments)


@pytest.mark.parametrize(
    "settings", ["ingress.host=ml.test", "ingress.host=ml.test,console.tls=false", "auth.enabled=false"]
)
def test_the_values_of_the_last_release_render_the_same_resources(tmp_path, settings):
    before, after = (render(GIVEN, settings, chart=chart) for chart in (released_chart(tmp_path), CHART))
    before["ConfigMap/synod-members"]["data"].setdefault("allowMissingExternal", "false")
    for kind in ("ServiceAccount", "Role", "RoleBinding"):
        del after[f"{kind}/synod-replica"]
    after["StatefulSet/synod"]["spec"] = without_markers(after["StatefulSet/synod"]["spec"])
    (replica,) = pod_of(after["StatefulSet/synod"])["containers"]
    replica["env"] = [each for each in replica["env"] if each["name"] != "SYNOD_SECURITY_ALLOW_ANONYMOUS"]
    for name, resource in after.items():
        if name.startswith("CronJob/"):
            del resource["spec"]["jobTemplate"]["spec"]["activeDeadlineSeconds"]
    assert after == before


@pytest.mark.parametrize(
    ("settings", "offered"),
    [
        ("ingress.host=ml.test", True),
        ("ingress.host=ml.test,ingress.tlsSecret=public", False),
        ("console.publicUrl=https://ml.test", False),
        ("console.publicUrl=https://ml.test:8400,console.service.type=LoadBalancer", True),
    ],
)
def test_the_account_page_offers_the_ca_for_the_consoles_own_certificate(settings, offered):
    assert ("SYNOD_PUBLIC_CA_FILE" in variables_of(render(GIVEN, settings)["Deployment/synod-console"])) == offered


def test_a_copy_a_package_and_a_dependency_render_the_same(tmp_path):
    settings = f"{IMAGE},{GIVEN},monitoring.alerts=true"
    expected = render(settings)
    (tmp_path / "kubeconfig").touch()
    shell = Shell(tmp_path / "operator", tmp_path / "kubeconfig")
    assert render(settings, chart=shutil.copytree(CHART, shell.directory / "copy", symlinks=True)) == expected
    shell(f"helm lint --strict copy --set {settings} && helm package copy")
    assert render(settings, chart=next(shell.directory.glob("*.tgz"))) == expected

    dependency = {"name": "synod", "version": "*", "repository": "file://../copy"}
    dependencies = [{**dependency, "alias": name, "condition": f"{name}.enabled"} for name in ("one", "two")]
    (parent := shell.directory / "platform").mkdir()
    chart = {"apiVersion": "v2", "name": "platform", "version": "1.0.0", "dependencies": dependencies}
    (parent / "Chart.yaml").write_text(yaml.safe_dump(chart))
    shell("helm dependency update platform")
    nested = [f"{name}.{each}" for name in ("one", "two") for each in settings.split(",")]
    assert render(*nested, "global.a=b,one.enabled=true,two.enabled=false", chart=parent) == expected
    both = render(*nested, "two.nameOverride=staging", chart=parent)
    assert len(both) == 2 * len(expected)
    assert both["Service/synod"]["spec"]["selector"] != both["Service/synod-staging"]["spec"]["selector"]


def test_every_scheduled_job_has_a_deadline():
    jobs = [each for name, each in render(GIVEN, "jobs.deadlineSeconds=7200").items() if name.startswith("CronJob/")]
    assert [job["spec"]["jobTemplate"]["spec"]["activeDeadlineSeconds"] for job in jobs] == [7200] * 3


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
        assert ALLOW_MISSING in arguments_of(shell.get("cronjobs")["CronJob/synod-backup"])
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


@needs_kubernetes
@pytest.mark.timeout(900)
async def test_an_upgraded_release_takes_the_new_values_and_its_ca_survives_the_kubernetes_cluster(tmp_path):
    async with restricted_namespace(tmp_path) as kubectl:
        shell = Shell(tmp_path / "operator", kubectl.kube.kubeconfig)
        shell(f"kubectl config set-context --current --namespace {NAMESPACE}")

        def state():
            found = shell.get("secrets,statefulsets,cronjobs -l app.kubernetes.io/name=synod")
            return {name: each.get("data") or each["spec"] for name, each in found.items()}

        shell(f"helm install synod {released_chart(tmp_path / 'released')} --set {IMAGE}")
        before = state()
        upgrade = "helm upgrade synod deploy/helm/synod --reuse-values"
        shell(upgrade)
        for name, spec in before.items():
            if name.startswith("CronJob/"):
                spec["jobTemplate"]["spec"]["activeDeadlineSeconds"] = 21600
        after = state()
        assert after | {"StatefulSet/synod": without_markers(after["StatefulSet/synod"])} == before

        policy = f"{RESTRICTED_EGRESS},{API_SERVER}"
        shell(f"{upgrade} --set '{SSO},{policy},external.host=kv.test,replica.partition=2,auth.strictLeases=true'")
        assert len(shell.get("networkpolicies")) == 3
        assert state()["StatefulSet/synod"]["updateStrategy"]["rollingUpdate"]["partition"] == 2
        shell(f"{upgrade} --set replica.partition=0,auth.strictLeases=false")
        assert state()["StatefulSet/synod"]["updateStrategy"].get("rollingUpdate", {}).get("partition", 0) == 0
        assert "off" in arguments_of(*shell.get("jobs -l app.kubernetes.io/component=leases").values())

        save, reinstall = shell_blocks("how-to/helm.md", "Survive the loss of the Kubernetes cluster")
        shell(save)
        shell("helm uninstall synod && kubectl delete secrets,configmaps --all")
        (shell.directory / "values.yaml").write_text("image: {repository: synod, tag: test}")
        shell(reinstall)
        after = state()
        assert after["Secret/synod-auth"] == before["Secret/synod-auth"]
        old_ca = certificate_of({"data": before["Secret/synod-ca"]})
        certificate_of({"data": after["Secret/synod-replicas-tls"]}).verify_directly_issued_by(old_ca)


def test_only_consoles_get_the_key_of_webhooks():
    hosts = "console.webhookHosts={deploy.test}"
    assert "needs console.webhookSecret" in template(hosts).stderr
    rendered = render(hosts, "console.webhookSecret=hook-keys")
    (console,) = (each for each in rendered.values() if "hook-keys" in json.dumps(each))
    mounts = {each["name"]: each["mountPath"] for each in pod_of(console)["containers"][0]["volumeMounts"]}
    assert [each for each in arguments_of(console) if "webhook" in each] == [
        "--webhook-host=deploy.test",
        f"--webhook-key-file={mounts['webhooks']}/webhook.key",
        f"--webhook-token-file={mounts['webhooks']}/webhook.token",
    ]
