"""The store's image under Compose: applications on both sides, memory limits, and the recipes of the manual."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import grpc
import pytest
import yaml

from deploy.containers.image import build_image
from replica.client import connect
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.compose import TIMEOUT_S, Project, compose_program, copy_checkout, removing
from tests.support.containers import BASE, PROJECT, PYTHON, engine, image_skip_reason
from tests.support.docs import DOCS, shell_blocks
from tests.support.releases import PREVIOUS, extract_commit, write_entry_points

pytestmark = [pytest.mark.docker, pytest.mark.timeout(2400)]

PAGE = "how-to/docker.md"
REPLICAS = ("replica-1", "replica-2", "replica-3")
INSIDE = [f"{name}:7001" for name in REPLICAS]
MIB = 1 << 20

REPLICA_SETTINGS = {
    "dns": ["127.0.0.1"],  # the name of a killed container must not be looked up outside this machine
    # For a busy machine
    "healthcheck": {"start_period": "20m", "retries": 30},
    "environment": {
        "SYNOD_LIMITS_READ_TIMEOUT_S": "900",
        "SYNOD_PROTOCOL_OPTIONS": "heartbeat_s=0.5,election_timeout_min_s=4.0,election_timeout_max_s=8.0",
    },
}

PATRONI = """
import sys, time
from patroni.dcs import get_dcs
config = {"scope": "test", "name": "a", "ttl": 30, "retry_timeout": 10, "loop_wait": 1, "etcd3": {"hosts": sys.argv[1]}}
dcs = get_dcs(config)
print(*sorted(dcs._client.machines), flush=True)
for line in sys.stdin:
    for attempt in range(30):
        try:
            dcs.get_cluster()
            if dcs.set_config_value('{"step": "%s"}' % line.strip()):
                break
        except Exception as error:
            print(error, file=sys.stderr)
        time.sleep(1)
    else:
        sys.exit("Patroni could not write")
    print("written", flush=True)
"""


@pytest.fixture(scope="module")
def store_image(tmp_path_factory):
    """``SYNOD_TEST_STORE_IMAGE`` names an image to use instead of building one."""
    if reason := image_skip_reason():
        pytest.skip(reason)
    if not shutil.which("etcdctl"):
        pytest.skip("etcdctl is not installed")
    if given := os.environ.get("SYNOD_TEST_STORE_IMAGE"):
        return given
    checkout = copy_checkout(tmp_path_factory.mktemp("checkout"), "etcd")
    list(build_image("synod:test-store", BASE, checkout, extra_names="etcd"))
    return "synod:test-store"


@contextmanager
def running(image, root, *files, replicas=None, services=None):
    """Yield a project that is not started yet, with further settings for each replica and further services."""
    (root / "deploy").mkdir()
    for file in (PROJECT / "deploy").glob("compose*.yaml"):
        shutil.copy(file, root / "deploy")
    own = {name: REPLICA_SETTINGS | (replicas or {}) for name in REPLICAS} | (services or {})
    (root / "deploy" / "test.yaml").write_text(yaml.safe_dump({"services": own}))
    project = Project(compose_program(2), root, "compose.yaml", "compose.store.yaml", *files, "test.yaml")
    engine("tag", image, project.name)
    with removing(project):
        yield project


def application(image, /, **settings):
    """Return a service that waits for commands, and has the machine's etcdctl."""
    volumes = [f"{Path(shutil.which('etcdctl')).resolve()}:/usr/local/bin/etcdctl:ro", *settings.pop("volumes", ())]
    idle = {"entrypoint": ["sleep", "infinity"], "init": True, "healthcheck": {"disable": True}, "dns": ["127.0.0.1"]}
    return {**settings, **idle, "image": image, "pull_policy": "never", "volumes": volumes}


def on_host(*command):
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def retried(call, *arguments):
    """etcdctl has no retries of its own."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return call(*arguments)
        except AssertionError:
            if time.monotonic() > deadline:
                raise


def members_answering(run, endpoint, *flags):
    """Return the endpoints at which `etcdctl --cluster` gets a status."""
    command = f"etcdctl --endpoints={endpoint} {' '.join(flags)} endpoint status --cluster -w json 2>/dev/null || true"
    return sorted(each["Endpoint"].partition("//")[2] for each in json.loads(run("sh", "-c", command) or "[]") or ())


def wait_for_members(run, endpoints, *flags):
    def check():
        assert members_answering(run, endpoints[0], *flags) == sorted(endpoints)

    retried(check)


def test_clients_work_from_the_host_and_a_container_while_each_replica_fails(store_image, tmp_path):
    patroni = tmp_path / "patroni"
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
    subprocess.run([*install, f"--target={patroni}", "patroni[etcd3]", "psycopg[binary]"], check=True)
    for_image = [
        f"--target={patroni / 'image'}",
        f"--python-version={PYTHON}",
        "--only-binary=:all:",
        "psycopg[binary]",
    ]
    subprocess.run([*install, *for_image], check=True)
    tmp_path.chmod(0o755)
    app = application(
        store_image, volumes=[f"{patroni}:/patroni:ro"], environment={"PYTHONPATH": "/patroni/image:/patroni"}
    )
    aliased = {"networks": {"default": {"aliases": ["store"]}}, "user": "54321:54321"}  # a uid that the image lacks
    with running(store_image, tmp_path, replicas=aliased, services={"app": app}) as project:
        project("up", "--wait")
        container = project("ps", "-q", "app").strip()

        def in_container(*command):
            return on_host("docker", "exec", container, *command)

        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        environment = os.environ | {"PYTHONPATH": str(patroni)}
        with (
            subprocess.Popen([sys.executable, "-c", PATRONI, project.endpoints[0]], env=environment, **pipes) as outer,
            subprocess.Popen(
                ["docker", "exec", "-i", container, "python3", "-c", PATRONI, INSIDE[0]], **pipes
            ) as inner,
        ):
            sides = [(on_host, project.endpoints, outer), (in_container, INSIDE, inner)]
            for _, endpoints, process in sides:
                assert process.stdout.readline().split() == sorted(f"http://{each}" for each in endpoints)
            for index, replica in enumerate(REPLICAS):
                for fault, repair in (("kill", "start"), ("pause", "unpause")):
                    step = f"{fault}-{replica}"
                    project(fault, replica)
                    in_container("synod", "put", step, "by name", "--endpoints", "store:7001", "--timeout", "60")
                    with connect(",".join(project.endpoints), timeout_s=TIMEOUT_S) as store:
                        assert store.get(step).value == b"by name"
                    for run, endpoints, process in sides:
                        live = endpoints[:index] + endpoints[index + 1 :]
                        wait_for_members(run, live, "--command-timeout=2s")
                        retried(run, "etcdctl", f"--endpoints={','.join(endpoints)}", "put", step, "etcdctl")
                        print(step, file=process.stdin, flush=True)
                        assert process.stdout.readline() == "written\n"
                    project(repair, replica)
                    wait_for_members(on_host, project.endpoints)


@contextmanager
def stalled_watch(endpoint, number):
    """Hold a watch of the large values that is not read. Each number has its own interval, so no pages are shared."""
    options = [("grpc.http2.bdp_probe", 0), ("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
    create = pb.WatchCreateRequest(key=b"large/", range_end=b"m%d" % number, start_revision=1)
    with grpc.insecure_channel(endpoint, options) as channel:
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString)
        responses = watch(iter([pb.WatchRequest(create_request=create)]))
        assert pb.WatchResponse.FromString(next(responses)).created
        yield


def test_large_ranges_watches_and_backups_kill_no_replica_within_256_mb(store_image, tmp_path):
    limits = {"mem_limit": "256m", "memswap_limit": "256m"}
    with running(store_image, tmp_path, replicas=limits) as project, ExitStack() as stalled:
        project("up", "--wait")
        containers = project("ps", "-q", *REPLICAS).split()
        with connect(",".join(project.endpoints), timeout_s=TIMEOUT_S) as store:
            for index in range(300):
                store.put(f"large/{index:03}", os.urandom(MIB))
            assert sum(len(item.value) for item in store.range(prefix="large/0")) == 100 * MIB
        for endpoint in project.endpoints:
            etcdctl = ["etcdctl", f"--endpoints={endpoint}", "--command-timeout=900s", "--dial-timeout=60s"]
            refused = subprocess.run(
                [*etcdctl, "get", "--prefix", "large/"], capture_output=True, text=True, check=False
            )
            assert "the container's memory limit of 256 MiB" in refused.stderr
        # The last replica serves all of these at once.
        for number in range(10):
            stalled.enter_context(stalled_watch(endpoint, number))
        count = f"{' '.join(etcdctl)} %s | head -c %d | wc -c"
        sizes = {"get --prefix large/ --limit 25": 25 * MIB, "watch --prefix large/ --rev 1": 60 * MIB}
        readers = [
            (subprocess.Popen(["sh", "-c", count % each], stdout=subprocess.PIPE, start_new_session=True), each[1])
            for each in sizes.items()
            for _ in range(2)
        ]
        on_host(*etcdctl, "snapshot", "save", str(tmp_path / "etcd.db"))
        on_host(
            sys.executable,
            "-m",
            "synod.cli",
            "backup",
            str(tmp_path / "backup"),
            "--endpoints",
            endpoint,
            "--timeout",
            "300",
        )
        for reader, size in readers:
            assert int(reader.communicate()[0]) == size
        assert (tmp_path / "backup").stat().st_size > 300 * MIB
        states = engine("inspect", "--format", "{{.RestartCount}} {{.State.OOMKilled}} {{.State.Running}}", *containers)
        assert states.splitlines() == ["0 false true"] * 3
        assert "no snapshot" not in project("logs")


def test_a_cluster_of_the_last_release_is_upgraded_joined_repaired_and_restored_with_tls(store_image, tmp_path):
    (described,) = re.findall(r"```yaml\n(.*?)```", (DOCS / PAGE).read_text(), re.DOTALL)
    app = application(store_image, profiles=["app"], **yaml.safe_load(described)["services"]["app"])
    files = ("compose.tls.yaml", "compose.mtls.yaml")
    with running(store_image, tmp_path, *files, services={"app": app}) as project:
        with last_release(project, tmp_path / "release", files):
            project("up", "--wait")
            project("cp", "certificates:/certs/.", str(tmp_path / "certs"))
        tls = {"tls_authority": "authority.pem", "tls_certificate": "client.pem", "tls_key": "client.key"}
        tls = {option: str(tmp_path / "certs" / name) for option, name in tls.items()}

        def open_store():
            return connect(",".join(project.endpoints), timeout_s=TIMEOUT_S, **tls)

        with open_store() as store, writing(store) as written:
            (upgrade,) = shell_blocks(PAGE, "Upgrade")
            project.script(upgrade.replace("docker compose build\n", ""))
        for service in REPLICAS:
            listed = project("exec", "-T", service, "sh", "-c", "stat -c '%a %n' /certs/*.key")
            assert listed.splitlines() == ["600 /certs/client.key", f"600 /certs/{service}.key"]

        project("up", "-d", "app")

        def in_app(*command):
            return project("exec", "-T", "app", *command)

        assert in_app("sh", "-c", "id -u; stat -c '%a %n' /certs/*.key") == "1000\n640 /certs/client.key\n"
        assert in_app("synod", "get", "written", "--timeout", "60").strip() == str(written[-1])  # and no warning

        (replace,) = shell_blocks(PAGE, "Replace a lost volume")
        project.script(replace)
        flags = ("--cacert=/certs/authority.pem", "--cert=/certs/client.pem", "--key=/certs/client.key")
        wait_for_members(in_app, INSIDE, *flags)
        wait_for_members(on_host, project.endpoints, *(flag.replace("/certs", f"{tmp_path}/certs") for flag in flags))
        with open_store() as store:
            assert [each.replica for each in store.status()] == [1, 2, 4]

        project("rm", "--stop", "--force", "app")
        for block in shell_blocks("how-to/backup.md", "Restore with Compose"):
            project.script(block)
        project.wait_healthy(*REPLICAS)
        with open_store() as store:
            assert [each.replica for each in store.status()] == [1, 2, 3]
            assert int(store.get("written").value) == written[-1]


@contextmanager
def last_release(project, sources, files):
    """Make the project use the Compose files and the code of the last release. The code is mounted, to save a build."""
    extract_commit(sources, PREVIOUS, "synod", "replica", "deploy")
    write_entry_points(sources, PREVIOUS)
    on_host("chmod", "-R", "a+rwX", str(sources))  # for its bytecode
    mounted = {
        "volumes": [f"{sources}:/release"],
        "environment": {"PYTHONPATH": "/release"} | REPLICA_SETTINGS["environment"],
    }
    replaced = {name: (sources / "deploy" / name).read_text() for name in ("compose.yaml", *files)}
    services = dict.fromkeys(REPLICAS, REPLICA_SETTINGS | mounted) | {"certificates": mounted}
    replaced["test.yaml"] = yaml.safe_dump({"services": services})
    current = {name: (project.directory / name).read_text() for name in replaced}
    for name, text in replaced.items():
        (project.directory / name).write_text(text)
    try:
        yield
    finally:
        for name, text in current.items():
            (project.directory / name).write_text(text)


@contextmanager
def writing(store):
    """Count up a key until the block ends, and yield the values that were acknowledged. No write may fail."""
    written, stop = [], threading.Event()

    def write():
        while not stop.wait(0.5):
            store.put("written", str(len(written)))
            written.append(len(written))

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield written
        finally:
            stop.set()
        writer.result()
