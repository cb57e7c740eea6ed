"""When a client stops retrying a credential that replicas reject."""

from types import SimpleNamespace

from replica.client import Unauthenticated
from replica.client.transport.connector import Connector
from replica.client.transport.discovery import ClusterView
from replica.client.transport.reconnect import Reconnect

REJECTED = Reconnect("the token is not known here", mismatch=Unauthenticated)
BROKEN = Reconnect("connection reset", broken=True)


def test_the_replica_that_accepted_a_token_is_tried_again_after_its_stream_broke():
    connector = Connector(SimpleNamespace(endpoints=("a", "b", "c")), ClusterView(), timeout_s=1, follow_leader=True)
    connector.disconnected("c", BROKEN)
    connector.mismatches.clear()  # "c" is up again, and serves the client
    outcomes = [("c", BROKEN), ("a", REJECTED), ("b", REJECTED), ("c", BROKEN)]
    assert [connector.disconnected(*outcome) for outcome in outcomes] == [None] * 4
    assert isinstance(connector.disconnected("a", REJECTED), Unauthenticated)
