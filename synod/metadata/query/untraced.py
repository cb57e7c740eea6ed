"""What an impact analysis cannot trace: models without any provenance, frames, and uses that name no version."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from replica.text.asset_names import split_name
from synod.metadata.assets.references import LATEST
from synod.metadata.backend import Backend
from synod.metadata.model import (
    DATASET_REFERENCE_TYPE,
    LOGGED_MODEL_TYPE,
    MODEL_TYPE,
    PROMPT_TAG,
    PURGED,
    Artifact,
    TypeDef,
)
from synod.metadata.objects.input_records import PUBLISHED_IN_TAG, is_data_version, recorded_inputs
from synod.metadata.query.impact_paths import name_of
from synod.metadata.storage.keys import EdgeCode, leading_id, trailing_id, type_number, type_range


async def describe_unversioned_uses(
    backend: Backend, types: Sequence[TypeDef], version: Artifact, revision: int
) -> list[str]:
    """Describe the data sets that MLflow's client logged under the name of the version's asset, or of an alias."""
    references = [each for each in types if each.name == DATASET_REFERENCE_TYPE]
    if not references or not is_data_version(version) or not version.name:
        return []
    asset = split_name(version.name).asset
    words = await backend.aliases.aliases_of(version.asset, asset, revision)
    names = [asset, *(f"{asset}@{word}" for word in (LATEST, *words))]
    if not await backend.reader.ids_by_name(references, names, revision):
        return []
    return [f"runs of MLflow's client logged the data set {asset} without saying which version"]


async def describe_frame_uses(
    backend: Backend,
    digested: Iterable[Artifact],
    version: Artifact,
    known: Collection[int],
    revision: int,
    *,
    most: int,
) -> list[str]:
    """Describe the runs outside ``known`` that logged a frame, newest first and at most ``most``.

    Reading a file into a frame changes its digest, so a frame's digest can prove a use, but never rule one out.
    """
    frames = [each.id for each in digested if "path" not in each.custom]
    if not frames or not is_data_version(version):
        return []
    consumers = await backend.reader.neighbour_ids(frames, EdgeCode.CONSUMERS, revision)
    ids = sorted({run for runs in consumers.values() for run in runs}.difference(known), reverse=True)
    runs = filter(None, await backend.reader.read_stored(ids[:most], revision))
    notes = [f"the run {name_of(run)} logged a frame, which may have been read from {version.name}" for run in runs]
    return notes + [f"{len(ids) - most} older runs logged a frame too"] * (len(ids) > most)


async def describe_orphans(
    backend: Backend, types: Sequence[TypeDef], version: Artifact, known: Collection[int], revision: int, *, most: int
) -> list[str]:
    """Describe the model versions that are not older than ``version``, and have neither a run nor a known input.

    An earlier release may have deleted their run. Only the newest ``most`` versions are examined.
    """
    numbers = {each.name: each.number for each in types}
    if MODEL_TYPE not in numbers:
        return []
    db, keys = backend.db, backend.keys
    ids: list[int] = []
    async for page in db.scan(*keys.objects_of(numbers[MODEL_TYPE]), revision, keys_only=True, reverse=True):
        ids += [trailing_id(item.key) for item in page]
        if len(ids) > most:
            break
    notes = [f"only the newest {most} model versions were searched for some without a run"] if len(ids) > most else []
    candidates = set(ids[:most]).difference(known)
    if not candidates:
        return notes
    first, last = keys.edges_of(min(candidates)), type_range(keys.edges, numbers[MODEL_TYPE])[1]
    for item in await db.read_range(first, last, revision, keys_only=True):
        code = keys.edge_code(item.key)
        # The logged model from which a version was registered says nothing about its data.
        has_source = code == EdgeCode.DEPENDENCIES and type_number(trailing_id(item.key)) != numbers.get(
            LOGGED_MODEL_TYPE
        )
        if code == EdgeCode.PRODUCERS or has_source:
            candidates.discard(leading_id(keys.edges, item.key))
    models = [
        each
        for each in await backend.reader.read_stored(sorted(candidates, reverse=True), revision)
        if isinstance(each, Artifact) and each.state != PURGED and each.create_time_ms >= version.create_time_ms
    ]
    tags = await backend.tags.tags_at([each.id for each in models], revision)
    return notes + [
        f"the model {each.name or each.label} has no run, and its inputs are not recorded"
        for each in models
        if not recorded_inputs(tags[each.id]) and tags[each.id].keys().isdisjoint({PROMPT_TAG, PUBLISHED_IN_TAG})
    ]
