"""Synod for applications: track a training, download a model, connect to a store.

    import synod

    with synod.start_run("mnist", params=config) as run:
        run.log_metrics({"loss": loss}, step=step)
        run.log_model("checkpoint.pt", name="classifier")
    synod.set_alias("classifier@production", 1)
    path = synod.download("classifier@production")

This package only re-exports names of `replica`, and imports each when it is first used.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from replica import __version__

if TYPE_CHECKING:
    from replica.client import (
        AuthChangeFailed,
        Closed,
        Compacted,
        ConditionFailed,
        Conflict,
        FutureRevision,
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
        Refused,
        ResultForgotten,
        SessionLost,
        StorageFull,
        SynodError,
        TooLarge,
        Unauthenticated,
        Unavailable,
        Unsupported,
        WrongCluster,
    )
    from replica.datasets.content import ContentError
    from replica.metadata import (
        AliasMoved,
        AlreadyExists,
        AsyncMetadata,
        CyclicParent,
        FilterError,
        Histogram,
        Image,
        InvalidValue,
        Metadata,
        MetadataError,
        MissingLibrary,
        NeedsTotalOrder,
        NotFound,
        PartlyDeleted,
        Referenced,
        Run,
        RunLost,
        StaleRevision,
        SyncRun,
        Table,
        TypeConflict,
        UnitTooLarge,
        UnknownProperty,
        UnknownType,
        WrongLayout,
        WrongState,
        WrongValue,
    )
    from replica.metadata.fluent import (
        connect,
        connect_async,
        download,
        promotions,
        rollback,
        runs,
        set_alias,
        start_run,
        watch_promotions,
    )

__all__ = [
    "__version__",
    "start_run",
    "runs",
    "set_alias",
    "promotions",
    "rollback",
    "watch_promotions",
    "download",
    "connect",
    "connect_async",
    "Metadata",
    "AsyncMetadata",
    "AuthChangeFailed",
    "SyncRun",
    "Run",
    "Image",
    "Histogram",
    "Table",
    "MetadataError",
    "AliasMoved",
    "AlreadyExists",
    "CyclicParent",
    "FilterError",
    "InvalidValue",
    "MissingLibrary",
    "NeedsTotalOrder",
    "NotFound",
    "Referenced",
    "PartlyDeleted",
    "RunLost",
    "StaleRevision",
    "TypeConflict",
    "UnitTooLarge",
    "UnknownProperty",
    "UnknownType",
    "WrongLayout",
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
    "TooLarge",
    "Unauthenticated",
    "Unavailable",
    "Unsupported",
    "WrongCluster",
    "ContentError",
]

_MODULES = ("replica.client", "replica.metadata", "replica.datasets.content")


def __getattr__(name: str) -> Any:
    if name in __all__:
        for module in ("replica.metadata.fluent",) if name.islower() else _MODULES:
            if (found := getattr(import_module(module), name, None)) is not None:
                globals()[name] = found
                return found
    raise AttributeError(f"module 'synod' has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted(__all__)
