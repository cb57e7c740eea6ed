"""The console's page of a version's data: samples, profile, suspected cells, impact, and the diff with another one."""

from __future__ import annotations

import asyncio
import hashlib
import shutil
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Annotated, Any, Final, TypeVar

import msgspec
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from replica.extras import extra
from replica.files.atomic_files import write_atomically
from synod.console.artifacts.data_roots import DataRoots
from synod.console.rendering import render_page
from synod.console.web.teams import team_of
from synod.datasets.content import ContentError, Data
from synod.datasets.content.cache import TEAM_CACHES, Cache, default_cache_directory
from synod.datasets.exploration import Diff, Profile, diff, profile
from synod.datasets.exploration.lineage import recorded
from synod.datasets.interfaces import MADE_BY, is_report
from synod.metadata import Artifact, AsyncMetadata
from synod.metadata.model import PUBLISHED, PURGED, asset_name_of

REPORTS_MAX: Final = 200
"""The newest dependants of a version are searched for its reports."""

IMPACT_NODES_MAX: Final = 5000
VERSIONS_MAX: Final = 100
AUTOMATIC_BYTES_MAX: Final = 16 << 20
"""A larger table is profiled only on request."""
COMPUTED_BYTES_MAX: Final = 256 << 20

Result = TypeVar("Result", Profile, Diff)


class Suspects(msgspec.Struct, frozen=True):
    """The part of an annotation of `synod data check` that is shown."""

    wrong_cells: int
    cells: list[tuple[Annotated[int, msgspec.Meta(ge=0)], str, Annotated[float, msgspec.Meta(ge=0, le=1)]]]
    wrong_by_column: dict[str, int] = {}
    details: list[tuple[str, str | None]] = []
    violations: list[dict[str, Any]] = []
    split: str = ""
    verified: bool = False
    labelled_cells: int = 0


_TEAM_CACHES_LOCK: Final = threading.Lock()


class Analyst:
    """Computes profiles and diffs one at a time, which bounds their memory, and keeps them in the data cache."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def compute(self, kind: type[Result], function: Callable[..., Result], *versions: Data, limit: int) -> Result:
        """Return the result of `profile` or `diff`, for tables of up to ``limit`` bytes. Raises `ContentError`."""
        identity = repr([(each.name, each._identity, each.split_name) for each in versions])
        key, cache = f"{kind.__name__} 4 of {hashlib.sha256(identity.encode()).hexdigest()}", versions[0].cache
        if (note := cache.note(key)) is None:
            async with self._lock:
                if (note := cache.note(key)) is None:
                    await asyncio.to_thread(_check_decoded_size, versions, limit)
                    note = msgspec.json.encode(await asyncio.to_thread(function, *versions))
                    cache.keep_note(key, note)
        return msgspec.json.decode(note, type=kind)


async def show(request: Request) -> Response:
    """Show a version's data, as far as they are within reach, and the results that the data tools have recorded."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    revision = await metadata.revision()
    version = await metadata.get(request.path_params["id"], at=revision)
    if not isinstance(version, Artifact) or not version.asset or version.state == PURGED:
        raise HTTPException(404, "Only a version has data")
    split, other = (request.query_params.get(name, "") for name in ("split", "with"))
    asset = asset_name_of(version)
    reports = await _read_reports(metadata, version, revision)
    siblings = await metadata.versions(asset, at=revision) if version.version else []
    profiles = [each for each in _results(reports, Profile) if each.split == split]
    diffs = [each for each in _results(reports, Diff) if each.split == split and each.after == version.name]
    diffs = [each for each in diffs if each.split_before is None]
    values: dict[str, Any] = {
        "profile": next(iter(profiles), None),
        "diff": next((each for each in diffs if other in {"", each.before}), None),
        "preview": None,
        "splits": [],
        "may_profile": False,
        "problem": "",
    }
    try:
        await _read_data(request, version, revision, values)
    except (ContentError, ImportError, OSError) as error:
        values["problem"] = str(error)
    return render_page(
        request,
        "data.html",
        title=f"Data of {version.label}",
        of=version,
        experiment=None,
        split=split,
        other=other,
        versions=[
            each.name for each in siblings[::-1][:VERSIONS_MAX] if each.id != version.id and each.state != PURGED
        ],
        checks=await metadata.checks(version, at=revision),
        suspects=_suspects(reports, split),
        impact=await metadata.impact(version, at=revision, nodes_max=IMPACT_NODES_MAX),
        at="",
        revision=revision,
        **values,
    )


async def _read_data(request: Request, version: Artifact, revision: int, values: dict[str, Any]) -> None:
    """Add to the page's values what needs the data themselves."""
    with extra("data"):
        from synod.console.tables.data_previews import LimitReached, preview

    analyst: Analyst = request.app.state.analyst
    split, other = (request.query_params.get(name, "") for name in ("split", "with"))
    data = await _open(request, version, revision)
    values["splits"] = list(await asyncio.to_thread(lambda: data.splits))
    data = await asyncio.to_thread(data.split, split) if split else data
    size = await asyncio.to_thread(_bytes_to_read, data)
    values["preview"] = await asyncio.to_thread(preview, data)
    if values["profile"] is None and size <= COMPUTED_BYTES_MAX:
        values["may_profile"] = True
        if "profile" in request.query_params:
            values["profile"] = await analyst.compute(Profile, profile, data, limit=COMPUTED_BYTES_MAX)
        elif size <= AUTOMATIC_BYTES_MAX:
            with suppress(LimitReached):
                values["profile"] = await analyst.compute(Profile, profile, data, limit=AUTOMATIC_BYTES_MAX)
    if other and values["diff"] is None:
        before = await _open(request, other, revision)
        before = await asyncio.to_thread(before.split, split) if split else before
        if max(size, await asyncio.to_thread(_bytes_to_read, before)) > COMPUTED_BYTES_MAX:
            raise ContentError(f"these versions are too large to compare here: run synod data diff {other} {data.name}")
        values["diff"] = await analyst.compute(Diff, diff, before, data, limit=COMPUTED_BYTES_MAX)


def _team_cache(team: str, incarnation: str) -> Cache:
    """Return a team's data cache, after emptying that of an earlier team of its name."""
    directory = default_cache_directory() / TEAM_CACHES / team
    owner = directory.with_suffix(".owner")
    with _TEAM_CACHES_LOCK:
        if not owner.exists() or owner.read_bytes() != incarnation.encode():
            if directory.exists():
                shutil.rmtree(directory)
            owner.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(owner, incarnation.encode())
    return Cache(directory)


async def _open(request: Request, version: Artifact | str, revision: int) -> Data:
    metadata: AsyncMetadata = request.state.visitor.metadata
    roots: DataRoots = request.app.state.data_roots
    # A writer chooses the digests of its versions, so a shared cache would give it another team's blocks.
    team = team_of(request)
    cache = await asyncio.to_thread(_team_cache, team, metadata.backend.db.incarnation) if team else None
    data = await metadata.open(version, at=revision, cache=cache)
    await roots.require(data, metadata.backend, revision)
    # Even a package's first rows need its annotations and splits in memory.
    if await asyncio.to_thread(sum, map(_bytes_to_read, data._joined_parts)) > COMPUTED_BYTES_MAX:
        raise ContentError(f"the annotations and splits of {data.name} are too large to read here: open its parts")
    await asyncio.to_thread(_check_decoded_size, data._joined_parts, COMPUTED_BYTES_MAX)
    return data


def _bytes_to_read(data: Data) -> int:
    """Return the size of a version's tables. Other files are not read."""
    return sum(file.size for each in _tables(data) for file in each.files)


def _tables(data: Data) -> list[Data]:
    parts = [each for each in data.parts.values() or [data] if each.artifact.uri and not is_report(each.artifact)]
    return [each for each in parts if each.is_table]


def _check_decoded_size(versions: Sequence[Data], limit: int) -> None:
    with extra("data"):
        from synod.console.tables.data_previews import check_decoded_size

    check_decoded_size([table for each in versions for table in _tables(each)], limit)


async def _read_reports(metadata: AsyncMetadata, version: Artifact, revision: int) -> list[Artifact]:
    """Return the published results of the data tools, newest first."""
    edges = await metadata.edges(version, at=revision)
    ids = sorted(edge.target for edge in edges if edge.kind == "dependency" and edge.source == version.id)
    found = await metadata.backend.reader.objects_at(ids[-REPORTS_MAX:], revision)
    return [each for each in found[::-1] if isinstance(each, Artifact) and each.state == PUBLISHED and is_report(each)]


def _results(reports: Sequence[Artifact], kind: type[Result]) -> list[Result]:
    return [result for each in reports if (result := recorded(each, kind)) is not None]


def _suspects(reports: Sequence[Artifact], split: str) -> tuple[Artifact, Suspects] | None:
    for report in reports:
        with suppress(msgspec.ValidationError):
            if report.custom[MADE_BY] == "synod data check":
                found = msgspec.convert(report.custom, Suspects)
                if split in {"", found.split}:
                    return report, found
    return None
