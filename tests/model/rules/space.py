"""Rules that free space: permanent deletion, pruning, garbage collection, merging and compaction."""

from tests.model import internals
from tests.model.rules.declaration import CHECKPOINTS, EXPERIMENT, FLAG, RUN, Pick, one_of, rule
from tests.model.world import accepted_if

KEEP = one_of("nothing", "used", "models")
COUNT = one_of(1, 2)
WITH_POINTS = Pick(lambda model: [run for run in model.runs if run.points])
PATTERN = one_of(CHECKPOINTS, None, "net")


def _options(**options):
    """Spell keyword arguments as a command's options."""
    given = {f"--{name.replace('_', '-')}": value for name, value in options.items() if value}
    return [name if value is True else f"{name}={value}" for name, value in given.items()]


@rule(
    "Metadata.delete", "Metadata.delete_all", "md delete", "form runs/purge", "form purge",
    run=RUN, keep=KEEP, keep_files=FLAG,
)  # fmt: skip
def delete_run(world, *, via, run, keep, keep_files):
    in_console = via.startswith("form")
    keep = "used" if in_console and keep == "nothing" else keep
    runs = [run] if run.deleted or not in_console else []  # the console deletes only from the view "Deleted"
    with accepted_if(world.model.may_delete(runs, keep)):
        if via == "Metadata.delete":
            world.md.delete(run.id, keep=keep, remove_files=not keep_files)
        elif via == "Metadata.delete_all":
            world.md.delete_all("synod.run", f"id = {run.id}", keep=keep, remove_files=not keep_files)
        elif via == "md delete":
            world.cli("delete", run.id, *_options(keep=keep, keep_files=keep_files))
        else:
            world.form(run.id if via == "form purge" else [run.id], "purge", keep=keep, confirmed="1")
        world.model.delete_runs(runs, "models")  # only a cascade takes versions


@rule("Metadata.delete", "md delete", "form purge", experiment=EXPERIMENT, keep=KEEP)
def delete_experiment(world, *, via, experiment, keep):
    model, runs = world.model, world.model.runs_of(experiment)
    keep = "used" if via == "form purge" and keep == "nothing" else keep
    with accepted_if(model.may_delete_experiment(experiment, keep)):
        if via == "Metadata.delete":
            world.md.delete(experiment.id, cascade=True, keep=keep)
        elif via == "md delete":
            world.cli("delete", experiment.id, *_options(cascade=True, keep=keep))
        else:
            world.form(experiment.id, "purge", keep=keep, confirmed="1")
        model.delete_runs(runs, keep)
        model.experiments.remove(experiment)


@rule(
    "Metadata.prune", "md prune", weight=2,
    run=Pick(lambda model: [run for run in model.runs if len(run.files) > 1 or len(run.versions) > 1]),
    keep=COUNT, pattern=PATTERN,
)  # fmt: skip
def prune(world, *, via, run, keep, pattern):
    if via == "Metadata.prune":
        world.md.prune(run.id, keep, pattern=pattern)
    else:
        world.cli("prune", run.id, *_options(keep=keep, pattern=pattern))
    world.model.prune(run, keep, pattern)


@rule(
    "Metadata.gc", "md gc", weight=2,
    mode=one_of("now", "now", "now", "within the grace period", "dry run"), keep=one_of(None, 1, 2), pattern=PATTERN,
)  # fmt: skip
def gc(world, *, via, mode, keep, pattern):
    options = {"keep_checkpoints": keep, "pattern": pattern if keep else None, "dry_run": mode == "dry run"}
    grace_s = 3600 if mode == "within the grace period" else 0
    if via == "Metadata.gc":
        assert not world.md.gc(grace_s=grace_s, **options).errors
    else:
        world.cli("gc", *_options(grace=f"{grace_s}s", **options))
    if mode == "now":
        world.model.collect_garbage()
    if keep and mode != "dry run":
        for run in world.model.runs:
            world.model.prune(run, keep, pattern)


@rule("Metadata.reap")
def reap(world):
    world.md.reap()


@rule(run=WITH_POINTS)
def merge_points(world, *, run):
    """Merge all points. The run is an argument so that its points are checked."""
    internals.merge_points(world.md.target, world.prefix)


@rule(run=WITH_POINTS, processes=one_of(1, 2))
def sweep_points(world, *, run, processes):
    internals.sweep_points(world.md.target, world.prefix, processes)


@rule(run=WITH_POINTS, writes=one_of(1, 2, 3))
def kill_sweep(world, *, run, writes):
    """Its next transaction arrives in a later step, after whatever happens to the runs meanwhile."""
    world.delayed_writes += internals.kill_sweep(world.md.target, world.prefix, writes)


@rule(run=RUN)
def deliver_delayed_merge(world, *, run):
    delayed, world.delayed_writes = world.delayed_writes, []
    internals.deliver(world.md.target, delayed)
    return bool(delayed)


@rule(run=WITH_POINTS)
def summarize_tails(world, *, run):
    internals.summarize_tails(world.md.target, world.prefix)


@rule(run=RUN)
def compact(world, *, run):
    """Discard the history. The run is an argument so that it is checked."""
    world.cluster.compact()
