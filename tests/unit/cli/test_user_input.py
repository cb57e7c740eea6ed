"""Tests of user-supplied input: file encodings and line endings, environment variables, and mistyped arguments."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from deploy.configuration import layout
from deploy.emulation.topology import TopologyError, load_topology
from replica.client import InvalidArgument
from replica.client.transport.addresses import Addresses
from replica.client.transport.grpc import parse_endpoints
from replica.node.config import ConfigurationError, load_config
from replica.verification import HistoryError, parse_history
from synod.cli import main
from synod.metadata.transfer.files import TransferFileError, read_lines

TOPOLOGY = """summary = "Zürich"
[regions]
names = ["zürich", "basel"]
[round_trip_ms]
"zürich.basel" = 2.5
"""
NODE = """cluster = "Zürich"
replica = 1
data = "d"
[[members]]
replica = 1
peer = "127.0.0.1:7101"
"""
HISTORY = "\n".join(
    json.dumps(line, ensure_ascii=False)
    for line in (
        {"type": "header", "format": "synod-history", "version": 1, "model": "register"},
        {"type": "invoke", "id": 1, "client": "Zürich", "operation": "write", "key": "x",
         "arguments": {"value": "1"}, "time": 0.5},
        {"type": "ok", "id": 1, "time": 0.6, "result": {}},
        {"type": "end", "events": 2},
    )
) + "\n"  # fmt: skip
ENDPOINTS = "# Zürich\n127.0.0.1:7001\n127.0.0.1:7002\n"
EXPORT = '{"record":"header","origin":"Zürich"}\n{"record":"end","records":0}\n'

READERS = {
    "endpoints.txt": (ENDPOINTS, lambda path: Addresses(f"@{path}", parse_endpoints).now(), InvalidArgument),
    "export.jsonl": (EXPORT, lambda path: list(read_lines(Path(path))), TransferFileError),
    "topology.toml": (TOPOLOGY, load_topology, TopologyError),
    "TOPOLOGY.TOML": (TOPOLOGY, load_topology, TopologyError),
    "node.toml": (NODE, load_config, ConfigurationError),
    "history.jsonl": (HISTORY, lambda path: list(parse_history(path_bytes(path)).events()), HistoryError),
}


def path_bytes(path):
    with open(path, "rb") as file:
        return file.read()


@pytest.mark.parametrize("name", READERS)
@pytest.mark.parametrize(
    "save",
    [
        lambda text: text.encode("utf-8-sig"),
        lambda text: text.encode("utf-16"),
        lambda text: text.replace("\n", "\r\n").encode(),
        lambda text: text.replace("\n", "\r").encode(),
        lambda text: (text + "\n \n\n").encode(),
        lambda text: text.rstrip().encode(),
    ],
    ids=["bom", "utf-16", "windows line ends", "old line ends", "blank end", "no line end"],
)
def test_encoding_and_line_endings_do_not_change_what_is_read(tmp_path, name, save):
    text, read, _ = READERS[name]
    plain, saved = tmp_path / "plain.toml", tmp_path / name
    plain.write_bytes(text.encode())
    saved.write_bytes(save(text))
    assert read(str(saved)) == read(str(plain))


@pytest.mark.parametrize("name", READERS)
def test_an_unsupported_encoding_is_rejected_with_advice(tmp_path, name):
    text, read, error = READERS[name]
    saved = tmp_path / name
    saved.write_bytes(text.encode("cp1252"))
    with pytest.raises(error, match="UTF-8") as caught:
        read(str(saved))
    assert name in str(caught.value) or error is HistoryError


def test_a_cluster_layout_saved_as_utf_16_is_read(tmp_path):
    made = layout.ClusterLayout(cluster="Zürich", driver="process", protocol="raft")
    layout.save(tmp_path, made)
    file = tmp_path / layout.FILE_NAME
    file.write_text(file.read_text(encoding="utf-8"), encoding="utf-16")
    assert layout.load(tmp_path) == made


@pytest.mark.heavy
def test_the_locale_does_not_affect_decoding(tmp_path):
    file = tmp_path / "topology.toml"
    file.write_text(TOPOLOGY, encoding="utf-8")
    program = (
        "import sys; from deploy.cluster import Cluster;"
        "made = Cluster.create(sys.argv[1], topology=sys.argv[2], replicas=2, base_port=0);"
        "print(ascii([each.region for config in made.configurations() for each in config.members][:2]))"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, str(tmp_path / "cluster"), str(file)],
        env={"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"},
        capture_output=True,
        check=False,
    )
    assert done.stdout == rb"['z\xfcrich', 'basel']" + b"\n", done.stderr


def test_a_truncated_history_is_detected_despite_trailing_blank_lines():
    with pytest.raises(HistoryError, match="truncated"):
        parse_history(HISTORY.encode().rpartition(b'{"type": "end"')[0] + b"\n\n")


# ------------------------------------------------------------------------------------------------------------ settings


def synod(*arguments, **environment):
    return CliRunner().invoke(main, arguments, env=environment)


def test_a_path_in_the_environment_does_not_override_the_cluster_identity(tmp_path):
    file = tmp_path / "node.toml"
    file.write_text(NODE)
    result = synod("serve", "--config", str(file), "--check-config", SYNOD_CLUSTER="/srv/lab")
    assert result.exit_code == 2
    assert all(each in result.stderr for each in ("Zürich", "/srv/lab", "SYNOD_CLUSTER", "--cluster"))
    for arguments, environment in (
        ((), {}),
        ((), {"SYNOD_CLUSTER": "Zürich"}),
        (("--cluster", "other"), {"SYNOD_CLUSTER": "/srv/lab"}),
    ):
        assert synod("serve", "--config", str(file), "--check-config", *arguments, **environment).exit_code == 0


def test_a_new_replica_rejects_a_directory_as_its_cluster_identity(tmp_path):
    (tmp_path / "node.toml").write_text(NODE.replace('cluster = "Zürich"\n', ""), encoding="utf-8")
    arguments = ("serve", "--check-config", "--config", str(tmp_path / "node.toml"), "--data", str(tmp_path / "data"))
    result = synod(*arguments, SYNOD_CLUSTER=str(tmp_path))
    assert result.exit_code == 2
    assert "--cluster NAME" in result.stderr
    assert synod(*arguments, SYNOD_CLUSTER="prod/eu").exit_code == 0
    assert synod("format", *arguments[2:], "--cluster", str(tmp_path)).exit_code == 0  # from then on it is accepted
    assert synod(*arguments, SYNOD_CLUSTER=str(tmp_path)).exit_code == 0


@pytest.mark.parametrize(
    ("variable", "nearest"),
    [
        ("SYNOD_ENDPOINT", "SYNOD_ENDPOINTS"),
        ("SYNOD_LISTEN_PERR", "SYNOD_LISTEN_PEER"),
        ("SYNOD_TLS_CERT", "SYNOD_TLS_CERTIFICATE"),
        ("SYNOD_REPLICAS", "SYNOD_REPLICA"),
    ],
)
def test_a_misspelt_variable_gets_a_warning_with_the_closest_name(variable, nearest):
    result = synod("version", **{variable: "x"})
    assert result.exit_code == 0
    assert f"{variable} has no effect" in result.stderr
    assert f"{nearest}?" in result.stderr


@pytest.mark.parametrize(
    "variable",
    [
        "SYNOD_SERVICE_HOST", "SYNOD_SERVICE_PORT", "SYNOD_SERVICE_PORT_CLIENT", "SYNOD_PORT", "SYNOD_PORT_7001_TCP",
        "SYNOD_PORT_7001_TCP_ADDR", "SYNOD_CLIENTS_SERVICE_HOST", "SYNOD_CLIENTS_PORT_7001_TCP_PROTO",
        "SYNOD_CLUSTER", "SYNOD_LISTEN_CLIENT", "SYNOD_TOKEN", "SYNODIC",
    ],
)  # fmt: skip
def test_other_variables_get_no_warning(variable):
    assert synod("version", **{variable: "x"}).stderr == ""


@pytest.mark.parametrize(
    ("endpoints", "hint"),
    [
        ("a:1 b:1", "commas between"),
        ("a:1;b:1", "commas between"),
        ("[a:1,b:1]", "commas between"),
        ("'a:1','b:1'", "commas between"),
        ("::1:7001", "[::1]:7001"),
        ("fe80::1", "[::1]:7001"),
    ],
)
@pytest.mark.parametrize("command", [("get", "k"), ("top", "--count", "1")], ids=lambda command: command[0])
def test_endpoints_that_are_not_separated_by_commas_are_refused_with_a_hint(command, endpoints, hint):
    result = synod(*command, "--endpoints", endpoints)
    assert result.exit_code == 2
    assert hint in result.stderr


def test_a_negative_value_gets_a_hint():
    result = synod("put", "k", "-5")
    assert result.exit_code == 2
    assert "synod put KEY -- -5" in result.stderr
    assert "must follow" not in synod("put", "k", "v", "--josn").stderr


def test_a_get_with_a_prefix_points_to_range():
    result = synod("get", "k", "--prefix")
    assert result.exit_code == 2
    assert "synod range PREFIX" in result.stderr
    assert "synod range" not in synod("put", "k", "--prefix").stderr


@pytest.mark.parametrize("seconds", ["inf", "nan", "1e300"])
def test_an_infinite_lease_is_rejected(seconds):
    result = synod("lease", "grant", seconds, "--endpoints", "memory:")
    assert result.exit_code == 2
    assert "Traceback" not in result.output


def test_a_missing_module_names_the_extra():
    from synod.cli.lazy import CommandUnavailableError, missing_extra

    error = ModuleNotFoundError("No module named 'rich'", name="rich.console")
    assert "extra 'bench'" in str(CommandUnavailableError("bench", error))
    assert "extra 'examples'" in missing_extra(ModuleNotFoundError(name="sklearn.datasets"))
    assert missing_extra(ModuleNotFoundError(name="unknown")) == ""
    assert missing_extra(ImportError("broken")) == ""
