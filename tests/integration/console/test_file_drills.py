"""Files between real processes: on hosts without a shared disk, and while a console is killed."""

import asyncio
import hashlib
import os
import random
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from synod.metadata.storage.artifact_root import PROBE_FILE
from tests.integration.console.support import open_chromium
from tests.integration.deploy.recovery_drill_support import Site, fill, shell
from tests.support.containers import PROJECT, namespaces_skip_reason
from tests.support.file_exchange import exchange_files
from tests.support.kubelet import ISOLATE
from tests.support.mlflow import console_process, mlflow_python
from tests.support.replica_process import replica_process
from tests.support.trainings import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800), pytest.mark.skipif(sys.platform != "linux", reason="Linux")]

MEGABYTES = 2000
MEMORY_MEGABYTES_MAX = 256

TRANSFER = """
import sys, synod
if sys.argv[1] == "upload":
    with synod.start_run("large") as run:
        assert run.log_model("weights", name="net")
else:
    synod.download("net", target="downloaded")
print(open("/proc/self/status").read())
"""


def test_every_writer_and_reader_agree_on_three_hosts_with_tls_and_tokens(tmp_path):
    mlflow_python()
    if reason := namespaces_skip_reason() or (not shutil.which("chromedriver") and "needs chromium and chromedriver"):
        pytest.skip(reason)
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    drill = [sys.executable, "-m", "tests.integration.console.test_file_drills", tmp_path]
    subprocess.run([*ISOLATE, *drill], cwd=PROJECT, env=os.environ | {"PATH": path}, check=True)


class Machine:
    """A host's network, with its own disk at ``/run/disk``. The disks of the other hosts are hidden."""

    def __init__(self, host, site, **variables):
        self.disk = host.disk
        (self.disk / "artifacts").mkdir()  # every host has a directory with the root's name
        for name in ("authority.pem", "replica-1.pem", "replica-1.key"):
            shutil.copy(Path(site.authority).with_name(name), self.disk)
        mounts = f"mount --bind {self.disk} /run/disk; mount -t tmpfs none {self.disk.parent}; cd /run/disk"
        self._enter = ["ip", "netns", "exec", host.name, "sh", "-ec", f'{mounts}; exec "$@"', "sh"]
        self._variables = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ} | {
            "HOME": "/run/disk/home",
            "SYNOD_ENDPOINTS": site.endpoints,
            "SYNOD_TLS_AUTHORITY": "/run/disk/authority.pem",
            "MLFLOW_TRACKING_SERVER_CERT_PATH": "/run/disk/authority.pem",
            "MLFLOW_DISABLE_TELEMETRY": "true",
            **variables,
        }

    def start(self, *command):
        return subprocess.Popen([*self._enter, *command], env=self._variables, stdout=subprocess.PIPE, text=True)

    def execute(self, *command):
        with self.start(*command) as process:
            output = process.stdout.read()
        assert process.returncode == 0, command
        return output


def drill(directory):
    shell("""
        mount -t tmpfs none /run; mkdir /run/disk; ip link set lo up
        ip link add lan up type bridge; ip address add 10.77.0.1/16 dev lan
    """)
    site = Site(directory / "site", "10.77.1")
    site.start("synod serve --config $ID.toml")
    admin = asyncio.run(fill(site))

    async def create_tokens():
        async with site.connect(token=admin) as store:
            return [await store.auth.create_token(role, role) for role in ("write", "read")]

    tokens, url = [admin, *asyncio.run(create_tokens())], f"https://{site.hosts[0].address}:8400"
    server, writer, reader = (
        Machine(host, site, SYNOD_TOKEN=token, MLFLOW_TRACKING_TOKEN=token, MLFLOW_TRACKING_URI=url)
        for host, token in zip(site.hosts, tokens, strict=True)
    )
    options = f"--host {site.hosts[0].address} --certificate replica-1.pem --key replica-1.key --timeout 60"
    assert url in server.start("synod", "console", "--artifacts", "artifacts", *options.split()).stdout.readline()
    server.execute("synod", "md", "root", "--console", url)
    with open_chromium(
        "--ignore-certificate-errors", f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {site.hosts[0].address}"
    ) as browser:
        browser.get(f"{url}/sign-in")
        browser.find_element("name", "token").send_keys(tokens[2] + "\n")
        wait_until(lambda: browser.current_url.endswith("/runs"), "signing in")
        exchange_files(writer, reader, browser, url)
    for host in site.hosts:
        host.destroy()


def peak_megabytes(status):
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1024 // 10**6


def bytes_below(directory):
    with suppress(FileNotFoundError):
        return sum(path.stat().st_blocks * 512 for path in directory.rglob("*"))
    return 0


def test_2_gb_travel_in_bounded_memory_while_one_of_two_consoles_is_killed(tmp_path):
    (directory := tmp_path / "large").mkdir()
    root, noise, digest = directory / "root", random.Random(0).randbytes(10**6 - 8), hashlib.sha256()
    (root / PROBE_FILE).mkdir(parents=True)  # so that no client can prove that it sees the root
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, directory)
        with (directory / "weights").open("wb") as file:
            for number in range(MEGABYTES):
                file.write(block := number.to_bytes(8) + noise)
                digest.update(block)
        endpoints = stack.enter_context(replica_process(tmp_path))
        survivor = stack.enter_context(console_process(endpoints, root))
        environment = os.environ | {"SYNOD_ENDPOINTS": endpoints, "SYNOD_HOME": "home", "SYNOD_DATA_CACHE": "cache"}
        options = {"cwd": directory, "env": environment, "stdout": subprocess.PIPE, "text": True}
        for step, growing in (("upload", root), ("download", directory / "cache")):
            first = stack.enter_context(console_process(endpoints, root))
            record = ["md", "root", "--console", first.url, "--console", survivor.url]
            subprocess.run([sys.executable, "-m", "synod.cli", *record], check=True, **options)
            client = stack.enter_context(subprocess.Popen([sys.executable, "-c", TRANSFER, step], **options))
            stack.callback(client.kill)
            wait_until(
                lambda growing=growing, client=client: bytes_below(growing) > MEGABYTES * 10**6 / 4 or client.poll(),
                f"a quarter of the {step}",
            )
            first.kill()
            assert bytes_below(growing) < MEGABYTES * 10**6
            status = client.communicate()[0]
            assert client.returncode == 0
            peaks = peak_megabytes(status), peak_megabytes(Path(f"/proc/{survivor.pid}/status").read_text())
            print(f"{step}: the client peaked at {peaks[0]} MB, the console at {peaks[1]} MB")  # noqa: T201
            assert max(peaks) < MEMORY_MEGABYTES_MAX
        with (directory / "downloaded" / "weights").open("rb") as file:
            assert hashlib.file_digest(file, "sha256").digest() == digest.digest()


if __name__ == "__main__":
    drill(Path(sys.argv[1]))
