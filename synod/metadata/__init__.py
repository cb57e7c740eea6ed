"""A store for machine learning metadata: artifacts, runs, metrics, versions and lineage, built on `replica.client`.

    md = synod.Metadata(synod.connect("127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"))
    md.define_type("Model", properties={"acc": float}, index=["acc"])
    with md.execution("Train", inputs=[data], context="exp7") as run:
        run.output("Model", uri="s3://…", properties={"acc": 0.93})
    md.find("Model", "properties.acc > 0.9 AND context = 'exp7'", order_by="-properties.acc")

`AsyncMetadata` is the same API for asyncio. The store holds only metadata: an artifact records the URI and digest of
its files. Writes are atomic and exactly-once, and each query reads one revision. This needs a total order over all
keys, so a protocol that orders keys independently raises `NeedsTotalOrder`.

``docs/internals/metadata.md`` describes the guarantees and the key layout.
"""

from synod.metadata.api.live_run import LiveRun
from synod.metadata.api.logged_run import LoggedRun, LoggedVersion
from synod.metadata.assets.promotion_watch import PromotionWatch
from synod.metadata.maintenance.bulk_load import Load
from synod.metadata.maintenance.space.reports import Deletion, Usage
from synod.metadata.model import (
    Artifact,
    Asset,
    AuditRecord,
    Change,
    Context,
    Edge,
    Execution,
    MetricSummary,
    Pin,
    Point,
    Promotion,
    Protection,
    ProtectionRule,
    StageChange,
    TypeDef,
    Version,
)
from synod.metadata.model.errors import (
    AliasMoved,
    AlreadyExists,
    CyclicParent,
    FilterError,
    InvalidValue,
    MetadataError,
    MissingLibrary,
    NeedsTotalOrder,
    NotFound,
    PartlyDeleted,
    PartlyMoved,
    PartlyProtected,
    Protected,
    Referenced,
    RunLost,
    StaleRevision,
    Superseded,
    TypeConflict,
    UnitTooLarge,
    UnknownProperty,
    UnknownType,
    WrongLayout,
    WrongState,
    WrongValue,
)
from synod.metadata.model.results import Curve, Curves, ForkSource, History, Lineage, Page, RunAttempt, Summaries
from synod.metadata.objects.history import Changes
from synod.metadata.query.impact import Consumer, Impact
from synod.metadata.runs.lifecycle.outputs import Output
from synod.metadata.store import AsyncMetadata
from synod.metadata.sync import Metadata, PromotionStream, SyncChanges, SyncLoad
from synod.metadata.sync_run import SyncRun
from synod.metadata.tracking.artifacts.media import Histogram, Image, Table
from synod.metadata.tracking.run import Run

__all__ = [
    # APIs
    "Metadata",
    "AsyncMetadata",
    # stored objects
    "TypeDef",
    "Artifact",
    "Execution",
    "Context",
    "Edge",
    "Asset",
    "Version",
    "Point",
    "MetricSummary",
    "Summaries",
    "Deletion",
    "Usage",
    "Curve",
    "Curves",
    "AuditRecord",
    "Promotion",
    "Protection",
    "ProtectionRule",
    "Pin",
    "StageChange",
    # results and handles
    "Page",
    "Lineage",
    "Impact",
    "Consumer",
    "History",
    "RunAttempt",
    "ForkSource",
    "Change",
    "Changes",
    "SyncChanges",
    "PromotionWatch",
    "PromotionStream",
    "Run",
    "SyncRun",
    "LiveRun",
    "LoggedRun",
    "LoggedVersion",
    "Output",
    "Load",
    "SyncLoad",
    # values to log
    "Image",
    "Histogram",
    "Table",
    # errors
    "MetadataError",
    "InvalidValue",
    "UnknownType",
    "UnknownProperty",
    "WrongValue",
    "TypeConflict",
    "FilterError",
    "NotFound",
    "AlreadyExists",
    "WrongState",
    "Referenced",
    "PartlyDeleted",
    "PartlyMoved",
    "CyclicParent",
    "AliasMoved",
    "Superseded",
    "Protected",
    "PartlyProtected",
    "StaleRevision",
    "RunLost",
    "UnitTooLarge",
    "NeedsTotalOrder",
    "WrongLayout",
    "MissingLibrary",
]
