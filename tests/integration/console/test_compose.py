"""Tests of deploy/compose.yaml from `up` to `down`: etcdctl, MLflow's client and a browser, before and after kills."""

from __future__ import annotations

import os
import re
import shutil
import ssl
import subprocess
import sys
import time

import httpx
import pytest
import yaml

from deploy.administration.members import Members
from replica.client import SynodError, connect
from tests.support.compose import TIMEOUT_S, Project, compose_program, copy_checkout, removing
from tests.support.docs import shell_blocks
from tests.support.file_exchange import exchange_files
from tests.support.mlflow import mlflow_python, run_script

pytestmark = [pytest.mark.docker, pytest.mark.timeout(2400)]

TRAIN = """
import sys, mlflow
mlflow.set_experiment("compose")
with mlflow.start_run(run_name=sys.argv[1]) as run:
    mlflow.log_param("depth", 3)
    for step in range(3):
        mlflow.log_metric("loss", 1 / (step + 1), step)
    mlflow.log_text(sys.argv[1], "notes.txt")
for each in mlflow.search_runs(output_format="list"):
    assert mlflow.artifacts.load_text(each.info.artifact_uri + "/notes.txt") == each.info.run_name
    print("found", each.info.run_name)
"""


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    return copy_checkout(tmp_path_factory.mktemp("checkout"))


@pytest.fixture(scope="module", params=[1, 2], ids=["docker-compose 1", "compose 2"])
def project(request, checkout):
    with removing(Project(compose_program(request.param), checkout)) as made:
        made.output = made("up", "-d")
        made.wait_healthy()
        yield made


def test_synod_works_inside_every_container_whichever_replica_leads(project):
    assert (
        len(re.findall(f"(?m)(?:Successfully tagged|naming to) .*{project.name}.*(?:latest|done)$", project.output))
        == 1
    )
    inside = "replica-1:7001,replica-2:7001,replica-3:7001"
    project("exec", "-T", "replica-1", "synod", "leader", "move", "3", "--endpoints", inside)
    for service in ("replica-1", "replica-2", "replica-3", "console"):
        project("exec", "-T", service, "synod", "put", "from", service, "--timeout", "60")
    assert "console" in project("exec", "-T", "replica-2", "synod", "get", "from", "--timeout", "60")
    assert "127.0.0.1" not in project("exec", "-T", "replica-2", "synod", "status", "--timeout", "60")


def test_etcdctl_mlflow_and_a_browser_work_before_and_after_containers_are_killed(project, chromium, tmp_path):
    python = mlflow_python()
    if not shutil.which("etcdctl"):
        pytest.skip("etcdctl is not installed")
    names = []

    def use(name):
        names.append(name)
        assert project.etcdctl("put", f"runs/{name}", name) == ["OK"]
        assert project.etcdctl("get", "--prefix", "runs/", "--print-value-only") == sorted(names)
        said = run_script(python, TRAIN, project.url, name, cwd=tmp_path)
        assert all(f"found {each}\n" in said for each in names)
        chromium.get(f"{project.url}/runs")
        chromium.get(chromium.find_element("partial link text", name).get_attribute("href"))
        page = chromium.find_element("tag name", "main").text
        assert all(word in page for word in (name, "depth", "loss")), page

    use("all-up")
    members = Members(project.endpoints)
    leader = f"replica-{members.leader(TIMEOUT_S)[0]}"
    project("kill", leader)
    members.leader(TIMEOUT_S)
    use("leader-killed")
    project("kill", "console")
    project("rm", "--force", "console")  # only the volume can keep the files
    project("up", "-d")
    project.wait_healthy()
    use("console-replaced")
    assert httpx.get(f"{project.url}/cluster", trust_env=False, timeout=TIMEOUT_S).is_success


class Laptop:
    """A user of the host, with a home of their own and no setting but the addresses."""

    def __init__(self, project, disk):
        self.disk = disk
        disk.mkdir()
        self._variables = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ}
        self._variables |= {"HOME": str(disk), "SYNOD_ENDPOINTS": ",".join(project.endpoints)}
        self._variables |= {"MLFLOW_TRACKING_URI": project.url, "MLFLOW_DISABLE_TELEMETRY": "true"}

    def execute(self, *command):
        options = {"cwd": self.disk, "env": self._variables, "stdout": subprocess.PIPE, "text": True}
        return subprocess.run(command, check=True, **options).stdout


def test_every_writer_and_reader_of_files_agree(project, chromium, tmp_path):
    exchange_files(Laptop(project, tmp_path / "writer"), Laptop(project, tmp_path / "reader"), chromium, project.url)
    for service in ("replica-2", "console"):
        project("exec", "-T", service, "synod", "md", "download", "native", "--timeout", "60")


def test_a_backup_is_restored_with_the_manuals_commands(project):
    back_up, restore = shell_blocks("how-to/backup.md", "Restore with Compose")
    options = {"trust_env": False, "timeout": TIMEOUT_S}
    run = httpx.post(f"{project.url}/api/2.0/mlflow/runs/create", json={"experiment_id": "0"}, **options).json()["run"]
    file = f"{project.url}/api/2.0/mlflow-artifacts/artifacts{run['info']['artifact_uri'].partition(':')[2]}/weights"
    httpx.put(file, content="kept", **options).raise_for_status()
    project("exec", "-T", "replica-1", "synod", "put", "drill", "kept", "--timeout", "60")
    project.script(back_up)
    project("exec", "-T", "replica-1", "synod", "put", "drill", "lost", "--timeout", "60")
    project("--profile", "backup", "down", "--volumes")
    project.script(restore)
    project.wait_healthy()
    assert httpx.get(file, **options).text == "kept"
    assert "kept" in project("exec", "-T", "replica-2", "synod", "get", "drill", "--timeout", "60")


@pytest.mark.parametrize("mutual", [False, True], ids=["TLS", "mutual TLS"])
def test_up_waits_for_healthy_containers_with_tls(checkout, tmp_path, mutual):
    files = ["compose.yaml", "compose.tls.yaml", *["compose.mtls.yaml"] * mutual]
    with removing(Project(compose_program(2), checkout, *files)) as project:
        project("up", "--wait")
        project("cp", "certificates:/certs/.", str(tmp_path))
        assert [path.name for path in tmp_path.glob("*.key")] == ["client.key"]
        authority = {"tls_authority": str(tmp_path / "authority.pem")}
        identity = {"tls_certificate": str(tmp_path / "client.pem"), "tls_key": str(tmp_path / "client.key")}
        with connect(
            ",".join(project.endpoints), timeout_s=TIMEOUT_S, **authority, **(identity if mutual else {})
        ) as store:
            store.put("from", "the host")
        with pytest.raises(SynodError), connect(",".join(project.endpoints), **(authority if mutual else {})) as store:
            store.get("from")
        assert "the host" in project("exec", "-T", "replica-2", "synod", "get", "from", "--timeout", "60")
        trusting = ssl.create_default_context(cafile=tmp_path / "authority.pem")
        with httpx.Client(base_url=project.url.replace("http:", "https:"), verify=trusting, trust_env=False) as console:
            created = console.post("/api/2.0/mlflow/experiments/create", json={"name": "a"}, timeout=TIMEOUT_S)
            assert created.is_success, created.text


UPLOAD = """
import pathlib, synod
pathlib.Path("weights").write_text("of the team")
with synod.start_run("first") as run:
    run.log_model("weights", name="net")
"""


def test_the_manuals_recipes_for_teams_renewal_and_a_restore_with_the_same_ca(checkout, tmp_path, request):
    request.addfinalizer(lambda: (checkout / "deploy/.env").unlink(missing_ok=True))
    with removing(Project(compose_program(2), checkout, "compose.yaml", "compose.tls.yaml")) as project:
        project.script(*shell_blocks("how-to/docker.md", "Add TLS"))
        certs = shutil.move(project.directory / "certs", tmp_path)
        assert sorted(os.listdir(certs)) == ["authority.pem", "client.key", "client.pem"]
        authority = f"{certs}/authority.pem"
        with connect(",".join(project.endpoints), timeout_s=TIMEOUT_S, tls_authority=authority) as store:
            store.auth.add_user("root", "a test password")
            store.auth.grant_role("root", "root")
            token = store.auth.create_token("test", user="root")
            store.auth.enable()

        def follow(*blocks):
            project.script("\n".join((f"export SYNOD_TOKEN={token}", *blocks)))

        def python_on(laptop, *arguments):
            variables = (f"SYNOD_TOKEN={token}", f"SYNOD_TLS_AUTHORITY={authority}", "SYNOD_PREFIX=vision")
            Laptop(project, tmp_path / laptop).execute("env", *variables, sys.executable, *arguments)

        follow(*shell_blocks("how-to/docker.md", "Add teams"))
        python_on("writer", "-c", UPLOAD)

        scrapes = yaml.safe_load((project.directory / "observability/prometheus.yaml").read_text())["scrape_configs"]
        (target,) = scrapes[-1]["static_configs"][0]["targets"]
        scrape = f"import urllib.request as r; print(r.urlopen('http://{target}/metrics').read().decode())"
        assert "synod_console_ready 1" in project("exec", "-T", "replica-1", "python3", "-c", scrape)

        servers = [("127.0.0.1", int(each.rpartition(":")[2])) for each in (*project.endpoints, project.url)]
        before, deadline = set(map(ssl.get_server_certificate, servers)), time.monotonic() + TIMEOUT_S
        follow(*shell_blocks("how-to/docker.md", "Renew the certificates"))
        while before.intersection(map(ssl.get_server_certificate, servers)):
            assert time.monotonic() < deadline, "a server keeps its old certificate"
            time.sleep(1.0)

        save_ca, restore_ca = shell_blocks("how-to/docker.md", "Keep the CA for a restore")
        back_up, restore = shell_blocks("how-to/backup.md", "Restore with Compose")
        follow(save_ca, back_up)
        project("--profile", "backup", "down", "--volumes")
        follow(restore_ca, restore)
        project.wait_healthy("replica-1", "replica-2", "replica-3", "console")
        python_on("reader", "-m", "synod.cli", "md", "download", "net", "--timeout", "60")
        assert "of the team" in {path.read_text() for path in (tmp_path / "reader").rglob("weights")}
