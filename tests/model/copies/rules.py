"""The steps: work in one store, and every way to copy it. A number such as ``run=2`` counts a store's candidates."""

import copy
import hashlib
import shutil

import msgspec
import pytest
from hypothesis import strategies as st

from replica.backup.offline import back_up_directory
from replica.backup.restore import restore_replica
from replica.node.embedded import embedded_config
from synod.metadata.model import now_ms
from synod.metadata.runs.lifecycle import editing
from synod.metadata.storage.codec import decode_object
from synod.metadata.transfer import TransferFileError, export, import_records, read_lines, write_lines
from tests.model.copies.model import Run, Version, check_restore, select
from tests.model.copies.world import RUN_TYPES, TEMPLATE, interrupted
from tests.model.rules.declaration import (
    ALIAS,
    EXPERIMENT_NAME,
    FLAG,
    MODEL_NAME,
    RUN_NAME,
    STEP,
    Pick,
    Rule,
    one_of,
    rule,
)
from tests.model.rules.trainings import OPTIONS, new_media

SITE = Pick(lambda world: [*world.sites[1:], *world.sites[:1] * 2])
"""The first store is chosen most, so that its history gets long."""

WITH_RUN = Pick(lambda world: [site for site in world.sites if site.state.runs])
WITH_VERSION = Pick(lambda world: [site for site in world.sites if site.state.live_versions()])
COPY = Pick(lambda world: world.copies)
POSITION = st.integers(0, 5)
STEPS = st.lists(STEP, min_size=1, max_size=3)
WRITES = st.none() | st.none() | st.integers(0, 12)
"""How many writes a call makes before its process dies; None if it does not."""


def _at(candidates, position):
    candidates = list(candidates)
    return candidates[-1 - position % len(candidates)]


def _free_name(site, name):
    taken = {run.name for run in site.state.runs.values()}
    return next(each for number in range(len(taken) + 1) if (each := name + "'" * number) not in taken)


def _new_points(world, run, steps):
    points = {world.new_token(): step for step in steps}
    run.points |= points
    return [(step, float(token)) for token, step in points.items()]


def _log_step(world, run, live, step, value):
    """Log a point, and with every other one some media."""
    values, token = {"loss": value}, world.new_token()
    if step % 2:
        kind = ("image", "histogram", "table")[token % 3]
        values[str(token)], run.media[token] = new_media(kind, token), step
    live.log(values, step=step)


def _add_version(site, token, model, identity=0, **fields):
    version = site.state.versions[token] = Version(model, site.state.next_number(model), **fields)
    site.ids[token] = identity or site.md.resolve(f"{model}@{version.number}").id


# ----------------------------------------------------------------------------------------------------------------- work


@rule(
    weight=3,
    site=SITE,
    name=RUN_NAME,
    experiment=EXPERIMENT_NAME,
    steps=STEPS,
    model=MODEL_NAME,
    alias=st.none() | ALIAS,
)
def train(world, *, site, name, experiment, steps, model, alias):
    token, weights, md = world.new_token(), world.new_token(), site.md
    site.drop_serials()
    run = Run(_free_name(site, name), {experiment})
    (path := world.new_path()).write_bytes(b"%d" % weights)
    world.tokens[f"sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}"] = weights
    if not any(version.producers for version in site.state.versions.values()):
        md.define_type(RUN_TYPES[0], kind="execution")
    with md.execution(RUN_TYPES[0], name=run.name, context=experiment, tags={"mark": str(token)}, **OPTIONS) as live:
        for step, value in _new_points(world, run, steps):
            _log_step(world, run, live, step, value)
        live.log_model(path, model, aliases=[alias] if alias else [])
    site.state.runs[token], site.ids[token] = run, live.id
    _add_version(site, weights, model, producers={token}, experiments={experiment})
    if alias:
        site.state.aliases[f"{model}@{alias}"] = weights
        site.state.decided.add(f"{model}@{alias}")


@rule(weight=2, site=SITE, name=RUN_NAME, experiment=EXPERIMENT_NAME, key=one_of(None, "job", "other-job"))
def record_run(world, *, site, name, experiment, key):
    """Record a run whose name, external id and experiment's MLflow id other stores use too."""
    token, name = world.new_token(), _free_name(site, name)
    site.drop_serials()

    async def record(md):
        for built_in in (RUN_TYPES[1], "synod.experiment"):
            await md.backend.types.define_built_in(built_in)
        objects = list(map(decode_object, await md.backend.db.read_prefix(md.keys.objects, 0)))
        taken = {each.external_id for each in objects}
        experiments = {each.name: each for each in objects if each.kind == "context"}
        context = experiments.get(experiment) or await md.put_context(
            "synod.experiment", name=experiment, external_id=next(iter({"mlflow:experiment:1"} - taken), None)
        )
        run = await md.put_execution(RUN_TYPES[1], name=name, external_id=None if key in taken else key)
        await md.associate(run, context)
        await md.tag(run, {"mark": str(token)})
        return run.id

    site.state.runs[token], site.ids[token] = Run(name, {experiment}), site.call(record)


@rule(weight=2, site=WITH_RUN, run=POSITION, steps=STEPS, is_timed=FLAG)
def log(world, *, site, run, steps, is_timed=False):
    token = _at(site.state.runs, run)
    points = _new_points(world, site.state.runs[token], steps)
    if is_timed:
        points = [(*point, now_ms()) for point in points]
    site.md.log_metrics(site.ids[token], {"loss": points})


@rule(weight=2, site=WITH_RUN, run=POSITION, step=STEP, more=st.integers(0, 2))
def resume(world, *, site, run, step, more):
    token = _at(site.state.runs, run)
    run = site.state.runs[token]
    run.hidden |= {each for each, at in (run.points | run.media).items() if at >= step}
    run.points = {point: at for point, at in run.points.items() if at < step}
    run.media = {file: at for file, at in run.media.items() if at < step}
    run.resumed_from = min(run.resumed_from, step)
    with site.md.resume(site.ids[token], step=step, reopen=True, **OPTIONS) as live:
        for at, value in _new_points(world, run, range(step, step + more)):
            _log_step(world, run, live, at, value)


@rule(site=WITH_RUN, run=POSITION, name=RUN_NAME)
def rename_run(_world, *, site, run, name):
    token, name = _at(site.state.runs, run), _free_name(site, name)
    site.call(lambda md: editing.rename_run(md.backend, site.ids[token], name))
    site.state.runs[token].name = name


@rule(site=WITH_RUN, run=POSITION, experiment=EXPERIMENT_NAME)
def move_run(_world, *, site, run, experiment):
    token = _at(site.state.runs, run)
    site.call(lambda md: editing.move_run(md.backend, site.ids[token], experiment))
    former, site.state.runs[token].experiments = site.state.runs[token].experiments, {experiment}
    for version in site.state.versions.values():
        if token in version.producers and version.experiments & former:  # a run takes its own models with it
            version.experiments = (version.experiments - former) | {experiment}


@rule(site=WITH_RUN, run=POSITION)
def delete_run(_world, *, site, run):
    token = _at(site.state.runs, run)
    site.md.delete(site.ids[token], keep="models", remove_files=False)
    del site.state.runs[token]
    for version in site.state.versions.values():
        version.producers.discard(token)


@rule(site=WITH_RUN)
def register_prompt(world, *, site):
    token, md = world.new_token(), site.md
    draft = md.draft("model", "prompt")
    md.tag(draft, {TEMPLATE: str(token)})
    _add_version(site, token, "prompt", md.publish(draft).id, is_prompt=True)


@rule(weight=2, site=WITH_VERSION, version=POSITION, word=ALIAS)
def toggle_alias(_world, *, site, version, word):
    """Point an alias at a version, or withdraw it if it points there."""
    state = site.state
    token = _at(state.live_versions(), version)
    alias = f"{state.versions[token].model}@{word}"
    if state.aliases.pop(alias, None) != token:
        state.aliases[alias] = token
    site.md.alias(alias, site.ids[token] if alias in state.aliases else None)
    state.decided.add(alias)


@rule(weight=2, site=WITH_VERSION, version=POSITION, stage=one_of("Production", "Staging"))
def toggle_stage(_world, *, site, version, stage):
    token = _at(site.state.live_versions(), version)
    if (version := site.state.versions[token]).is_prompt:
        return False
    version.stage = None if version.stage == stage else stage
    site.md.set_stage(site.ids[token], version.stage or "None")
    site.state.decided.add((version.model, stage))
    return True


@rule(site=WITH_VERSION, version=POSITION)
def purge_version(_world, *, site, version):
    token = _at(site.state.live_versions(), version)
    if token in site.state.aliases.values():
        return False
    site.md.archive(site.ids[token])
    site.md.purge(site.ids[token], remove_files=False)
    site.state.versions[token].is_purged, site.state.versions[token].stage = True, None
    return True


# --------------------------------------------------------------------------------------------------------------- copies


@rule(site=WITH_RUN)
def back_up_cluster(world, *, site):
    site.close()
    back_up_directory(path := world.new_path(), site.directory)
    site.cluster_backups.append((path, copy.deepcopy(site.state)))


@rule(site=Pick(lambda world: [site for site in world.sites if site.cluster_backups]), backup=POSITION)
def roll_back(world, *, site, backup):
    path, state = _at(site.cluster_backups, backup)
    site.close()
    restore_replica(path, embedded_config(str(site.directory), "none"), replace=True)
    site.state = copy.deepcopy(state)
    world.compare(site)


@rule(site=WITH_RUN, other=SITE)
def clone(world, *, site, other):
    """Copy a store's directory over another's."""
    if site is other:
        return False
    site.close()
    other.close()
    shutil.rmtree(other.directory, ignore_errors=True)
    shutil.copytree(site.directory, other.directory)
    other.state, other.ids, other.cluster_backups = copy.deepcopy(site.state), dict(site.ids), []
    return True


@rule("Metadata.backup", weight=2, site=WITH_RUN, writes=WRITES)
def back_up(world, *, site, writes):
    with interrupted(writes):
        report = site.md.backup(world.directory / "backup")
        assert report.problems == []
        world.add_copy("backup", report.snapshot, site)


@rule(site=WITH_RUN, is_cut_short=one_of(False, False, False, True))
def export_all(world, *, site, is_cut_short):
    with (path := world.new_path()).open("wb") as file:
        site.call(lambda md: write_lines(export(md), file))
    if is_cut_short:
        path.write_bytes(b"".join(path.read_bytes().splitlines(keepends=True)[:-2]))
    world.add_copy("torn export" if is_cut_short else "export", path, site)


@rule("Metadata.restore", weight=3, site=SITE, source=COPY, writes=WRITES)
def restore(world, *, site, source, writes):
    """Restore a backup, or import an export."""
    _restore(world, site, source, select(source.state), writes)


@rule(site=SITE, source=COPY, what=one_of("runs", "experiments", "models"), position=POSITION, preview=FLAG)
def restore_part(world, *, site, source, what, position, preview):
    """Restore one run, experiment or model. A dry run beforehand must change nothing, and report the same."""
    state = source.state
    candidates = {
        "runs": state.runs,
        "experiments": sorted({name for run in state.runs.values() for name in run.experiments}),
        "models": sorted({version.model for version in state.versions.values()}),
    }
    if not candidates[what] or source.kind == "torn export":
        return False
    chosen = _at(candidates[what], position)
    options = {what: source.run_ids[chosen] if what == "runs" else chosen}
    if preview:
        revision = site.md.revision()
        planned = _add(world, site, source, dry_run=True, **options)
        assert site.md.revision() == revision, "a dry run has written"
    report = _restore(world, site, source, select(state, **{what: [chosen]}), None, **options)
    if preview:
        assert msgspec.structs.replace(planned, dry_run=False, planned=[]) == report, "the dry run reported otherwise"
    return True


def _restore(world, site, source, selected, writes, **options):
    if source.kind == "torn export":
        with pytest.raises(TransferFileError, match="truncated"):
            _add(world, site, source)
        return world.compare(site)
    report = None
    site.drop_serials()
    with interrupted(writes) as outcome:
        report = _add(world, site, source, **options)
    before, site.state = site.state, site.observe(world.tokens)
    check_restore(before, source.state, selected, site.state, is_complete=outcome.is_complete)
    return report


def _add(world, site, source, **options):
    if source.kind != "backup":
        return site.call(lambda md: import_records(md, read_lines(source.location), **options))
    report = site.md.restore(world.directory / "backup", snapshot=source.location, **options)
    assert report.problems == []
    return report.imported


RULES = [each for each in list(globals().values()) if isinstance(each, Rule)]
