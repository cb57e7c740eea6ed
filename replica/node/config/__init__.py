"""The configuration of a node: one frozen struct, read once and validated once.

A value comes from, in order of precedence: a flag of the command line, an environment variable, the TOML
file, the default. The name of an environment variable is ``SYNOD_`` and the path of the field with
underscores, in capitals: ``listen.peer`` is ``SYNOD_LISTEN_PEER``. Two fields that are no scalars have a
notation of their own, for flags and environment alike:

- ``members``: ``ID=PEER[/CLIENT][@REGION[/ZONE]]``, separated by commas;
- ``protocol.options``: ``NAME=VALUE``, separated by commas.

Every error is a `ConfigurationError` whose text begins with the path of the field.

What is pinned when the data folder is formatted (cluster, replica, protocol, its options, the members) is
changed by a reconfiguration and never by editing the file; `replica.node.replica` compares them. Only
*addresses* of members may be edited: where a replica can be reached is not a matter of consensus.
"""

from replica.consensus.interface import ConfigurationError

from .fields import (
    Advertise,
    CompactionPolicy,
    ConsoleConfig,
    EtcdConfig,
    IntegrityConfig,
    Limits,
    Listen,
    LogConfig,
    MemberConfig,
    NodeConfig,
    ProtocolConfig,
    SecurityConfig,
    SnapshotPolicy,
    StorageConfig,
    TlsConfig,
)
from .loading import ENVIRONMENT_PREFIX, load_config, parse_scalar, spell, variable_of, variables
from .validation import split_address

__all__ = [
    "ENVIRONMENT_PREFIX",
    "Advertise",
    "CompactionPolicy",
    "ConfigurationError",
    "ConsoleConfig",
    "EtcdConfig",
    "IntegrityConfig",
    "Limits",
    "Listen",
    "LogConfig",
    "MemberConfig",
    "NodeConfig",
    "ProtocolConfig",
    "SecurityConfig",
    "SnapshotPolicy",
    "StorageConfig",
    "TlsConfig",
    "load_config",
    "parse_scalar",
    "spell",
    "split_address",
    "variable_of",
    "variables",
]
