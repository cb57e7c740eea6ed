"""Runs the pods of a StatefulSet as local processes, with what a kubelet would fetch for them from the API server.

Mount paths become directories, and the pods' addresses become ports on loopback. The command, the variables, the
ConfigMaps and the service account's token are those that the applied manifests give.
"""

import asyncio
import contextlib
import os
import re
import shutil
import sys

import httpx

from deploy.drivers.base import free_ports
from tests.support.containers import PROJECT
from tests.support.kubernetes import wait_for

CREDENTIALS = "/var/run/secrets/kubernetes.io/serviceaccount"
PORTS = ("7001", "7101", "7201")

_SYNOD = f"""#!{sys.executable}
import os, pathlib, runpy
from replica.node import config_map_marker
config_map_marker.CREDENTIALS = pathlib.Path(os.environ["MOUNTED_CREDENTIALS"])
runpy.run_module("synod.cli", run_name="__main__")
"""
"""The command `synod`, which finds the service account's files where this module has put them."""


class Pods:
    """The pods of the StatefulSet ``synod`` in a namespace, by ordinal. Their volumes outlive their processes."""

    def __init__(self, kube, namespace, directory):
        self._kube, self._namespace, self._directory = kube, namespace, directory
        self._processes = {}
        ports = iter(free_ports(3 * len(PORTS)))
        self._ports = [{port: next(ports) for port in PORTS} for _ in range(3)]
        self.api_port = kube.http.base_url.port
        """Where a pod that starts from now on looks for the API server."""
        (directory / "bin").mkdir(parents=True)
        (directory / "bin/synod").write_text(_SYNOD)
        (directory / "bin/synod").chmod(0o755)

    def address(self, ordinal, port="7001"):
        return f"127.0.0.1:{self._ports[ordinal][port]}"

    def lose_volumes(self, *ordinals):
        for ordinal in ordinals:
            shutil.rmtree(self._directory / f"synod-{ordinal}/data")

    async def start(self, *ordinals):
        """Start the pods, and return each one's outcome: ``ready``, or its last line if it has exited."""
        for ordinal in ordinals:
            await self.spawn(ordinal)
        return [await self._outcome(ordinal) for ordinal in ordinals]

    async def spawn(self, ordinal):
        """Start a pod without waiting for it."""
        with (self._directory / f"synod-{ordinal}.log").open("wb") as log:
            self._processes[ordinal] = await self._run(ordinal, None, stdout=log, stderr=log)

    async def execute(self, ordinal, command, stdin=b""):
        """Run a command in a pod, as `kubectl exec` does, and return its output."""
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE)
        process = await self._run(ordinal, command.split(), **pipes)
        output, errors = await process.communicate(stdin)
        assert process.returncode == 0, errors.decode()
        return output

    async def kill(self, *ordinals):
        """Kill these pods; all of them when none is named."""
        for ordinal in ordinals or tuple(self._processes):
            process = self._processes.pop(ordinal)
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()

    def log(self, ordinal):
        return (self._directory / f"synod-{ordinal}.log").read_text()

    async def _outcome(self, ordinal):
        async def found():
            if self._processes[ordinal].returncode is not None:
                return self.log(ordinal).splitlines()[-1]
            with contextlib.suppress(httpx.TransportError):
                return (await http.get(f"http://{self.address(ordinal, '7201')}/readyz")).is_success and "ready"
            return None

        async with httpx.AsyncClient(trust_env=False) as http:
            return await wait_for(found, f"pod {ordinal} is ready or has exited")

    async def _run(self, ordinal, command, **streams):
        stateful_set = await self._kube.get(f"/apis/apps/v1/namespaces/{self._namespace}/statefulsets/synod")
        spec, pod = stateful_set["spec"]["template"]["spec"], f"synod-{ordinal}"
        (container,) = spec["containers"]
        mounts = {each["mountPath"]: self._directory / pod / each["name"] for each in container["volumeMounts"]}
        variables = self._variables(container, pod)

        def localize(text):
            text = _expand(text, variables).replace("${HOSTNAME}", pod).replace("${NAMESPACE}", self._namespace)
            text = re.sub(rf"(?<![\w/])({'|'.join(mounts)})\b", lambda found: str(mounts[found[1]]), text)
            text = re.sub(r"0\.0\.0\.0:(\d+)", lambda found: self.address(ordinal, found[1]), text)
            host = rf"synod-(\d)\.synod-replicas\.{self._namespace}\.svc:(\d+)"
            return re.sub(host, lambda found: self.address(int(found[1]), found[2]), text)

        volumes = {each["name"]: each for each in spec["volumes"]}
        for path in mounts.values():
            path.mkdir(parents=True, exist_ok=True)
            for name, text in (await self._files(volumes.get(path.name, {}), spec)).items():
                (path / name).write_text(localize(text))
        environment = {name: localize(value) for name, value in variables.items()} | {
            "PATH": f"{self._directory / 'bin'}{os.pathsep}{os.defpath}",
            "PYTHONPATH": str(PROJECT),
            "HOME": str(mounts["/data"]),
            "HOSTNAME": pod,
            "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "KUBERNETES_SERVICE_PORT": str(self.api_port),
            "MOUNTED_CREDENTIALS": str(mounts.get(CREDENTIALS, self._directory / "unmounted")),
        }
        command = command or [*container["command"], *container.get("args", ())]
        return await asyncio.create_subprocess_exec(*map(localize, command), env=environment, **streams)

    def _variables(self, container, pod):
        fields, variables = {"metadata.name": pod, "metadata.namespace": self._namespace}, {}
        for each in container["env"]:
            field = each.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            variables[each["name"]] = fields[field] if field else _expand(each.get("value", ""), variables)
        return variables

    async def _files(self, volume, spec):
        """Return the texts of a ConfigMap's volume or a projected one, by file name."""
        core, files = f"/api/v1/namespaces/{self._namespace}", {}
        for source in volume.get("projected", {}).get("sources", [volume]):
            if token := source.get("serviceAccountToken"):
                issued = await self._kube.create(f"{core}/serviceaccounts/{spec['serviceAccountName']}/token", {})
                files[token["path"]] = issued["status"]["token"]
            for item in source.get("downwardAPI", {}).get("items", ()):
                files[item["path"]] = {"metadata.namespace": self._namespace}[item["fieldRef"]["fieldPath"]]
            if config_map := source.get("configMap"):
                path = f"{core}/configmaps/{config_map['name']}"
                if not config_map.get("optional") or await self._kube.exists(path):
                    files |= (await self._kube.get(path))["data"]
        return files


def _expand(text, variables):
    """Replace ``$(NAME)`` as Kubernetes does, which leaves an unknown name alone."""
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)
