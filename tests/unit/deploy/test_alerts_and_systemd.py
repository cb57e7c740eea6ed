"""Tests of the Prometheus alert rules, the systemd unit and its example configuration."""

from __future__ import annotations

import configparser
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from replica.node import errors
from replica.node.config import load_config
from replica.node.config.exposure import awaits_authentication, plain_text_problem
from replica.node.telemetry.health_state import Check
from tests.integration.node.telemetry.metrics_support import documented
from tests.support.commands import parse_command

DEPLOY = Path(__file__).parents[3] / "deploy"
ALERTS = DEPLOY / "observability" / "alerts.yaml"
UNIT = DEPLOY / "systemd" / "synod@.service"


def rules() -> list[dict[str, Any]]:
    return [rule for group in yaml.safe_load(ALERTS.read_text())["groups"] for rule in group["rules"]]


def test_the_chart_has_a_copy_of_the_alerts() -> None:
    copy = DEPLOY / "helm" / "synod" / "alerts.yaml"  # a symbolic link would break when the chart is copied
    assert copy.read_text() == ALERTS.read_text(), f"run: cp {ALERTS} {copy}"


def test_every_alert_has_a_severity_a_summary_and_a_description() -> None:
    assert len({rule["alert"] for rule in rules()}) == len(rules())
    for rule in rules():
        assert rule["labels"]["severity"] in {"critical", "warning"}
        assert rule["annotations"].keys() == {"summary", "description"}


def test_every_health_check_has_an_alert_and_every_alert_a_runbook_entry() -> None:
    page = (DEPLOY.parent / "docs" / "how-to" / "troubleshooting.md").read_text()
    assert set(re.findall(r'synod_health{.*check="(\w+)"', ALERTS.read_text())) == set(Check) - {
        Check.SERVING
    }  # that is synod_ready
    assert set(re.findall(r"`(Synod[A-Z]\w+)`", page)) == {rule["alert"] for rule in rules()}


def test_alerts_use_existing_metrics_and_take_rates_of_counters_only() -> None:
    known = {name: kind for name, (kind, _) in documented().items()}
    page = (DEPLOY.parent / "docs" / "reference" / "metrics.md").read_text()
    known |= dict(re.findall(r"\| `(synod_console_\w+)\S*` \| (\w+)", page))
    for rule in rules():
        names = set(re.findall(r"synod_\w+", rule["expr"]))
        assert {name.removesuffix("_bucket") for name in names} <= known.keys(), rule["alert"]
        for name in re.findall(r"(?:rate|increase)\((synod_\w+)", rule["expr"]):
            assert known[name.removesuffix("_bucket")] in {"counter", "histogram"}, rule["alert"]
    assert ALERTS.name in yaml.safe_load((ALERTS.parent / "prometheus.yaml").read_text())["rule_files"]


def test_alerts_are_raised_when_they_should_be_and_not_before(tmp_path: Path) -> None:
    promtool = shutil.which("promtool")
    if promtool is None:
        pytest.skip("no promtool: apt-get install prometheus")
    for file in (ALERTS, Path(__file__).with_name("alerts_test.yaml")):
        shutil.copy(file, tmp_path)
    for command in (["check", "rules", ALERTS.name], ["test", "rules", "alerts_test.yaml"]):
        done = subprocess.run([promtool, *command], cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr


def test_systemd_accepts_the_unit() -> None:
    analyze = shutil.which("systemd-analyze")
    if analyze is None:
        pytest.skip("no systemd here")
    done = subprocess.run([analyze, "verify", *UNIT.parent.glob("synod*")], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("name", ["console", "gc"])
def test_a_units_command_accepts_its_arguments_and_the_suggested_ones(name: str) -> None:
    unit = (UNIT.parent / f"synod-{name}.service").read_text().replace("\\\n", "")
    variable, suggested = re.findall(r"#(\w+_OPTIONS)=(.+)", (UNIT.parent / f"{name}.env").read_text())[0]
    (line,) = re.findall(r"ExecStart=/usr/bin/env synod (.+)", unit)
    assert line.endswith(f"${variable}")
    parse_command(line.replace(f"${variable}", suggested).split())


def service() -> configparser.SectionProxy:
    unit = configparser.ConfigParser(strict=False, interpolation=None)
    unit.optionxform = str  # type: ignore[assignment, method-assign]
    unit.read(UNIT)
    return unit["Service"]


def test_the_unit_keeps_a_bootstrap_marker_outside_the_data_directory() -> None:
    assert service()["Environment"] == "SYNOD_BOOTSTRAP_MARKER=/var/lib/synod-markers/%i"
    assert service()["StateDirectory"].split() == ["synod", "synod-markers"]


def test_the_unit_restarts_a_replica_unless_a_restart_cannot_help() -> None:
    in_vain = {
        errors.EXIT_BAD_CONFIGURATION,
        errors.EXIT_NOT_A_MEMBER,
        errors.EXIT_IDENTITY,
        errors.EXIT_DAMAGED,
    }
    assert {int(status) for status in service()["RestartPreventExitStatus"].split()} == in_vain


def test_a_reload_while_the_replica_starts_does_not_stop_it_for_good() -> None:
    """SIGHUP kills a process that has no handler yet, and systemd treats that as a clean exit."""
    assert "SIGHUP" in service().get("RestartForceExitStatus", "").split()


def test_a_reload_needs_no_program_but_the_shell() -> None:
    """A minimal Debian has no /bin/kill."""
    command = shlex.split(service()["ExecReload"].replace("$$", "$"))
    assert command[0] == "/bin/sh"
    with subprocess.Popen(["sleep", "60"]) as replica:
        subprocess.run(command, env={"PATH": "", "MAINPID": str(replica.pid)}, check=True)
    assert replica.returncode == -signal.SIGHUP


@pytest.mark.slow
def test_the_reload_test_passes_under_nohup() -> None:
    """Its child must not inherit the ignored SIGHUP."""
    test = f"{__file__}::{test_a_reload_needs_no_program_but_the_shell.__name__}"
    command = ["nohup", sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", test]
    done = subprocess.run(command, cwd=DEPLOY.parent, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


def test_the_configuration_beside_the_unit_is_valid() -> None:
    config = load_config(DEPLOY / "systemd" / "1.toml")
    assert (config.replica, config.data, len(config.members)) == (1, "/var/lib/synod/1", 3)
    assert not plain_text_problem(config)
    assert not config.security.allow_plain_text
    assert awaits_authentication(config.security)
