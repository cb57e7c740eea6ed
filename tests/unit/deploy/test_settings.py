"""Tests of option validation: invalid options and settings are rejected by name before any work is done."""

import subprocess
import sys
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from deploy.cluster import Cluster
from deploy.emulation.topology import load_topology
from deploy.security.certificates import CertificateAuthority, CertificateError
from replica.extras import install_command
from synod.cli import main
from synod.console import Settings


def synod(*arguments: str, **options):
    return CliRunner().invoke(main, arguments, **options)


@pytest.mark.parametrize(
    "arguments",
    [
        ("top", "--interval", "nan"),
        ("lock", "name", "--wait", "nan"),
        ("get", "k", "--timeout", "nan"),
        ("lease", "grant", "nan"),
        ("bench", "run", "--for", "nan"),
        ("bench", "study", "--scale", "nan"),
    ],
    ids=" ".join,
)
def test_nan_is_rejected_by_numeric_options(arguments):
    result = synod(*arguments)
    assert result.exit_code == 2
    assert "nan is not a number" in result.stderr


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("call", "missing", "extra"),
    [
        ("Metadata(connect('memory:')).draft('dataset', 'a', data={'a': [1]})", "pyarrow", "data"),
        ("Metadata(connect('memory:')).draft('dataset', 'a', data='file')", "numpy", "data"),
        ("import_module('synod.datasets.inspection')", "numpy", "inspection"),
        ("import_module('synod.datasets.detection')", "rapidfuzz", "detection"),
        ("import_module('synod.integrations.optuna')", "optuna", "optuna"),
        ("import_module('synod.metadata.examples.digits')", "sklearn", "examples"),
        ("import_module('synod.cli').main(['data', 'read', 'a@1.0.0', '--endpoints', 'memory:'])", "numpy", "data"),
    ],
)
def test_a_missing_optional_dependency_names_its_extra(call, missing, extra):
    program = f"""import sys
sys.modules[{missing!r}] = None
from importlib import import_module
from replica.client import connect
from synod.metadata import Metadata
"""
    done = subprocess.run([sys.executable, "-c", program + call], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    message = done.stderr.partition(". Did you mean")[0]  # Python 3.15 suggests a module with a similar name
    assert message.rstrip().endswith(f"needs the extra {extra!r}: {install_command(extra)}")


def test_an_oversized_value_is_rejected_with_its_source(tmp_path):
    (tmp_path / "long").write_bytes(bytes((2 << 20) + 1))
    for arguments, source in (((), "standard input"), (("--file", str(tmp_path / "long")), "long")):
        result = synod("put", "k", *arguments, "--endpoints", "memory:", input=bytes(3 << 20))
        assert result.exit_code == 2
        assert f"{source} has more" in result.stderr


def test_a_cluster_finds_its_files_from_any_working_directory(tmp_path, monkeypatch):
    (tmp_path / "own.py").write_text("from replica.consensus.raft import PROTOCOL\n")
    (tmp_path / "own.toml").write_text('[regions]\nnames = ["a", "b"]\n[round_trip_ms]\n"a.b" = 2\n')
    monkeypatch.chdir(tmp_path)
    made = Cluster.create("cluster", protocol="own.py:PROTOCOL", topology="own.toml", base_port=0)
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    found = Cluster.open(Path("../cluster"))
    assert found.layout == made.layout
    assert [each.protocol.name for each in found.configurations()] == [f"{tmp_path}/own.py:PROTOCOL"] * 3
    assert load_topology(found.layout.topology).regions.names == ("a", "b")


def test_regions_may_have_dots_in_their_names(tmp_path):
    file = tmp_path / "own.toml"
    file.write_text('[regions]\nnames = ["St. Gallen", "eu.west"]\n[round_trip_ms]\n"St. Gallen.eu.west" = 2.5\n')
    assert load_topology(str(file)).round_trip("eu.west", "St. Gallen") == 2.5


def test_certificate_host_names_are_normalised_and_validated(tmp_path):
    from cryptography import x509

    ca = CertificateAuthority(tmp_path)
    made = ca.replica(1, ["zürich.example", "*.example.org", "[::1]", "10.0.0.1"])
    certificate = x509.load_pem_x509_certificate(made.certificate.read_bytes())
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert set(names.get_values_for_type(x509.DNSName)) > {"xn--zrich-kva.example", "*.example.org"}
    for host in ("localhost,10.0.0.1", "my host", "example.org:7001", "https://example.org", ""):
        with pytest.raises(CertificateError, match="is not a valid host"):
            ca.replica(2, [host])
    assert not (tmp_path / "replica-2.pem").exists()


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("certs", "c", "--replica", "1", "--days", "99999999"), "--days"),
        (("certs", "c", "--client", "a" * 65), "64 bytes"),
        (("token", "t", "--name", "me", "--role", "read", "--expires", "0d"), "--expires"),
        (("cluster", "up", "--folder", "c", "--base-port", "70000"), "--base-port"),
    ],
    ids=lambda value: value[-2] if isinstance(value, tuple) else "",
)
def test_an_invalid_value_is_rejected_with_the_name_of_its_option(tmp_path, monkeypatch, arguments, reason):
    monkeypatch.chdir(tmp_path)
    result = synod(*arguments)
    assert result.exit_code in {1, 2}
    assert reason in result.stderr
    assert "SYNOD_DEBUG" not in result.stderr


@pytest.mark.parametrize(
    "options",
    [
        ("--endpoints", "a:1;b:1"),
        ("--endpoints", "127.0.0.1:1", "--tls-authority", "nowhere.pem"),
        ("--certificate", "nowhere.pem", "--key", "nowhere.key"),
    ],
    ids=lambda options: options[-2],
)
def test_a_misconfigured_console_fails_in_one_line_before_printing_its_address(options):
    result = synod("console", "--port", "0", "--endpoints", "memory:", *options)
    assert result.exit_code == 2
    assert result.stdout == ""
    assert result.stderr.count("\n") == 1
    assert "a:1;b:1" in result.stderr or "nowhere" in result.stderr


def test_the_console_accepts_allowed_hosts_as_urls():
    names = ("https://Console.example:8400/runs", "other.example:1", "plain.example")
    hosts = Settings(endpoints="memory:", allowed_hosts=names).hosts
    assert hosts >= {"console.example", "other.example", "plain.example"}


def test_member_commands_prefer_a_named_directory_to_synod_endpoints(tmp_path):
    result = synod("member", "list", "--folder", str(tmp_path), env={"SYNOD_ENDPOINTS": "here:7001"})
    assert result.exit_code == 1
    assert "holds no cluster" in result.stderr


def test_member_commands_suggest_endpoints_if_there_is_no_local_cluster(tmp_path):
    result = synod("member", "list", env={"SYNOD_CLUSTER": str(tmp_path), "SYNOD_ENDPOINTS": ""})
    assert result.exit_code == 1
    assert "--endpoints" in result.stderr


@pytest.mark.parametrize(("value", "shows"), [("1", True), ("yes", True), ("0", False), ("false", False), ("", False)])
def test_a_traceback_is_shown_only_with_synod_debug(monkeypatch, value, shows):
    def broken(*_):
        raise RuntimeError("broken")

    monkeypatch.setattr("synod.cli.version.version", click.command()(broken))
    monkeypatch.setenv("SYNOD_DEBUG", value)
    assert isinstance(synod("version").exception, RuntimeError) == shows


@pytest.mark.parametrize(
    "arguments",
    [
        ("check", "{}", "--html", "{}/x.html"),
        ("simulate", "--protocol", "null", "--replay", "1", "--shrink", "--plan", "{}/plan.json"),
        ("simulate", "--protocol", "null", "--replay", "1", "--history", "{}/history.jsonl"),
        ("data", "check", "{}", "--findings", "{}/x.csv"),
        ("bench", "run", "--into", "{}/results"),
        ("bench", "study", "--into", "{}/results"),
        ("bench", "calibrate", "--into", "{}/costs.json"),
        ("model", "calibrate", "--out", "{}/calibration.json"),
    ],
    ids=lambda arguments: " ".join(arguments[:2]),
)
def test_an_unwritable_output_path_is_rejected_before_the_work_starts(tmp_path, arguments):
    file = tmp_path / "file"
    file.write_text("a,b\n1,2\n")
    result = synod(*(each.format(file) for each in arguments))
    assert result.exit_code == 2
    assert "is not a directory" in result.stderr
