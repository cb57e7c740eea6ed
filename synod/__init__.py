"""Synod for applications: track a training, download a model, connect to a store.

    import synod

    with synod.start_run("mnist", params=config) as run:
        run.log_metrics({"loss": loss}, step=step)
        run.log_model("checkpoint.pt", name="classifier")
    synod.set_alias("classifier@production", 1)
    path = synod.download("classifier@production")

This module re-exports the client (`replica.client`) and the metadata store (`synod.metadata`), and imports each name
when it is first used. The adapters for other libraries are in `synod.lightning`, `synod.transformers` and
`synod.optuna`. The tools for data sets are in `synod.exploration`, `synod.detection`, `synod.repair` and
`synod.inspection`.
"""

from importlib import import_module
from typing import TYPE_CHECKING  # a constant of our own would be quicker, but Jedi would believe it

try:
    from replica import __version__, user_directories  # noqa: F401 - a user's own `replica` may have a version too
except ImportError as error:
    raise ImportError(
        f"Synod needs its package `replica`, but {error.path or 'another module of that name'} hides it: rename that"
    ) from error

if TYPE_CHECKING:
    from replica.client import (
        Add,
        AsyncStore,
        AuthChangeFailed,
        Closed,
        Compacted,
        Compare,
        ConditionFailed,
        Conflict,
        Delete,
        DeleteRange,
        FutureRevision,
        Get,
        Importing,
        Indefinite,
        InvalidArgument,
        LeadershipLost,
        LeaseExists,
        LeaseLost,
        LeaseUnknown,
        LockLost,
        MaybeCommitted,
        NotAcquired,
        NotANumber,
        NotCommitted,
        Overloaded,
        PermissionDenied,
        Put,
        QuotaExceeded,
        Range,
        Refused,
        ResultForgotten,
        SessionLost,
        StorageFull,
        Store,
        SynodError,
        TooLarge,
        Unauthenticated,
        Unavailable,
        Unchanged,
        Unsupported,
        WrongCluster,
    )
    from synod import detection as detection
    from synod import exploration as exploration
    from synod import inspection as inspection
    from synod import repair as repair
    from synod.datasets.content import ContentError
    from synod.metadata import (
        AliasMoved,
        AlreadyExists,
        Artifact,
        Asset,
        AsyncMetadata,
        AuditRecord,
        Change,
        Changes,
        Consumer,
        Context,
        Curve,
        Curves,
        CyclicParent,
        Deletion,
        Edge,
        Execution,
        FilterError,
        ForkSource,
        Histogram,
        History,
        Image,
        Impact,
        InvalidValue,
        Lineage,
        LiveRun,
        Load,
        LoggedRun,
        LoggedVersion,
        Metadata,
        MetadataError,
        MetricSummary,
        MissingLibrary,
        NeedsTotalOrder,
        NotFound,
        Output,
        Page,
        PartlyDeleted,
        PartlyMoved,
        PartlyProtected,
        Pin,
        Point,
        Promotion,
        PromotionStream,
        PromotionWatch,
        Protected,
        Protection,
        ProtectionRule,
        Referenced,
        Run,
        RunAttempt,
        RunLost,
        StageChange,
        StaleRevision,
        Summaries,
        Superseded,
        SyncChanges,
        SyncLoad,
        SyncRun,
        Table,
        TypeConflict,
        TypeDef,
        UnitTooLarge,
        UnknownProperty,
        UnknownType,
        Usage,
        Version,
        WrongLayout,
        WrongState,
        WrongValue,
    )
    from synod.metadata.api.fluent import (
        connect,
        connect_async,
        download,
        get_run,
        logs,
        promotions,
        rollback,
        runs,
        set_alias,
        start_run,
        watch_promotions,
    )
    from synod.metadata.api.versions import get_version, publish, versions

__all__ = [
    "__version__",
    "start_run",
    "runs",
    "get_run",
    "get_version",
    "versions",
    "publish",
    "set_alias",
    "promotions",
    "rollback",
    "watch_promotions",
    "download",
    "logs",
    "connect",
    "connect_async",
    "Metadata",
    "AsyncMetadata",
    "AuthChangeFailed",
    "SyncRun",
    "Run",
    "LiveRun",
    "LoggedRun",
    "LoggedVersion",
    "Image",
    "Histogram",
    "Table",
    "Store",
    "AsyncStore",
    "Put",
    "Get",
    "Range",
    "Delete",
    "DeleteRange",
    "Add",
    "Compare",
    "Unchanged",
    "Artifact",
    "Execution",
    "Context",
    "Promotion",
    "Protection",
    "ProtectionRule",
    "Pin",
    "StageChange",
    "TypeDef",
    "Edge",
    "Asset",
    "Version",
    "Point",
    "MetricSummary",
    "Summaries",
    "PromotionStream",
    "RunAttempt",
    "ForkSource",
    "Deletion",
    "Usage",
    "Curve",
    "Curves",
    "AuditRecord",
    "Page",
    "Lineage",
    "Impact",
    "Consumer",
    "History",
    "Change",
    "Changes",
    "SyncChanges",
    "PromotionWatch",
    "Output",
    "Load",
    "SyncLoad",
    "MetadataError",
    "AliasMoved",
    "Protected",
    "PartlyProtected",
    "AlreadyExists",
    "CyclicParent",
    "FilterError",
    "InvalidValue",
    "MissingLibrary",
    "NeedsTotalOrder",
    "NotFound",
    "Referenced",
    "PartlyDeleted",
    "PartlyMoved",
    "RunLost",
    "StaleRevision",
    "TypeConflict",
    "UnitTooLarge",
    "UnknownProperty",
    "UnknownType",
    "WrongLayout",
    "Superseded",
    "WrongState",
    "WrongValue",
    "SynodError",
    "NotCommitted",
    "Indefinite",
    "Closed",
    "Compacted",
    "ConditionFailed",
    "Conflict",
    "FutureRevision",
    "Importing",
    "InvalidArgument",
    "LeadershipLost",
    "LeaseExists",
    "LeaseLost",
    "LeaseUnknown",
    "LockLost",
    "MaybeCommitted",
    "NotAcquired",
    "NotANumber",
    "Overloaded",
    "PermissionDenied",
    "Refused",
    "ResultForgotten",
    "SessionLost",
    "StorageFull",
    "QuotaExceeded",
    "TooLarge",
    "Unauthenticated",
    "Unavailable",
    "Unsupported",
    "WrongCluster",
    "ContentError",
]

_FUNCTION_MODULES = ("synod.metadata.api.fluent", "synod.metadata.api.versions")
_MODULES = ("replica.client", "synod.metadata", "synod.datasets.content")

# These need extras, so they are not in `__all__`: `from synod import *` must work without any.
_DATA_TOOLS = ("exploration", "detection", "repair", "inspection")


def _import_name(name: str) -> object:
    if name in _DATA_TOOLS:
        return import_module(f"synod.{name}")
    if name in __all__:
        for module in _FUNCTION_MODULES if name.islower() else _MODULES:
            if (found := getattr(import_module(module), name, None)) is not None:
                globals()[name] = found
                return found
    raise AttributeError(f"module 'synod' has no attribute {name!r}")


if not TYPE_CHECKING:  # a type checker would accept every misspelled name
    __getattr__ = _import_name


def __dir__() -> list[str]:
    return sorted(__all__)
