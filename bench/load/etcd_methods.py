"""The gRPC paths of the etcd methods that the harness calls. Their messages are in `replica.wire.etcd`."""

from typing import Final

PUT: Final = "/etcdserverpb.KV/Put"
RANGE: Final = "/etcdserverpb.KV/Range"
RANGE_STREAM: Final = "/etcdserverpb.KV/RangeStream"
DELETE_RANGE: Final = "/etcdserverpb.KV/DeleteRange"
TXN: Final = "/etcdserverpb.KV/Txn"
WATCH: Final = "/etcdserverpb.Watch/Watch"
STATUS: Final = "/etcdserverpb.Maintenance/Status"
HASH: Final = "/etcdserverpb.Maintenance/HashKV"
MEMBER_LIST: Final = "/etcdserverpb.Cluster/MemberList"
AUTHENTICATE: Final = "/etcdserverpb.Auth/Authenticate"
