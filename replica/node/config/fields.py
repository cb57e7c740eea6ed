"""Schema of a replica's configuration: all fields with their types, defaults and documentation."""

from __future__ import annotations

from typing import Literal, TypeAlias
from urllib.parse import quote

import msgspec

from replica.consensus.interface import Configuration, Member
from replica.driver.backpressure import UNSYNCED_BYTES_MAX
from replica.kv.artifact_roots import RootRecord
from replica.kv.operations import BATCH_OPERATIONS_MAX, SESSION_WINDOW

Bytes: TypeAlias = int
"""A size in bytes."""


class Listen(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Listen addresses, as ``HOST:PORT`` or ``[V6]:PORT``, with commas between several. Port 0 picks a free port.

    ``[::]`` accepts only IPv6. For both versions, write ``0.0.0.0:7001,[::]:7001``.
    """

    peer: str = "127.0.0.1:7101"
    """Address for connections from other replicas."""
    client: str = "127.0.0.1:7001"
    """Address for clients and operators."""
    metrics: str = ""
    """Address for Prometheus metrics over plain HTTP. Empty disables it."""


class Advertise(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Addresses at which others reach the replica, if they differ from the listen addresses."""

    peer: str = ""
    """Validated but not used: replicas connect to the peer addresses in ``members``."""
    client: str = ""
    """Address that this replica reports for itself to clients. Empty uses its address in ``members``."""


class ClientListener(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A further client listener, for clients that reach the members at other addresses than those in ``members``."""

    listen: str
    """Its addresses, written like ``listen.client``, whose APIs and security it shares."""
    members: dict[int, str] = {}
    """The ``HOST:PORT`` that its clients are given for each member, by id. Other members keep their usual address."""


class TlsConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """TLS settings of one listener. Without a certificate, connections are not encrypted."""

    certificate: str = ""
    """Path of the listener's PEM certificate. Requires ``key``."""
    key: str = ""
    """Path of the certificate's PEM private key."""
    authority: str = ""
    """Path of the PEM CA certificates that verify the other side. If set, it must present a certificate."""


class OidcConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Single sign-on by OpenID Connect. Requires the extra ``oidc``. Give all replicas the same settings."""

    issuer: str = ""
    """The provider's HTTPS URL, exactly as its ID tokens give it. Empty disables single sign-on."""
    client_id: str = ""
    """The consoles' client id, which is the audience of ID tokens."""
    authority: str = ""
    """Path of the PEM CA certificates that verify the provider. Empty uses the system's."""
    groups: list[str] = []
    """Rules of the form ``GROUP=TEAM:reader``, ``:writer`` or ``:maintainer``, or ``GROUP=ROLE``. ``{team}`` matches
    any team's name. In flags and variables: separated by commas, or as a JSON array.
    """
    groups_claim: str = "groups"
    """The claim that lists the groups, in the ID token or else at the provider's userinfo endpoint."""
    name_claim: str = "email"
    """The claim that names a new user. Without it, ``preferred_username`` or ``sub`` does."""
    roles_ttl_s: float = 30 * 86_400.0
    """How long a user's roles and tokens last after its latest sign-in."""
    groups_field: str = "name"
    """Where the provider gives each group as an object: the field that the rules match."""


class SecurityConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Encryption, authentication and authorization. The files are reloaded when they change."""

    peer: TlsConfig = TlsConfig()
    """TLS between replicas, always mutual. The certificate of replica N must name ``replica-N.synod``."""
    client: TlsConfig = TlsConfig()
    """TLS on the client listener."""
    tokens: str = ""
    """Path of the TOML token file that `synod token` maintains. With one, clients must authenticate."""
    oidc: OidcConfig = OidcConfig()
    """Single sign-on."""
    allow_plain_text: bool = False
    """Allow peer and client listeners without TLS on other addresses than loopback. Every machine that reaches such a
    peer listener can read and change everything, even if clients must authenticate.
    """
    allow_anonymous: bool = False
    """Serve other machines over TLS although nothing authenticates clients: no ``client.authority``, no ``tokens``,
    and no `synod auth enable`.
    """


class MemberConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A member of the initial configuration or, for a joining replica, a member to contact."""

    replica: int
    """The member's id: a unique positive integer."""
    peer: str
    """``HOST:PORT`` at which other replicas reach the member."""
    client: str = ""
    """``HOST:PORT`` at which clients reach the member."""
    region: str = ""
    """The member's region, for topology-aware protocols and clients."""
    zone: str = ""
    """The member's zone within its region."""


class ProtocolConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The replication protocol. Pinned when the data directory is formatted."""

    name: str = "multipaxos"
    """Name of the protocol in the entry-point group ``synod.protocols``."""
    options: dict[str, int | float | str | bool] = {}
    """Protocol-specific options. In flags and variables: ``NAME=VALUE``, separated by commas. Protocols that can
    transfer their leadership also accept ``leader_region``, the region to which it returns.
    """
    timeout_overrides: dict[str, float] = {}
    """Election, heartbeat and retransmission timeouts that this replica uses in place of the stored ones, to rescue a
    cluster that cannot elect a leader. Written like ``options``, and never stored.
    """


class Limits(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Resource limits. A request that exceeds one is rejected before it is proposed."""

    queued_operations_max: int = 100_000
    """Maximum number of proposed but undecided operations, across all sessions."""
    queued_bytes_max: Bytes = 256 << 20
    """Maximum total payload size of proposed but undecided operations, and separately of waiting reads."""
    queue_age_max_s: float = 2.0
    """Longest time that a write waits to be proposed, plus the time of eight syncs. Beyond it, the replica refuses the
    writes that it cannot complete in about half this time. Keep it well below the clients' timeout.
    """
    unsynced_bytes_max: Bytes = UNSYNCED_BYTES_MAX
    """Maximum size of the peers' messages and log writes that wait for the disk. Beyond it, the replica stops reading
    from its peers, and catches up later. Its own proposals wait beyond an eighth of it.
    """
    queued_reads_max: int = 20_000
    """Maximum number of waiting reads, across all sessions."""
    session_operations_max: int = SESSION_WINDOW
    """Maximum number of unanswered operations per session."""
    session_outgoing_bytes_max: Bytes = 64 << 20
    """Maximum size of the unsent responses of one stream. Beyond it, the stream is closed."""
    response_memory_bytes_max: Bytes = 1 << 30
    """Memory for all read responses that are being built or sent; further reads wait. One response may use three
    quarters of it, and a larger one is rejected. A container's memory limit below 2 GiB lowers the default.
    """
    read_timeout_s: float = 60.0
    """Time limit for a large read, including waiting for memory and sending. A running read delays garbage
    collection.
    """
    sessions_attached_max: int = 32_768
    """Maximum number of client streams. The default allows two for each of the 16,384 sessions."""
    client_streams_max: int = 32_768
    """Maximum number of streams per client, identified by token, else certificate, else host."""
    client_operations_per_s_max: int = 0
    """Write operations per second and client, averaged over one second. 0 is unlimited."""
    session_watches_max: int = 32_768
    """Maximum number of watches per stream. etcd's Go client puts all its watches on one stream."""
    watches_max: int = 100_000
    """Maximum number of watches, across all streams."""
    watch_stream_bytes_max: Bytes = 16 << 20
    """Maximum size of the unsent watch events of one stream. Beyond it, its watches end as slow."""
    watch_bytes_max: Bytes = 256 << 20
    """Maximum size of all unsent watch events. Beyond it, watches on streams with a large backlog end. A container's
    memory limit may lower the default.
    """
    run_operations_max: int = BATCH_OPERATIONS_MAX
    """Maximum number of operations in one client batch. With 1, clients also send each in a frame of its own."""
    frame_bytes_max: Bytes = 8 << 20
    """Maximum size of a frame from a client. Frames to a client stay within it and within 8 MiB, except for a single
    larger result.
    """
    turn_events_max: int = 4096
    """Maximum number of peer messages that one main loop iteration processes."""
    turn_operations_max: int = 16_384
    """Maximum number of operations that one main loop iteration proposes."""
    storage_reserve_bytes: Bytes = 64 << 20
    """Writes are rejected when less than this is free on the disk, or in the log's or the state's memory map."""


class SnapshotPolicy(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """When the replica takes a snapshot and truncates its log: at whichever threshold is reached first."""

    every_positions: int = 200_000
    """Log positions applied since the last snapshot. 0 disables this threshold."""
    every_bytes: Bytes = 16 << 20
    """Bytes written to the log since the last snapshot. 0 disables this threshold. A snapshot costs about as much as
    has changed since the last one, and the disk holds those changes twice until it is complete.
    """


class CompactionPolicy(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Automatic compaction of old revisions. A revision is kept if either bound keeps it.

    If both bounds are 0, only clients compact. The leader's policy applies or, without a single leader, the one that
    keeps least, so give all replicas the same one. A policy that is recorded in the store (``synod retention``)
    overrides both bounds.
    """

    keep_revisions: int = 0
    """Number of recent changes that can still be watched; the revision before them stays readable."""
    keep_s: float = 0.0
    """Revisions younger than this many seconds stay readable."""
    every_s: float = 60.0
    """Seconds between the leader's compaction checks."""
    initial_keep_s: float = 3600.0
    """Like ``keep_s``, but recorded in a store that was never written, and without effect on any other. Ignored if a
    bound is set. With 0, a new store keeps all revisions.
    """

    @property
    def enabled(self) -> bool:
        """Whether automatic compaction is on."""
        return bool(self.keep_revisions or self.keep_s)


class StorageConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Memory map sizes, and how often the state is checkpointed."""

    log_map_bytes: Bytes = 16 << 30
    """Address space reserved for the log's LMDB map. It is sparse, so unused space costs nothing."""
    state_map_bytes: Bytes = 64 << 30
    """Address space reserved for the state's LMDB map. It is sparse too."""
    state_commit_ms: float = 1000.0
    """Maximum time until applied commands are checkpointed, after which a restart need not replay them. A busy replica
    may take twice as long.
    """
    state_commit_bytes: Bytes = 16 << 20
    """Checkpoint early after this many bytes of commands, because pending changes are held in memory. Large values are
    checkpointed after a quarter of it.
    """


class IntegrityConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Background checks for corruption."""

    scrub_every_s: float = 6 * 3600.0
    """Seconds between scrubs, which verify the checksums of the whole state. 0 disables them."""
    compare_every_s: float = 3600.0
    """Seconds between comparisons of the replicas' state fingerprints. 0 disables them. Slow comparisons run less
    often, so that they use at most 1 % of a CPU.
    """


class LogConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Logging to standard error."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    """The lowest level that is logged."""
    format: Literal["console", "json"] = "console"
    """``console`` is for people; with ``json``, every line on standard error is a JSON object."""
    announce: bool = True
    """Print one line on standard output when the replica listens and one when it is ready, for scripts."""
    metrics_every_s: float = 0.0
    """Seconds between log lines with all metrics. 0 disables them."""


class EtcdConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The etcd v3 API on the client listener."""

    enabled: bool = False
    """Serve the etcd API. Requires a protocol with a total order."""
    origins: list[str] = []
    """Origins (``https://example.org``) whose web pages may call the JSON API. By default, none may."""
    hosts: list[str] = []
    """Host names that the JSON API accepts, besides IP addresses, ``localhost`` and the members' advertised hosts."""
    login_ttl_s: float = 43_200.0
    """How long the token from a login with a password is valid. Streams that were opened with it continue."""
    public_metrics: bool = False
    """Serve ``/metrics`` on the client listener without authentication, as etcd does."""


class ConsoleConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The web console, run as a child process of the replica. Requires the extra ``console``."""

    listen: str = ""
    """``HOST:PORT`` of the console. If empty, no console is started."""
    options: str = ""
    """Further options for ``synod console``, in shell syntax."""


class ArtifactRootConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where clients put the files of a metadata store, until ``synod md root`` records it in the store.

    Give all replicas the same settings.
    """

    location: str = ""
    """The consoles' ``--artifacts``: an absolute directory without symbolic links, or the URL of an object store."""
    consoles: list[str] = []
    """The URLs at which clients reach the consoles. Clients send their credentials there."""
    prefix: str = "md/"
    """The key prefix of the metadata store."""

    def to_record(self) -> RootRecord:
        """Return the settings as a record."""
        root = f"file://{quote(self.location)}" if self.location.startswith("/") else self.location
        return RootRecord(root and root.removesuffix("/") + "/", tuple(self.consoles))


class NodeConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The configuration of one replica."""

    cluster: str
    """Name of the cluster. Replicas and clients of another cluster are rejected. A restore adds a suffix, which
    only a joining replica must be given.
    """
    replica: int
    """This replica's id: a positive integer that is never reused."""
    data: str
    """Path of the data directory."""
    region: str = ""
    """This replica's region. Informational: protocols and clients use the one in ``members``."""
    zone: str = ""
    """This replica's zone. Informational, like ``region``."""
    members: tuple[MemberConfig, ...] = ()
    """The initial members or, for a joining replica, the members to contact. Addresses given here override the stored
    ones. In flags and variables: ``ID=PEER[/CLIENT][@REGION[/ZONE]]``, separated by commas.
    """
    listen: Listen = Listen()
    """Listen addresses."""
    advertise: Advertise = Advertise()
    """Addresses that are reported to others."""
    listeners: tuple[ClientListener, ...] = ()
    """Further client listeners. In flags and variables: ``LISTEN,ID=ADDRESS,...``, with semicolons between
    listeners.
    """
    protocol: ProtocolConfig = ProtocolConfig()
    """The replication protocol and its options."""
    durability: Literal["sync", "none"] = "sync"
    """``sync`` syncs writes to disk before they are acknowledged. ``none`` is for experiments: a power failure or an
    operating system crash may lose acknowledged writes.
    """
    sync_mode: Literal["inline", "thread", "auto"] = "auto"
    """Whether log syncs run ``inline`` on the event loop or on a writer ``thread``. ``auto`` measures the disk at
    startup, and switches to the thread after slow syncs.
    """
    reads: Literal["auto", "read-index", "lease", "quorum", "log"] = "auto"
    """How linearizable reads are served. ``auto`` uses the first of ``read-index``, ``lease``, ``quorum`` and ``log``
    that the protocol supports.
    """
    batch_max: int = 512
    """Maximum number of a session's operations that are proposed as one command. With 1, concurrent commands still
    share slots, messages and syncs.
    """
    batching: bool = True
    """False is for experiments: each operation gets its own command, slot, messages and sync, whatever ``batch_max``
    and the protocol's options say. Syncs then run inline.
    """
    spare_interval_ms: float = 10.0
    """A busy leader sends one batched frame per interval to followers outside its fastest quorum. They sync less often,
    and lag by up to this time. 0 sends everything at once, as do ``batch_max = 1`` and ``batching = false``.
    """
    security: SecurityConfig = SecurityConfig()
    """TLS and tokens."""
    limits: Limits = Limits()
    """Resource limits."""
    snapshot: SnapshotPolicy = SnapshotPolicy()
    """When snapshots are taken."""
    integrity: IntegrityConfig = IntegrityConfig()
    """Background checks for corruption."""
    compaction: CompactionPolicy = CompactionPolicy()
    """Automatic compaction of old revisions."""
    storage: StorageConfig = StorageConfig()
    """Memory map sizes and checkpoints."""
    log: LogConfig = LogConfig()
    """Logging."""
    etcd: EtcdConfig = EtcdConfig()
    """The etcd-compatible API."""
    console: ConsoleConfig = ConsoleConfig()
    """The web console."""
    artifact_root: ArtifactRootConfig = ArtifactRootConfig()
    """The default location of the files of runs and models."""
    enable_fault_injection: bool = False
    """Allow `Admin.InjectFaults`, which disrupts links and the disk. For experiments only."""
    bootstrap: bool = False
    """Format an empty data directory for a member of a new cluster. If ``members`` has only this replica, it counts
    only as a flag of the command.
    """
    bootstrap_marker: str = ""
    """The marker that the replica creates once it has data: a file outside the data volume or, on Kubernetes,
    ``configmap:NAME/KEY``. While it exists, ``bootstrap`` formats nothing.
    """
    join: bool = False
    """Format an empty data directory for a replica that waits to be added to a running cluster."""

    initial_ids: bool = False
    """The ids in this configuration are only those of a new or restored cluster, so that it need not change when a
    member is replaced at the same peer address. The replacement takes its id from its data directory, and has the
    addresses that are given here for the member that it replaced.
    """

    @property
    def command_operations_max(self) -> int:
        """The ``batch_max`` in effect."""
        return self.batch_max if self.batching else 1

    def member(self, replica: int) -> MemberConfig | None:
        """Return the member with this id, or None."""
        return next((member for member in self.members if member.replica == replica), None)

    def entry_for(self, member: Member) -> MemberConfig | None:
        """Return the entry of ``members`` that overrides the addresses of a stored member, or None."""
        named = self.member(member.replica)
        if named is None and self.initial_ids:
            return next((each for each in self.members if each.peer == member.peer_address), None)
        return named

    def initial_configuration(self) -> Configuration:
        """Return the cluster configuration of the first epoch."""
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
