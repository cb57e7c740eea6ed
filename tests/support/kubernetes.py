"""A real Kubernetes control plane on given etcd endpoints: kube-apiserver and kube-controller-manager, on loopback.

async with control_plane(tmp_path / "kubernetes", ["127.0.0.1:7001"]) as kube:
    await kube.create(CONFIG_MAPS, config_map("a"))
    await kube.stop()
    await kube.start(other_endpoints)  # the same address, certificate and keys
"""

import asyncio
import contextlib
import json
import re
import secrets
import shutil
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import httpx
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from deploy.drivers.base import free_ports
from deploy.security.certificates import CertificateAuthority
from replica.rpc import TlsFiles

needs_kubernetes = pytest.mark.skipif(
    not (shutil.which("kube-apiserver") and shutil.which("kube-controller-manager")),
    reason="needs kube-apiserver and kube-controller-manager: run `make peers`",
)

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"

SERVICE_ADDRESS = "10.96.0.1"
"""Where pods reach the API server: the first address of the Services' range."""

TIMEOUT_S = 180.0
"""How long a condition may take on a busy machine. Nothing is measured against it."""

CONTROLLERS = "namespace,garbagecollector,deployment,replicaset,serviceaccount"
"""The controllers that have work to do in a cluster without nodes."""

_STORAGE_ERROR = re.compile(r"etcdserver:|synod:|rpc error|mvcc:|etcd-client|storage error|watch chan error|cacher \(")
_WARNING_OR_ERROR = re.compile(r'[WEF]\d{4} |\{"level":"(warn|error|fatal)"')


def config_map(name: str, **data: str) -> dict[str, Any]:
    """The manifest of a config map."""
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}


async def wait_for(condition: Callable[[], Awaitable[Any]], what: str) -> Any:
    """Poll until ``condition`` returns something true, and return that."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (found := await condition()):
        assert time.monotonic() < deadline, f"not within {TIMEOUT_S} s: {what}"
        await asyncio.sleep(0.2)
    return found


class ControlPlane:
    """One API server, any number of controller managers, and an administrator's client."""

    def __init__(self, directory: Path, *, etcd_tls: TlsFiles | None = None, flags: Sequence[str] = ()) -> None:
        """``etcd_tls`` is the API server's client certificate for the store. ``flags`` go to the API server."""
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.kubeconfig = directory / "kubeconfig"
        self.processes: dict[str, asyncio.subprocess.Process] = {}
        """The running processes, by name. Each logs to ``NAME.log`` in the directory."""
        self._etcd_tls = etcd_tls
        self._flags = flags
        (self._port,) = free_ports(1)
        hosts = ("127.0.0.1", "localhost", SERVICE_ADDRESS)
        self._serving = CertificateAuthority(directory / "certificates").replica(1, hosts)
        ca, token = directory / "certificates" / "authority.pem", secrets.token_hex(16)
        url = f"https://127.0.0.1:{self._port}"
        self._write_credentials(url, ca, token)
        self.http = httpx.AsyncClient(
            base_url=url,
            verify=ssl.create_default_context(cafile=ca),
            headers={"authorization": f"Bearer {token}"},
            timeout=TIMEOUT_S,
            trust_env=False,
        )

    def _write_credentials(self, url: str, ca: Path, token: str) -> None:
        (self.directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
        key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        )
        (self.directory / "service-accounts.key").write_bytes(key)
        kubeconfig = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": url, "certificate-authority": str(ca)}}],
            "users": [{"name": "admin", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(kubeconfig))

    # -------------------------------------------------------------------------------------------------------- processes

    async def start(self, endpoints: Sequence[str]) -> None:
        """Start the API server on these ``host:port`` of a store, and return when it is ready."""
        tls, key = self._etcd_tls, self.directory / "service-accounts.key"
        scheme = "http" if tls is None else "https"
        flags = [
            "--etcd-servers=" + ",".join(f"{scheme}://{each}" for each in endpoints),
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",  # the others refuse a loopback address
            f"--secure-port={self._port}",
            f"--tls-cert-file={self._serving.certificate}",
            f"--tls-private-key-file={self._serving.key}",
            f"--token-auth-file={self.directory / 'tokens.csv'}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://127.0.0.1",
            "--service-cluster-ip-range=10.96.0.0/24",
        ]
        if tls is not None:
            flags += [
                f"--etcd-cafile={tls.authority}",
                f"--etcd-certfile={tls.certificate}",
                f"--etcd-keyfile={tls.key}",
            ]
        await self.spawn("apiserver", "kube-apiserver", *flags, *self._flags)
        await wait_for(self.ready, "a ready API server")

    async def start_controller_manager(self, name: str = "controller-manager", *, flags: Sequence[str] = ()) -> None:
        """Start a controller manager. It takes part in the leader election of all that run."""
        await self.spawn(
            name,
            "kube-controller-manager",
            f"--kubeconfig={self.kubeconfig}",
            "--secure-port=0",
            f"--controllers={CONTROLLERS}",
            f"--flex-volume-plugin-dir={self.directory / 'plugins'}",
            *flags,
        )

    async def spawn(self, name: str, program: str, *flags: str) -> None:
        """Start a process that `stop` ends."""
        assert name not in self.processes, f"{name} runs already"
        with (self.directory / f"{name}.log").open("ab") as log:
            self.processes[name] = await asyncio.create_subprocess_exec(program, *flags, stdout=log, stderr=log)

    async def stop(self, *names: str) -> None:
        """Kill these processes; all of them when none is named."""
        for name in names or tuple(self.processes):
            process = self.processes.pop(name)
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()

    async def ready(self) -> bool:
        """Return True if the API server is ready and has made the default namespace. Fails if it has exited."""
        assert self.processes["apiserver"].returncode is None, self.log()[-3000:]
        try:
            return all([(await self.http.get(path)).is_success for path in ("/readyz", "/api/v1/namespaces/default")])
        except httpx.TransportError:
            return False

    def log(self, name: str = "apiserver") -> str:
        """Return a process's log, across restarts."""
        return (self.directory / f"{name}.log").read_text(errors="replace")

    def storage_errors(self) -> list[str]:
        """The warnings and errors in the API server's log that concern the store."""
        return [
            line for line in self.log().splitlines() if _WARNING_OR_ERROR.match(line) and _STORAGE_ERROR.search(line)
        ]

    # ---------------------------------------------------------------------------------------------------------- objects

    async def request(self, verb: str, path: str, body: Any = None, **parameters: Any) -> Any:
        """Send a request that must succeed, and return its JSON."""
        response = await self.http.request(verb, path, json=body, params=parameters)
        assert response.is_success, f"{verb} {path[:200]}: {response.status_code} {response.text[:1000]}"
        return response.json()

    async def create(self, path: str, body: Any) -> Any:
        """Create an object in a collection."""
        return await self.request("POST", path, body)

    async def get(self, path: str, **parameters: Any) -> Any:
        """Get an object, or list a collection."""
        return await self.request("GET", path, **parameters)

    async def exists(self, path: str) -> bool:
        """Return True if there is such an object."""
        response = await self.http.get(path)
        assert response.status_code in {200, 404}, response.text
        return response.is_success

    @contextlib.asynccontextmanager
    async def watch(self, path: str, **parameters: Any) -> AsyncIterator[AsyncIterator[Any]]:
        """Watch a collection. Yields an iterator of events, each with ``type`` and ``object``."""
        async with self.http.stream("GET", path, params={"watch": "true", **parameters}) as response:
            assert response.is_success, await response.aread()
            async with contextlib.aclosing(_events(response)) as events:
                yield events


async def _events(response: httpx.Response) -> AsyncIterator[Any]:
    async for line in response.aiter_lines():
        yield json.loads(line)


@contextlib.asynccontextmanager
async def control_plane(
    directory: Path, endpoints: Sequence[str], *, controller_manager: bool = True, **options: Any
) -> AsyncIterator[ControlPlane]:
    """Start a control plane, and stop it on exit. ``options`` are those of `ControlPlane`."""
    kube = ControlPlane(directory, **options)
    try:
        await kube.start(endpoints)
        if controller_manager:
            await kube.start_controller_manager()
        yield kube
    finally:
        await kube.http.aclose()
        await kube.stop()
