"""Several stores in this process, each in a data directory, with one artifact root and all their backups."""

import asyncio
import collections
import contextlib
import copy
import itertools
import shutil
import uuid
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import synod
from replica.client import Options, Store
from replica.node.embedded import file_port
from synod.metadata.assets.media_names import parse_media_name
from synod.metadata.maintenance.check import check
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.database import Database
from synod.metadata.storage.file_paths import to_location
from synod.metadata.storage.keys import ALIAS, EdgeCode, leading_id, trailing_id
from synod.metadata.transfer.backup import repository, restoration
from tests.model.copies.model import Run, State, Version
from tests.model.world import TIMEOUT_S

STORES = 3
RUN_TYPES = ("Train", "synod.run")
"""Names are unique in the first, and may repeat in the second."""

TEMPLATE = "mlflow.prompt.text"


class Interrupted(Exception):
    """Stands for the death of the process that copies."""


class Copy(NamedTuple):
    """A backup or an export, and what its store held."""

    kind: str
    location: object
    state: State
    run_ids: dict


class Site:
    """One store and its model. It is opened when it is first used."""

    def __init__(self, directory):
        self.directory, self.url = directory, f"file:{directory}?durability=none"
        self.state = State()
        self.ids = {}
        """The ids of its runs and versions, by token."""
        self.cluster_backups = []
        self._store = self._md = None

    @property
    def store(self):
        if self._store is None:
            self._store = Store(self.url, Options(timeout_s=TIMEOUT_S), opener=file_port)
        return self._store

    @property
    def md(self):
        self._md = self._md or synod.Metadata(self.store)
        return self._md

    def drop_serials(self):
        """Let the next object have an id from a new block, as if another process created it."""
        self.call(_drop_serials)

    def call(self, function):
        """Await a function of the asyncio API."""
        md = self.md
        return self.store.call(lambda store: function(md._inner(store)))

    def observe(self, tokens):
        """Read what the store holds, and learn its ids. ``tokens`` has those of versions by their digests."""
        state, self.ids = self.call(lambda md: _read_state(md, tokens))
        return state

    def check(self):
        if self._store is not None:
            assert self.store.call(check).faults == []

    def close(self):
        if self._store is not None:
            self._store.close()
        self._store = self._md = None


class Sites:
    """The world of this model test. It is its own model, too: see `tests.model.rules.declaration.Pick`."""

    def __init__(self, directory):
        self.directory = directory / uuid.uuid4().hex[:12]
        self.directory.mkdir()
        self.model = self
        self.sites = [Site(self.directory / f"store-{number}") for number in range(STORES)]
        self.copies = []
        self.tokens = {}
        """Those of versions, by digest."""
        self._numbers = itertools.count(1)
        self._environment = mock.patch.dict(
            "os.environ",
            SYNOD_HOME=str(self.directory / "home"),
            SYNOD_ARTIFACTS=str(self.directory / "artifacts"),
            PATH=str(self.directory / "bin"),
        )
        self._environment.start()

    def new_token(self):
        return next(self._numbers)

    def new_path(self):
        return self.directory / f"scratch-{self.new_token()}"

    def add_copy(self, kind, location, site):
        self.copies.append(Copy(kind, location, copy.deepcopy(site.state), dict(site.ids)))

    def compare(self, site):
        found = site.observe(self.tokens)
        assert found == site.state, f"the store holds\n{found}\nand the model\n{site.state}"

    def close(self):
        for site in self.sites:
            site.close()
        self._environment.stop()
        shutil.rmtree(self.directory)


@contextlib.contextmanager
def interrupted(writes):
    """Let the block die after that many transactions and copied files, unless that is None. Yields if it did."""
    outcome, left = mock.Mock(is_complete=False), itertools.count(writes or 0, -1)
    execute, copy_file = Database.execute, repository.copy_file

    def count_write():
        if writes is not None and next(left) <= 0:
            raise Interrupted

    async def execute_or_die(db, operation):
        count_write()
        return await execute(db, operation)

    def copy_or_die(*arguments):
        count_write()
        return copy_file(*arguments)

    with (
        mock.patch.object(Database, "execute", execute_or_die),
        mock.patch.object(repository, "copy_file", copy_or_die),
        mock.patch.object(restoration, "copy_file", copy_or_die),
        contextlib.suppress(Interrupted),
    ):
        yield outcome
        outcome.is_complete = True


def _content(version):
    return Path(to_location(version.uri)).read_bytes()


async def _drop_serials(md):
    md.backend.db._serials._block = range(0)


async def _read_state(md, tokens):
    """Read whole key ranges, which costs less than calls for each object."""
    revision, state, keys = await md.revision(), State(), md.keys
    stored, edge_items = await md.backend.db.fetch_prefixes([keys.objects, keys.edges], revision)
    objects = {each.id: each for each in map(decode_object, stored)}
    runs = [each for each in objects.values() if each.kind == "execution"]
    versions = [each for each in objects.values() if each.type == "synod.model" and each.version]
    edges = collections.defaultdict(list)
    for item in edge_items:
        code = keys.edge_code(item.key)
        edges[leading_id(keys.edges, item.key), code].append(
            item.value.decode() if code == ALIAS else trailing_id(item.key)
        )

    async def read_points(run):
        return [(int(point.value), point.step) async for point in md.metric(run.id, "loss", at=revision)]

    tags, *series = await asyncio.gather(
        md.backend.tags.tags_at([each.id for each in (*runs, *versions)], revision), *map(read_points, runs)
    )
    token_of = {run.id: int(tags[run.id]["mark"]) for run in runs}
    token_of |= {each.id: int(tags[each.id].get(TEMPLATE) or tokens[each.digest]) for each in versions}
    ids = {token: identity for identity, token in token_of.items()}
    assert len(ids) == len(token_of), f"an object is there twice: {sorted(token_of.values())}"

    def experiments(identity):
        return {objects[context].name for context in edges[identity, EdgeCode.CONTEXTS]}

    for run, points in zip(runs, series, strict=True):
        assert len(dict(points)) == len(points), f"a point is there twice: {points}"
        files = [objects[each] for each in edges[run.id, EdgeCode.OUTPUTS] if objects[each].type == "synod.file"]
        names = {parse_media_name(file.name): file for file in files}
        assert all(name.key.encode() in _content(file) for name, file in names.items()), "media have other bytes"
        assert len(names) == len(files), "media are there twice"
        media = {int(name.key): name.step for name in names}
        state.runs[token_of[run.id]] = Run(run.name, experiments(run.id), dict(points), media)
    for each in versions:
        token = token_of[each.id]
        state.aliases |= dict.fromkeys(edges[each.id, ALIAS], token)
        version = state.versions[token] = Version(
            each.name.partition("@")[0],
            int(each.version),
            producers={token_of[run] for run in edges[each.id, EdgeCode.PRODUCERS]},
            experiments=experiments(each.id),
            stage=tags[each.id].get("synod.stage") if each.state == "PUBLISHED" else None,
            is_purged=each.state == "PURGED",
            is_prompt=TEMPLATE in tags[each.id],
        )
        if not (version.is_purged or version.is_prompt):
            assert _content(each) == b"%d" % token, f"{each.name} serves other weights"
    return state, ids
