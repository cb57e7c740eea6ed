"""Replica configuration: a frozen struct that is loaded from flags, environment and a TOML file, and validated once.

The order of precedence is: command-line flag, environment variable, TOML file, default. A field's environment variable
is ``SYNOD_`` plus its path in capitals with underscores: ``listen.peer`` is ``SYNOD_LISTEN_PEER``. These non-scalar
fields have their own notation in flags and variables:

- ``members``: ``ID=PEER[/CLIENT][@REGION[/ZONE]]``, separated by commas;
- ``listeners``: ``LISTEN,ID=ADDRESS,...``, separated by semicolons;
- ``protocol.options``: ``NAME=VALUE``, separated by commas.

Every error is a `ConfigurationError` whose message starts with the path of the field.

Formatting the data directory pins the cluster, the replica id, the protocol, its options and the members. Editing the
file does not change them; only a reconfiguration does. The *addresses* of members may be edited, because they are not
subject to consensus.
"""

from replica.consensus.interface import ConfigurationError
from replica.files.textfiles import parse_scalar
from replica.text.addresses import split_address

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
from .loading import ENVIRONMENT_PREFIX, load_config, spell, variable_of, variables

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
