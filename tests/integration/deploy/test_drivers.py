"""Tests of real clusters in containers (needs Docker) and in network namespaces (needs root)."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy import Cluster, ClusterError
from deploy.drivers.docker import LABEL, why_no_disk_faults
from replica.client import SynodError, connect
from replica.system.children import python_command
from tests.integration.deploy.drivers_support import SLOW_ELECTIONS, digests, survives, synod
from tests.support.containers import (
    BASE,
    PROJECT,
    docker_skip_reason,
    engine,
    image_skip_reason,
    namespaces_skip_reason,
)

pytestmark = pytest.mark.heavy


class TestNamespaces:
    @pytest.fixture(autouse=True)
    def _namespaces(self) -> None:
        if reason := namespaces_skip_reason():
            pytest.skip(reason)

    @pytest.fixture
    def folder(self, tmp_path: Path) -> Iterator[Path]:
        yield tmp_path / "cluster"
        if Cluster.exists(tmp_path / "cluster"):
            Cluster.open(tmp_path / "cluster").down(timeout_s=5.0)

    def left(self, cluster: Cluster) -> str:
        mine = cluster.layout.cluster[:8]
        shown = "".join(
            subprocess.run(["ip", *what], capture_output=True, text=True, check=True).stdout
            for what in (["netns", "list"], ["-br", "link"])
        )
        return "\n".join(line for line in shown.splitlines() if mine in line)

    @pytest.mark.timeout(300)
    def test_a_cluster_in_namespaces_survives_kills_and_partitions_and_leaves_nothing(self, folder: Path) -> None:
        cluster = Cluster.create(folder, driver="namespace", topology="wan3", options=SLOW_ELECTIONS)
        cluster.up()
        assert cluster.layout.shaped_by in {"netem", "transport"}
        assert cluster.notes or cluster.layout.shaped_by == "netem", "a fallback is reported"
        for link in cluster.round_trips():
            assert link.achieved_ms is not None
            assert link.achieved_ms >= 0.9 * link.declared_ms
        survives(cluster)
        # Simulate a crash of the managing process: only the directory remains, and it names no process.
        forgotten = Cluster.open(folder)
        for replica in forgotten.layout.replicas:
            replica.process = 0
        assert self.left(forgotten)
        forgotten.down()
        assert self.left(forgotten) == ""
        assert [each.running for each in cluster.status()] == [False] * 3

    def test_a_cluster_that_fails_to_start_is_removed(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        made: list[Cluster] = []

        def late(cluster: Cluster, **options: object) -> None:
            made.append(cluster)
            raise ClusterError("not ready after 0 s: replica 1: no leader is known")

        monkeypatch.setattr(Cluster, "wait_ready", late)
        result = synod("cluster", "up", "--driver", "namespace", "--folder", str(folder))
        assert result.exit_code == 1
        assert result.output.count("\n") == 1, result.output
        assert not folder.exists()
        assert self.left(made[0]) == ""


@pytest.mark.docker
@pytest.mark.timeout(900)
class TestContainers:
    @pytest.fixture
    def folder(self, tmp_path: Path) -> Iterator[Path]:
        path = tmp_path / "cluster"
        yield path
        if Cluster.exists(path):
            cluster = Cluster.open(path)
            cluster.down(timeout_s=5.0)
            cluster.remove()

    def left(self, cluster: Cluster) -> list[str]:
        ours = ("--filter", f"label={LABEL}={cluster.layout.cluster}", "--quiet")
        return [*engine("ps", "--all", *ours).split(), *engine("network", "ls", *ours).split()]

    def volumes(self, cluster: Cluster) -> list[str]:
        return engine("volume", "ls", "--quiet", "--filter", f"label={LABEL}={cluster.layout.cluster}").split()

    def test_a_container_acknowledges_nothing_while_its_disk_hangs(self, image: str, folder: Path) -> None:
        assert not why_no_disk_faults(image)
        cluster = Cluster.create(folder, replicas=1, driver="docker", image=image, base_port=0, disk_faults=True)
        cluster.up()
        with connect(cluster.endpoints[0], timeout_s=60.0) as store:
            store.put("before", "1")
            cluster.hang_disk(1)
            with pytest.raises(SynodError):
                store.put("during", "2", timeout_s=2.0)
            cluster.kill(1)
            cluster.heal_disk(1)
            cluster.start(1)
            store.put("after", "3")
        assert cluster.stop(1)

    def test_a_restarted_container_shapes_its_links_and_drops_its_privileges(
        self, image: str, folder: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        # A route stands in for netem, which this kernel may lack. It needs the same privilege, and is lost as well.
        monkeypatch.setattr("deploy.emulation.netem.probe_script", lambda: "true")
        monkeypatch.setattr("deploy.emulation.netem.shape_script", lambda *_: "ip route add blackhole 192.0.2.1")
        cluster = Cluster.create(folder, replicas=1, driver="docker", image=image, topology="wan3", base_port=0)
        cluster.up(timeout_s=180.0)
        container = cluster.layout.replica(1).unit
        engine("restart", container)
        cluster.wait_ready(timeout_s=180.0)
        assert "blackhole 192.0.2.1" in engine("exec", container, "ip", "route")
        status = engine("exec", container, "cat", "/proc/1/status")
        assert "Uid:\t10001\t10001\t10001" in status
        assert {int(line.split()[1], 16) for line in status.splitlines() if line.startswith("Cap")} == {0}
        engine("exec", container, "python3", "/opt/synod/health.py", "127.0.0.1:7001")
        cluster.restart(1, timeout_s=180.0)

    def test_the_image_is_not_root_and_has_no_build_tools(self, image: str) -> None:
        look = "id --user; command -v gcc || command -v make || command -v pip3 >/dev/null || true; ls /source /wheels"
        said = subprocess.run(
            ["docker", "run", "--rm", "--entrypoint", "sh", image, "-c", look],
            capture_output=True, text=True, check=False,
        )  # fmt: skip
        assert said.stdout.split() == ["10001"]
        assert "/wheels" in said.stderr

    def test_a_cluster_in_containers_survives_kills_and_partitions_and_leaves_nothing(
        self, image: str, folder: Path
    ) -> None:
        cluster = Cluster.create(
            folder, driver="docker", image=image, topology="wan3", options=SLOW_ELECTIONS, base_port=0, metrics=True
        )
        cluster.up(timeout_s=180.0)
        assert cluster.layout.shaped_by in {"netem", "transport"}
        survives(cluster)
        forgotten = Cluster.open(folder)
        assert len(self.left(forgotten)) == 4
        forgotten.down()
        assert self.left(forgotten) == []
        assert len(self.volumes(forgotten)) == 3
        forgotten.up(timeout_s=180.0)
        with connect(",".join(forgotten.endpoints), timeout_s=60.0) as store:
            kept = store.get("across a cut")
        assert kept is not None
        forgotten.down()
        forgotten.remove()
        assert self.volumes(forgotten) == []

    def test_a_lost_container_is_replaced_by_a_member_of_its_own_address(self, image: str, folder: Path) -> None:
        cluster = Cluster.create(folder, driver="docker", image=image, options=SLOW_ELECTIONS, base_port=0)
        cluster.up(timeout_s=180.0)
        with connect(",".join(cluster.endpoints), timeout_s=60.0) as store:
            store.put("kept", "yes")
            cluster.kill(1)
            assert cluster.replace(1, timeout_s=180.0) == 4
            store.put("and", "on")
        assert [replica.replica for replica in cluster.layout.replicas] == [4, 2, 3]
        assert len(digests(cluster)) == 1

    def test_a_port_in_use_is_one_clear_line_and_nothing_is_left(self, image: str, folder: Path) -> None:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            port = taken.getsockname()[1]
            up = ("cluster", "up", "--driver", "docker", "--image", image, "--folder", str(folder))
            result = synod(*up, "--base-port", str(port - 1))
        assert result.exit_code == 1
        assert f"cannot listen on 127.0.0.1:{port}" in result.output
        assert result.output.count("\n") == 1
        assert not folder.exists()
        assert f"127.0.0.1:{port - 1}" not in engine("ps", "--all", "--format", "{{.Ports}}")

    @pytest.mark.parametrize("form", ["file", "package"])
    def test_a_users_protocol_runs(self, image: str, folder: Path, tmp_path: Path, form: str, monkeypatch) -> None:
        site = tmp_path / "site"
        (site / "own-1.dist-info").mkdir(parents=True, mode=0o700)
        (site / "own-1.dist-info" / "METADATA").write_text("Metadata-Version: 2.1\nName: own\nVersion: 1\n")
        (site / "own-1.dist-info" / "entry_points.txt").write_text(
            "[synod.protocols]\npartitioned = partitioned:PROTOCOL"
        )
        shutil.copytree(PROJECT / "tests/packages/partitioned/partitioned", site / "partitioned")
        monkeypatch.setenv("PYTHONPATH", str(site))
        (tmp_path / "my.py").write_text("from partitioned import PROTOCOL\n")
        (tmp_path / "my.py").chmod(0o600)
        name = "my.py:PROTOCOL" if form == "file" else "partitioned"
        up = ["cluster", "up", "--driver", "docker", "--image", image, "--folder", str(folder), "--protocol", name]
        up += ["--base-port", "0", "--timeout", "300"]
        subprocess.run(python_command("-m", "synod.cli", *up, cwd=tmp_path), cwd=tmp_path, check=True)
        with connect(",".join(Cluster.open(folder).endpoints), timeout_s=60.0) as store:
            store.put("key", "value")
            assert [each.protocol.rpartition("/")[2] for each in store.status(timeout_s=60.0)] == [name] * 3


def test_an_image_that_is_missing_is_one_clear_line_and_leaves_no_cluster(tmp_path: Path) -> None:
    if reason := docker_skip_reason():
        pytest.skip(reason)
    with pytest.raises(ClusterError, match=r"image synod:nowhere is missing: .*cluster image"):
        Cluster.create(tmp_path / "c", driver="docker", image="synod:nowhere", base_port=0)
    assert not Cluster.exists(tmp_path / "c")


def test_an_engine_that_does_not_run_is_one_clear_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if shutil.which("docker") is None:
        pytest.skip("the program docker is not installed")
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/no.sock")
    with pytest.raises(ClusterError, match="no Docker engine is running"):
        Cluster.create(tmp_path / "c", driver="docker", base_port=0)


@pytest.mark.docker
def test_a_build_that_fails_says_so_in_plain_text_and_leaves_no_container(tmp_path: Path) -> None:
    if reason := image_skip_reason():
        pytest.skip(reason)
    mark = f"synod-test-{os.getpid()}"
    (tmp_path / "pyproject.toml").touch()
    (tmp_path / "deploy").mkdir()
    (tmp_path / "deploy" / "Dockerfile").write_text(f"FROM {BASE}\nRUN echo {mark} >&2; exit 1\n")
    result = synod("cluster", "image", "--checkout", str(tmp_path), "--tag", mark)
    listed = engine("ps", "--all", "--no-trunc", "--format", "{{.ID}} {{.Command}}").splitlines()
    left = [line.split()[0] for line in listed if mark in line]
    if left:
        engine("rm", *left)
    assert result.exit_code == 1
    assert "Error: the image was not built: " in result.output
    assert ("\\x1b" in result.output, left) == (False, [])


def test_docker_that_is_not_installed_is_one_clear_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    result = synod("cluster", "up", "--driver", "docker", "--folder", str(tmp_path / "c"))
    assert result.exit_code == 1
    assert result.output == "Error: the program docker is not installed: containers need a Docker engine\n"
    assert not (tmp_path / "c").exists()
