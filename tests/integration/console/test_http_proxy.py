"""File transfers through a forward proxy."""

import os
import random
import shutil

import pytest
from anyio.from_thread import start_blocking_portal
from click.testing import CliRunner

import synod
from synod.cli import main
from synod.datasets.content import ContentError
from synod.filestore import http_proxy
from synod.filestore.http_proxy import proxy_for, proxy_hint
from synod.metadata.storage import artifact_root
from synod.metadata.tracking.connections import CONNECTIONS
from tests.support.mlflow import console_process
from tests.support.proxies import forward_proxy
from tests.support.team_site import team_site
from tests.unit.metadata.transfer.backup.support import train


@pytest.fixture(autouse=True)
def no_inherited_proxy(monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


def test_a_proxy_is_chosen_only_on_request_and_never_sees_a_token_in_plain_text(monkeypatch):
    for name, value in {
        "HTTPS": "proxy.invalid:3128",
        "HTTP": "socks5://a:secret@b.invalid",
        "NO": ".own.invalid",
    }.items():
        monkeypatch.setenv(f"{name}_PROXY", value)
    assert not proxy_for("https://console.invalid")
    assert "SYNOD_USE_PROXY=1" in proxy_hint("https://console.invalid")
    monkeypatch.setenv("SYNOD_USE_PROXY", "1")
    assert proxy_for("https://console.invalid") == "http://proxy.invalid:3128"
    assert proxy_for("https://console.own.invalid:8400") == proxy_for("http://127.0.0.1:8400") == ""
    with pytest.raises(ContentError, match="HTTP_PROXY must be") as raised:
        proxy_for("http://console.invalid")
    assert "secret" not in str(raised.value)


@pytest.mark.peers
@pytest.mark.parametrize("scheme", ["https", "http"])
def test_a_model_is_logged_and_downloaded_through_a_proxy(tmp_path, monkeypatch, scheme):
    monkeypatch.setattr(artifact_root, "_has_directory", lambda _: False)
    monkeypatch.setattr(http_proxy, "is_loopback", lambda _: False)
    with team_site(tmp_path, monkeypatch) as site, start_blocking_portal() as portal:
        CliRunner().invoke(main, "certs tls --server console --host 127.0.0.1")
        monkeypatch.setenv("SSL_CERT_FILE", "tls/authority.pem")
        tls = ["--certificate=tls/console.pem", "--key=tls/console.key"] if scheme == "https" else []
        with (
            console_process(site.endpoints, tmp_path / "root", "--teams", *tls) as console,
            portal.wrap_async_context_manager(forward_proxy(tmp_path, "ann:p@ss")) as proxy,
        ):
            monkeypatch.setenv(f"{scheme}_proxy", f"http://ann:wrong@{proxy}")
            site.run(f"md root --console {console.url}")
            site.run("team add vision")
            monkeypatch.setenv("SYNOD_USE_PROXY", "1")
            assert "407" in site.run("team usage", 1).stderr

            monkeypatch.setenv(f"{scheme}_proxy", f"http://ann:p%40ss@{proxy}")
            md, weights = site.metadata("vision", site.member("vision", "ann")), random.Random(0).randbytes(1 << 20)
            train(md, "run", weights)
            shutil.rmtree(tmp_path / "cache", ignore_errors=True)
            monkeypatch.setenv("SYNOD_TOKEN", site.member("vision", "bob"))
            site.stack.callback(CONNECTIONS.close)
            assert (synod.download("net@best", prefix="teams/vision/md/") / "0.bin").read_bytes() == weights + b"0"
