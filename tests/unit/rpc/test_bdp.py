"""The throttle of grpc-go's bandwidth-delay pings."""

from types import SimpleNamespace

from replica.rpc.bdp import BDP_PING, INTERVAL_S, BdpPingThrottle


def test_only_a_frequent_bdp_ping_is_held_and_every_ping_is_acknowledged():
    now, timers, acknowledged = 0.0, [], []
    loop = SimpleNamespace(time=lambda: now, call_later=lambda *timer: timers.append(timer))
    throttle = BdpPingThrottle(loop, acknowledged.append)
    for payload in (BDP_PING, BDP_PING, bytes(8)):
        throttle.on_ping(payload)
    assert acknowledged == [BDP_PING, bytes(8)]
    throttle.on_ping(BDP_PING)  # from a peer that does not wait
    ((now, release),) = timers
    release()
    assert (now, acknowledged.count(BDP_PING)) == (INTERVAL_S, 3)
    now += INTERVAL_S
    throttle.on_ping(BDP_PING)
    assert (len(timers), acknowledged.count(BDP_PING)) == (1, 4)
