"""The etcd v3 API gateway: unmodified etcd clients work on any protocol with a total order.

`gateway` registers the services on a replica's client listener. `docs/how-to/etcd.md` lists the differences from etcd
and shows how to connect clients.
"""
