"""The Helm chart, and a shell in which `helm` and `kubectl` reach a test's control plane."""

import json
import os
import shutil
import subprocess

import pytest

from tests.support.containers import PROJECT

CHART = PROJECT / "deploy" / "helm" / "synod"

needs_helm = pytest.mark.skipif(
    not (shutil.which("helm") and shutil.which("kubectl")), reason="needs helm and kubectl: run `make peers`"
)


def restricted_everywhere(directory):
    """Return the API server's flag by which every namespace enforces the restricted pod security level."""
    configuration = {
        "apiVersion": "pod-security.admission.config.k8s.io/v1",
        "kind": "PodSecurityConfiguration",
        "defaults": {"enforce": "restricted", "warn": "restricted"},
    }
    admission = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration"}
    admission["plugins"] = [{"name": "PodSecurity", "configuration": configuration}]
    (directory / "admission.json").write_text(json.dumps(admission))
    return f"--admission-control-config-file={directory / 'admission.json'}"


class Shell:
    """Runs an operator's commands in a directory that looks like a checkout, with its own home and kubeconfig."""

    def __init__(self, directory, kubeconfig):
        directory.mkdir()
        (directory / "deploy").symlink_to(PROJECT / "deploy")
        self.directory = directory
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("HELM_", "XDG_"))}
        self._environment = {**inherited, "HOME": str(directory), "KUBECONFIG": shutil.copy(kubeconfig, directory)}

    def attempt(self, script):
        command = ["timeout", "1200", "bash", "-eo", "pipefail", "-c", script]
        return subprocess.run(
            command, cwd=self.directory, env=self._environment, stdin=subprocess.DEVNULL, capture_output=True,
            text=True, check=False,
        )  # fmt: skip

    def __call__(self, script):
        done = self.attempt(script)
        assert done.returncode == 0, f"{script}\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}"
        assert "violate PodSecurity" not in done.stderr
        return done.stdout

    def get(self, what):
        """Return the objects that `kubectl get` lists, by ``Kind/name``."""
        listed = json.loads(self(f"kubectl get {what} -o json"))
        return {f"{each['kind']}/{each['metadata']['name']}": each for each in listed.get("items", [listed])}
