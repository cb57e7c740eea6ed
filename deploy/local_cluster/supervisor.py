"""Starts, stops and monitors the replicas of a local cluster through its deployment driver."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress

import msgspec

from deploy.administration import admin, etcd
from deploy.configuration.layout import ReplicaLayout
from deploy.drivers import Driver, EngineUnreachable
from deploy.local_cluster.directory import ClusterDirectory, ClusterError, cluster_errors

READY_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 15.0
STATUS_TIMEOUT_S = 2.0
POLL_S = 0.05

STARTUP_S = 5.0
"""Time for a replica to listen, or to exit because its port is taken. Until then, another cluster may answer for it."""

SAVED_LOG_LINES = 10_000
"""How much of a log is fetched from another host."""


class ReplicaStatus(msgspec.Struct, kw_only=True):
    """Status of one replica. ``problem`` says why it is not ready."""

    replica: int
    running: bool
    client: str
    peer: str
    region: str = ""
    ready: bool = False
    role: str = ""
    leader: int = 0
    epoch: int = 0
    ballot: str = ""
    applied: int = 0
    decided: int = 0
    revision: int = 0
    disk: str = ""
    sync_mode: str = ""
    durability: str = ""
    snapshot_frontier: int = 0
    log_first: int = 0
    problem: str = ""
    protocol: str = ""
    warnings: tuple[str, ...] = ()


class Supervisor:
    """Manages the replica processes of one cluster. Methods raise `ClusterError`."""

    def __init__(self, directory: ClusterDirectory, driver: Driver) -> None:
        self._directory = directory
        self._driver = driver

    def alive(self, replica: ReplicaLayout) -> bool:
        """Return True if the replica is running or paused. One on an unreachable host counts as down."""
        return not self._why_down(replica)

    def _why_down(self, replica: ReplicaLayout) -> str:
        with cluster_errors():
            try:
                return "" if self._driver.alive(self._directory.path, replica) else "not running"
            except EngineUnreachable as error:
                return str(error)

    def running(self) -> list[ReplicaLayout]:
        return [each for each in self._directory.layout.replicas if self.alive(each)]

    def start(self, replica: ReplicaLayout) -> None:
        with cluster_errors():
            self._driver.start(self._directory.path, self._directory.layout, replica)
        self._directory.save()

    def ensure_running(self, replica: ReplicaLayout) -> None:
        if not self.alive(replica):
            self.start(replica)

    def stop(self, replica: ReplicaLayout, timeout_s: float = STOP_TIMEOUT_S) -> bool:
        """Stop a replica if it is running. Return False if it had to be killed."""
        with cluster_errors():
            return self._driver.stop(self._directory.path, replica, timeout_s)

    def retire(self, replica: ReplicaLayout, timeout_s: float = STOP_TIMEOUT_S) -> bool:
        """Like `stop`, but skip an unreachable host, whose containers `release` removes or reports."""
        with cluster_errors(), suppress(EngineUnreachable):
            return self._driver.stop(self._directory.path, replica, timeout_s)
        return True

    def stop_all(self, timeout_s: float = STOP_TIMEOUT_S) -> list[int]:
        """Stop all replicas and release their resources. Return the ids of those that had to be killed."""
        killed = [replica.replica for replica in self._directory.layout.replicas if not self.retire(replica, timeout_s)]
        for replica in self._directory.layout.replicas:
            if replica.engine:
                self._save_log(replica)
        self.release(wipe=False)
        return killed

    def _save_log(self, replica: ReplicaLayout) -> None:
        """Append the end of a remote replica's log to ``replica-N/log``, before its container is removed."""
        with suppress(ClusterError):  # `release` reports an unreachable host
            lines = self.log_tail(replica.replica, SAVED_LOG_LINES)
            path = self._directory.path / f"replica-{replica.replica}" / "log"
            path.parent.mkdir(exist_ok=True)
            with path.open("a", encoding="utf-8") as file:
                file.writelines(f"{line}\n" for line in lines)

    def release(self, *, wipe: bool) -> None:
        """Remove the cluster's containers and networks; with ``wipe``, its volumes too."""
        with cluster_errors():
            self._driver.release(self._directory.path, self._directory.layout, wipe=wipe)
        if wipe and (claim := self._directory.claim) is not None:
            self._directory.claim = None
            claim.release()
        self._directory.layout.groups = []
        self._directory.layout.places = []
        self._directory.save(groups=True)

    def status(self) -> list[ReplicaStatus]:
        return self._statuses(set())

    def _statuses(self, unauthenticated: set[int]) -> list[ReplicaStatus]:
        """Query all replicas, and add those that reject the credentials to ``unauthenticated``."""
        alarms: dict[int, str] = {}
        found = [self._status(replica, alarms, unauthenticated) for replica in self._directory.layout.replicas]
        for status in found:
            if not status.ready and status.replica in alarms:
                status.problem = alarms[status.replica]
        return found

    def log_tail(self, replica: int, lines: int) -> list[str]:
        with cluster_errors():
            return self._driver.log_tail(self._directory.path, self._directory.layout.replica(replica), lines)

    def wait_ready(self, replicas: Sequence[int] | None, timeout_s: float) -> list[ReplicaStatus]:
        wanted = set(replicas) if replicas is not None else {r.replica for r in self._directory.layout.replicas}
        started = time.monotonic()
        while True:
            unauthenticated: set[int] = set()
            statuses = self._statuses(unauthenticated)
            found = [s for s in statuses if s.replica in wanted]
            dead = [s for s in found if not s.running]
            if dead:
                raise ClusterError("; ".join(self._exit_report(s.replica) for s in dead))
            if all(s.ready for s in found):
                return found
            # A single replica may lag behind `auth disable`, and a token may be newer than what they have applied.
            all_refuse = unauthenticated == {s.replica for s in statuses if s.running}
            waited_s = time.monotonic() - started
            if all_refuse and not self._directory.access.token and waited_s > min(STARTUP_S, timeout_s):
                raise ClusterError(
                    "the replicas run, but require authentication, so it is unknown whether they are ready: set "
                    "SYNOD_TOKEN, or SYNOD_USER and SYNOD_PASSWORD, and repeat the command"
                )
            if waited_s > timeout_s:
                late = "; ".join(f"replica {s.replica}: {s.problem or 'not ready'}" for s in found if not s.ready)
                raise ClusterError(f"not ready after {timeout_s:g} s: {late}")
            time.sleep(POLL_S)

    def wait_responding(self, replica: ReplicaLayout, timeout_s: float) -> None:
        deadline = time.monotonic() + timeout_s
        while True:
            try:
                admin.status(replica.client, timeout_s=1.0, access=self._directory.access)
                return
            except admin.AdminError as error:
                if not self.alive(replica):
                    raise ClusterError(self._exit_report(replica.replica)) from None
                if time.monotonic() > deadline:
                    raise ClusterError(f"{error} ({timeout_s:g} s after its start)") from None
            time.sleep(POLL_S)

    def _status(self, replica: ReplicaLayout, alarms: dict[int, str], unauthenticated: set[int]) -> ReplicaStatus:
        """Query one replica, and add the alarms that it reports about others to ``alarms``."""
        found = ReplicaStatus(
            replica=replica.replica,
            running=True,
            client=replica.client,
            peer=replica.peer,
            region=replica.region,
        )
        # A Docker command on another host takes far longer than a status call, so there it comes second.
        if not replica.engine and (down := self._why_down(replica)):
            return msgspec.structs.replace(found, running=False, problem=down)
        try:
            if self._directory.layout.system == "etcd":
                _query_etcd(found)
            else:
                self._query_synod(found, alarms)
        except admin.AdminError as error:
            if error.unauthenticated:
                unauthenticated.add(replica.replica)
            down = self._why_down(replica) if replica.engine else ""
            found.running, found.problem = not down, down or str(error)
        return found

    def _query_synod(self, found: ReplicaStatus, alarms: dict[int, str]) -> None:
        from replica.client.status import warnings_of  # a restore, which starts nothing, needs no client

        reply = admin.status(found.client, timeout_s=STATUS_TIMEOUT_S, access=self._directory.access)
        if (reply.cluster, reply.replica) != (self._directory.layout.cluster, found.replica):
            raise admin.AdminError(f"{found.client} is answered by replica {reply.replica} of cluster {reply.cluster}")
        alarms.update({member.replica: member.alarm for member in reply.members if member.alarm})
        for name in found.__struct_fields__[5:]:
            setattr(found, name, warnings_of(reply) if name == "warnings" else getattr(reply, name))

    def _exit_report(self, replica: int) -> str:
        lines = [line for line in self.log_tail(replica, 5) if line.strip()]
        return f"replica {replica} is not running; its last line: {lines[-1] if lines else '(it printed nothing)'}"


def _query_etcd(found: ReplicaStatus) -> None:
    """Fill in the status of an etcd member. Its term stands for the epoch, and only the leader names the leader."""
    reply = etcd.status(found.client, timeout_s=STATUS_TIMEOUT_S)
    leads = reply.leader == reply.member
    found.role = "leader" if leads else "learner" if reply.learner else "follower"
    found.leader = found.replica if leads else 0
    found.epoch, found.decided, found.revision = reply.term, reply.committed, reply.revision
    found.problem = "no leader is known" if not reply.leader else "it does not vote yet" if reply.learner else ""
    found.ready = not found.problem
