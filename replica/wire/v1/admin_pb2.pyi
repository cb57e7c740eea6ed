from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class StatusRequest(_message.Message):
    __slots__ = ("measure_space", "await_successor")
    MEASURE_SPACE_FIELD_NUMBER: _ClassVar[int]
    AWAIT_SUCCESSOR_FIELD_NUMBER: _ClassVar[int]
    measure_space: bool
    await_successor: SilentReplica
    def __init__(self, measure_space: bool = ..., await_successor: _Optional[_Union[SilentReplica, _Mapping]] = ...) -> None: ...

class SilentReplica(_message.Message):
    __slots__ = ("replica", "address", "suspect")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    SUSPECT_FIELD_NUMBER: _ClassVar[int]
    replica: int
    address: str
    suspect: int
    def __init__(self, replica: _Optional[int] = ..., address: _Optional[str] = ..., suspect: _Optional[int] = ...) -> None: ...

class StatusReply(_message.Message):
    __slots__ = ("cluster", "replica", "epoch", "protocol", "role", "leader", "leader_address", "ballot", "ready", "accepting", "decided", "applied", "revision", "compacted", "durability", "sync_mode", "incarnation", "version", "members", "log_first", "log_bytes", "state_bytes", "snapshot_frontier", "sessions", "disk", "uptime_s", "problem", "options", "drained", "feature_level", "supported_feature_level", "read_modes", "switched", "advertised_feature_level", "held_feature_level", "keep_s", "keep_revisions", "reclaimable_bytes", "health", "gone", "disks", "restored_revision")
    class OptionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class DisksEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    READY_FIELD_NUMBER: _ClassVar[int]
    ACCEPTING_FIELD_NUMBER: _ClassVar[int]
    DECIDED_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    COMPACTED_FIELD_NUMBER: _ClassVar[int]
    DURABILITY_FIELD_NUMBER: _ClassVar[int]
    SYNC_MODE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    LOG_FIRST_FIELD_NUMBER: _ClassVar[int]
    LOG_BYTES_FIELD_NUMBER: _ClassVar[int]
    STATE_BYTES_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FRONTIER_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    UPTIME_S_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    DRAINED_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    SUPPORTED_FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    READ_MODES_FIELD_NUMBER: _ClassVar[int]
    SWITCHED_FIELD_NUMBER: _ClassVar[int]
    ADVERTISED_FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    HELD_FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    KEEP_S_FIELD_NUMBER: _ClassVar[int]
    KEEP_REVISIONS_FIELD_NUMBER: _ClassVar[int]
    RECLAIMABLE_BYTES_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    GONE_FIELD_NUMBER: _ClassVar[int]
    DISKS_FIELD_NUMBER: _ClassVar[int]
    RESTORED_REVISION_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    replica: int
    epoch: int
    protocol: str
    role: str
    leader: int
    leader_address: str
    ballot: str
    ready: bool
    accepting: bool
    decided: int
    applied: int
    revision: int
    compacted: int
    durability: str
    sync_mode: str
    incarnation: int
    version: str
    members: _containers.RepeatedCompositeFieldContainer[MemberStatus]
    log_first: int
    log_bytes: int
    state_bytes: int
    snapshot_frontier: int
    sessions: int
    disk: str
    uptime_s: float
    problem: str
    options: _containers.ScalarMap[str, str]
    drained: bool
    feature_level: int
    supported_feature_level: int
    read_modes: _containers.RepeatedScalarFieldContainer[str]
    switched: bool
    advertised_feature_level: int
    held_feature_level: int
    keep_s: float
    keep_revisions: int
    reclaimable_bytes: int
    health: _containers.RepeatedCompositeFieldContainer[HealthProblem]
    gone: int
    disks: _containers.ScalarMap[int, int]
    restored_revision: int
    def __init__(self, cluster: _Optional[str] = ..., replica: _Optional[int] = ..., epoch: _Optional[int] = ..., protocol: _Optional[str] = ..., role: _Optional[str] = ..., leader: _Optional[int] = ..., leader_address: _Optional[str] = ..., ballot: _Optional[str] = ..., ready: bool = ..., accepting: bool = ..., decided: _Optional[int] = ..., applied: _Optional[int] = ..., revision: _Optional[int] = ..., compacted: _Optional[int] = ..., durability: _Optional[str] = ..., sync_mode: _Optional[str] = ..., incarnation: _Optional[int] = ..., version: _Optional[str] = ..., members: _Optional[_Iterable[_Union[MemberStatus, _Mapping]]] = ..., log_first: _Optional[int] = ..., log_bytes: _Optional[int] = ..., state_bytes: _Optional[int] = ..., snapshot_frontier: _Optional[int] = ..., sessions: _Optional[int] = ..., disk: _Optional[str] = ..., uptime_s: _Optional[float] = ..., problem: _Optional[str] = ..., options: _Optional[_Mapping[str, str]] = ..., drained: bool = ..., feature_level: _Optional[int] = ..., supported_feature_level: _Optional[int] = ..., read_modes: _Optional[_Iterable[str]] = ..., switched: bool = ..., advertised_feature_level: _Optional[int] = ..., held_feature_level: _Optional[int] = ..., keep_s: _Optional[float] = ..., keep_revisions: _Optional[int] = ..., reclaimable_bytes: _Optional[int] = ..., health: _Optional[_Iterable[_Union[HealthProblem, _Mapping]]] = ..., gone: _Optional[int] = ..., disks: _Optional[_Mapping[int, int]] = ..., restored_revision: _Optional[int] = ...) -> None: ...

class HealthProblem(_message.Message):
    __slots__ = ("check", "message", "blocking")
    CHECK_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    BLOCKING_FIELD_NUMBER: _ClassVar[int]
    check: str
    message: str
    blocking: bool
    def __init__(self, check: _Optional[str] = ..., message: _Optional[str] = ..., blocking: bool = ...) -> None: ...

class MemberStatus(_message.Message):
    __slots__ = ("replica", "peer_address", "client_address", "region", "zone", "connected", "round_trip_ms", "alarm", "supported_feature_level", "protocols")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_MS_FIELD_NUMBER: _ClassVar[int]
    ALARM_FIELD_NUMBER: _ClassVar[int]
    SUPPORTED_FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    PROTOCOLS_FIELD_NUMBER: _ClassVar[int]
    replica: int
    peer_address: str
    client_address: str
    region: str
    zone: str
    connected: bool
    round_trip_ms: float
    alarm: str
    supported_feature_level: int
    protocols: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, replica: _Optional[int] = ..., peer_address: _Optional[str] = ..., client_address: _Optional[str] = ..., region: _Optional[str] = ..., zone: _Optional[str] = ..., connected: bool = ..., round_trip_ms: _Optional[float] = ..., alarm: _Optional[str] = ..., supported_feature_level: _Optional[int] = ..., protocols: _Optional[_Iterable[str]] = ...) -> None: ...

class DigestRequest(_message.Message):
    __slots__ = ("at_least", "timeout_s")
    AT_LEAST_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_S_FIELD_NUMBER: _ClassVar[int]
    at_least: int
    timeout_s: float
    def __init__(self, at_least: _Optional[int] = ..., timeout_s: _Optional[float] = ...) -> None: ...

class DigestReply(_message.Message):
    __slots__ = ("applied", "revision", "digest", "keys")
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    applied: int
    revision: int
    digest: str
    keys: int
    def __init__(self, applied: _Optional[int] = ..., revision: _Optional[int] = ..., digest: _Optional[str] = ..., keys: _Optional[int] = ...) -> None: ...

class VerifyRequest(_message.Message):
    __slots__ = ("timeout_s",)
    TIMEOUT_S_FIELD_NUMBER: _ClassVar[int]
    timeout_s: float
    def __init__(self, timeout_s: _Optional[float] = ...) -> None: ...

class VerifyReply(_message.Message):
    __slots__ = ("replicas", "differ", "finding", "compared", "parts")
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    DIFFER_FIELD_NUMBER: _ClassVar[int]
    FINDING_FIELD_NUMBER: _ClassVar[int]
    COMPARED_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    replicas: _containers.RepeatedCompositeFieldContainer[VerifiedReplica]
    differ: bool
    finding: str
    compared: int
    parts: int
    def __init__(self, replicas: _Optional[_Iterable[_Union[VerifiedReplica, _Mapping]]] = ..., differ: bool = ..., finding: _Optional[str] = ..., compared: _Optional[int] = ..., parts: _Optional[int] = ...) -> None: ...

class VerifiedReplica(_message.Message):
    __slots__ = ("replica", "position", "revision", "keys", "digest", "problem")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    replica: int
    position: int
    revision: int
    keys: int
    digest: str
    problem: str
    def __init__(self, replica: _Optional[int] = ..., position: _Optional[int] = ..., revision: _Optional[int] = ..., keys: _Optional[int] = ..., digest: _Optional[str] = ..., problem: _Optional[str] = ...) -> None: ...

class TakeSnapshotRequest(_message.Message):
    __slots__ = ("defragment",)
    DEFRAGMENT_FIELD_NUMBER: _ClassVar[int]
    defragment: bool
    def __init__(self, defragment: bool = ...) -> None: ...

class TakeSnapshotReply(_message.Message):
    __slots__ = ("frontier", "bytes", "log_first", "freed_bytes")
    FRONTIER_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    LOG_FIRST_FIELD_NUMBER: _ClassVar[int]
    FREED_BYTES_FIELD_NUMBER: _ClassVar[int]
    frontier: int
    bytes: int
    log_first: int
    freed_bytes: int
    def __init__(self, frontier: _Optional[int] = ..., bytes: _Optional[int] = ..., log_first: _Optional[int] = ..., freed_bytes: _Optional[int] = ...) -> None: ...

class SetRetentionRequest(_message.Message):
    __slots__ = ("keep_s", "keep_revisions")
    KEEP_S_FIELD_NUMBER: _ClassVar[int]
    KEEP_REVISIONS_FIELD_NUMBER: _ClassVar[int]
    keep_s: float
    keep_revisions: int
    def __init__(self, keep_s: _Optional[float] = ..., keep_revisions: _Optional[int] = ...) -> None: ...

class SetRetentionReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SetArtifactRootRequest(_message.Message):
    __slots__ = ("cluster", "prefix", "root", "consoles")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    CONSOLES_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    prefix: str
    root: str
    consoles: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, cluster: _Optional[str] = ..., prefix: _Optional[str] = ..., root: _Optional[str] = ..., consoles: _Optional[_Iterable[str]] = ...) -> None: ...

class SetArtifactRootReply(_message.Message):
    __slots__ = ("revision",)
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class GetArtifactRootRequest(_message.Message):
    __slots__ = ("cluster", "prefix", "at_least")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AT_LEAST_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    prefix: str
    at_least: int
    def __init__(self, cluster: _Optional[str] = ..., prefix: _Optional[str] = ..., at_least: _Optional[int] = ...) -> None: ...

class GetArtifactRootReply(_message.Message):
    __slots__ = ("root", "consoles")
    ROOT_FIELD_NUMBER: _ClassVar[int]
    CONSOLES_FIELD_NUMBER: _ClassVar[int]
    root: str
    consoles: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, root: _Optional[str] = ..., consoles: _Optional[_Iterable[str]] = ...) -> None: ...

class LoginOidcRequest(_message.Message):
    __slots__ = ("id_token", "nonce", "digest", "ttl_s", "access_token")
    ID_TOKEN_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    TTL_S_FIELD_NUMBER: _ClassVar[int]
    ACCESS_TOKEN_FIELD_NUMBER: _ClassVar[int]
    id_token: str
    nonce: str
    digest: str
    ttl_s: float
    access_token: str
    def __init__(self, id_token: _Optional[str] = ..., nonce: _Optional[str] = ..., digest: _Optional[str] = ..., ttl_s: _Optional[float] = ..., access_token: _Optional[str] = ...) -> None: ...

class LoginOidcReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class BackupRequest(_message.Message):
    __slots__ = ("at_least", "base_source", "base_revision")
    AT_LEAST_FIELD_NUMBER: _ClassVar[int]
    BASE_SOURCE_FIELD_NUMBER: _ClassVar[int]
    BASE_REVISION_FIELD_NUMBER: _ClassVar[int]
    at_least: int
    base_source: str
    base_revision: int
    def __init__(self, at_least: _Optional[int] = ..., base_source: _Optional[str] = ..., base_revision: _Optional[int] = ...) -> None: ...

class BackupChunk(_message.Message):
    __slots__ = ("header", "entries", "source", "incremental")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    INCREMENTAL_FIELD_NUMBER: _ClassVar[int]
    header: bytes
    entries: bytes
    source: str
    incremental: bool
    def __init__(self, header: _Optional[bytes] = ..., entries: _Optional[bytes] = ..., source: _Optional[str] = ..., incremental: bool = ...) -> None: ...

class RecordBackupRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RecordBackupReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RecordFindingsRequest(_message.Message):
    __slots__ = ("damaged_files", "rehearsal_failed", "pin_mismatches", "location")
    DAMAGED_FILES_FIELD_NUMBER: _ClassVar[int]
    REHEARSAL_FAILED_FIELD_NUMBER: _ClassVar[int]
    PIN_MISMATCHES_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    damaged_files: int
    rehearsal_failed: bool
    pin_mismatches: int
    location: str
    def __init__(self, damaged_files: _Optional[int] = ..., rehearsal_failed: bool = ..., pin_mismatches: _Optional[int] = ..., location: _Optional[str] = ...) -> None: ...

class RecordFindingsReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SettingsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SettingsReply(_message.Message):
    __slots__ = ("settings", "unused_replica")
    class SettingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    UNUSED_REPLICA_FIELD_NUMBER: _ClassVar[int]
    settings: _containers.ScalarMap[str, str]
    unused_replica: int
    def __init__(self, settings: _Optional[_Mapping[str, str]] = ..., unused_replica: _Optional[int] = ...) -> None: ...

class ReplaceMemberRequest(_message.Message):
    __slots__ = ("remove", "add", "peer_address", "client_address", "region", "zone", "catch_up_s", "options", "in_steps", "force")
    class OptionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    CATCH_UP_S_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    IN_STEPS_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    remove: int
    add: int
    peer_address: str
    client_address: str
    region: str
    zone: str
    catch_up_s: float
    options: _containers.ScalarMap[str, str]
    in_steps: bool
    force: bool
    def __init__(self, remove: _Optional[int] = ..., add: _Optional[int] = ..., peer_address: _Optional[str] = ..., client_address: _Optional[str] = ..., region: _Optional[str] = ..., zone: _Optional[str] = ..., catch_up_s: _Optional[float] = ..., options: _Optional[_Mapping[str, str]] = ..., in_steps: bool = ..., force: bool = ...) -> None: ...

class ReplaceMemberReply(_message.Message):
    __slots__ = ("epoch", "unfinished")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    UNFINISHED_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    unfinished: bool
    def __init__(self, epoch: _Optional[int] = ..., unfinished: bool = ...) -> None: ...

class SwitchProtocolRequest(_message.Message):
    __slots__ = ("protocol", "options", "reset_options", "dry_run", "force")
    class OptionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    RESET_OPTIONS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    protocol: str
    options: _containers.ScalarMap[str, str]
    reset_options: bool
    dry_run: bool
    force: bool
    def __init__(self, protocol: _Optional[str] = ..., options: _Optional[_Mapping[str, str]] = ..., reset_options: bool = ..., dry_run: bool = ..., force: bool = ...) -> None: ...

class SwitchProtocolReply(_message.Message):
    __slots__ = ("epoch", "protocol", "options", "previous_protocol", "changed", "pause_s")
    class OptionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    PAUSE_S_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    protocol: str
    options: _containers.ScalarMap[str, str]
    previous_protocol: str
    changed: bool
    pause_s: float
    def __init__(self, epoch: _Optional[int] = ..., protocol: _Optional[str] = ..., options: _Optional[_Mapping[str, str]] = ..., previous_protocol: _Optional[str] = ..., changed: bool = ..., pause_s: _Optional[float] = ...) -> None: ...

class YieldRequest(_message.Message):
    __slots__ = ("successor",)
    SUCCESSOR_FIELD_NUMBER: _ClassVar[int]
    successor: int
    def __init__(self, successor: _Optional[int] = ...) -> None: ...

class YieldReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class HoldFeatureLevelRequest(_message.Message):
    __slots__ = ("release",)
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    release: bool
    def __init__(self, release: bool = ...) -> None: ...

class HoldFeatureLevelReply(_message.Message):
    __slots__ = ("level", "stored", "unreachable", "too_late")
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    STORED_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_FIELD_NUMBER: _ClassVar[int]
    TOO_LATE_FIELD_NUMBER: _ClassVar[int]
    level: int
    stored: _containers.RepeatedScalarFieldContainer[int]
    unreachable: _containers.RepeatedScalarFieldContainer[int]
    too_late: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, level: _Optional[int] = ..., stored: _Optional[_Iterable[int]] = ..., unreachable: _Optional[_Iterable[int]] = ..., too_late: _Optional[_Iterable[int]] = ...) -> None: ...

class DrainRequest(_message.Message):
    __slots__ = ("undo",)
    UNDO_FIELD_NUMBER: _ClassVar[int]
    undo: bool
    def __init__(self, undo: bool = ...) -> None: ...

class DrainReply(_message.Message):
    __slots__ = ("leader",)
    LEADER_FIELD_NUMBER: _ClassVar[int]
    leader: int
    def __init__(self, leader: _Optional[int] = ...) -> None: ...

class LinkFault(_message.Message):
    __slots__ = ("peer", "delay_ms", "jitter_ms", "loss", "blocked", "rate_bytes_s", "jitter_shape")
    PEER_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    JITTER_MS_FIELD_NUMBER: _ClassVar[int]
    LOSS_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_FIELD_NUMBER: _ClassVar[int]
    RATE_BYTES_S_FIELD_NUMBER: _ClassVar[int]
    JITTER_SHAPE_FIELD_NUMBER: _ClassVar[int]
    peer: int
    delay_ms: float
    jitter_ms: float
    loss: float
    blocked: bool
    rate_bytes_s: float
    jitter_shape: str
    def __init__(self, peer: _Optional[int] = ..., delay_ms: _Optional[float] = ..., jitter_ms: _Optional[float] = ..., loss: _Optional[float] = ..., blocked: bool = ..., rate_bytes_s: _Optional[float] = ..., jitter_shape: _Optional[str] = ...) -> None: ...

class InjectFaultsRequest(_message.Message):
    __slots__ = ("links", "heal", "sync_delay_ms", "disk_full", "shapes", "reshape")
    LINKS_FIELD_NUMBER: _ClassVar[int]
    HEAL_FIELD_NUMBER: _ClassVar[int]
    SYNC_DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    DISK_FULL_FIELD_NUMBER: _ClassVar[int]
    SHAPES_FIELD_NUMBER: _ClassVar[int]
    RESHAPE_FIELD_NUMBER: _ClassVar[int]
    links: _containers.RepeatedCompositeFieldContainer[LinkFault]
    heal: bool
    sync_delay_ms: float
    disk_full: bool
    shapes: _containers.RepeatedCompositeFieldContainer[LinkFault]
    reshape: bool
    def __init__(self, links: _Optional[_Iterable[_Union[LinkFault, _Mapping]]] = ..., heal: bool = ..., sync_delay_ms: _Optional[float] = ..., disk_full: bool = ..., shapes: _Optional[_Iterable[_Union[LinkFault, _Mapping]]] = ..., reshape: bool = ...) -> None: ...

class InjectFaultsReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MeasureLinksRequest(_message.Message):
    __slots__ = ("samples", "timeout_s")
    SAMPLES_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_S_FIELD_NUMBER: _ClassVar[int]
    samples: int
    timeout_s: float
    def __init__(self, samples: _Optional[int] = ..., timeout_s: _Optional[float] = ...) -> None: ...

class LinkMeasurement(_message.Message):
    __slots__ = ("peer", "round_trip_ms")
    PEER_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_MS_FIELD_NUMBER: _ClassVar[int]
    peer: int
    round_trip_ms: _containers.RepeatedScalarFieldContainer[float]
    def __init__(self, peer: _Optional[int] = ..., round_trip_ms: _Optional[_Iterable[float]] = ...) -> None: ...

class MeasureLinksReply(_message.Message):
    __slots__ = ("links",)
    LINKS_FIELD_NUMBER: _ClassVar[int]
    links: _containers.RepeatedCompositeFieldContainer[LinkMeasurement]
    def __init__(self, links: _Optional[_Iterable[_Union[LinkMeasurement, _Mapping]]] = ...) -> None: ...

class MetricsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MetricsReply(_message.Message):
    __slots__ = ("exposition",)
    EXPOSITION_FIELD_NUMBER: _ClassVar[int]
    exposition: str
    def __init__(self, exposition: _Optional[str] = ...) -> None: ...
