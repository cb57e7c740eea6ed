"""Every method of the client-facing services is called by random seeds, or is excused here with a reason."""

import pytest

from replica.rpc import Server
from replica.wire.etcd import election_pb2, lock_pb2, rpc_pb2
from replica.wire.v1 import admin_pb2, client_pb2

from .operations import OPERATIONS
from .scenario import run_seed
from .scripted import simulate
from .workloads import WORKLOADS

SEEDS_MAX = 30

EXCUSED = {
    "They are refused, and change nothing.": {
        "Cluster": "MemberAdd MemberRemove MemberUpdate MemberPromote",
        "Maintenance": "Downgrade",
    },
    "They only report, and no guarantee rests on the report.": {
        "Cluster": "MemberList",
        "Maintenance": "Status Hash HashKV",
        "Auth": "AuthStatus UserGet UserList RoleGet RoleList",
        "Admin": "Status Digest Verify Settings MeasureLinks Metrics GetArtifactRoot",
    },
    "They translate to operations that the simulator sends through Synod's own API.": {
        "Maintenance": "Defragment MoveLeader",
        "Auth": "AuthEnable UserAdd UserGrantRole UserRevokeRole RoleAdd RoleGrantPermission",
    },
    "It sends the pages of the simulated `Range`, at one revision. The gateway's tests compare the two.": {
        "KV": "RangeStream"
    },
    "They change the same replicated state as the simulated revocation. tests/integration/access has each.": {
        "Auth": "AuthDisable UserDelete UserChangePassword RoleDelete RoleRevokePermission",
    },
    "They store a setting or a note on which no guarantee rests.": {
        "Maintenance": "Alarm",
        "Admin": "SetRetention SetArtifactRoot RecordBackup RecordFindings",
    },
    "A restore starts another cluster. tests/integration/backup/test_restore_order.py searches those.": {
        "Maintenance": "Snapshot",
        "Admin": "Backup",
    },
    "They need an earlier release or an identity provider.": {"Admin": "HoldFeatureLevel LoginOidc"},
    "The simulator injects its faults from outside.": {"Admin": "InjectFaults"},
}


async def run_and_list_calls(seed, **options):
    called, accept = set(), Server.accept

    def record(server, call):
        called.add(call.path.rpartition(".")[2])
        accept(server, call)

    Server.accept = record
    await run_seed(seed, **options)
    return {"called": sorted(called)}


@pytest.mark.heavy
def test_each_method_is_simulated_or_excused():
    modules = (rpc_pb2, lock_pb2, election_pb2, admin_pb2, client_pb2)
    services = [service for module in modules for service in module.DESCRIPTOR.services_by_name.values()]
    methods = {f"{service.name}/{method.name}" for service in services for method in service.methods}
    excused = {f"{service}/{name}" for each in EXCUSED.values() for service in each for name in each[service].split()}
    assert excused <= methods
    missing = methods - excused
    for seed in range(SEEDS_MAX):
        kinds = {"workloads": list(WORKLOADS)[seed::8], "operations": [OPERATIONS[seed % len(OPERATIONS)]]}
        result = simulate(run_and_list_calls, seed=seed, seconds=4, protocol="raft", faults=[], **kinds)
        assert result["violation"] is None
        missing -= set(result["called"])
        if not missing:
            break
    assert not missing, "call these in a workload or a command, or add them to EXCUSED"
