"""The helpers that `test_alarms` shares with other tests."""

from replica.rpc import Channel
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd import call


async def call_at(address, *arguments):
    async with Channel(address) as channel:
        return await call(channel, *arguments)


async def alarm(address, action, member=0, kind="NOSPACE"):
    request = pb.AlarmRequest(action=action, memberID=member, alarm=kind)
    return [each.memberID for each in (await call_at(address, "Maintenance/Alarm", request, pb.AlarmResponse)).alarms]
