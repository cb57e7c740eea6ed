"""Follows docs/how-to/helm.md under a real kubelet, with Traefik as the ingress controller and SeaweedFS as S3.

The node has a network of its own, with no route out. Clients run beside it, and use its DNS as pods do. A `Laptop`
reaches only the addresses that the chart exposes.
"""

import asyncio
import json
import os
import re
import shlex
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
from tests.integration.deploy.kubernetes_manifests_support import create_volumes, restricted_namespace
from tests.support import kubelet, kubernetes
from tests.support.docs import DOCS, shell_blocks
from tests.support.helm import Shell, needs_helm, restricted_everywhere
from tests.support.kubernetes import needs_kubernetes, wait_for
from tests.support.mlflow import mlflow_python, run_script
from tests.support.oidc import CLIENT_SECRET, oidc_provider
from tests.support.proxies import needs_traefik
from tests.support.s3 import BUCKET, s3_client, s3_server

PAGE = "how-to/helm.md"
HOST = "ml.test"
EXTERNAL_HOST, LOAD_BALANCER = "synod.test", "10.99.0.2"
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
# Signs in at the provider, creates a token, and saves what the account page offers.
BROWSER = """
import html, pathlib, re, ssl, sys, httpx
trusting = ssl.create_default_context(cafile="browser.pem")
with httpx.Client(base_url=sys.argv[1], verify=trusting, follow_redirects=True, timeout=300) as browser:
    def visit(url, **form):
        page = browser.post(url, data=form) if form else browser.get(url)
        assert page.is_success, (page.url, page.status_code, page.text)
        return page
    visit(visit("/sign-in/oidc").url, sub="newcomer")
    form_key = re.search('name="form_key" value="(.*?)"', visit("/t/vision/account").text)[1]
    fields = {"name": "laptop", "rights": "write", "role": "vision-maintain", "days": "7"}
    created = visit("/t/vision/account/tokens", form_key=form_key, **fields).text
    for client in ("synod", "mlflow"):
        lines = re.search(f'<pre[^>]* id="{client}-lines"[^>]*>(.*?)</pre>', created, re.DOTALL)[1]
        pathlib.Path(f"{client}.sh").write_text(html.unescape(lines))
    pathlib.Path("synod-ca.pem").write_text(visit("/account/synod-ca.pem").text)
    assert browser.post("/sign-out", data={"form_key": form_key}, follow_redirects=False).is_redirect
"""
# Writes before and after its input ends, in one session.
COUNTER = """
import os, sys, synod
options = {name: os.environ[f"SYNOD_{name.upper()}"] for name in ("token", "tls_authority")}
with synod.connect(os.environ["SYNOD_ENDPOINTS"], timeout_s=300, **options) as store:
    print(store.add("teams/vision/count", 1).value, flush=True)
    sys.stdin.read()
    print(store.add("teams/vision/count", 1).value)
"""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.docker,
    pytest.mark.timeout(5400),
    needs_helm,
    needs_kubernetes,
    needs_traefik,
]


def test_the_manual_leads_to_a_service_that_survives_kills_and_restores(image, tmp_path):
    mlflow_python()
    kubelet.run_isolated("tests.integration.deploy.test_chart_on_a_node", tmp_path, image, "operator")


def test_a_new_person_outside_signs_in_and_uses_both_clients(image, tmp_path):
    mlflow_python()
    kubelet.run_isolated("tests.integration.deploy.test_chart_on_a_node", tmp_path, image, "newcomer")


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


class Laptop:
    """A network namespace with an empty home, no DNS, and no route to pods or Services."""

    def __init__(self, home):
        self.home = home
        home.mkdir()
        (home / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        for command in (
            "netns add laptop",
            "link add office type veth peer name eth0 netns laptop",
            "address add 10.98.0.1/24 dev office",
            "link set office up",
            "-n laptop address add 10.98.0.2/24 dev eth0",
            "-n laptop link set lo up",
            "-n laptop link set eth0 up",
            f"-n laptop route add {kubelet.ADDRESS} via 10.98.0.1",
            f"-n laptop route add {LOAD_BALANCER} via 10.98.0.1",
        ):
            kubelet.run("ip", *command.split())

    def start(self, pasted, *command):
        """Start a program in a shell into which some lines were pasted."""
        script = f"mount --bind ~/resolv.conf /etc/resolv.conf\n{pasted}\nexec {shlex.join(command)}"
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.home), "MLFLOW_DISABLE_TELEMETRY": "true"}
        return subprocess.Popen(
            ["ip", "netns", "exec", "laptop", "sh", "-ec", script], cwd=self.home, env=environment, text=True,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        )  # fmt: skip

    def run(self, pasted, *command):
        with self.start(pasted, *command) as process:
            output, errors = process.communicate()
        assert process.returncode == 0, errors[-8000:]
        return output

    def train(self, pasted, python, program, content, *versions):
        """Run `MLFLOW` or `NATIVE`, and return the contents of the models that it has downloaded."""
        output = self.run(f"{pasted}\nmkdir {content}\ncd {content}", python, "-c", program, content, *versions)
        return set(re.findall(r"found (\w+)", output))


def values_of_the_page():
    return map(yaml.safe_load, re.findall(r"```yaml\n(.*?)```", (DOCS / PAGE).read_text(), re.DOTALL))


def write_values(shell, image, s3, **more):
    """Write the page's values, with this machine's names, and requests that fit it."""
    values = next(values_of_the_page()) | more
    values["image"]["repository"], _, values["image"]["tag"] = image.rpartition(":")
    values["ingress"] |= {"host": HOST, "className": "traefik"}
    values["s3"]["endpoint"] = s3
    values["artifacts"]["url"], values["backup"]["url"] = f"s3://{BUCKET}/artifacts", f"s3://{BUCKET}/backups"
    for pods in ("replica", "console", "jobs"):
        values.setdefault(pods, {})["resources"] = {"requests": {"cpu": "10m", "memory": "64Mi"}}
    (shell.directory / "values.yaml").write_text(yaml.safe_dump(values))


def install(shell, before_helm=""):
    script = "".join(shell_blocks(PAGE, "Install"))
    assert len(script.replace("\\\n", "").splitlines()) <= 10
    passwords = dict(re.findall(r"(\w+): \S+, password (\S+)", shell(script.replace("helm ", f"{before_helm}helm "))))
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


async def install_for_outsiders(shell, image, s3_url, provider):
    _, values = values_of_the_page()
    values["external"]["host"] = EXTERNAL_HOST
    values["oidc"] |= {"issuer": provider.issuer, "caFile": "/etc/company/ca.crt"}
    values["extraVolumes"] = [{"name": "company", "configMap": {"name": "company"}}]
    values["extraVolumeMounts"] = [{"name": "company", "mountPath": "/etc/company"}]
    write_values(shell, image, s3_url, auth={"strictLeases": True}, **values)
    # The loop stands for a cloud's controller, which gives the Service an address. kube-proxy then balances it.
    address = json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": LOAD_BALANCER}]}}})
    before_helm = f"""
        kubectl create configmap company --from-file ca.crt={provider.ca_file}
        kubectl create secret generic oidc --from-literal client-secret={CLIENT_SECRET}
        for _ in $(seq 100); do
          sleep 3; kubectl patch service synod-external --subresource status --patch '{address}' && break
        done >/dev/null 2>&1 &
    """
    await check_access(shell, install(shell, before_helm))
    shell("kubectl wait job -l app.kubernetes.io/component=leases --for=condition=complete --timeout 10m")


async def admit_a_newcomer(shell, image, s3_url):
    laptop = Laptop(shell.directory.parent / "laptop")
    with oidc_provider(shell.directory / "provider", kubelet.ADDRESS) as provider:
        await install_for_outsiders(shell, image, s3_url, provider)
        shell(f"cat {provider.ca_file} ca.crt > {laptop.home}/browser.pem")
        provider.set_user("newcomer", email="joan@example.org", groups=["leads-vision"])
        laptop.run("", sys.executable, "-c", BROWSER, f"https://{HOST}")
    for host in ("synod-0.synod-replicas.synod.svc", "synod-console.synod.svc"):
        address = shell(f"getent hosts {host}").split()[0]
        laptop.run("", "sh", "-c", f"! getent hosts {host} && ! ip route get {address}")

    assert laptop.train(". ~/synod.sh", sys.executable, NATIVE, "first", "by-synod@1") == {"first"}
    assert laptop.train(". ~/mlflow.sh", mlflow_python(), MLFLOW, "second") == {"first", "second"}

    with laptop.start(". ~/synod.sh", sys.executable, "-c", COUNTER) as counter:
        assert counter.stdout.readline() == "1\n", counter.stderr.read()
        kill_the_leader_and_a_console(shell)
        output, errors = counter.communicate()
        assert output == "2\n", errors
    recorded_consoles = ". ~/synod.sh; unset SYNOD_CONSOLE"
    found = laptop.train(recorded_consoles, sys.executable, NATIVE, "third", "by-mlflow@1", "by-synod@2")
    assert found == {"second", "third"}
    await run_job(shell, "synod-backup")


SCENARIOS = {"operator": follow_the_page, "newcomer": admit_a_newcomer}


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
    hosts = f"127.0.0.1 localhost\n{kubelet.ADDRESS} {HOST}\n{LOAD_BALANCER} {EXTERNAL_HOST}\n"
    for name, text in {"resolv.conf": resolver, "hosts": hosts}.items():
        (directory / name).write_text(text)
        kubelet.run("mount", "--bind", directory / name, f"/etc/{name}")
    # Services have no address of their own: a packet needs a route before kube-proxy's rules redirect it.
    kubelet.run("ip", "route", "add", "10.96.0.0/24", "dev", "lo", "src", kubelet.ADDRESS)
    for name in [name for name in os.environ if name.lower().endswith(("_proxy", "_ca_bundle"))]:
        del os.environ[name]


async def run_on_a_node(directory, image, sandbox, scenario):
    kubelet.prepare_namespaces(directory)
    use_the_nodes_dns(directory)
    flags = [*kubelet.API_SERVER_FLAGS, restricted_everywhere(directory)]
    async with restricted_namespace(directory, flags=flags) as kubectl:
        await kubelet.start_node(kubectl.kube, directory / "images.tar", sandbox)
        await create_volumes(kubectl.kube, 9)
        await start_ingress_controller(kubectl.kube)
        shell = Shell(directory / "operator", kubectl.kube.kubeconfig)
        (directory / "s3").mkdir()
        with s3_server(directory / "s3", kubelet.ADDRESS) as s3_url:
            try:
                await SCENARIOS[scenario](shell, image, s3_url)
            except AssertionError as error:
                error.add_note(shell("kubectl get pods,pvc,events -o wide"))
                error.add_note(shell.attempt("kubectl logs --prefix --tail=20 -l app.kubernetes.io/name=synod").stdout)
                raise


if __name__ == "__main__":
    kubernetes.TIMEOUT_S *= 4  # a whole cluster on one machine
    asyncio.run(run_on_a_node(Path(sys.argv[1]), *sys.argv[2:]))
