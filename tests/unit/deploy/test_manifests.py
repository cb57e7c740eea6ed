"""Tests of the Kubernetes manifests: schema validity, and the replica configuration they produce."""

from __future__ import annotations

import importlib.util
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from replica.node.config import load_config
from replica.node.config.exposure import plain_text_problem

DIRECTORY = Path(__file__).parents[3] / "deploy" / "kubernetes"
SCHEMAS = ("1.27", "1.31")
"""The oldest supported release, and a later one."""


def kustomization() -> dict[str, Any]:
    found: dict[str, Any] = yaml.safe_load((DIRECTORY / "kustomization.yaml").read_text())
    return found


def resources() -> dict[str, dict[str, Any]]:
    """Every resource with the labels that kustomize gives it and its selectors, by kind and name."""
    labels = kustomization()["labels"][0]["pairs"]
    found = {}
    files = [(DIRECTORY / name).read_text() for name in kustomization()["resources"]]
    for resource in yaml.safe_load_all("---\n".join(files)):
        resource["metadata"]["labels"] = labels
        spec = resource.get("spec", {})
        if resource["kind"] == "Service":
            spec["selector"] = labels
        elif resource["kind"] == "StatefulSet":
            spec["selector"] = {"matchLabels": labels}
        if resource["kind"] == "StatefulSet":
            spec["template"]["metadata"]["labels"] = labels
        found[f"{resource['kind']}/{resource['metadata']['name']}"] = resource
    return found


def environment() -> dict[str, str]:
    container = resources()["StatefulSet/synod"]["spec"]["template"]["spec"]["containers"][0]
    return {
        each["name"]: each["value"].replace("$(NAMESPACE)", "somewhere").replace("$(POD)", "synod-0")
        for each in container["env"]
        if "value" in each
    }


def test_every_manifest_is_named_by_the_kustomization() -> None:
    there = {path.name for path in DIRECTORY.glob("*.yaml")} - {"kustomization.yaml"}
    assert set(kustomization()["resources"]) == there


@pytest.mark.parametrize("version", SCHEMAS)
def test_the_manifests_are_valid_by_the_schemas_of_kubernetes(version: str) -> None:
    if importlib.util.find_spec("kubernetes_validate") is None:
        pytest.skip("no schemas of Kubernetes: pip install '.[manifests]'")
    import kubernetes_validate

    for resource in resources().values():
        assert kubernetes_validate.validate(resource, version, strict=True).startswith(version)
    broken = resources()["StatefulSet/synod"]
    broken["spec"]["replica"] = 3
    with pytest.raises(kubernetes_validate.ValidationError):
        kubernetes_validate.validate(broken, version, strict=True)


def test_each_pod_is_a_member_under_the_name_that_the_headless_service_gives_it() -> None:
    found = resources()["StatefulSet/synod"]["spec"]
    service = resources()[f"Service/{found['serviceName']}"]["spec"]
    assert service["clusterIP"] == "None"
    assert service["publishNotReadyAddresses"], "replicas need each other to become ready"
    config = load_config(None, environment=environment() | {"SYNOD_REPLICA": "1"})
    assert [member.replica for member in config.members] == list(range(1, found["replicas"] + 1))
    for pod, member in enumerate(config.members):
        host = f"synod-{pod}.{found['serviceName']}.somewhere.svc"
        assert (member.peer, member.client) == (f"{host}:7101", f"{host}:7001")
    assert (config.bootstrap, config.bootstrap_marker) == (True, "configmap:synod-markers/synod-0")
    assert not plain_text_problem(config)


def test_the_ports_are_those_where_a_replica_listens() -> None:
    config = load_config(None, environment=environment() | {"SYNOD_REPLICA": "1"})
    listening = {
        address.rpartition(":")[2] for address in (config.listen.peer, config.listen.client, config.listen.metrics)
    }
    container = resources()["StatefulSet/synod"]["spec"]["template"]["spec"]["containers"][0]
    assert {str(port["containerPort"]) for port in container["ports"]} == listening
    probed = {port["name"]: port["containerPort"] for port in container["ports"]}[
        container["readinessProbe"]["httpGet"]["port"]
    ]
    assert str(probed) == config.listen.metrics.rpartition(":")[2]


def test_a_disruption_leaves_a_majority() -> None:
    replicas = resources()["StatefulSet/synod"]["spec"]["replicas"]
    away = resources()["PodDisruptionBudget/synod"]["spec"]["maxUnavailable"]
    assert 2 * (replicas - away) > replicas


def test_the_disruption_budget_selects_the_replicas() -> None:
    """It would protect nothing without a selector, which kustomize does not make for it."""
    pods = resources()["StatefulSet/synod"]["spec"]["template"]["metadata"]["labels"]
    chosen = resources()["PodDisruptionBudget/synod"]["spec"]["selector"]["matchLabels"]
    assert chosen
    assert chosen.items() <= pods.items()


def test_kustomize_output_matches_the_model_in_these_tests() -> None:
    program = shutil.which("kubectl")
    if program is None:
        pytest.skip("no kubectl, whose kustomize would say what is applied")
    made = subprocess.run([program, "kustomize", DIRECTORY], capture_output=True, text=True, check=True, timeout=60)
    applied = {f"{each['kind']}/{each['metadata']['name']}": each for each in yaml.safe_load_all(made.stdout)}
    expected = resources()
    assert applied.keys() == expected.keys()
    for name, resource in applied.items():
        assert resource.get("spec", {}).get("selector") == expected[name].get("spec", {}).get("selector")


def test_advertised_addresses_resolve_from_other_namespaces() -> None:
    (command,) = resources()["StatefulSet/synod"]["spec"]["template"]["spec"]["containers"][0]["args"]
    assert "advertise.client=${HOSTNAME}.synod-replicas.${NAMESPACE}.svc:7001" in command


@pytest.mark.parametrize(
    ("pod", "arguments"),
    [("synod-0", "--replica 1"), ("synod-1", "--replica 4 --join --set bootstrap=false")],
)
def test_a_pod_whose_volume_was_lost_can_be_given_a_new_id(tmp_path: Path, pod: str, arguments: str) -> None:
    spec = resources()["StatefulSet/synod"]["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    (volume,) = [each for each in spec["volumes"] if each.get("configMap") == {"name": "synod-ids", "optional": True}]
    (folder,) = [each["mountPath"] for each in container["volumeMounts"] if each["name"] == volume["name"]]
    (tmp_path / "synod-1").write_text("4")
    script = container["args"][0].replace(folder, str(tmp_path)).replace("exec synod serve", "echo")
    variables = {"PATH": os.defpath, "HOSTNAME": pod, "NAMESPACE": "n"}
    said = subprocess.run([*container["command"], script], env=variables, capture_output=True, text=True, check=True)
    assert said.stdout == f"{arguments} --set advertise.client={pod}.synod-replicas.n.svc:7001\n"


def test_a_hung_process_fails_the_liveness_probe() -> None:
    container = resources()["StatefulSet/synod"]["spec"]["template"]["spec"]["containers"][0]
    for probe in ("startupProbe", "livenessProbe"):
        assert container[probe]["httpGet"] == {"path": "/livez", "port": "metrics"}


def test_data_outlives_a_pod_and_the_replica_is_the_user_of_the_image() -> None:
    spec = resources()["StatefulSet/synod"]["spec"]
    (claim,) = spec["volumeClaimTemplates"]
    mounts = {mount["name"]: mount["mountPath"] for mount in spec["template"]["spec"]["containers"][0]["volumeMounts"]}
    assert environment()["SYNOD_DATA"].startswith(mounts[claim["metadata"]["name"]])
    recipe = (DIRECTORY.parent / "Dockerfile").read_text()
    user = spec["template"]["spec"]["securityContext"]["runAsUser"]
    assert re.search(rf"--uid {user}\b", recipe)
