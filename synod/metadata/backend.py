"""`Backend`: wires together the components of one metadata store, for the API, live runs, bulk loads and imports."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Protocol

from replica.client import AsyncStore
from synod.metadata.assets.aliases import AliasStore
from synod.metadata.assets.checks import CheckStore
from synod.metadata.assets.models import ModelStore
from synod.metadata.assets.pin_guard import PinGuard
from synod.metadata.assets.promotion_log import PromotionLog
from synod.metadata.assets.promotions import PromotionStore
from synod.metadata.assets.protected_aliases import AliasProtection
from synod.metadata.assets.protection import VersionProtection
from synod.metadata.assets.references import Resolver
from synod.metadata.assets.renaming import AssetRenamer
from synod.metadata.assets.version_copier import VersionCopier
from synod.metadata.assets.versions import AssetStore
from synod.metadata.index.engine import DerivedIndex
from synod.metadata.legacy.chunk_conversion import convert_object
from synod.metadata.legacy.chunks import ChunkReader
from synod.metadata.legacy.migration import Migration
from synod.metadata.legacy.mounted_versions import find_mounting_run
from synod.metadata.metrics.appender import Appender
from synod.metadata.metrics.journal import JournalWriter
from synod.metadata.metrics.merger import Merger
from synod.metadata.metrics.points import PointStore
from synod.metadata.metrics.series import SeriesReader
from synod.metadata.metrics.space import PointSpace
from synod.metadata.metrics.summaries import SummaryStore
from synod.metadata.metrics.sweeper import Sweeper
from synod.metadata.metrics.truncation import PointTruncator
from synod.metadata.objects.claimant import Claimant
from synod.metadata.objects.deletion import ObjectDeleter
from synod.metadata.objects.reader import ObjectReader
from synod.metadata.objects.tags import TagStore
from synod.metadata.objects.types import TypeCatalog
from synod.metadata.objects.writer import ObjectWriter
from synod.metadata.storage.database import PREFIX, Database


class Backend:
    """The components shared by the API, live runs, bulk loads and imports. Use it on one event loop."""

    def __init__(self, store: AsyncStore, *, prefix: str = PREFIX, actor: str | None = None) -> None:
        db = self.db = Database(store, prefix=prefix, actor=actor)
        self.keys = db.keys
        self.migration = Migration(db)
        db.run_migration = self.migration.upgrade
        self.index: DerivedIndex | None = None
        """Set by a console, whose connections share it."""
        self.connection_flags: Sequence[str] = ()
        """Set by `synod md sync`: its flags, other than ``--endpoints``, which an advised command needs too."""
        self.types = TypeCatalog(db)
        self.reader = ObjectReader(db, self.types)
        self.writer = ObjectWriter(db, self.types)
        self.files = self.writer.files
        self.claimant = Claimant(db, self.files.identity)
        db.on_open = self.claimant.claim_at_open
        log = self.promotion_log = PromotionLog(db, self.reader)
        self.tags = TagStore(db, log.record_stage_tag)
        self.assets = AssetStore(db, self.types, self.reader, self.writer, log)
        self.checks = CheckStore(db, self.assets, self.tags)
        self.resolver = Resolver(db, self.types, self.reader, self.assets)
        self.aliases = AliasStore(db, self.assets, self.resolver, log)
        self.renamer = AssetRenamer(db, self.assets, self.aliases, log)
        self.models = ModelStore(
            db,
            self.types,
            self.reader,
            self.writer,
            self.tags,
            assets=self.assets,
            aliases=self.aliases,
            renamer=self.renamer,
            log=log,
        )
        self.promotions = PromotionStore(db, log, self.assets, self.aliases, self.models)
        self.protection = VersionProtection(db, self.types, self.claimant)
        copier = VersionCopier(db, partial(find_mounting_run, db))
        self.pin_guard = PinGuard(db, self.assets, self.aliases, self.models, copier, claimant=self.claimant)
        db.guard_registry = self.pin_guard.apply
        self.alias_protection = AliasProtection(db, self.assets, self.aliases, self.pin_guard)
        self.chunks = ChunkReader(db)
        self.summaries = SummaryStore(db, self.chunks.summarized_revision)
        self.series = SeriesReader(db, self.summaries.tails, self.chunks)
        self.merger = Merger(db, self.summaries)
        self.sweeper = Sweeper(db, self.merger)
        self.appender = Appender(db, self.summaries, self.series, merger=self.merger, sweeper=self.sweeper)
        self.point_space = PointSpace(db)
        self.points = PointStore(db, self.appender, self.summaries, self.series, self.chunks)
        self.truncator = PointTruncator(db, self.merger, partial(convert_object, db))
        self.journals = JournalWriter(db, self.series, self.appender, self.truncator)
        self.deleter = ObjectDeleter(db, self.types, self.writer, self.tags, self.point_space)

    @property
    def store_flags(self) -> list[str]:
        """The flags with which an advised `synod md` command reaches this metadata store."""
        return ["--prefix", self.keys.prefix.decode(), "--endpoints", self.db.store.url, *self.connection_flags]


class BackendOwner(Protocol):
    """`AsyncMetadata`, as seen by the classes that it creates."""

    backend: Backend
