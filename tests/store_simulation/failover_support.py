"""The helpers that `test_failover` shares with other tests."""

from functools import partial
from random import Random

from .workloads.etcd import EtcdWorkload


def etcd_client(cluster, node):
    client = EtcdWorkload(cluster, Random(0))
    client.timeout_s = 60
    client.on_start()
    return partial(client.call, node=node)
