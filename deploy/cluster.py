"""A cluster that lives in a folder, and how its members change. `deploy.described` makes it, `deploy.running` runs it.

Every method that changes something saves the layout, so that the next command (or a person) finds the cluster as it
is. Methods raise `ClusterError` with one clear line.
"""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress

from deploy import admin
from deploy.described import BASE_PORT, ClusterError, default_folder, one_line
from deploy.layout import (
    ReplicaLayout,
)
from deploy.members import Doubtful, Members, Refused
from deploy.running import READY_TIMEOUT_S, STOP_TIMEOUT_S, ReplicaStatus, Running
from replica.consensus.interface import ConfigurationError
from replica.wire.v1 import admin_pb2

__all__ = ["BASE_PORT", "READY_TIMEOUT_S", "Cluster", "ClusterError", "ReplicaStatus", "default_folder"]


class Cluster(Running):
    """One cluster and its driver."""

    _refusal = "no replica leads at the moment"

    def replace(
        self,
        old: int,
        new: int | None = None,
        *,
        options: Mapping[str, int | float | str | bool] | None = None,
        timeout_s: float = READY_TIMEOUT_S,
    ) -> int:
        """Put a new replica in the place of ``old`` while the cluster works; returns its id.

        The new one starts empty, the leader decides the next configuration, the new one fetches the state and votes
        once its peers have taken its disk on record. Only then is the old one stopped. If the change is refused for
        certain, the new replica is stopped again and nothing has changed. If it is not known whether the change was or
        will be decided, the new replica is kept running, and another call for ``old`` goes on from there. ``options``
        of the protocol change with the members.
        """
        with one_line():
            leaving = self.layout.replica(old)
        entry = self._unfinished(old, new) or self._newcomer(new, leaving)
        if not self._driver.alive(self.folder, entry):
            self._start(entry)
        if not self._decide(_request(entry, options), timeout_s, f"synod member replace {old}"):
            with one_line():
                joined = self._members().has(entry.replica)
            if joined:
                raise ClusterError(
                    f"{self._refusal}: replica {entry.replica} is a member now, and replica {old} still is; `synod "
                    f"member replace {old}` goes on from here"
                )
            self._stop(entry, STOP_TIMEOUT_S)
            self.layout.replicas.remove(entry)
            self._save()
            raise ClusterError(f"{self._refusal}: nothing was changed, replica {old} is still a member")
        self.wait_ready([entry.replica], timeout_s=timeout_s)
        self.apply_topology()  # the others have a link to the new one now
        with one_line():
            if self._driver.alive(self.folder, leaving):
                self._driver.stop(self.folder, leaving, STOP_TIMEOUT_S)
        self.layout.replicas.remove(entry)
        self.layout.replicas[self.layout.replicas.index(leaving)] = entry
        entry.replaces = 0
        self._follow_options()
        self._save()
        return entry.replica

    def add(
        self,
        new: int | None = None,
        *,
        region: str = "",
        options: Mapping[str, int | float | str | bool] | None = None,
        timeout_s: float = READY_TIMEOUT_S,
    ) -> int:
        """Make the cluster larger by one while it works; returns the id of the new replica.

        It goes as `replace` does: the new replica starts empty, the leader decides, and this returns when the new one
        has the state, votes and serves. A refusal leaves everything as it was; after a doubtful end another call goes
        on.
        """
        entry = self._unfinished(0, new) or self._newcomer(
            new, ReplicaLayout(replica=0, peer="", client="", region=region)
        )
        if not self._driver.alive(self.folder, entry):
            self._start(entry)
        if not self._decide(_request(entry, options), timeout_s, "synod member add"):
            self._stop(entry, STOP_TIMEOUT_S)
            self.layout.replicas.remove(entry)
            self._save()
            raise ClusterError(f"{self._refusal}: nothing was changed, replica {entry.replica} is gone again")
        self.wait_ready([entry.replica], timeout_s=timeout_s)
        self.apply_topology()
        entry.arriving = False
        self._follow_options()
        self._save()
        return entry.replica

    def remove_member(self, replica: int, *, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Make the cluster smaller by one while it works. The replica is stopped once the others have gone on without
        it; its folder stays.

        Raises `ClusterError`, and nothing is changed, for the last member, and where the others would be no majority of
        what is up.
        """
        with one_line():
            leaving = self.layout.replica(replica)
        if unfinished := next((e for e in self.layout.replicas if e.replaces or e.arriving), None):
            raise ClusterError(f"replica {unfinished.replica} is still being added: finish that first")
        request = admin_pb2.ReplaceMemberRequest(remove=replica)
        if not self._decide(request, timeout_s, f"synod member remove {replica}"):
            raise ClusterError(f"{self._refusal} (replica {replica} is still a member)")
        with one_line():
            if self._driver.alive(self.folder, leaving):
                self._driver.stop(self.folder, leaving, STOP_TIMEOUT_S)
        self.layout.replicas.remove(leaving)
        self._follow_options()
        self._save()
        try:
            self.wait_ready(self._running(), timeout_s=timeout_s)
        except ClusterError as error:
            self.notes.append(f"the others are not all well: {error}")

    def recover(self, survivors: Sequence[int]) -> None:
        """Go on with these replicas alone, as another cluster: the others are lost for good, and with them a majority.

        What none of the survivors has on its disk is lost (`replica.storage.quorum_loss`). All replicas are stopped;
        `up` starts the survivors. A call that was cut short is finished by another. Raises `ClusterError`.
        """
        from replica.consensus.registry import find_protocol
        from replica.storage.data_directory import read_identity
        from replica.storage.errors import StorageError
        from replica.storage.quorum_loss import force_new_cluster

        if self.layout.driver == "docker":
            raise ClusterError("the data is in the containers' volumes: run `synod recover` on each survivor's")
        with one_line():
            left = [self.layout.replica(replica) for replica in sorted(set(survivors))]
        if not left:
            raise ClusterError("no survivor was named")
        self.down()
        self.layout.successor = self.layout.successor or uuid.uuid4().hex
        self._save()
        try:
            for entry in left:
                data = self.folder / f"replica-{entry.replica}" / "data"
                if read_identity(data).cluster != self.layout.successor:
                    spec = find_protocol(self.layout.protocol)
                    made = force_new_cluster(data, self.layout.successor, spec, [each.replica for each in left])
                    self.layout.options = dict(made.options)
        except (StorageError, ConfigurationError) as error:
            raise ClusterError(str(error)) from None
        self.layout.cluster, self.layout.successor = self.layout.successor, ""
        self.layout.replicas = left
        self._save()

    def _unfinished(self, old: int, new: int | None) -> ReplicaLayout | None:
        """The replica of a call that was cut short, to stand in the place of ``old`` (0: in nobody's)."""
        for entry in self.layout.replicas:
            same = entry.replaces == old if old else entry.arriving
            if same and new in {None, entry.replica}:
                return entry
            if entry.replaces:
                raise ClusterError(
                    f"replica {entry.replica} is still taking the place of replica {entry.replaces}: "
                    f"`synod member replace {entry.replaces}` finishes that first"
                )
            if entry.arriving:
                raise ClusterError(
                    f"replica {entry.replica} is still being added: `synod member add` finishes that first"
                )
        return None

    def _newcomer(self, new: int | None, like: ReplicaLayout) -> ReplicaLayout:
        """A new replica in the place of ``like``, if that is one, and where it is."""
        new = self.layout.last_replica + 1 if new is None else new
        if new <= self.layout.last_replica:
            raise ClusterError(
                f"replica id {new} was given before (the next free one is {self.layout.last_replica + 1})"
            )
        try:
            self._members().decider()
        except admin.AdminError as error:
            raise ClusterError(f"{error}, so that no change can be decided: nothing was changed") from None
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
        with one_line():
            self._driver.place(self.layout, entry, base_port=0, metrics=bool(like.metrics))
        self.layout.last_replica = new
        self.layout.replicas.append(entry)
        self._certify()
        self._save()
        return entry

    def _decide(self, request: admin_pb2.ReplaceMemberRequest, timeout_s: float, again: str) -> bool:
        """Have the leader of the moment decide the change; False when it was refused for certain (`_refusal`).

        Raises `ClusterError` when it is not known how it ended.
        """
        try:
            with one_line():
                self._members().change(request, timeout_s)
        except Refused as refused:
            self._refusal = str(refused)
            return False
        except Doubtful as doubtful:
            raise ClusterError(
                f"{doubtful}: it is not known whether the change was or will be made; nothing was stopped, and "
                f"`{again}` goes on from here"
            ) from None
        return True

    def _members(self) -> Members:
        """The cluster as the replicas that run know it."""
        return Members([entry.client for entry in self._entries(None)], self.access)

    def _follow_options(self) -> None:
        """Options may have changed with the members: what the replicas say counts."""
        from replica.node.config import parse_scalar

        with suppress(admin.AdminError):  # nobody answers at the moment
            options = self._members().present().options
            self.layout.options = {name: parse_scalar(text) for name, text in options.items()}


def _request(
    entry: ReplicaLayout, options: Mapping[str, int | float | str | bool] | None
) -> admin_pb2.ReplaceMemberRequest:
    """Have the replica be a member, in the place of the one that it replaces, if any."""
    from replica.node.config import spell

    return admin_pb2.ReplaceMemberRequest(
        remove=entry.replaces,
        add=entry.replica,
        peer_address=entry.peer,
        client_address=entry.client,
        region=entry.region,
        zone=entry.zone,
        in_steps=True,
        options={name: spell(value) for name, value in (options or {}).items()},
    )
