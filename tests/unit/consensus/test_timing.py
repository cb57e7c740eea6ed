"""Limits on every protocol's timing options, and which of them a replica may override."""

import msgspec
import pytest

from replica.consensus.interface import Configuration, ConfigurationError, Member
from replica.consensus.registry import BUILT_IN, find_protocol
from replica.consensus.timing import describe_long_timeouts, overridden_options

SHORT = {"heartbeat_s": 0.05, "election_timeout_min_s": 1.0, "election_timeout_max_s": 2.0}


def stored(protocol, **options):
    members = tuple(Member(replica=replica, peer_address="", client_address="") for replica in (1, 2, 3))
    return Configuration(epoch=2, members=members, protocol=protocol, options=options)


@pytest.mark.parametrize("name", sorted(BUILT_IN))
def test_a_default_in_milliseconds_is_too_long_and_one_for_a_wan_is_not(name):
    spec = find_protocol(name)
    for field in msgspec.structs.fields(spec.options):
        if field.name.endswith("_s"):
            assert not describe_long_timeouts(spec, {field.name: 30 * field.default})
            for seconds in (1000 * field.default or 300, float("inf"), float("nan")):
                assert field.name in describe_long_timeouts(spec, {field.name: seconds})


@pytest.mark.parametrize(("protocol", "option"), [("raft", "lease_s"), ("raft", "lease_drift"), ("fpaxos", "q2")])
def test_leases_drift_and_quorums_cannot_be_overridden(protocol, option):
    with pytest.raises(ConfigurationError, match=f"{option} cannot be overridden"):
        overridden_options(find_protocol(protocol), stored(protocol), {option: 0})


def test_an_override_keeps_the_stored_lease_and_cannot_undercut_it():
    raft, long = find_protocol("raft"), {"election_timeout_min_s": 1000, "election_timeout_max_s": 2000}
    options = overridden_options(raft, stored("raft", lease_s=0.5, **long), SHORT)
    assert (options.lease_s, options.election_timeout_min_s) == (0.5, 1.0)
    with pytest.raises(ConfigurationError, match="lease_s"):
        overridden_options(raft, stored("raft", lease_s=500, **long), SHORT)


def test_a_plug_in_whose_lease_may_be_its_election_timeout_has_no_overrides():
    spec = find_protocol("multipaxos")
    capabilities = msgspec.structs.replace(spec.capabilities, reads=frozenset({"lease"}))
    with pytest.raises(ConfigurationError, match="has leases but no lease_s"):
        overridden_options(msgspec.structs.replace(spec, capabilities=capabilities), stored("multipaxos"), SHORT)
