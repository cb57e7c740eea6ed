"""Analytic performance models that predict the throughput and latency of replication protocols.

There are two. The *study's model* (`queueing`, `quorum_latency`, `rounds`, `formulas`, `network_latency`) is that of
Ailijiang, Charapko and Demirbas, SIGMOD 2019: a bottleneck replica with a per-message service time, a queue in front of
it, and order statistics of the network. Its constants (`message_costs`) reproduce its `figures`. The *Synod model*
(`synod_model`) adds batching, fsync, per-operation CPU time, and replicas that share one machine's cores. Its constants
come from microbenchmarks (`bench.calibration`), never from the runs that validate it.

    latency = waiting + service + D_L (client to leader) + D_Q (leader to quorum)

Units are milliseconds and operations per second, unless a name says otherwise. A load beyond capacity raises
`Saturated` rather than yielding a negative or infinite latency.
"""

from .errors import ModelError, Saturated

__all__ = ["ModelError", "Saturated"]
