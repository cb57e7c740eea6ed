"""The etcd v3 API gateway: unmodified etcd clients work on any protocol with a total order.

`gateway` registers the services on a replica's client listener. `docs/reference/etcd.md` lists the differences from
etcd.
"""
