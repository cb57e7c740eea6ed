"""Tests of the drivers: addresses, Compose files, partitions and the choice of shaping method."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest
import yaml

from deploy import Cluster, ClusterError
from deploy.configuration.layout import ClusterLayout, PlaceLayout, ReplicaLayout
from deploy.configuration.node_config import render
from deploy.drivers import Driver, DriverError, docker
from deploy.drivers.docker import (
    LABEL,
    DockerDriver,
    address_of,
    compose,
    compose_file,
    free_subnet,
    place_address,
)
from deploy.drivers.process import ProcessDriver
from deploy.emulation import netem
from deploy.emulation.topology import load_topology
from deploy.local_cluster.shaping import ShapingError, choose, shape, shape_places
from replica.node.config import load_config
from replica.node.config.exposure import plain_text_problem

PROJECT = Path(__file__).parents[4]


def in_containers(replicas: int = 3, *, metrics: bool = True) -> ClusterLayout:
    layout = ClusterLayout(cluster="5eed" * 8, driver="docker", protocol="multipaxos", last_replica=replicas)
    driver = DockerDriver()
    driver.plan(layout, ())
    for number in range(1, replicas + 1):
        entry = ReplicaLayout(replica=number, client="", peer="")
        driver.place(layout, entry, base_port=7001, metrics=metrics)
        layout.replicas.append(entry)
    return layout


def test_replicas_in_containers_have_fixed_addresses_and_published_ports() -> None:
    layout = in_containers()
    assert [each.peer for each in layout.replicas] == [f"{layout.subnet}.{host}:7101" for host in (11, 12, 13)]
    assert [each.client for each in layout.replicas] == [f"127.0.0.1:{port}" for port in (7001, 7002, 7003)]
    assert [each.metrics for each in layout.replicas] == [f"127.0.0.1:{port}" for port in (7201, 7202, 7203)]


def test_the_compose_file_matches_the_layout() -> None:
    layout = in_containers()
    layout.replicas[1].formatted = True
    found: dict[str, Any] = yaml.safe_load(compose(layout))
    first, second = found["services"]["replica-1"], found["services"]["replica-2"]
    assert first["command"][-1] == "--bootstrap"
    assert "--bootstrap" not in second["command"], "a volume that was lost must not be formatted in silence"
    assert first["ports"] == ["127.0.0.1:7001:7001", "127.0.0.1:7201:7201"]
    assert first["networks"]["replicas"]["ipv4_address"] == f"{layout.subnet}.11"
    assert first["cap_drop"] == ["ALL"]
    for made in (*found["services"].values(), *found["networks"].values(), *found["volumes"].values()):
        assert made["labels"] == {LABEL: layout.cluster}, "unlabelled resources cannot be found later"


def test_a_container_has_a_privileged_start_script_only_while_netem_shapes_it(tmp_path: Path) -> None:
    layout, driver = in_containers(2), DockerDriver()
    layout.topology, layout.shaped_by = "wan3", "netem"
    layout.replicas[0].region, layout.replicas[1].region = "ohio", "california"
    driver.write(tmp_path, layout)
    script = tmp_path / "replica-1" / "start.sh"
    link = load_topology("wan3").link_between("ohio", "california")
    assert script.read_text().startswith(netem.shape_script("eth0", {layout.replicas[1].address: link}))
    assert "NET_ADMIN" in compose(layout)
    layout.places = [PlaceLayout(region="ohio", address=place_address(layout, 0), unit="clients")]
    driver.save_shaping(tmp_path, layout, ())
    assert layout.places[0].address in script.read_text()
    layout.shaped_by = "transport"
    driver.write(tmp_path, layout)
    assert script.read_text().startswith("exec setpriv")
    assert not {"user", "cap_add", "entrypoint"} & yaml.safe_load(compose(layout))["services"]["replica-1"].keys()


def test_container_configurations_load_correctly(tmp_path: Path) -> None:
    layout = in_containers()
    DockerDriver().write(tmp_path, layout)
    assert compose_file(tmp_path).exists()
    variables = yaml.safe_load(compose(layout))["services"]["replica-2"]["environment"]
    config = load_config(tmp_path / "replica-2" / "config.toml", environment=variables)
    assert not plain_text_problem(config)
    assert config.listen.peer == "0.0.0.0:7101"
    assert config.listen.client == "0.0.0.0:7001"
    assert config.advertise.client == "127.0.0.1:7002"
    assert config.data == "/data/replica"
    assert (tmp_path / "replica-2" / "config.toml").stat().st_mode & 0o004, "the replica's user is another one"


def plain_compose_file() -> dict[str, Any]:
    """Return deploy/compose.yaml with every variable at its default."""
    return yaml.safe_load(re.sub(r"\$\{\w+:-(.*?)\}", r"\1", (PROJECT / "deploy" / "compose.yaml").read_text()))


def test_the_plain_compose_file_builds_once_and_publishes_only_on_loopback() -> None:
    services = plain_compose_file()["services"].values()
    assert sum("build" in service for service in services) == 1
    assert all(port.startswith("127.0.0.1:") for service in services for port in service.get("ports", ()))


def test_the_plain_compose_file_leaves_no_anonymous_volume_of_the_image() -> None:
    services = [service for service in plain_compose_file()["services"].values() if service["image"] == "synod:local"]
    assert all(any(volume.endswith(":/data") for volume in service["volumes"]) for service in services)


def test_the_plain_compose_file_configures_three_replicas_of_one_cluster() -> None:
    found = plain_compose_file()
    replicas = [service for name, service in found["services"].items() if name.startswith("replica-")]
    configs = [load_config(None, environment=each["environment"]) for each in replicas]
    assert [config.replica for config in configs] == [1, 2, 3]
    assert len({config.members for config in configs}) == 1
    assert all(config.bootstrap and config.etcd.enabled for config in configs)
    assert not any(map(plain_text_problem, configs))
    published = [each["ports"][0].rpartition(":")[0] for each in replicas]
    for config, service in zip(configs, replicas, strict=True):
        (for_host,) = config.listeners
        assert list(for_host.members.values()) == published
        assert service["ports"][0].endswith(for_host.listen.removeprefix("0.0.0.0"))
    assert [member.client for member in configs[0].members] == [f"replica-{number}:7001" for number in (1, 2, 3)]
    optional = [service for name, service in found["services"].items() if not name.startswith(("replica-", "console"))]
    assert all(service["profiles"] in (["observe"], ["backup"]) for service in optional)


def test_the_plain_compose_file_keeps_each_bootstrap_marker_outside_the_data_volume() -> None:
    found = plain_compose_file()
    assert "markers" in found["volumes"]
    assert "-m 1777 /data /artifacts /markers" in (PROJECT / "deploy" / "Dockerfile").read_text()
    for name in ("replica-1", "replica-2", "replica-3"):
        service = found["services"][name]
        assert load_config(None, environment=service["environment"]).bootstrap_marker == f"/markers/{name}"
        assert "markers:/markers" in service["volumes"]


def test_a_subnet_in_use_is_skipped() -> None:
    first = free_subnet("5eed" * 8, ())
    second = free_subnet("5eed" * 8, {first})
    assert first != second
    assert first.startswith("10.")


def test_the_advertised_address_may_differ_from_the_listen_address() -> None:
    layout = in_containers()
    listen = {"peer": "0.0.0.0:1", "client": "0.0.0.0:2", "metrics": ""}
    found = tomllib.loads(render(layout, layout.replicas[0], data=Path("/d"), listen=listen))
    assert found["listen"] == listen
    assert found["advertise"]["client"] == "127.0.0.1:7001"


# ------------------------------------------------------------------------------------------------------- partitions


def test_a_partition_cuts_between_groups_and_leaves_unnamed_replicas_alone() -> None:
    layout = in_containers(5)
    layout.groups = [[1, 2], [3, 4]]
    assert layout.cut_off(1) == [3, 4, 5]
    assert layout.cut_off(5) == [1, 2, 3, 4]
    layout.groups = []
    assert layout.cut_off(1) == []


def test_overlapping_groups_and_unknown_replicas_are_rejected_before_partitioning(tmp_path: Path) -> None:
    cluster = Cluster.create(tmp_path / "c", base_port=7001)
    with pytest.raises(ClusterError, match="in common"):
        cluster.partition([[1, 2], [2, 3]])
    with pytest.raises(ClusterError, match="no replica 9"):
        cluster.partition([[1], [9]])
    assert Cluster.open(tmp_path / "c").layout.groups == []


# ---------------------------------------------------------------------------------------------------------- shaping


class FakeNetworkDriver(ProcessDriver):
    """A driver with separate networks, whose scripts fail with ``answer`` if it is set."""

    device = "eth0"

    def __init__(self, answer: str) -> None:
        self.answer = answer
        self.scripts: dict[str, str] = {}

    def alive(self, folder: Path, replica: ReplicaLayout) -> bool:
        return True

    def in_network(self, folder: Path, layout: ClusterLayout, unit: ReplicaLayout | PlaceLayout, script: str) -> str:
        self.scripts[unit.unit] = script
        if self.answer:
            raise DriverError(self.answer)
        return ""


def chosen(driver: Driver, asked: str) -> tuple[str, str]:
    layout = in_containers()
    layout.shaping = asked  # type: ignore[assignment]
    return choose(driver, Path(), layout)


NO = "Error: Specified qdisc kind is unknown."


def test_netem_is_preferred_and_the_fallback_to_transport_warns() -> None:
    assert chosen(FakeNetworkDriver(""), "auto") == ("netem", "")
    assert chosen(FakeNetworkDriver(NO), "auto") == (
        "transport", "this kernel has no netem: the transport shapes the links instead"
    )  # fmt: skip
    assert chosen(ProcessDriver(), "auto") == ("transport", "")
    assert chosen(FakeNetworkDriver(""), "none") == ("none", "")


def test_requesting_netem_fails_where_it_is_missing() -> None:
    with pytest.raises(ShapingError, match="no netem"):
        chosen(FakeNetworkDriver(NO), "netem")


def test_another_error_is_not_mistaken_for_missing_netem() -> None:
    with pytest.raises(ShapingError, match="not permitted"):
        chosen(FakeNetworkDriver("RTNETLINK answers: Operation not permitted"), "auto")


def test_netem_shapes_both_directions_of_client_host_links(monkeypatch: pytest.MonkeyPatch) -> None:
    layout, topology, driver = in_containers(), load_topology("wan3"), FakeNetworkDriver("")
    for number, replica in enumerate(layout.replicas):
        replica.region = topology.region_of(number)
    place = PlaceLayout(region="california", address=place_address(layout, 0), unit="clients")
    layout.places, layout.shaped_by = [place], "netem"

    class AnyShape(dict[str, netem.LinkShape]):
        def __contains__(self, address: object) -> bool:
            return True

        def __missing__(self, address: str) -> netem.LinkShape:
            return netem.LinkShape()

    monkeypatch.setattr(netem, "read_back", lambda _: AnyShape())
    monkeypatch.setattr(netem.LinkShape, "differs", lambda *_: "")
    shape(driver, Path(), layout, topology, layout.replicas)
    shape_places(driver, Path(), layout, topology)
    ohio = next(replica for replica in layout.replicas if replica.region == "ohio")

    def delay(unit: str, address: str) -> str:
        lines = driver.scripts[unit].splitlines()
        (found,) = (line.rpartition(":")[2] for line in lines if f"match ip dst {address}/32" in line)
        (made,) = (line for line in lines if f"handle {found}: netem" in line)
        return made.partition("delay ")[2].split()[0]

    half_ms = topology.round_trip("california", "ohio") / 2
    assert delay(ohio.unit, place.address) == delay("clients", ohio.address) == f"{round(1000 * half_ms)}us"


class FakeKernelDriver(FakeNetworkDriver):
    """Applies shaping scripts to a model of the kernel, and reports the result."""

    def __init__(self) -> None:
        super().__init__("")
        self.shown: dict[str, dict[str, netem.LinkShape]] = {}
        self.made = 0

    def in_network(self, folder: Path, layout: ClusterLayout, unit: ReplicaLayout | PlaceLayout, script: str) -> str:
        there = self.shown.setdefault(unit.unit, {})
        if " root handle" in script:
            self.made += 1
            there.clear()
        netems = re.findall(r"netem .* delay (\d+)us .*rate (\d+)bps", script)
        for address, (delay_us, rate) in zip(re.findall(r"match ip dst ([\d.]+)/32", script), netems, strict=True):
            there[address] = netem.LinkShape(delay_ms=int(delay_us) / 1000, rate_bytes_s=float(rate))
        return unit.unit


def test_correctly_shaped_links_are_not_rebuilt(monkeypatch: pytest.MonkeyPatch) -> None:
    topology = load_topology("wan3")
    layout, driver = in_containers(), FakeKernelDriver()
    layout.shaped_by = "netem"
    monkeypatch.setattr(netem, "read_back", lambda unit: dict(driver.shown[unit]))
    for number, replica in enumerate(layout.replicas):
        replica.region = topology.region_of(number)
    shape(driver, Path(), layout, topology, layout.replicas)
    shape(driver, Path(), layout, topology, layout.replicas)
    assert driver.made == 3, "each network once"
    layout.places = [PlaceLayout(region="california", address=place_address(layout, 0), unit="clients")]
    shape(driver, Path(), layout, topology, layout.replicas)
    assert driver.made == 3, "a new client host is added"
    assert all(layout.places[0].address in links for links in driver.shown.values())
    driver.shown[layout.replicas[0].unit][layout.replicas[1].address] = netem.LinkShape(delay_ms=1.0)
    shape(driver, Path(), layout, topology, layout.replicas)
    assert driver.made == 4, "a link that differs from the topology is rebuilt"


def test_a_driver_without_client_hosts_gives_the_reason(tmp_path: Path) -> None:
    cluster = Cluster.create(tmp_path / "c", base_port=7001)
    assert "share the network of this machine" in cluster.place_clients([""])
    assert cluster.layout.places == []


def test_client_and_replica_addresses_never_overlap() -> None:
    layout = in_containers()
    assert {place_address(layout, number) for number in range(54)}.isdisjoint(
        address_of(layout, ReplicaLayout(replica=number, client="", peer="")) for number in range(1, 191)
    )
    with pytest.raises(DriverError, match="no address left"):
        place_address(layout, 54)
    with pytest.raises(DriverError, match="no address left"):
        address_of(layout, ReplicaLayout(replica=191, client="", peer=""))


def test_a_client_host_command_inherits_streams_and_variables() -> None:
    place = PlaceLayout(region="ohio", address="10.201.0.254", unit="synod-5eed5eed-clients-1")
    command = DockerDriver().python_in(place, ["-m", "bench.load.generator"], {"GRPC_EXPERIMENTS": "some"})
    assert command == [
        *("docker", "exec", "--interactive", "--env", "GRPC_EXPERIMENTS=some", "synod-5eed5eed-clients-1"),
        *("python3", "-m", "bench.load.generator"),
    ]


def test_a_network_that_replicas_share_is_not_shaped_by_the_kernel(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match="--driver docker or namespace"):
        Cluster.create(tmp_path / "c", base_port=7001, topology="wan3", shaping="netem")
    with pytest.raises(ClusterError, match="there is no 'magic'"):
        Cluster.create(tmp_path / "c", base_port=7001, shaping="magic")
    assert not (tmp_path / "c").exists()


@pytest.mark.parametrize(("boot", "said"), [("5eed\n", ""), ("another\n", "containers run on another kernel")])
def test_clients_do_not_run_in_containers_with_a_different_clock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, boot: str, said: str
) -> None:
    (tmp_path / "boot_id").write_text("5eed\n")
    asked: list[tuple[str, ...]] = []

    def answer(*arguments: str, **_: object) -> str:
        asked.append(arguments)
        return boot if arguments[0] == "exec" else ""

    monkeypatch.setattr(docker, "docker", answer)
    monkeypatch.setattr(docker, "_state", lambda _: ("", 0))
    monkeypatch.setattr(docker, "BOOT_ID", str(tmp_path / "boot_id"))
    layout = in_containers()
    layout.image, layout.topology = "synod:local", str(tmp_path / "mine.toml")
    place = PlaceLayout(region="ohio", address=place_address(layout, 0), unit="clients")
    refused = DockerDriver().make_place(layout, place)
    assert refused.startswith(said)
    assert bool(refused) == bool(said)
    made = " ".join(asked[0])
    assert f"--label {LABEL}={layout.cluster}" in made, "unlabelled resources are not removed"
    assert f"--ip {place.address}" in made
    assert f"--volume {layout.topology}:{layout.topology}:ro" in made, "the file means the same to a client there"


def test_a_replica_that_exits_just_before_the_kill_counts_as_stopped(tmp_path, monkeypatch):
    replica = ReplicaLayout(replica=1, client="", peer="")
    home = tmp_path.resolve() / "replica-1"
    home.mkdir()
    config = home / "config.toml"
    config.touch()
    process = subprocess.Popen([sys.executable, "-c", "import signal; signal.pause()", str(config)])
    driver = ProcessDriver()
    replica.process = process.pid
    wait_gone = driver._wait_gone

    def too_late(folder: Path, replica: ReplicaLayout, timeout_s: float) -> bool:
        """Let the process exit after the last poll."""
        monkeypatch.setattr(driver, "_wait_gone", wait_gone)
        process.wait()
        return False

    monkeypatch.setattr(driver, "_wait_gone", too_late)
    driver._await_command_line(tmp_path, replica)
    assert not driver.stop(tmp_path, replica, 0.0)
    assert not driver.alive(tmp_path, replica)


def test_a_python_that_cannot_start_a_session_starts_replicas_in_a_group_of_their_own(tmp_path, monkeypatch):
    spawn = os.posix_spawn

    def of_conda(*arguments, setsid=False, **others):
        if setsid:
            raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
        return spawn(*arguments, **others)

    class IdleDriver(ProcessDriver):
        def command(self, replica, command):
            return [sys.executable, "-c", "import signal; signal.pause()", *command]

    monkeypatch.setattr(os, "posix_spawn", of_conda)
    driver, layout = IdleDriver(), in_containers()
    replica = layout.replicas[0]
    driver.start(tmp_path, layout, replica)
    try:
        assert os.getpgid(replica.process) == os.getsid(replica.process) == replica.process
    finally:
        driver.kill(tmp_path, replica)
