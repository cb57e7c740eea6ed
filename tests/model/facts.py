"""What the model says that entry points must report, as dictionaries by subject.

A subject is the name of a method of the `readers`, and that method's arguments.
"""

from tests.model.records import PUBLISHED, PURGED


class AnyOf(frozenset):
    """Equals each of its members. Each API has its own rule for the last of several points at one step."""

    __hash__ = frozenset.__hash__

    def __eq__(self, other):
        return frozenset.__eq__(self, other) if isinstance(other, AnyOf) else other in self


def facts_of(model):
    """Return the facts of all subjects that exist. They share nothing with the model, so they can be compared later."""
    facts = {}
    for experiment in model.experiments:
        facts["experiment", experiment] = {
            "name": experiment.name,
            "deleted": experiment.deleted,
            "tags": dict(experiment.tags),
        }
    for run in model.runs:
        curves = _curves(run)
        facts["run", run] = _run(run, curves)
        facts["points", run] = {"curves": curves, "counts": {name: len(curve) for name, curve in curves.items()}}
        facts["files", run] = {
            "copies": sorted(file.name for file in run.files),
            "top_level": sorted({file.name.partition("/")[0] for file in run.files}),
        }
        for name, file in run.last_files().items():
            facts["file", run, name] = {"content": file.content}
    for name, registered in model.models.items():
        facts["model", name] = _model(registered)
        for word, version in registered.aliases.items():
            facts["alias", name, word] = {"id": version.id, "number": version.number}
        for pointer, history in registered.histories.items():
            if history.moves:
                ids = [tuple(version and version.id for version in move) for move in history.moves]
                facts["history", name, pointer] = {"moves": ids[::-1]}
    for version in model.versions:
        if version.state != PURGED and not version.model.deleted:
            facts["content", version] = {"content": version.content, "ref": version.ref}
        facts["version", version] = {
            "state": version.state,
            "tags": dict(version.tags),
            "aliases": version.aliases,
            "stage": version.stage,
            "description": version.description,
        }
    return facts


def _curves(run):
    curves = {}
    for name, step, value in sorted(run.points):
        curves.setdefault(name, []).append((step, value))
    return curves


def _run(run, curves):
    return {
        "name": run.name,
        "experiment": run.experiment.name,
        "experiment_id": run.experiment.id,
        "state": run.state,
        "deleted": run.deleted,
        "params": dict(run.params),
        "has_traceback": run.has_traceback,
        "tags": dict(run.tags),
        "last": {name: AnyOf(value for step, value in curve if step == curve[-1][0]) for name, curve in curves.items()},
    }


def _model(registered):
    kept = [version for version in registered.versions if version.state != PURGED]
    return {
        "states": [version.state for version in registered.versions],
        "stages": {version.number: version.stage for version in kept},
        "newest_by_stage": {version.stage: version.number for version in kept},
        "latest": max((version.number for version in kept if version.state == PUBLISHED), default=None),
        "aliases": {word: version.number for word, version in registered.aliases.items()},
        "tags": dict(registered.tags),
        "description": registered.description,
    }
