"""The commands that `synod md sync` advises reach its store when they are pasted."""

import re
import shlex

import pytest
from click.testing import CliRunner

import synod
from deploy import Cluster
from synod.cli import main
from tests.integration.deploy.commands_support import done
from tests.support.host_clocks import HostClocks
from tests.support.trainings import TIMEOUT_S

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def flags(tmp_path_factory):
    """Yield the flags that reach a cluster with mutual TLS, which is not the chosen store."""
    directory = str(tmp_path_factory.mktemp("with tls") / "cluster")
    done("cluster", "up", "--folder", directory, "--replicas", "1", "--base-port", "0", "--tls")
    try:
        done("use", "local:")
        cluster = Cluster.open(directory)
        access = cluster.access
        tls = ["--tls-authority", access.authority, "--tls-certificate", access.certificate, "--tls-key", access.key]
        yield ["--endpoints", cluster.endpoints[0], "--timeout", str(TIMEOUT_S), *tls]
    finally:
        done("cluster", "down", "--folder", directory)


@pytest.fixture
def train(tmp_path, monkeypatch):
    """Return a function that trains offline on a host without a synchronized clock, and returns its spool."""
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "artifacts"))
    hosts = HostClocks(monkeypatch, tmp_path)
    (weights := tmp_path / "weights").write_text("weights")

    def train(host, **options):
        spool = hosts.switch(host)
        with synod.start_run(host, endpoints="memory:", prefix=f"{tmp_path.name}/", offline=True, **options) as run:
            run.log_model(weights, "net", aliases="production")
        return str(spool)

    return train


def sync(*arguments):
    return CliRunner().invoke(main, ["md", "sync", *arguments]).output


def paste(output, command):
    (advised,) = re.findall(rf"synod (md {command} [^`\n]*)", output)
    return done(*shlex.split(advised.replace("NUMBER", "2")))


def test_the_advice_about_attempts_works(flags, train, caplog):
    done("md", "sync", train("first", key="job"), *flags)
    refusal = sync(train("second", key="job"), *flags)
    assert "COMPLETE" in paste(refusal, "attempts")
    assert "uploaded" in paste(refusal, "sync")
    paste(caplog.text, "attempts")  # the name has changed, so the first attempt may be detached


def test_the_advice_about_an_alias_works(flags, train, tmp_path):
    first, second = train("first"), train("second")
    done("md", "sync", first, *flags)
    paste(sync(second, *flags), "alias")
    assert "net@2" in done("md", "show", "net@production", "--prefix", f"{tmp_path.name}/", *flags)


def test_a_token_is_asked_for_and_never_printed(flags, train):
    done("md", "sync", train("first", key="job"), *flags)
    refusal = sync(train("second", key="job"), *flags, "--token", "the-secret")
    assert (refusal.count("--token TOKEN"), "the-secret" in refusal) == (2, False)
