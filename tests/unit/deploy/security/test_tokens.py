"""Tests of `synod token` and the tokens file, with unusual names and encodings."""

import datetime as dt
import tomllib

import pytest
from click.testing import CliRunner

from deploy.commands.security import token
from deploy.drivers.base import free_ports
from replica.node.clients.access import AccessDenied, TokenFileError, Tokens


def make(file, name, *more):
    result = CliRunner().invoke(token, [str(file), "--name", name, "--role", "write", *more])
    assert result.exit_code == 0, result.output
    return result.stdout.strip()


def names(file):
    return [grant.name for grant in Tokens(str(file))._grants.values()]


ODD = ["ok", "trainer 🚀", 'a "b" \\ c', "line\nbreak", "\x7f\x01", "[[tokens]]", "# no comment", "Zürich"]


def test_tokens_may_be_called_anything(tmp_path):
    file = tmp_path / "tokens.toml"
    file.write_text("# Ours, with care.\n")
    secrets = [make(file, name, "--prefix", name) for name in ODD]
    assert names(file) == ODD
    assert [entry["prefixes"] for entry in tomllib.loads(file.read_text())["tokens"]] == [[name] for name in ODD]
    assert file.read_text().startswith("# Ours, with care.")
    grant = Tokens(str(file)).grant_of((("authorization", f"Bearer {secrets[1]}"),))
    assert grant.name == "trainer 🚀"


def test_files_of_earlier_releases_are_read_with_their_emoji(tmp_path):
    file = tmp_path / "tokens.toml"
    make(file, "first")
    file.write_text(file.read_text().replace('"first"', r'"trainer \ud83d\ude80, \\ud83d"'))
    assert names(file) == [r"trainer 🚀, \ud83d"]
    make(file, "second")
    assert len(names(file)) == 2


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_token_is_added_to_a_file_in_any_common_encoding(tmp_path, encoding):
    file = tmp_path / "tokens.toml"
    make(file, "Zürich")
    file.write_text(file.read_text(), encoding=encoding)
    assert names(file) == ["Zürich"]
    make(file, "second")
    assert names(file) == ["Zürich", "second"]


@pytest.mark.parametrize("content", [b'[[tokens]]\nname = "Z\xfcrich"\n', b"tokens = [\n", b"tokens = []\n"])
def test_an_invalid_file_is_left_unchanged(tmp_path, content):
    file = tmp_path / "tokens.toml"
    file.write_bytes(content)
    result = CliRunner().invoke(token, [str(file), "--name", "new", "--role", "read"])
    assert result.exit_code == 1
    assert "tokens.toml" in result.output
    assert (file.read_bytes(), [each.name for each in tmp_path.iterdir()]) == (content, ["tokens.toml"])


def test_a_time_without_a_zone_is_utc(tmp_path):
    file = tmp_path / "tokens.toml"
    secret = make(file, "local", "--expires", "30d")
    assert "expires = 2" in file.read_text()
    until = dt.datetime(2031, 3, 18, 15, 22, 19, tzinfo=dt.UTC)
    kept = [line for line in file.read_text().splitlines() if not line.startswith("expires")]
    file.write_text("\n".join([*kept, "expires = 2031-03-18T15:22:19"]))
    early = Tokens(str(file), wall=lambda: until.timestamp() - 1)
    early.grant_of((("authorization", f"Bearer {secret}"),))
    with pytest.raises(AccessDenied, match="expired"):
        Tokens(str(file), wall=until.timestamp).grant_of((("authorization", f"Bearer {secret}"),))


@pytest.mark.parametrize(("expires", "cause"), [("999999999d", "beyond the year"), ("soon", "90d"), ("1e9d", "90d")])
def test_an_impossible_expiry_is_rejected(tmp_path, expires, cause):
    file = tmp_path / "tokens.toml"
    result = CliRunner().invoke(token, [str(file), "--name", "a", "--role", "read", "--expires", expires])
    assert result.exit_code == 2
    assert cause in result.output
    assert not file.exists()


def test_the_error_for_an_invalid_tokens_file_names_it(tmp_path):
    file = tmp_path / "tokens.toml"
    file.write_bytes('name = "Zürich"'.encode("cp1252"))
    with pytest.raises(TokenFileError, match=r"tokens\.toml.*save it as UTF-8"):
        Tokens(str(file))


def test_a_rotation_names_the_expiry_that_it_keeps_and_is_refused_if_that_has_passed(tmp_path):
    file = tmp_path / "tokens.toml"
    make(file, "job", "--expires", "1h")
    rotate = [str(file), "--name", "job", "--rotate"]
    expiry = tomllib.loads(file.read_text())["tokens"][0]["expires"]
    assert f"expires at {expiry.isoformat()}" in CliRunner().invoke(token, rotate).stderr

    expired = file.read_text().replace(f"expires = {expiry.year}", "expires = 2020")
    file.write_text(expired)
    refused = CliRunner().invoke(token, rotate)
    assert (refused.exit_code, refused.stdout, file.read_text()) == (1, "", expired)
    assert "--expires" in refused.stderr

    secret = CliRunner().invoke(token, [*rotate, "--expires", "1h"]).stdout.strip()
    assert Tokens(str(file)).grant_of((("authorization", f"Bearer {secret}"),)).name == "job"


def test_a_revocation_that_misses_the_cluster_changes_the_file_and_fails(tmp_path, monkeypatch):
    file = tmp_path / "tokens.toml"
    make(file, "kept")
    make(file, "job")
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"127.0.0.1:{free_ports(1)[0]}")
    result = CliRunner().invoke(token, [str(file), "--name", "job", "--revoke", "--timeout", "0.1"])
    assert (result.exit_code, "not revoked in the cluster" in result.stderr, names(file)) == (1, True, ["kept"])
