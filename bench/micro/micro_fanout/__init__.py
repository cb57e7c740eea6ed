"""Benchmark of the servers' CPU time for many clients, watches, leases and lock waiters, in Synod and etcd.

``python -m bench.micro.micro_fanout`` takes a new cluster of three through all steps, for each system in turn: etcd and
Synod under etcd's Go client (``load.go``), and Synod under its own (``load.py``). The servers have default settings.

A fifth of the watches are on one hot key, and each of the others is on a prefix of its own. A step ends when every
watch has received its events. The run fails if a watch ends or misses an event, or if a lease is lost.
"""
