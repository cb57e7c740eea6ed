"""Follows docs/how-to/helm.md under a real kubelet, with Traefik as the ingress controller and SeaweedFS as S3.

The node has a network of its own, with no route out. Clients run beside it, and use its DNS as pods do.
"""

import asyncio
import json
import os
import re
import signal
import ssl
import subprocess
import sys
import uuid
from pathlib import Path

import httpx
import pytest
import yaml

from tests.integration.access.support import post_form
from tests.integration.deploy.test_kubernetes_manifests import create_volumes, restricted_namespace
from tests.support import kubelet, kubernetes
from tests.support.docs import DOCS, shell_blocks
from tests.support.helm import Shell, needs_helm, restricted_everywhere
from tests.support.kubernetes import needs_kubernetes, wait_for
from tests.support.mlflow import mlflow_python, run_script
from tests.support.proxies import needs_traefik
from tests.support.s3 import BUCKET, s3_client, s3_server

PAGE = "how-to/helm.md"
HOST = "ml.test"
MEMBERS = {"vision": "ada", "speech": "grace", "search": "edsger"}
REPLICAS = "app.kubernetes.io/instance=synod,app.kubernetes.io/component=replica"

# Both programs log the next version of their own model, and print the contents of all models that their team has.
MLFLOW = """
import pathlib, sys, mlflow
pathlib.Path("weights").write_text(sys.argv[1])
with mlflow.start_run() as run:
    mlflow.log_metric("loss", 0.5)
    mlflow.log_artifact("weights", "model")
client = mlflow.MlflowClient()
if not client.search_registered_models(filter_string="name = 'by-mlflow'"):
    client.create_registered_model("by-mlflow")
client.create_model_version("by-mlflow", run.info.artifact_uri + "/model", run.info.run_id)
for each in mlflow.search_model_versions():
    target = mlflow.artifacts.download_artifacts(f"models:/{each.name}/{each.version}")
    print("found", pathlib.Path(target, "weights").read_text())
"""
NATIVE = """
import pathlib, sys, synod
pathlib.Path("model").mkdir()
pathlib.Path("model/weights").write_text(sys.argv[1])
with synod.start_run(exit_timeout_s=300) as run:
    run.log_metrics({"loss": 0.5})
    run.log_model("model", name="by-synod")
    run.flush()
for number, version in enumerate(sys.argv[2:]):
    synod.download(version, target=f"copy-{number}")
    print("found", next(pathlib.Path(f"copy-{number}").rglob("weights")).read_text())
"""


@pytest.mark.slow
@pytest.mark.docker
@pytest.mark.timeout(5400)
@needs_helm
@needs_kubernetes
@needs_traefik
def test_the_manual_leads_to_a_service_that_survives_kills_and_restores(image, tmp_path):
    mlflow_python()
    kubelet.run_isolated("tests.integration.deploy.test_chart_on_a_node", tmp_path, image)


class Team:
    """A member's programs, with the variables that the page lists, and what they have stored."""

    def __init__(self, name, password, directory, release="synod", url=f"https://{HOST}"):
        self.name, self.user, self.password = name, MEMBERS[name], password
        self.url = f"{url}/t/{name}"
        self.versions = {}
        self._directory = directory
        self._native = {
            "SYNOD_ENDPOINTS": f"{release}.synod.svc:7001",
            "SYNOD_TLS_AUTHORITY": str(directory / "ca.crt"),
        }
        self._native |= {"SYNOD_PREFIX": name, "SYNOD_USER": self.user, "SYNOD_PASSWORD": password}

    def train(self, **variables):
        """Log a model with each client, and download all of the team's with it."""
        content, directory = self._next_version("by-mlflow")
        credentials = {
            "USERNAME": self.user,
            "PASSWORD": self.password,
            "SERVER_CERT_PATH": str(self._directory / "ca.crt"),
        }
        environment = {f"MLFLOW_TRACKING_{name}": value for name, value in credentials.items()}
        self._check(run_script(mlflow_python(), MLFLOW, self.url, content, cwd=directory, **environment))
        content, directory = self._next_version("by-synod")
        environment = {**os.environ, **self._native, "SYNOD_HOME": str(directory / "home"), **variables}
        command = [sys.executable, "-c", NATIVE, content, *self.versions]
        done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr[-5000:]
        self._check(done.stdout)

    def _next_version(self, model):
        content = uuid.uuid4().hex
        self.versions[f"{model}@{1 + sum(each.startswith(model) for each in self.versions)}"] = content
        (self._directory / content).mkdir()
        return content, self._directory / content

    def _check(self, output):
        assert sorted(re.findall(r"found (\w+)", output)) == sorted(self.versions.values()), output


def write_values(shell, image, s3):
    """Write the page's values, with this machine's names, and requests that fit it."""
    values = yaml.safe_load(re.search(r"```yaml\n(.*?)```", (DOCS / PAGE).read_text(), re.DOTALL)[1])
    values["image"]["repository"], _, values["image"]["tag"] = image.rpartition(":")
    values["ingress"] |= {"host": HOST, "className": "traefik"}
    values["s3"]["endpoint"] = s3
    values["artifacts"]["url"], values["backup"]["url"] = f"s3://{BUCKET}/artifacts", f"s3://{BUCKET}/backups"
    for pods in ("replica", "console", "jobs"):
        values.setdefault(pods, {})["resources"] = {"requests": {"cpu": "10m", "memory": "64Mi"}}
    (shell.directory / "values.yaml").write_text(yaml.safe_dump(values))


def install(shell):
    (script,) = shell_blocks(PAGE, "Install")
    assert len(script.replace("\\\n", "").splitlines()) <= 10
    passwords = dict(re.findall(r"(\w+): \S+, password (\S+)", shell(script)))
    # The clients get no keys for S3.
    for name in [name for name in os.environ if name.startswith("AWS_") and "KEY" in name]:
        del os.environ[name]
    return [Team(name, passwords[user], shell.directory) for name, user in MEMBERS.items()]


async def check_access(shell, teams):
    trusting = ssl.create_default_context(cafile=shell.directory / "ca.crt")
    async with httpx.AsyncClient(
        base_url=f"https://{HOST}", verify=trusting, trust_env=False, timeout=kubernetes.TIMEOUT_S
    ) as http:

        async def routed():
            try:
                return (await http.get("/ready")).is_success
            except httpx.TransportError:
                return False

        await wait_for(routed, "the Ingress")
        for team in teams:
            search = f"{team.url}/api/2.0/mlflow/registered-models/search"
            assert (await http.get(search)).status_code == 401
            allowed = [(await http.get(search, auth=(each.user, each.password))).is_success for each in teams]
            assert allowed == [each is team for each in teams]
        for team in teams:  # the controller alternates between the consoles
            http.cookies.clear()
            assert (await post_form(http, "/sign-in", {"user": team.user, "password": team.password})).is_redirect
            pages = [await http.get(f"{each.url}/runs") for each in teams * 2]
            assert [page.is_success for page in pages] == [each is team for each in teams * 2]
    anonymous = shell.attempt("kubectl exec deployment/synod-admin -- env -u SYNOD_TOKEN synod put key value")
    assert "token" in anonymous.stderr
    assert anonymous.returncode


def admin(shell, arguments, release="synod"):
    return shell(f"kubectl exec deployment/{release}-admin -- synod {arguments} --timeout 120")


def status(shell):
    return json.loads(admin(shell, "status --json"))


def kill_the_leader_and_a_console(shell):
    """Send SIGKILL to their processes, which are in this test's PID namespace."""
    console = next(iter(shell.get("pods -l app.kubernetes.io/component=console"))).removeprefix("Pod/")
    for pod in (f"synod-{status(shell)[0]['leader'] - 1}", console):
        container = shell.get(f"pod {pod}")[f"Pod/{pod}"]["status"]["containerStatuses"][0]["containerID"]
        tasks = shell("ctr --namespace k8s.io tasks list")
        os.kill(int(re.search(rf"{container.removeprefix('containerd://')}\s+(\d+)", tasks)[1]), signal.SIGKILL)


async def run_job(shell, cron_job):
    """Run a CronJob now, and return its log."""
    job = f"{cron_job}-{uuid.uuid4().hex[:6]}"
    shell(f"kubectl create job {job} --from cronjob/{cron_job}")

    async def outcome():
        return {"succeeded", "failed"} & shell.get(f"job {job}")[f"Job/{job}"]["status"].keys()

    ended = await wait_for(outcome, job)
    log = shell(f"kubectl logs job/{job}")
    assert ended == {"succeeded"}, log
    return log


async def back_up_and_restore(shell, teams, s3):
    await run_job(shell, "synod-backup")
    rehearsal = await run_job(shell, "synod-rehearsal")
    collection = await run_job(shell, "synod-gc")
    assert all(f"teams/{team.name}/md/" in log for team in teams for log in (rehearsal, collection))
    admin(shell, "put later lost")
    files = s3.list_objects_v2(Bucket=BUCKET, Prefix="artifacts/stores/")["Contents"]
    for file in files:
        s3.delete_object(Bucket=BUCKET, Key=file["Key"])
    shell(shell_blocks(PAGE, "Restore")[0])
    shell("kubectl rollout status deployment/synod-console")
    assert not shell.attempt("kubectl exec deployment/synod-admin -- synod get later --timeout 120").stdout
    with (shell.directory / "values.yaml").open("a") as values:
        values.write(f"restoredCluster: {status(shell)[0]['cluster']}\n")


def change_the_members(shell):
    add, remove, replace = shell_blocks(PAGE, "Change the members")
    lose_a_volume = "kubectl delete pvc/data-synod-1 pod/synod-1\n"
    for script, ids in ((add, [1, 2, 3, 4]), (remove, [1, 2, 3]), (lose_a_volume + replace, [1, 3, 5])):
        shell(script)
        shell(f"kubectl wait pod -l {REPLICAS} --for=condition=ready --timeout 10m")
        assert [each["replica"] for each in status(shell)] == ids


async def use_volumes_and_mutual_tls(shell):
    settings = "replicas=1,console.replicas=1,tls.mutual=true,ingress.host=,artifacts.url=,backup.url="
    sizes = "artifacts.volume.size=20Gi,backup.volume.size=20Gi"
    shell(
        f"helm install synod-small deploy/helm/synod --values values.yaml --set {settings},{sizes} --wait --timeout 15m"
    )
    admin(shell, "team add vision", "synod-small")
    (member,) = json.loads(admin(shell, "team add-member vision ada --json", "synod-small"))
    (directory := shell.directory / "small").mkdir()
    for name in ("ca.crt", "tls.crt", "tls.key"):
        template = f'{{{{index .data "{name}" | base64decode}}}}'
        shell(f"kubectl get secret synod-small-console-tls -o go-template='{template}' > small/{name}")
    team = Team("vision", member["password"], directory, "synod-small", "https://synod-small-console.synod.svc:8400")
    team.train(SYNOD_TLS_CERTIFICATE=str(directory / "tls.crt"), SYNOD_TLS_KEY=str(directory / "tls.key"))
    without = shell.attempt("kubectl exec deployment/synod-small-admin -- synod get a --tls-certificate= --tls-key=")
    assert "certificate" in without.stderr
    for job in ("backup", "rehearsal", "gc"):
        assert "teams/vision/md/" in await run_job(shell, f"synod-small-{job}")


async def follow_the_page(shell, image, s3_url):
    s3 = s3_client(s3_url)
    write_values(shell, image, s3_url)
    teams = install(shell)
    await check_access(shell, teams)
    for team in teams[:2]:
        team.train()
    kill_the_leader_and_a_console(shell)
    for team in teams[:2]:
        team.train()
    await back_up_and_restore(shell, teams, s3)
    change_the_members(shell)
    shell("helm uninstall synod --wait --cascade foreground --timeout 15m")
    shell("helm install synod deploy/helm/synod --values values.yaml --set 'members={1,5,3}' --wait --timeout 15m")
    await check_access(shell, teams)
    teams[0].train()
    shell("helm uninstall synod")
    await use_volumes_and_mutual_tls(shell)


async def start_ingress_controller(kube):
    ingress_class = {"metadata": {"name": "traefik"}, "spec": {"controller": "traefik.io/ingress-controller"}}
    await kube.create("/apis/networking.k8s.io/v1/ingressclasses", ingress_class)
    flags = ["--global.checknewversion=false", "--global.sendanonymoususage=false", "--providers.kubernetesingress"]
    flags += [f"--entrypoints.web.address={kubelet.ADDRESS}:443", "--entrypoints.web.http.tls"]
    # It would verify the pods' IP addresses. Another name needs one of its custom resources.
    flags += ["--serverstransport.insecureskipverify"]
    await kube.spawn("traefik", "env", f"KUBECONFIG={kube.kubeconfig}", "traefik", *flags)


def use_the_nodes_dns(directory):
    resolver = f"nameserver {kubelet.ADDRESS}\nsearch cluster.local\noptions ndots:5\n"
    for name, text in {"resolv.conf": resolver, "hosts": f"127.0.0.1 localhost\n{kubelet.ADDRESS} {HOST}\n"}.items():
        (directory / name).write_text(text)
        kubelet.run("mount", "--bind", directory / name, f"/etc/{name}")
    # Services have no address of their own: a packet needs a route before kube-proxy's rules redirect it.
    kubelet.run("ip", "route", "add", "10.96.0.0/24", "dev", "lo", "src", kubelet.ADDRESS)
    for name in [name for name in os.environ if name.lower().endswith(("_proxy", "_ca_bundle"))]:
        del os.environ[name]


async def run_on_a_node(directory, image, sandbox):
    kubelet.prepare_namespaces(directory)
    use_the_nodes_dns(directory)
    flags = ["--kubelet-preferred-address-types=InternalIP", restricted_everywhere(directory)]
    async with restricted_namespace(directory, flags=flags) as kubectl:
        await kubelet.start_node(kubectl.kube, directory / "images.tar", sandbox)
        await create_volumes(kubectl.kube, 9)
        await start_ingress_controller(kubectl.kube)
        shell = Shell(directory / "operator", kubectl.kube.kubeconfig)
        (directory / "s3").mkdir()
        with s3_server(directory / "s3", kubelet.ADDRESS) as s3_url:
            try:
                await follow_the_page(shell, image, s3_url)
            except AssertionError as error:
                error.add_note(shell("kubectl get pods,pvc,events -o wide"))
                error.add_note(shell.attempt("kubectl logs --prefix --tail=20 -l app.kubernetes.io/name=synod").stdout)
                raise


if __name__ == "__main__":
    kubernetes.TIMEOUT_S *= 4  # a whole cluster on one machine
    asyncio.run(run_on_a_node(Path(sys.argv[1]), *sys.argv[2:]))
