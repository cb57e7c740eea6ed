"""Tests of the replicas' settings for single sign-on."""

import pytest

from replica.node.config import ConfigurationError, load_config
from replica.node.config.group_rules import GroupRule
from replica.node.config.shared import shared_settings

REPLICA = {"cluster": "c", "replica": 1, "data": "unused", "members": "1=127.0.0.1:7101"}
OIDC = {"issuer": "https://id.example.org", "client_id": "synod", "groups": '["cn=a,ou=b=vision:reader"]'}


def load(**changes):
    return load_config(flags=REPLICA | {f"security.oidc.{name}": value for name, value in (OIDC | changes).items()})


@pytest.mark.parametrize(
    ("field", "value"),
    [
        *(
            ("groups", rule)
            for rule in ("", "a", "a=root", "{team}={team}", "a={team}:reader", "a=b:root", "a=B:reader")
        ),
        *(("issuer", url) for url in ("http://id.example.org", "https://[", "id.example.org")),
        ("client_id", ""),
        ("roles_ttl_s", "nan"),
    ],
)
def test_a_wrong_setting_is_named(field, value):
    with pytest.raises(ConfigurationError, match=f"^security.oidc.{field}: "):
        load(**{field: value})


def test_a_new_member_gets_groups_whose_names_have_commas():
    assert load_config(flags=REPLICA | shared_settings(load())).security.oidc.groups == ["cn=a,ou=b=vision:reader"]


def test_a_wildcard_matches_only_a_whole_group_with_a_teams_name():
    rule = GroupRule("ml-{team}-staff={team}:writer")
    assert rule.roles_of("ml-a-b-staff") == ("a-b-write",)
    assert not any(map(rule.roles_of, ("a", "ml-a", "a-staff", "ml-staff", "ml--staff", "ml-A-staff", "xml-a-staff")))
