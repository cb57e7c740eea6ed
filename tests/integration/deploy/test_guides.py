"""The operator's tutorial, the guides under "Operate" and the README's cluster print what they show."""

import asyncio
import doctest
import json
import os
import re
import shutil
import subprocess
from contextlib import asynccontextmanager, closing
from pathlib import Path

import httpx
import pytest
import yaml

import synod
from deploy import Cluster
from deploy.security.certificates import CertificateAuthority
from replica.client import connect_async
from tests.support.compose_processes import ComposeProcesses
from tests.support.containers import PROJECT
from tests.support.docs import DOCS
from tests.support.helm import CHART, needs_helm
from tests.support.nodes import free_addresses, nodes
from tests.support.oidc import CLIENT_ID, oidc_provider
from tests.support.reader import BUSY_MACHINE_OPTIONS, TIMEOUT_S, reader  # noqa: F401 - a fixture
from tests.support.releases import PREVIOUS, released_sources, run_cli

# ruff: noqa: F811, ASYNC240 - the tests' argument is that fixture, and their files are small

ENABLE_AUTHENTICATION = (
    "synod user add root",
    "synod user grant-role root root",
    "synod auth enable",
    "export SYNOD_TOKEN=$(synod auth login root)",
)
METADATA_SIZES = r"\d+(?= (keys|records|objects))|(?<=revision )\d+"
"""How many keys and writes a tracked run takes depends on its machine, and on how its uploads are batched."""


@asynccontextmanager
async def production(reader, count=3, **settings):
    """Run the cluster of the guides in this process. They call its replicas db1 to db3, or 10.0.0.1 to 10.0.0.3."""
    settings |= {"cluster": "production", "protocol__options": ",".join(BUSY_MACHINE_OPTIONS)}
    async with nodes(Path.cwd(), count, **settings) as cluster:
        await cluster.start()
        await cluster.ready()
        reader.names |= names_of(cluster.members)
        await reader.prepare(f"export SYNOD_ENDPOINTS={','.join(client for _, client in cluster.members.values())}")
        yield cluster


def names_of(members):
    return {
        f"{host}{replica}:{port}": address
        for replica, addresses in members.items()
        for port, address in zip((7101, 7001), addresses, strict=True)
        for host in ("db", "10.0.0.")
    }


def write_systemd_config(reader):
    """Install deploy/systemd/1.toml for a host on which no replica runs."""
    addresses = free_addresses(7)
    names = names_of({replica: addresses[2 * replica - 2 : 2 * replica] for replica in (1, 2, 3)})
    names |= {"127.0.0.1:7201": addresses[6], "/var/lib/synod": str(Path.cwd() / "var"), "/etc/synod": str(Path.cwd())}
    text = (PROJECT / "deploy/systemd/1.toml").read_text()
    for name, own in names.items():
        text = text.replace(name, own)
    Path("1.toml").write_text(text)
    CertificateAuthority(Path("certs")).replica(1, ["127.0.0.1"])
    reader.names |= names


async def record_artifact_root(reader):
    Path("artifacts").mkdir()
    reader.names |= {"/srv/artifacts": str(Path.cwd() / "artifacts"), "s3://backups/synod": str(Path.cwd() / "backups")}
    await reader.prepare("synod md root /srv/artifacts")


async def track_a_run(reader):
    def train():
        with synod.start_run("baseline", exit_timeout_s=TIMEOUT_S) as run:
            run.log_metrics({"loss": 0.5}, step=0)
            run.log_artifact(b"weights", "model.ckpt")
            run.log_artifact(b"lr: 0.1", "config.yaml")

    await record_artifact_root(reader)
    await asyncio.to_thread(train)
    reader.also_varying.append(METADATA_SIZES)


async def put(keys):
    async with connect_async(os.environ["SYNOD_ENDPOINTS"], timeout_s=TIMEOUT_S) as store:
        for key in keys:
            await store.put(key, "value")


@pytest.mark.timeout(900)
@pytest.mark.manual("tutorials/operator.md")
async def test_the_operator_survives_a_kill_a_replacement_and_a_restore(reader):
    reader.also_varying.append(r"replica [123](?= is killed)")
    await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("../README.md")
async def test_the_readme_kills_a_replica_of_compose_and_tracks_its_training_there(reader, tmp_path, monkeypatch):
    monkeypatch.delenv("SYNOD_ENDPOINTS")
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    reader.programs[".venv/bin/synod"] = reader.synod
    (session,) = re.findall(r"```pycon\n(.*?)```", (PROJECT / "README.md").read_text(), re.DOTALL)
    training, report = doctest.DocTestParser().get_doctest(session, {}, "README.md", None, 0), []

    def train(console):
        assert not doctest.DocTestRunner().run(training, out=report.append, clear_globs=False).failed, report
        assert training.globs["run"].url.startswith(console)
        assert "mnist" in httpx.get(training.globs["run"].url, trust_env=False, timeout=TIMEOUT_S).text

    with closing(ComposeProcesses(reader, tmp_path)) as compose:
        reader.names["127.0.0.1:7001"] = compose.published("replica-1")
        await reader.follow()
        await asyncio.to_thread(train, compose.start_console())


@pytest.mark.heavy
@pytest.mark.manual("how-to/docker.md")
async def test_compose_starts_and_a_lost_volume_is_replaced(reader, tmp_path):
    with closing(ComposeProcesses(reader, tmp_path)) as compose:
        reader.names["/data"] = compose.volume("replica-3")
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/cluster.md")
async def test_a_cluster_is_deployed(reader):
    await reader.follow("Deploy a cluster")
    shutil.rmtree("data")
    write_systemd_config(reader)
    await reader.follow("Under systemd")
    async with production(reader):
        await reader.follow()


@pytest.mark.peers
@needs_helm
@pytest.mark.timeout(900)
@pytest.mark.manual("how-to/helm.md")
async def test_the_chart_is_installed_and_teams_are_added(reader, tmp_path):
    """No pod runs here: `helm install` only renders the notes, and `synod` reaches a replica in this process."""
    values = (DOCS / "how-to/helm.md").read_text().split("```yaml\n")[1].split("```")[0]
    Path("values.yaml").write_text(values)
    shutil.copytree(CHART, "deploy/helm/synod")

    def helm(arguments):
        if arguments[0] != "install":
            return subprocess.check_output(["helm", *arguments], text=True)
        notes = 'notes: {{ include "synod/templates/NOTES.txt" . | toJson }}'
        Path("deploy/helm/synod/templates/notes.yaml").write_text(notes)
        rendered = helm(["template", *arguments[1:], "--namespace=synod", "--show-only=templates/notes.yaml"])
        return "NOTES:\n" + yaml.safe_load(rendered)["notes"]

    reader.programs["helm"] = helm
    (root := tmp_path / "artifacts").mkdir()
    reader.names["kubectl exec deployment/synod-admin -- synod team"] = "synod team"
    reader.names["s3://ml-artifacts/synod"] = root.as_uri()
    async with production(reader, 1):
        await reader.prepare(f"synod md root {root}", *ENABLE_AUTHENTICATION)
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/production.md")
async def test_a_cluster_is_prepared_for_production(reader):
    async with production(reader):
        await track_a_run(reader)
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/members.md")
async def test_members_are_added_replaced_and_removed(reader):
    await reader.prepare("synod cluster up")
    await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/choose-a-backup.md")
async def test_each_way_to_back_up_reports_what_it_saved(reader):
    async with production(reader, 1):
        await track_a_run(reader)
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/backup.md")
async def test_a_cluster_is_backed_up_restored_and_recovered(reader):
    async with production(reader) as cluster:
        await track_a_run(reader)
        await reader.prepare("synod user add ada", *ENABLE_AUTHENTICATION, "export ID=1")
        for heading in ("Back up everything", "Back up only the keys"):
            await reader.follow(heading)
        await cluster.converge()
        await cluster.stop(2, 3)
        await reader.follow("Recover from quorum loss", until="synod inspect")
    reader.names["/var/lib/synod/1"] = "replica-1"
    reader.also_varying.append(r"(?<=applied )\d+|\d+ sessions")
    await reader.follow("Recover from quorum loss")
    shutil.rmtree("artifacts")
    del reader.names["/var/lib/synod/1"]
    write_systemd_config(reader)
    await reader.follow()


@pytest.mark.peers
@pytest.mark.timeout(900)
@pytest.mark.manual("how-to/upgrade.md")
async def test_a_cluster_of_the_last_release_is_upgraded(reader, tmp_path):
    old, directory = released_sources(tmp_path / "release", PREVIOUS), tmp_path / "data/production"
    options = [f"--option={option}" for option in BUSY_MACHINE_OPTIONS]
    run_cli(old, "cluster", "up", "--folder", directory, "--base-port=0", f"--timeout={TIMEOUT_S}", *options)
    cluster = Cluster.open(directory)
    reader.names |= names_of({each.replica: (each.peer, each.client) for each in cluster.layout.replicas})
    reader.names["cluster production"] = f"cluster {cluster.layout.cluster}"
    await reader.follow(until="synod upgrade hold")
    await reader.follow(until="synod status")
    cluster.restart(1, timeout_s=TIMEOUT_S)
    await reader.follow(until="synod upgrade release")
    for replica in (2, 3):
        cluster.restart(replica, timeout_s=TIMEOUT_S)
    await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/switch-protocol.md")
async def test_the_protocol_is_switched(reader):
    async with production(reader):
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/local-reads.md")
async def test_a_cluster_switches_to_local_reads(reader):
    async with production(reader):
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/disks.md")
async def test_disks_are_compacted_and_compared(reader):
    async with production(reader):
        await put(f"config/{number % 4}" for number in range(40))
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/quotas.md")
async def test_quotas_are_set_and_the_usage_is_shown(reader):
    async with production(reader, 1):
        await reader.prepare("synod team add vision")
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/security.md")
async def test_a_cluster_is_secured(reader):
    async with production(reader, 1):
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/teams.md")
async def test_teams_are_added_measured_and_removed(reader):
    async with production(reader, 1):
        await record_artifact_root(reader)
        await reader.prepare(*ENABLE_AUTHENTICATION)
        await reader.follow("Give each team a store", until="export")
        await reader.follow("Measure and remove teams")
        await reader.prepare("synod user passwd ada")  # from her first password to the one that the test types
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/single-sign-on.md")
async def test_a_person_signs_in_and_is_removed_and_blocked(reader, tmp_path, monkeypatch):
    monkeypatch.setattr("replica.node.clients.id_tokens.FETCH_TIMEOUT_S", TIMEOUT_S)
    with oidc_provider(tmp_path / "provider") as provider:
        provider.set_user("1", email="ada@example.org", groups=["ml-vision"])
        reader.names["https://id.example.org/realms/staff"] = provider.issuer
        rules = json.dumps(["ml-{team}={team}:writer"])
        oidc = {"issuer": provider.issuer, "client_id": CLIENT_ID, "authority": provider.ca_file, "groups": rules}
        async with production(reader, 1, **{f"security__oidc__{name}": value for name, value in oidc.items()}):
            await reader.prepare(*ENABLE_AUTHENTICATION, "synod team add vision")
            async with connect_async(os.environ["SYNOD_ENDPOINTS"], token="", timeout_s=TIMEOUT_S) as store:
                await store.auth.login_oidc(provider.id_token("1"), nonce="nonce")
            await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/monitoring.md")
async def test_a_cluster_is_monitored(reader):
    async with production(reader):
        await put(f"config/{number}" for number in range(40))
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/troubleshooting.md")
async def test_the_status_names_a_replica_that_is_down(reader):
    async with production(reader) as cluster:
        await put(f"config/{number}" for number in range(40))
        await cluster.stop(3)
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/restore-a-prefix.md")
async def test_a_prefix_is_restored(reader):
    async with production(reader, 1):
        await reader.follow()


@pytest.mark.heavy
@pytest.mark.manual("how-to/large-requests.md")
async def test_keys_are_counted_listed_and_deleted(reader):
    async with production(reader, 1):
        await put(["jobs/2025/a", "jobs/2025/b", "jobs/2026/a"])
        await reader.follow()
