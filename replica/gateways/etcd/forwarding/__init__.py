"""Forwards etcd calls from a replica that cannot serve them to the gateway of a healthy member.

etcd's clients send every replica its share of their calls for as long as it accepts connections, and do not repeat a
failed write. They cannot be sent away either. After a GOAWAY, grpc-go and grpcio reconnect at once, and they repeat a
refused stream only once, perhaps at the same replica. Closing the listener would also silence the status and probes.

So the replica, the *origin*, passes each call and its caller's credentials to another member, the *upstream*. That
member authenticates, limits and serves the call as one of its own, and never forwards it again. The origin's state
takes no part, so it may be stale, damaged or absent.

`router` decides where a call runs, and `upstreams` finds the member. `client` and `server` are the two ends of
`protocol`. `relays` keep a stream open while it moves between members.
"""
