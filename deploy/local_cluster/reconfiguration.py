"""Membership changes of a local cluster (add, replace, remove), protocol switches, and recovery from quorum loss."""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress

from deploy.administration import admin
from deploy.administration.members import ChangeInDoubt, ChangeRejected, Members, ProtocolSwitch
from deploy.administration.messages import admin_pb2
from deploy.configuration.layout import ReplicaLayout
from deploy.drivers import Driver
from deploy.local_cluster.directory import ClusterDirectory, ClusterError, absolute_name, cluster_errors
from deploy.local_cluster.network import ClusterNetwork
from deploy.local_cluster.supervisor import Supervisor
from replica.consensus.interface import Configuration, ConfigurationError, Member

ProtocolOptions = Mapping[str, int | float | str | bool]

SWITCH_IN_DOUBT = "it is not known whether the switch was or will be made; repeating it is safe"


class BaseReconfigurer:
    """The parts of a cluster that a membership change uses."""

    def __init__(
        self, directory: ClusterDirectory, driver: Driver, supervisor: Supervisor, network: ClusterNetwork
    ) -> None:
        self._directory = directory
        self._driver = driver
        self._supervisor = supervisor
        self._network = network


class Reconfigurer(BaseReconfigurer):
    """Implements the membership methods of `Cluster`, which documents them.

    A pending change is recorded in the new replica's layout (``replaces`` or ``arriving``), so that it can be resumed.
    """

    def replace(
        self, old: int, new: int | None, options: ProtocolOptions | None, timeout_s: float, *, force: bool = False
    ) -> int:
        leaving = self._directory.replica(old)
        entry = self._pending(old, new) or self._create(new, leaving)
        command = f"synod member replace {old}"
        try:
            self._join(entry, _join_request(entry, options, force=force), timeout_s, command)
        except ChangeRejected as rejection:
            with cluster_errors():
                joined = self._members().has(entry.replica)
            if joined:
                raise ClusterError(
                    f"{rejection}: replica {entry.replica} is a member now, and replica {old} still is; `{command}` "
                    "resumes the change"
                ) from None
            self._discard(entry)
            raise ClusterError(f"{rejection}: nothing was changed, replica {old} is still a member") from None
        self._supervisor.retire(leaving)
        self._directory.layout.replicas.remove(entry)
        self._directory.layout.replicas[self._directory.layout.replicas.index(leaving)] = entry
        entry.replaces = 0
        self._finish()
        return entry.replica

    def add(
        self, new: int | None, region: str, options: ProtocolOptions | None, timeout_s: float, *, force: bool = False
    ) -> int:
        entry = self._pending(0, new) or self._create(new, ReplicaLayout(replica=0, peer="", client="", region=region))
        try:
            self._join(entry, _join_request(entry, options, force=force), timeout_s, "synod member add")
        except ChangeRejected as rejection:
            self._discard(entry)
            raise ClusterError(f"{rejection}: nothing was changed, replica {entry.replica} was discarded") from None
        entry.arriving = False
        self._finish()
        return entry.replica

    def remove(self, replica: int, timeout_s: float) -> None:
        leaving = self._directory.replica(replica)
        if pending := next((e for e in self._directory.layout.replicas if e.replaces or e.arriving), None):
            raise ClusterError(f"replica {pending.replica} is still being added: finish that first")
        try:
            self._change(admin_pb2.ReplaceMemberRequest(remove=replica), timeout_s, f"synod member remove {replica}")
        except ChangeRejected as rejection:
            raise ClusterError(f"{rejection} (replica {replica} is still a member)") from None
        self._supervisor.retire(leaving)
        self._directory.layout.replicas.remove(leaving)
        self._finish()

    def switch_protocol(
        self,
        name: str,
        options: ProtocolOptions | None,
        *,
        reset: bool,
        dry_run: bool,
        timeout_s: float,
        force: bool = False,
    ) -> ProtocolSwitch:
        members, name = self._members(), absolute_name(name)
        try:
            with cluster_errors():
                if name == self._directory.layout.protocol and _is_file(name):
                    running = members.current().protocol
                    name = running if _is_file(running) else name
                done = members.switch_protocol(
                    name, options, reset=reset, dry_run=dry_run, force=force, timeout_s=timeout_s
                )
        except ChangeRejected as rejection:
            raise ClusterError(str(rejection)) from None
        except ChangeInDoubt as error:
            raise ClusterError(f"{error}: {SWITCH_IN_DOUBT}") from None
        if not dry_run:
            self._record_protocol(done.protocol, done.options)
            self._directory.save()
        return done

    def recover(self, survivors: Sequence[int]) -> None:
        from replica.consensus.registry import find_protocol
        from replica.storage.data_directory import read_identity
        from replica.storage.errors import StorageError
        from replica.storage.inspection import inspect_directory
        from replica.storage.quorum_loss import force_new_cluster

        if self._directory.layout.driver in {"docker", "hosts"}:
            raise ClusterError("the data is in the containers' volumes: run `synod recover` on each survivor's")
        left = [self._directory.replica(replica) for replica in sorted(set(survivors))]
        if not left:
            raise ClusterError("no survivor was named")
        self._check_survivors([entry.replica for entry in left])
        self._supervisor.stop_all()
        self._directory.layout.successor = self._directory.layout.successor or uuid.uuid4().hex
        self._directory.save()
        successor, ids = self._directory.layout.successor, [each.replica for each in left]

        def convert(replica: int, *, dry_run: bool) -> None:
            data = self._directory.path / f"replica-{replica}" / "data"
            try:
                if read_identity(data).cluster != successor:
                    # The layout does not know of a switch that was made by endpoints.
                    spec = find_protocol(inspect_directory(data).log.protocol or self._directory.layout.protocol)
                    made = force_new_cluster(data, successor, spec, ids, dry_run=dry_run)
                    if not dry_run:
                        self._record_protocol(made.protocol, made.options)
            except (StorageError, ConfigurationError) as error:
                raise ClusterError(f"replica {replica}: {error} (all replicas are stopped)") from None

        # Survivors may be in different epochs, and one that was converted would wait forever for one that cannot be.
        for replica in ids[1:]:
            convert(replica, dry_run=True)
        for replica in ids:
            convert(replica, dry_run=False)
        self._directory.layout.cluster, self._directory.layout.successor = self._directory.layout.successor, ""
        self._directory.layout.replicas = left
        self._directory.save()

    def _check_survivors(self, survivors: Sequence[int]) -> None:
        """Raise `ClusterError` if a recovery would be refused. Running replicas are asked, and keep running."""
        from replica.consensus.registry import find_protocol
        from replica.storage.errors import DirectoryInUse, StorageError
        from replica.storage.inspection import inspect_directory
        from replica.storage.quorum_loss import force_new_cluster, require_recoverable, survivor_configuration

        with cluster_errors():
            statuses = {reply.replica: reply for reply in self._members().statuses().values() if reply.members}
        layout = self._directory.layout
        for replica in survivors:
            data = self._directory.path / f"replica-{replica}" / "data"
            try:
                if (status := statuses.get(replica)) is not None:
                    survivor_configuration(find_protocol(status.protocol), _configuration_of(status), survivors)
                elif not layout.successor:  # else an interrupted recovery has stopped everything already
                    try:
                        spec = find_protocol(inspect_directory(data).log.protocol or layout.protocol)
                        force_new_cluster(data, uuid.uuid4().hex, spec, survivors, dry_run=True)
                    except DirectoryInUse:
                        require_recoverable(find_protocol(layout.protocol))
            except (StorageError, ConfigurationError) as error:
                raise ClusterError(f"replica {replica}: {error}; nothing was stopped or changed") from None

    def _pending(self, old: int, new: int | None) -> ReplicaLayout | None:
        """Return the new replica of an interrupted change that replaces ``old`` (0: an addition), if any."""
        for entry in self._directory.layout.replicas:
            same = entry.replaces == old if old else entry.arriving
            if same and new in {None, entry.replica}:
                return entry
            if entry.replaces:
                raise ClusterError(
                    f"replica {entry.replica} is still replacing replica {entry.replaces}: "
                    f"`synod member replace {entry.replaces}` finishes that first"
                )
            if entry.arriving:
                raise ClusterError(
                    f"replica {entry.replica} is still being added: `synod member add` finishes that first"
                )
        return None

    def _create(self, new: int | None, like: ReplicaLayout) -> ReplicaLayout:
        """Add a new replica to the layout, in the region of ``like``. It replaces ``like`` unless that has id 0."""
        new = self._directory.new_replica_id(new)
        try:
            self._members().coordinator()
        except admin.AdminError as error:
            raise ClusterError(f"{error}, so no change can be decided: nothing was changed") from None
        entry = ReplicaLayout(
            replica=new,
            client="",
            peer="",
            region=like.region,
            zone=like.zone,
            joining=True,
            replaces=like.replica,
            arriving=not like.replica,
        )
        with cluster_errors():
            self._driver.place(self._directory.layout, entry, base_port=0, metrics=bool(like.metrics))
        self._directory.layout.last_replica = new
        self._directory.layout.replicas.append(entry)
        self._directory.issue_certificates()
        self._directory.save()
        return entry

    def _join(
        self, entry: ReplicaLayout, request: admin_pb2.ReplaceMemberRequest, timeout_s: float, command: str
    ) -> None:
        """Start a new replica, make it a member and wait until it is ready. Raises `ChangeRejected`."""
        self._supervisor.ensure_running(entry)
        self._change(request, timeout_s, command)
        self._supervisor.wait_ready([entry.replica], timeout_s)
        self._network.apply_topology()  # shapes the links to the new replica
        self._network.apply_partition([entry.replica])

    def _change(self, request: admin_pb2.ReplaceMemberRequest, timeout_s: float, command: str) -> None:
        """Commit a membership change. Raises `ChangeRejected`, or `ClusterError` if the outcome is unknown."""
        try:
            with cluster_errors():
                self._members().change(request, timeout_s)
        except ChangeInDoubt as error:
            raise ClusterError(
                f"{error}: it is not known whether the change was or will be made; nothing was stopped, and "
                f"`{command}` resumes the change"
            ) from None

    def _discard(self, entry: ReplicaLayout) -> None:
        self._supervisor.stop(entry)
        self._directory.layout.replicas.remove(entry)
        self._directory.save()

    def _members(self) -> Members:
        return Members([entry.client for entry in self._supervisor.running()], self._directory.access)

    def _record_protocol(self, name: str, options: ProtocolOptions) -> None:
        layout = self._directory.layout
        layout.options = dict(options)
        if not (_is_file(name) and _is_file(layout.protocol)):
            layout.protocol = name

    def _finish(self) -> None:
        """Save the layout with the replicas' protocol and options, which may have changed."""
        from replica.node.config import parse_scalar

        with suppress(admin.AdminError):  # no replica responds
            current = self._members().current()
            options = {name: parse_scalar(text) for name, text in current.options.items()}
            self._record_protocol(current.protocol, options)
        self._directory.save()


def _configuration_of(status: admin_pb2.StatusReply) -> Configuration:
    from replica.node.config import parse_scalar

    members = tuple(
        Member(
            replica=m.replica,
            peer_address=m.peer_address,
            client_address=m.client_address,
            region=m.region,
            zone=m.zone,
        )
        for m in status.members
    )
    options = {name: parse_scalar(text) for name, text in status.options.items()}
    return Configuration(epoch=status.epoch, members=members, protocol=status.protocol, options=options)


def _is_file(protocol: str) -> bool:
    """Return True for ``path.py:ATTRIBUTE``. Replicas in containers know the file by another path than the layout."""
    return protocol.rpartition(":")[0].endswith(".py")


def _join_request(
    entry: ReplicaLayout, options: ProtocolOptions | None, *, force: bool
) -> admin_pb2.ReplaceMemberRequest:
    from replica.node.config import spell

    return admin_pb2.ReplaceMemberRequest(
        remove=entry.replaces,
        add=entry.replica,
        peer_address=entry.peer,
        client_address=entry.client,
        region=entry.region,
        zone=entry.zone,
        in_steps=True,
        force=force,
        options={name: spell(value) for name, value in (options or {}).items()},
    )
