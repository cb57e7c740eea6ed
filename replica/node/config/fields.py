"""The fields there are, with their defaults."""

from __future__ import annotations

from typing import Literal, TypeAlias

import msgspec

from replica.consensus.interface import (
    Configuration,
    Member,
)
from replica.kv.operations import BATCH_OPERATIONS_MAX, SESSION_WINDOW

Bytes: TypeAlias = int
"""A size in bytes."""


class Listen(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where the replica listens: ``HOST:PORT``, ``[V6]:PORT``; port 0 takes a free one. Loopback unless
    told otherwise.
    """

    peer: str = "127.0.0.1:7101"
    client: str = "127.0.0.1:7001"
    metrics: str = ""
    """Prometheus exposition over HTTP; empty: none."""


class Advertise(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where others reach the replica, if that differs from where it listens."""

    peer: str = ""
    client: str = ""


class TlsConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """PEM files of one listener. Empty: plain text."""

    certificate: str = ""
    key: str = ""
    authority: str = ""
    """Certificates by which the other side is recognised; with it, whoever connects must show one."""


class SecurityConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Who may connect, and do what. Files are read again when they change."""

    peer: TlsConfig = TlsConfig()
    """Between replicas, always mutual; the certificate of replica N names ``replica-N.synod``."""
    client: TlsConfig = TlsConfig()
    tokens: str = ""
    """The TOML file of tokens (`replica.node.clients.access`); empty: whoever can connect may do everything."""


class MemberConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One replica of the initial configuration (or, for one that joins, one to ask)."""

    replica: int
    peer: str
    client: str = ""
    region: str = ""
    zone: str = ""


class ProtocolConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The protocol by its name in the entry-point group ``synod.protocols``, and its options."""

    name: str = "multipaxos"
    options: dict[str, int | float | str | bool] = {}


class Limits(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Bounds. What goes beyond them is refused before it is proposed."""

    queued_operations_max: int = 100_000
    """Operations proposed and not yet decided, over all sessions."""
    queued_bytes_max: Bytes = 256 << 20
    """Their payloads together."""
    queued_reads_max: int = 20_000
    """Reads that wait for their frontier, over all sessions."""
    session_operations_max: int = SESSION_WINDOW
    """Operations of one attached session that are not yet answered."""
    session_outgoing_bytes_max: Bytes = 64 << 20
    """Answers that a client has not taken yet; beyond it the stream is closed."""
    response_memory_bytes_max: Bytes = 1 << 30
    """Memory for all responses to reads that are being built or sent; further reads wait. A single response may have
    three quarters of it, and a larger one is refused."""
    read_timeout_s: float = 60.0
    """How long a large read may take, waiting for memory and sending included. It holds back garbage collection."""
    sessions_attached_max: int = 4096
    client_streams_max: int = 4096
    """Streams of one client: of one token or else certificate or else host."""
    client_operations_per_s_max: int = 0
    """Operations a second that one client may write, in the mean over a second; 0: as many as it likes."""
    session_watches_max: int = 4096
    """Watches of one stream."""
    watches_max: int = 100_000
    """Watches of all streams."""
    watch_stream_bytes_max: Bytes = 16 << 20
    """What the watches of one stream have been told and their client has not taken; beyond it they end as slow."""
    watch_bytes_max: Bytes = 256 << 20
    """The same over all streams; beyond it those that leave much untaken are ended."""
    run_operations_max: int = BATCH_OPERATIONS_MAX
    """Operations in one run."""
    frame_bytes_max: Bytes = 8 << 20
    """A frame from a client, and as a rule a frame to it (one result may be larger); a larger limit is for those that
    clients send."""
    turn_events_max: int = 4096
    """Events that one turn digests; the rest waits for the next."""
    turn_operations_max: int = 16_384
    """Operations that one turn proposes; the rest waits for the next."""
    storage_reserve_bytes: Bytes = 64 << 20
    """Proposals are refused once less than this is free, on the disk or in the maps of the two
    environments.
    """


class SnapshotPolicy(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """When the replica takes a snapshot and truncates its log behind it, whichever comes first; 0: never."""

    every_positions: int = 200_000
    every_bytes: Bytes = 16 << 20
    """Written to the log since the last one. A snapshot costs about as much as has changed since then, and until it is
    there the disk holds that twice.
    """


class CompactionPolicy(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Which revisions the leader keeps when nobody asks; what either of the bounds keeps is kept. Both 0: all of them,
    until a client compacts.

    The leader's policy counts, so give all replicas the same.
    """

    keep_revisions: int = 0
    """So many of the last changes can still be watched, and the revision before them be read."""
    keep_s: float = 0.0
    """The revisions of the last so many seconds stay readable."""
    every_s: float = 60.0
    """How often the leader looks."""

    @property
    def enabled(self) -> bool:
        """Is anything given up?"""
        return bool(self.keep_revisions or self.keep_s)


class StorageConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Address space reserved for the two environments (sparse: it costs nothing until it is used)."""

    log_map_bytes: Bytes = 16 << 30
    state_map_bytes: Bytes = 64 << 30
    state_commit_ms: float = 1000.0
    """How long applied commands may wait to be committed to the state, so that a process that was killed need not
    replay them from the log; a busy replica may take twice as long.
    """
    state_commit_bytes: Bytes = 16 << 20
    """So much written to the log has the state committed sooner: what waits is held in memory."""


class IntegrityConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How a replica looks for damage that nobody has met yet."""

    scrub_every_s: float = 6 * 3600.0
    """So often the whole state is read and compared with its checksums, beside all else; 0: never."""
    compare_every_s: float = 3600.0
    """So often the replicas compare fingerprints of what they hold; 0: never. Where that takes long it is done less
    often, so that it costs a hundredth of a processor at most."""


class LogConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The replica's account of itself on standard error."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    format: Literal["console", "json"] = "console"
    """``json``: every line on standard error is a JSON object."""
    announce: bool = True
    """Say on standard output, in a line each, when the replica listens and when it is ready: for scripts."""
    metrics_every_s: float = 0.0
    """So often the metrics are logged, under the names by which they are exposed; 0: never."""


class EtcdConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """etcd's v3 interface on the clients' listener (`replica.gateways.etcd`)."""

    enabled: bool = False
    """Serve it. Protocols that order by object cannot."""
    origins: list[str] = []
    """Pages of these origins (``https://example.org``) may call it as JSON; without any, no page may."""
    hosts: list[str] = []
    """Names by which it may be asked for as JSON, beside addresses, ``localhost`` and the host of the own address."""


class ConsoleConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The pages of ``synod console`` (extra ``console``), by a process that the replica starts and ends."""

    listen: str = ""
    """``HOST:PORT``; empty: none is started."""
    options: str = ""
    """Further options of ``synod console``, as one types them."""


class NodeConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Everything that a node is told from outside."""

    cluster: str
    """The cluster's identity: replicas and clients of another one are refused."""
    replica: int
    """This replica's id, 1 or more; never reused."""
    data: str
    """The data folder."""
    region: str = ""
    zone: str = ""
    members: tuple[MemberConfig, ...] = ()
    listen: Listen = Listen()
    advertise: Advertise = Advertise()
    protocol: ProtocolConfig = ProtocolConfig()
    durability: Literal["sync", "none"] = "sync"
    """``none`` is for experiments: a power cut or a crash of the operating system may lose acknowledged
    writes.
    """
    sync_mode: Literal["inline", "thread", "auto"] = "auto"
    """Where syncs run; ``auto`` measures the disk at the start and moves to the thread after slow syncs."""
    reads: Literal["auto", "read-index", "lease", "quorum", "log"] = "auto"
    """How a read that asks for ``linearizable`` is served; ``auto`` takes the first of that list that there
    is.
    """
    batch_max: int = 512
    """Operations of one session that are proposed as one command; 1 turns batching off."""
    spare_interval_ms: float = 10.0
    """A busy leader sends the followers outside its quickest quorum one frame in so much time, with all that has
    gathered. They then sync less often, and lag by up to that time. 0, or ``batch_max = 1``: everything at once."""
    security: SecurityConfig = SecurityConfig()
    limits: Limits = Limits()
    snapshot: SnapshotPolicy = SnapshotPolicy()
    integrity: IntegrityConfig = IntegrityConfig()
    compaction: CompactionPolicy = CompactionPolicy()
    storage: StorageConfig = StorageConfig()
    log: LogConfig = LogConfig()
    etcd: EtcdConfig = EtcdConfig()
    console: ConsoleConfig = ConsoleConfig()
    enable_fault_injection: bool = False
    bootstrap: bool = False
    """Format an empty data folder as that of a member of the initial configuration."""
    join: bool = False
    """Format an empty data folder as that of a replica which waits to be made a member."""

    def member(self, replica: int) -> MemberConfig | None:
        """The member with that id, or None."""
        return next((member for member in self.members if member.replica == replica), None)

    def initial_configuration(self) -> Configuration:
        """The configuration of the first epoch."""
        return Configuration(
            epoch=1,
            members=tuple(
                Member(
                    replica=member.replica,
                    peer_address=member.peer,
                    client_address=member.client,
                    region=member.region,
                    zone=member.zone,
                )
                for member in sorted(self.members, key=lambda member: member.replica)
            ),
            protocol=self.protocol.name,
            options=self.protocol.options,
        )
