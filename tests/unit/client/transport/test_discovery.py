"""Tests of endpoint selection, leader hints and backoff."""

import random

import pytest

from replica.client.transport.discovery import BACKOFF_MAX_S, HINTS_IN_A_ROW_MAX, ClusterView, Discovery


def discovery(*endpoints: str) -> Discovery:
    return Discovery(endpoints, random.Random(1))


def test_the_first_round_tries_all_endpoints_without_waiting():
    found = discovery("a", "b", "c")
    assert [found.next() for _ in range(3)] == [("a", 0.0), ("b", 0.0), ("c", 0.0)]


def test_later_rounds_wait_longer_and_longer_up_to_a_bound():
    found = discovery("a", "b")
    waits = [found.next()[1] for _ in range(40)]
    assert 0 < waits[2] < waits[6] < waits[10] <= BACKOFF_MAX_S
    assert max(waits) <= BACKOFF_MAX_S
    assert min(waits[20:]) >= BACKOFF_MAX_S / 2


def test_the_backoff_has_jitter():
    one, other = Discovery(["a"], random.Random(1)), Discovery(["a"], random.Random(2))
    assert [one.next()[1] for _ in range(9)] != [other.next()[1] for _ in range(9)]


def test_a_hint_is_followed_at_once_even_to_an_unknown_endpoint():
    found = discovery("a", "b")
    found.next()
    found.learn(["a", "b"])
    found.hint("z")
    assert found.next() == ("z", 0.0)


def test_seeds_come_before_an_advertised_address_until_one_has_served():
    found = discovery("a", "b")
    found.next()
    found.hint("z")
    assert [found.next(), found.next()] == [("b", 0.0), ("z", 0.0)]
    found.learn(["y", "z"])
    found.progress()
    found.hint("y")
    assert found.next() == ("y", 0.0)


def test_a_nearer_replica_is_tried_before_the_seeds():
    found = discovery("a", "b")
    found.next()
    found.visit("z")
    assert found.next() == ("z", 0.0)


@pytest.mark.parametrize("advertised", ["xyz", "abc", "bca", "cab", "ccc", "xcy"])
@pytest.mark.parametrize("leader", range(3))
@pytest.mark.parametrize("welcomed", [False, True])
def test_the_leader_is_found_among_the_seeds_whatever_the_replicas_advertise(advertised, leader, welcomed):
    found, tried = discovery(*"abc"), []
    while (endpoint := found.next()[0]) != "abc"[leader]:
        tried.append(endpoint)
        assert len(tried) < 3 * HINTS_IN_A_ROW_MAX, tried
        if endpoint in "abc":
            if welcomed:
                found.learn(advertised)
            found.hint(advertised[leader])
    if advertised == "xyz":
        assert set(tried) <= set("abc")


def test_during_an_election_all_seeds_come_before_each_advertised_address():
    found = discovery(*"abc")
    found.learn("xyz")
    assert "".join(found.next()[0] for _ in range(12)) == "abcxabcyabcz"


def test_a_hint_is_followed_however_long_the_endpoints_were_down_before():
    found = discovery("a")
    for _ in range(4 * HINTS_IN_A_ROW_MAX):
        found.failed(found.next()[0], "it is down")
        found.hint("")
    found.hint("b")
    assert found.next() == ("b", 0.0)


def test_hints_are_followed_again_after_a_backoff():
    found = discovery("a")
    for _ in range(HINTS_IN_A_ROW_MAX + 1):
        found.hint("b")
        assert found.next()
    found.hint("c")
    assert found.next() == ("c", 0.0)


def test_replicas_that_point_at_each_other_are_not_followed_forever():
    found = discovery("a", "b")
    waits = []
    for step in range(4 * HINTS_IN_A_ROW_MAX):
        found.hint("b" if step % 2 else "a")
        waits.append(found.next()[1])
    assert waits[:HINTS_IN_A_ROW_MAX] == [0.0] * HINTS_IN_A_ROW_MAX
    assert sum(waits) > 0


def test_a_response_resets_the_backoff():
    found = discovery("a", "b")
    for _ in range(10):
        found.failed(found.next()[0], "it is down")
    found.progress()
    assert found.next()[1] == 0.0
    assert "down" not in found.diagnosis()


def test_staying_tries_the_same_endpoint_once_more():
    found = discovery("a", "b")
    found.next()
    found.stay()
    assert found.next() == ("a", 0.0)
    assert found.next()[0] == "b"


def test_announced_endpoints_are_added_to_the_seeds():
    found = discovery("name-in-front")
    found.learn(["a", "b", ""])
    assert list(found.known) == ["name-in-front", "a", "b"]
    found.learn(["c"])
    assert list(found.known) == ["name-in-front", "c"]
    assert found.next()[0] == "name-in-front"


def test_the_diagnosis_names_the_last_failure_of_each_endpoint():
    found = discovery("a", "b")
    found.failed("a", "a: refused")
    found.failed("b", "b: silent")
    found.failed("a", "a: another cluster")
    assert found.diagnosis() == "b: silent; a: another cluster"


def fail_at_hint(found: Discovery, hint: str) -> None:
    found.hint(hint)
    while found.next()[0] != hint:
        pass
    found.hint("")


def test_an_unreachable_leader_is_reported_to_the_replica_that_named_it():
    found = discovery("port")
    found.learn(["a", "b", "c"])
    found.next()
    fail_at_hint(found, "b")
    assert (found.next(), found.unreachable) == (("port", 0.0), "b")
    found.progress("b")
    assert found.unreachable == "b", "the next stream needs forwarding too"
    found.visit("b")
    found.next()
    found.progress("b")
    assert not found.unreachable


def forwarded_to_b() -> Discovery:
    found = discovery("port")
    found.learn(["a", "b", "c"])
    found.next()
    fail_at_hint(found, "b")
    found.next()
    found.progress("b")
    return found


def test_a_forwarded_client_uses_only_its_seeds_until_an_advertised_address_is_reached():
    found = forwarded_to_b()
    assert {found.next()[0] for _ in range(8)} == {"port"}
    found.hint("c")
    assert (found.next(), found.unreachable) == (("port", 0.0), "c")
    assert set(found.avoided) == {"a", "b", "c"}
    found.reached("a")
    assert found.avoided == ("c",)
    assert {found.next()[0] for _ in range(4)} == {"port", "a", "b", "c"}


def test_a_forwarded_client_backs_off_at_a_replica_that_only_redirects():
    found, waits = forwarded_to_b(), []
    for _ in range(8 * HINTS_IN_A_ROW_MAX):
        found.hint("c")
        waits.append(found.next()[1])
    assert sum(waits) > 0


def test_a_leader_that_died_is_forgotten_once_another_one_serves():
    found = discovery("port")
    found.next()
    fail_at_hint(found, "b")
    found.next()
    found.progress("a")
    assert not found.avoided


def test_a_client_with_an_endpoint_for_every_member_asks_for_forwarding_too():
    found = discovery("x", "y", "z")
    found.learn(["a", "b", "c"])
    found.next()
    fail_at_hint(found, "b")
    assert found.unreachable == "b"


@pytest.mark.parametrize("silent", [False, True])
def test_a_silent_leader_is_reported_at_once_and_a_reset_connection_is_tried_again(silent):
    found = discovery("a", "b", "c")
    found.next()
    found.progress("a")
    found.not_reached(silent=silent)
    assert (found.next()[0], found.unreachable) == ("b", "a" if silent else "")


def test_a_port_that_has_the_leaders_address_but_leads_to_a_follower_asks_for_forwarding():
    found = discovery("a")
    found.learn(["a", "b", "c"])
    found.hint(found.next()[0])
    assert (found.next(), found.unreachable) == (("a", 0.0), "a")


def test_the_rotation_skips_a_hinted_leader_that_has_just_failed() -> None:
    endpoints = discovery("follower", "dead", "other")
    attempts = []
    for hint in ("dead", "", "", "", ""):
        attempts.append(endpoints.next()[0])
        endpoints.hint(hint)
    assert attempts == ["follower", "dead", "other", "follower", "dead"]


def test_a_load_balancer_that_responds_again_does_not_prove_the_advertised_addresses():
    view = ClusterView()
    found = Discovery(["balancer"], random.Random(0), view)
    found.learn(["a", "b", "c"])
    found.next()
    found.not_reached(silent=True)
    assert found.avoided == ("balancer",)
    found.reached("balancer")
    assert not found.avoided
    assert view.may_be_balanced(["balancer"])
