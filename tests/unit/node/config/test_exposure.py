"""Which configurations are open to other machines."""

import pytest

from replica.node.config import load_config
from replica.node.config.exposure import awaits_authentication, plain_text_problem

PEER_TLS = {f"security.peer.{name}": "file" for name in ("certificate", "key", "authority")}
CLIENT_TLS = {"security.client.certificate": "file", "security.client.key": "file"}


def load(settings):
    return load_config(flags={"cluster": "c", "replica": 1, "data": "missing", "members": "1=h:1", **settings})


@pytest.mark.parametrize(
    ("settings", "listener"),
    [
        ({"listen.client": "10.0.0.1:1"}, "listen.client"),
        ({"listen.client": "127.0.0.1:1,[::]:1"}, "listen.client"),
        ({"listen.client": "db1:1", "security.tokens": "file", **PEER_TLS}, "listen.client"),
        ({"listen.peer": "0.0.0.0:1", **CLIENT_TLS}, "listen.peer"),
        ({"listeners": "127.0.0.1:1;0.0.0.0:2", "security.allow_anonymous": True}, "listeners[1].listen"),
    ],
)
def test_a_plain_listener_beyond_loopback_needs_the_setting_that_its_refusal_names(settings, listener):
    problem = plain_text_problem(load(settings))
    assert listener in problem
    assert "security.allow_plain_text = true" in problem
    assert not plain_text_problem(load(settings | {"security.allow_plain_text": True}))


@pytest.mark.parametrize(
    "settings",
    [
        {"listen.client": "localhost:1,[::1]:1,127.0.0.2:1", "listen.metrics": "0.0.0.0:2"},
        {"listen.client": "0.0.0.0:1", **CLIENT_TLS},
        {"listen.peer": "0.0.0.0:1", **PEER_TLS},
    ],
)
def test_loopback_metrics_and_tls_need_no_setting(settings):
    assert not plain_text_problem(load(settings))


@pytest.mark.parametrize(
    ("settings", "awaits"),
    [
        ({}, True),
        ({"security.allow_plain_text": True}, True),
        ({"security.allow_anonymous": True}, False),
        ({"security.tokens": "file"}, False),
        ({"security.client.authority": "file"}, False),
    ],
)
def test_tls_alone_awaits_authentication(settings, awaits):
    assert awaits_authentication(load(CLIENT_TLS | settings).security) == awaits
