"""`AsyncMetadata`, the asyncio API: a facade over the components of the metadata store."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, overload

from replica.client import AsyncStore
from synod.metadata.assets.aliases import AliasStore
from synod.metadata.assets.checks import CheckStore
from synod.metadata.assets.contents import ContentStore
from synod.metadata.assets.models import ModelStore
from synod.metadata.assets.promotion_watch import PromotionWatch
from synod.metadata.assets.promotions import PromotionStore
from synod.metadata.assets.protected_aliases import AliasProtection
from synod.metadata.assets.protection import VersionProtection
from synod.metadata.assets.references import Resolver
from synod.metadata.assets.versions import AssetStore
from synod.metadata.backend import Backend
from synod.metadata.legacy.migration import Migration
from synod.metadata.maintenance.bulk_load import Load
from synod.metadata.maintenance.file_methods import FileMaintenance
from synod.metadata.maintenance.space.deleter import Deleter
from synod.metadata.maintenance.space.gc import GarbageCollector
from synod.metadata.maintenance.space.usage import UsageReader
from synod.metadata.metrics.points import PointStore
from synod.metadata.metrics.summaries import SummaryStore
from synod.metadata.model import Artifact, Context, Execution, Ref
from synod.metadata.model.delegation import delegate, facade
from synod.metadata.objects.history import ChangeReader
from synod.metadata.objects.puts import Puts
from synod.metadata.objects.reader import ObjectReader
from synod.metadata.objects.tags import TagStore, mask_tags
from synod.metadata.objects.types import TypeCatalog
from synod.metadata.objects.writer import ObjectWriter
from synod.metadata.query.candidates import CandidateScanner
from synod.metadata.query.finder import Finder
from synod.metadata.query.impact import ImpactReader
from synod.metadata.query.index_cache import IndexCache
from synod.metadata.query.indexes import IndexSelector
from synod.metadata.query.lineage import LineageWalker
from synod.metadata.query.pages import PageScanner
from synod.metadata.query.run_table import RunTableReader
from synod.metadata.runs.attempts.reader import AttemptReader
from synod.metadata.runs.lifecycle.stored_runs import StoredRuns
from synod.metadata.runs.scores.scored_calls import scored
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.audit import AuditLog
from synod.metadata.storage.database import PREFIX, Database
from synod.metadata.tracking.artifacts.progress import progress_bar
from synod.metadata.tracking.manager import RunManager

if TYPE_CHECKING:
    from synod.datasets.content import Cache, Data

_Puts = Puts[Artifact, Execution, Context]


@facade
class AsyncMetadata:
    """A metadata store on a cluster: ``AsyncMetadata(connect_async(url))``. The caller closes the connection.

    The first call contacts the cluster, and initializes the store if there is none under ``prefix``. Many tasks of one
    event loop may share an instance. Every write is one transaction, which either commits or raises. ``actor`` is the
    name recorded in the audit log.

    Besides `MetadataError`, every method may raise the client's errors.
    """

    def __init__(self, store: AsyncStore, *, prefix: str = PREFIX, actor: str | None = None) -> None:
        backend = self.backend = Backend(store, prefix=prefix, actor=actor)
        db, types, reader = backend.db, backend.types, backend.reader
        self.store, self.keys = store, db.keys
        self._puts = _Puts(backend.writer.put_object, backend.writer.put_edge)
        self._deleter = backend.deleter
        self._contents = ContentStore(
            db, reader, backend.writer, backend.assets, backend.resolver, tags=backend.tags, progress_bar=progress_bar
        )
        self._changes = ChangeReader(db, types, reader)
        self._maintenance = FileMaintenance(backend)
        self._audit = AuditLog(db)
        self._runs = RunManager(backend)
        self._stored_runs = StoredRuns(backend)
        self._version_metrics = VersionMetrics(backend)
        self._attempts = AttemptReader(backend)
        self._indexes = IndexSelector(db)
        candidates = CandidateScanner(backend, self._indexes)
        pages = PageScanner(db, self._indexes, candidates)
        self._finder = Finder(backend, candidates, pages)
        self._run_table = RunTableReader(backend, self._finder, self._indexes, candidates, pages)
        self._lineage = LineageWalker(backend, self._finder, candidates)
        self._impact = ImpactReader(backend, self._lineage)
        self._deletions = Deleter(backend, self._finder.find_all)
        self._collector = GarbageCollector(backend)
        self._usage = UsageReader(backend, self._collector)

    @property
    def actor(self) -> str:
        """The name recorded in the audit log."""
        return self.backend.db.actor

    @actor.setter
    def actor(self, actor: str) -> None:
        self.backend.db.actor = actor

    @property
    def columns(self) -> IndexCache:
        """The cache of numeric indexes. Instances that are assigned the same cache share its memory limit."""
        return self._indexes.cache

    @columns.setter
    def columns(self, cache: IndexCache) -> None:
        self._indexes.cache = cache

    # Types and objects
    define_type = delegate("backend.types", TypeCatalog.define_type)
    types = delegate("backend.types", TypeCatalog.types)
    type = delegate("backend.types", TypeCatalog.type)
    put_artifact = delegate("_puts", _Puts.put_artifact, ref_lists=["contexts"])
    put_execution = delegate("_puts", _Puts.put_execution, ref_lists=["contexts"])
    put_context = delegate("_puts", _Puts.put_context, ref_lists=["parents"])
    put_input = delegate("_puts", _Puts.put_input, refs=["execution", "artifact"])
    put_output = delegate("_puts", _Puts.put_output, refs=["execution", "artifact"])
    attribute = delegate("_puts", _Puts.attribute, refs=["artifact", "context"])
    associate = delegate("_puts", _Puts.associate, refs=["execution", "context"])
    update = scored(delegate("backend.writer", ObjectWriter.update, refs=["ref"], destructive=True))
    add_parent = delegate("backend.writer", ObjectWriter.add_parent, refs=["context", "parent"])
    get = scored(delegate("backend.reader", ObjectReader.get, refs=["ref"]))
    by_name = scored(delegate("backend.reader", ObjectReader.by_name))
    by_external_id = scored(delegate("backend.reader", ObjectReader.by_external_id))
    edges = delegate("backend.reader", ObjectReader.edges, refs=["ref"])
    contexts_of = delegate("backend.reader", ObjectReader.contexts_of, refs=["ref"])
    parents_of = delegate("backend.reader", ObjectReader.parents_of, refs=["context"])
    children_of = delegate("backend.reader", ObjectReader.children_of, refs=["context"])
    members_of = scored(delegate("backend.reader", ObjectReader.members_of, refs=["context"]))
    tags = delegate("backend.tags", TagStore.tags, refs=["ref"])

    # Versions and aliases
    draft = delegate("_contents", ContentStore.draft, ref_lists=["of"])
    publish = delegate("backend.assets", AssetStore.publish, refs=["draft"])
    package = delegate("_contents", ContentStore.package, ref_lists=["of"])
    archive = scored(delegate("backend.assets", AssetStore.archive, refs=["ref"], destructive=True))
    unarchive = scored(delegate("backend.assets", AssetStore.unarchive, refs=["ref"]))
    alias = delegate("backend.aliases", AliasStore.alias)
    aliases = delegate("backend.aliases", AliasStore.aliases, refs=["ref"])
    freeze_versions = delegate("backend.protection", VersionProtection.freeze_versions)
    protect = delegate("backend.alias_protection", AliasProtection.protect)
    unprotect = delegate("backend.alias_protection", AliasProtection.unprotect)
    protection = delegate("backend.alias_protection", AliasProtection.protection)
    set_stage = scored(delegate("backend.models", ModelStore.set_stage, refs=["ref"]))
    promotions = delegate("backend.promotions", PromotionStore.promotions)
    rollback = delegate("backend.promotions", PromotionStore.rollback)
    resolve = scored(delegate("backend.resolver", Resolver.resolve))
    lookup = scored(delegate("backend.resolver", Resolver.lookup))
    assets = delegate("backend.assets", AssetStore.assets)
    asset = delegate("backend.assets", AssetStore.asset)
    versions = scored(delegate("backend.assets", AssetStore.versions))
    model_versions = delegate("_version_metrics", VersionMetrics.model_versions, refs=["run"], of_run=True)
    drafts = delegate("backend.assets", AssetStore.drafts)
    record_check = delegate("backend.checks", CheckStore.record_check, refs=["ref"], destructive=True)
    checks = delegate("backend.checks", CheckStore.checks, refs=["ref"])

    # Runs and metrics
    execution = delegate("_runs", RunManager.execution)
    resume = delegate("_runs", RunManager.resume)
    cancel = delegate("_stored_runs", StoredRuns.cancel, refs=["ref"], destructive=True, of_run=True)
    move_run = delegate("_stored_runs", StoredRuns.move_run, refs=["ref"], destructive=True, of_run=True)
    reap = delegate("_stored_runs", StoredRuns.reap)
    child_runs = delegate("_stored_runs", StoredRuns.child_runs, refs=["ref"], of_run=True)
    parent_run = delegate("_stored_runs", StoredRuns.parent_run, refs=["ref"], of_run=True)
    attempts = delegate("_attempts", AttemptReader.attempts, refs=["ref"], of_run=True)
    attempt_metrics = delegate("_attempts", AttemptReader.attempt_metrics, refs=["ref"], of_run=True)
    detach_attempt = delegate("_attempts", AttemptReader.detach_attempt, refs=["ref"], destructive=True, of_run=True)
    fork_source = delegate("_attempts", AttemptReader.fork_source, refs=["ref"], of_run=True)
    forks = delegate("_attempts", AttemptReader.forks, refs=["ref"], of_run=True)
    shared_metrics = delegate("_attempts", AttemptReader.shared_metrics, refs=["ref"], of_run=True)
    params = delegate("_stored_runs", StoredRuns.params, refs=["ref"], of_run=True)
    log_params = delegate("_runs", RunManager.log_params, refs=["ref"], destructive=True, of_run=True)
    files = delegate("_stored_runs", StoredRuns.files, refs=["ref"], of_run=True)
    log_metrics = delegate("backend.points", PointStore.log_metrics, refs=["ref"])
    metric = delegate("backend.points", PointStore.metric, refs=["ref"])
    metric_names = delegate("backend.points", PointStore.metric_names, refs=["ref"])
    curves = delegate("_attempts", AttemptReader.curves, ref_lists=["refs"])
    summaries = delegate("backend.summaries", SummaryStore.summaries, ref_lists=["refs"])

    # The whole store
    relocate = delegate("_maintenance", FileMaintenance.relocate)
    check_files = delegate("_maintenance", FileMaintenance.check_files)
    upgrade = delegate("backend.migration", Migration.upgrade)

    # Space
    delete = delegate("_deletions", Deleter.delete, refs=["ref"], destructive=True)
    delete_all = delegate("_deletions", Deleter.delete_all)
    purge = delegate("_deletions", Deleter.purge, refs=["ref"], destructive=True)
    prune = delegate("_deletions", Deleter.prune, refs=["run"], destructive=True, of_run=True)
    gc = delegate("_collector", GarbageCollector.gc)
    usage = delegate("_usage", UsageReader.usage)

    # Queries and history
    revision = delegate("backend.db", Database.revision)
    find = delegate("_finder", Finder.find)
    runs = delegate("_run_table", RunTableReader.runs)
    find_all = delegate("_finder", Finder.find_all)
    find_beside = delegate("_finder", Finder.find_with_related)
    lineage = scored(delegate("_lineage", LineageWalker.lineage, refs=["ref"]))
    impact = delegate("_impact", ImpactReader.impact, refs=["ref"])
    history = delegate("_changes", ChangeReader.history, refs=["ref"])
    diff = delegate("_changes", ChangeReader.diff)
    watch = delegate("_changes", ChangeReader.watch)
    audit = delegate("_audit", AuditLog.audit, refs=["ref"])

    @overload
    async def open(self) -> None: ...

    @overload
    async def open(
        self,
        ref: str | Ref,
        *,
        at: int | None = None,
        cache: Cache | None = None,
        storage_options: Mapping[str, Any] | None = None,
    ) -> Data: ...

    async def open(
        self,
        ref: str | Ref | None = None,
        *,
        at: int | None = None,
        cache: Cache | None = None,
        storage_options: Mapping[str, Any] | None = None,
    ) -> Data | None:
        """Open the data of a version, such as ``hospital@1.0.0``: its files and the table in them.

        No data is read yet. The result's methods block, so under asyncio use ``asyncio.to_thread(data.to_pandas)``.
        Without ``ref``, only initialize the store or check its layout, which other calls do implicitly.

        Args:
            ref: an alias, ``name@latest``, ``name@1.2.3``, a name, or the artifact itself.
            at: the revision at which to resolve the name.
            cache: the local block cache.
            storage_options: passed to fsspec, for example credentials.

        Raises:
            NotFound: nothing has that name.
            NeedsTotalOrder, WrongLayout: the cluster or the prefix cannot hold a metadata store.
        """
        if ref is None:
            await self.backend.db.open()
            return None
        return await self._contents.open(ref, at=at, cache=cache, storage_options=storage_options)

    async def tag(self, ref: Ref, tags: Mapping[str, str | None]) -> None:
        """Set tags of an object in any state. None removes a tag, and tags that are not given stay.

        Raises:
            NotFound: there is no such object.
            InvalidValue: a name or value is invalid, or ``ref`` is ambiguous; nothing was changed.
        """
        tags = mask_tags(tags)
        identity = await self.backend.resolver.identify(ref)
        await self.backend.resolver.require_unique(ref, identity)
        await self.backend.tags.tag(identity, tags)

    async def watch_promotions(self, name: str, *, stage: str | None = None, coalesce: bool = False) -> PromotionWatch:
        """Watch an alias, or a ``stage`` of the model ``name``: its last move if it is set, then each new target.

            async with await md.watch_promotions("classifier@production") as watch:
                async for move in watch:
                    print(move.after_name)

        It waits through outages and catches up afterwards, also if revisions have been compacted meanwhile.

        Args:
            coalesce: skip the moves that later ones have overtaken, as a server that loads each target wants.

        Raises:
            InvalidValue: ``name`` is that of a model, and no ``stage`` is given.
            NotFound: a ``stage`` is given, and there is no such model.
        """
        backend = self.backend
        return await PromotionWatch.open(backend.db, backend.types, backend.promotions, name, stage, coalesce=coalesce)

    def load(self) -> Load:
        """Start a bulk load, which batches many creates into each transaction.

            async with md.load() as load:
                run = await load.put_execution("Train", name="r1")
                await load.put_output(run, await load.put_artifact("Model", name="m1"))

        Its calls return ids before they commit; everything is committed when the block ends. A later call, or the end
        of the block, raises `AlreadyExists`, `NotFound` or another error if a transaction was rejected.
        """
        return Load(self)
