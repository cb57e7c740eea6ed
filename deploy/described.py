"""The folder of a cluster: its description is made, checked, read and saved. Nothing is started here."""

from __future__ import annotations

import os
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from deploy import admin
from deploy.drivers import DriverError, find_driver
from deploy.drivers.base import HOST
from deploy.layout import (
    CERTIFICATES,
    FILE_NAME,
    ClusterLayout,
    LayoutError,
    ReplicaLayout,
    load,
    save,
    save_endpoints,
)
from deploy.shaping import ShapingError, named
from deploy.topology import TopologyError, load_topology
from replica.consensus.interface import ConfigurationError
from replica.textfiles import is_toml_name

if TYPE_CHECKING:
    from replica.node.config import NodeConfig

BASE_PORT = 7001
REPLICAS_MAX = 99
CLIENT = "client"
"""The name in the certificate of whoever uses a cluster with TLS from its folder."""


class ClusterError(Exception):
    """What went wrong, and what to do."""


def _whole(name: str) -> str:
    """The name of a protocol or topology; a file by its whole path, for later commands may be given elsewhere."""
    path, colon, attribute = name.rpartition(":")
    if colon and path.endswith(".py"):
        return f"{Path(path).absolute()}:{attribute}"
    return str(Path(name).absolute()) if is_toml_name(name) else name


@contextmanager
def one_line() -> Iterator[None]:
    try:
        yield
    except (LayoutError, DriverError, TopologyError, ConfigurationError, ShapingError, admin.AdminError) as error:
        raise ClusterError(str(error)) from error


class Described:
    """A cluster as its folder describes it, and its driver."""

    def __init__(self, folder: Path, layout: ClusterLayout) -> None:
        self.folder = folder
        self.layout = layout
        self.notes: list[str] = []
        """What a person should know of what was done otherwise than expected."""
        with one_line():
            self._driver = find_driver(layout.driver)

    @classmethod
    def open(cls, folder: str | Path) -> Self:
        """The cluster in ``folder``."""
        with one_line():
            return cls(Path(folder), load(Path(folder)))

    @classmethod
    def exists(cls, folder: str | Path) -> bool:
        """Does the folder hold a cluster?"""
        return (Path(folder) / FILE_NAME).exists()

    @classmethod
    def create(
        cls,
        folder: str | Path,
        *,
        replicas: int = 3,
        protocol: str = "multipaxos",
        options: dict[str, int | float | str | bool] | None = None,
        driver: str = "process",
        topology: str = "",
        base_port: int = BASE_PORT,
        node: dict[str, Any] | None = None,
        metrics: bool = False,
        tls: bool = False,
        image: str = "",
        shaping: str = "auto",
    ) -> Self:
        """Describe a new cluster; nothing is started.

        ``base_port`` is the first client port (peers listen 100 above, metrics 200 above); 0 takes free ports.
        ``shaping`` is one of `deploy.shaping.SHAPINGS`. ``image`` is what containers are made from.
        With ``tls`` the folder gets an authority of its own, and replicas and clients know each other by its
        certificates alone. ``node`` holds further fields of every replica's configuration. The whole configuration is
        validated here, so that a mistake is one line and not a process that dies.
        """
        folder = Path(folder)
        if cls.exists(folder):
            raise ClusterError(f"{folder} holds a cluster already: `synod cluster up` without options resumes it")
        if not 1 <= replicas <= REPLICAS_MAX:
            raise ClusterError(f"replicas: {replicas} is not a number from 1 to {REPLICAS_MAX}")
        protocol, topology = _whole(protocol), _whole(topology)
        if tls and driver == "docker":
            raise ClusterError(
                "tls: not with --driver docker, whose replicas do not see the folder's certificates: make some with "
                "`synod certs`, mount them, and name them in the configuration (security.peer, security.client)"
            )
        node = dict(node or {})
        with one_line():
            shape = load_topology(topology) if topology else None
            if shape is not None and shape.shaped:
                node["enable_fault_injection"] = True  # the delays of the topology are link faults
        with one_line():
            found = find_driver(driver)
            layout = ClusterLayout(
                cluster=uuid.uuid4().hex,
                driver=driver,
                protocol=protocol,
                options=dict(options or {}),
                topology=topology,
                node=node,
                tls=tls,
                last_replica=replicas,
                image=image,
                shaping=named(shaping),
            )
            found.plan(layout, ())
            if shape is not None and not found.device and layout.shaping == "netem":
                raise ShapingError(
                    f"shaping: replicas under driver {driver!r} share the network of this machine, which netem would "
                    f"shape as a whole (--driver docker or namespace has a network for each)"
                )
            for index in range(replicas):
                entry = ReplicaLayout(
                    replica=index + 1, client="", peer="", region=shape.region_of(index) if shape else ""
                )
                found.place(layout, entry, base_port=base_port, metrics=metrics)
                layout.replicas.append(entry)
            found.check(layout)
        cluster = cls(folder, layout)
        cluster._certify()
        cluster._validate()
        cluster._save()
        return cluster

    def configurations(self) -> list[NodeConfig]:
        """The configuration of each replica as it will be at its first start, read by its own reader."""
        from deploy.node_config import render
        from replica.node.config import load_config

        certificates = self.folder.resolve() / CERTIFICATES if self.layout.tls else None
        found = []
        with tempfile.TemporaryDirectory() as scratch:
            for replica in self.layout.replicas:
                path = Path(scratch, f"replica-{replica.replica}.toml")
                home = self.folder.resolve() / f"replica-{replica.replica}"
                path.write_text(
                    render(self.layout, replica, data=home / "data", certificates=certificates), encoding="utf-8"
                )
                with one_line():
                    found.append(load_config(path, flags={"bootstrap": True}))
        return found

    def formatted(self) -> None:
        """The data folders have been formatted: they are not formatted again at the first start."""
        for replica in self.layout.replicas:
            replica.formatted = True
        self._save()

    def _validate(self) -> None:
        """Let the reader of the replicas' configuration judge it before anything is started."""
        self.configurations()

    def _certify(self) -> None:
        """See that every replica, and whoever uses the cluster from here, has a certificate."""
        if not self.layout.tls:
            return
        from deploy.certificates import Authority, CertificateError

        try:
            authority = Authority(self.folder / CERTIFICATES)
            for replica in self.layout.replicas:
                hosts = dict.fromkeys([replica.client.rpartition(":")[0], HOST, "localhost"])
                authority.replica(replica.replica, list(hosts))
            authority.client(CLIENT)
        except CertificateError as error:
            raise ClusterError(str(error)) from None

    @property
    def access(self) -> admin.Access:
        """What the replicas are shown by whoever uses the cluster from its folder."""
        if not self.layout.tls:
            return admin.Access(token=os.environ.get("SYNOD_TOKEN", ""))
        folder = self.folder.resolve() / CERTIFICATES
        return admin.Access(
            authority=str(folder / "authority.pem"),
            certificate=str(folder / f"{CLIENT}.pem"),
            key=str(folder / f"{CLIENT}.key"),
            token=os.environ.get("SYNOD_TOKEN", ""),
        )

    @property
    def endpoints(self) -> list[str]:
        """The client addresses of all replicas."""
        return [replica.client for replica in self.layout.replicas]

    def _save(self, *, groups: bool = False) -> None:
        """Write the layout. The partition is that of whoever set it last: only with ``groups`` it is ours."""
        if not groups:
            self.layout.groups = self._recorded().groups
        with one_line():
            save(self.folder, self.layout)
            save_endpoints(self.folder, self.endpoints)

    def _recorded(self) -> ClusterLayout:
        """The layout as it is in the folder, where another command may have written it."""
        with one_line():
            return load(self.folder) if self.exists(self.folder) else self.layout


def default_folder() -> Path:
    """Where a cluster lives unless told otherwise: ``SYNOD_CLUSTER``, else ``data/cluster`` below this folder."""
    return Path(os.environ.get("SYNOD_CLUSTER") or "data/cluster")
