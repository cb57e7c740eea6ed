"""Hosts that share a home but not its locks: two FUSE views of a directory, each with a host name and a boot id."""

import json
import os
import shutil
import signal
import subprocess
import sys
import textwrap
import uuid
from contextlib import ExitStack, closing

import pytest

from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture
from tests.support.trainings import (
    PRELUDE,
    TIMEOUT_S,
    Training,
    Workstation,
    local_replica_pid,
    stop_local_replica,
    wait_until,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

ENTER = 'hostname "$1" && mount --bind "$2" /proc/sys/kernel/random/boot_id && shift 2 && exec "$@"'

TRAIN = """
with synod.start_run("t") as run:
    for step in range(100):
        run.log_metrics({"loss": 1.0})
        if step == 9:
            say("started")
            input()
"""


class Host:
    def __init__(self, directory, name, cleanup):
        self.name, self.home, self._cleanup = name, directory / name, cleanup
        self._boot_id = directory / f"{name}.boot"
        self._boot_id.write_text(str(uuid.uuid4()))
        self.home.mkdir()
        if subprocess.run(["bindfs", directory / "disk", self.home], check=False).returncode:
            pytest.skip("FUSE cannot be mounted")
        cleanup.callback(subprocess.run, ["umount", "--lazy", self.home], check=True)
        self._environment = os.environ | {"SYNOD_HOME": str(self.home), "SYNOD_ENDPOINTS": "local:"}
        self._environment.pop("SYNOD_SPOOL", None)

    @property
    def _launcher(self):
        return ["unshare", "--mount", "--uts", "sh", "-c", ENTER, "sh", self.name, self._boot_id]

    def start(self, program, **variables):
        path = self.home.with_name(f"{uuid.uuid4().hex}.py")
        path.write_text(PRELUDE + textwrap.dedent(program))
        return self._cleanup.enter_context(closing(Training(path, self._environment | variables, self._launcher)))

    def command(self, *arguments):
        command = [*self._launcher, sys.executable, "-m", "synod.cli", *arguments]
        return subprocess.run(
            command, env=self._environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )

    def sync(self, *arguments):
        rows = json.loads(self.command("md", "sync", "--json", *arguments).stdout)
        return [(row["status"], row["state"], row["points"]) for row in rows]


@pytest.fixture
def hosts(tmp_path):
    if os.geteuid() or not shutil.which("bindfs"):
        pytest.skip("needs root and bindfs")
    (tmp_path / "disk").mkdir()
    with ExitStack() as cleanup:
        yield Host(tmp_path, "node", cleanup), Host(tmp_path, "login", cleanup)
        stop_local_replica(tmp_path / "disk" / "store")


def test_a_second_host_spools_and_gets_the_store_after_a_clean_exit(hosts):
    node, login = hosts
    first = node.start(TRAIN)
    first.read_line()
    second = login.start(TRAIN)
    second.resume()
    second.succeeds()
    assert "on the host node" in second.stderr
    first.resume()
    first.succeeds()
    assert not first.stderr
    stop_local_replica(node.home / "store")
    wait_until(lambda: not (login.home / "store" / "OWNER").exists(), "the store is released")
    assert login.sync() == [("uploaded", "COMPLETE", 100)]
    assert login.command("md", "runs").stdout.count("COMPLETE") == 2


def test_a_killed_store_is_taken_over_by_its_renamed_host_and_by_another_only_on_request(hosts):
    node, login = hosts
    for name in ("node", "renamed"):
        node.name = name
        assert node.command("add", "count").returncode == 0
        os.kill(local_replica_pid(node.home / "store"), signal.SIGKILL)
    assert "synod md takeover" in login.command("get", "count").stderr
    assert "renamed" in login.command("md", "takeover").stdout
    assert login.command("get", "count").stdout.strip() == "2"


def test_a_file_store_has_one_host_at_a_time(hosts):
    node, login = hosts
    first = node.start(
        f"store = synod.connect('file:{node.home}/data', timeout_s=60); say(store.put('k', 'v')); input()"
    )
    first.read_line()
    assert "on the host node" in login.command("inspect", login.home / "data").stderr
    get = ("get", "k", "--endpoints", f"file:{login.home}/data")
    assert "on the host node" in login.command(*get).stderr
    first.resume()
    first.succeeds()
    assert login.command(*get).stdout.strip() == "v"


def test_sync_ends_neither_a_live_run_nor_one_that_looks_the_same(hosts):
    node, login = hosts
    live, killed = (node.start(TRAIN, SYNOD_OFFLINE="1") for _ in range(2))
    assert live.read_line() == killed.read_line()
    killed.close()
    assert login.sync() == 2 * [("unknown", None, 0)]
    live.resume()
    live.succeeds()
    wait_until(lambda: ("uploaded", "COMPLETE", 100) in login.sync(), "the login node sees the whole run")
    assert login.sync("--assume-dead", login.home / "spool") == [("uploaded", "FAILED", 10)]


@pytest.mark.replica_failure("is not mounted")
def test_serve_warns(hosts, tmp_path):
    config = tmp_path / "replica.toml"
    config.write_text(
        f'cluster = "c"\nreplica = 1\ndata = "{hosts[0].home}/unformatted"\n'
        '[listen]\npeer = "127.0.0.1:0"\nclient = "127.0.0.1:0"\n[[members]]\nreplica = 1\npeer = "127.0.0.1:1"\n'
    )
    assert "not on a known local file system" in hosts[0].command("serve", "--config", config).stderr


@pytest.mark.parametrize("flock", [True, False])
def test_sixteen_trainings_wait_for_a_cold_local_store(tmp_path, flock):
    (tmp_path / "sitecustomize.py").write_text(
        textwrap.dedent(f"""
        import errno, fcntl, sys, time
        def unsupported(*_):
            raise OSError(errno.ENOSYS, "not implemented")
        if not {flock}:
            fcntl.flock = unsupported
        if "replica.node.process.local" in sys.orig_argv:
            time.sleep(35)  # longer than any timeout of a run
        """)
    )
    program = "with synod.start_run() as run: say(run.log_model(__file__, name='m').version)"
    with closing(Workstation(tmp_path, f"local:{tmp_path}/store")) as lab:
        trainings = [lab.start(program, PYTHONPATH=str(tmp_path)) for _ in range(16)]
        assert len({training.read_line() for training in trainings}) == 16
        for training in trainings:
            training.succeeds()
        lab.check()
    stop_local_replica(tmp_path / "store")
