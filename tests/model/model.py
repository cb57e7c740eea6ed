"""The in-memory model of one store: its objects, and the rules of deletion and pruning. It does no I/O."""

import itertools
from fnmatch import fnmatchcase

from tests.model.records import ARCHIVED, PUBLISHED, PURGED, RUNNING, Experiment, File, RegisteredModel, Run, Version


class Model:
    def __init__(self, team=b""):
        self._team = team
        self.experiments = []
        self.runs = []
        self.models = {}
        self.versions = []
        """Every version that was ever created, also those of deleted models."""
        self.processes = []
        """The attempts whose process is alive."""
        self.spools = []
        """The attempts that have left a spool behind, oldest first."""
        self.protects_versions = False
        self._clock = itertools.count(1)

    def tick(self):
        return next(self._clock)

    def new_content(self):
        """Return bytes that no other file has."""
        return b"content %d%s" % (self.tick(), self._team)

    # ------------------------------------------------------------------------------------------- experiments and runs

    def find_experiment(self, name):
        return next((each for each in self.experiments if each.name == name), None)

    def ensure_experiment(self, name):
        if self.find_experiment(name) is None:
            self.experiments.append(Experiment(name))
        return self.find_experiment(name)

    def runs_of(self, experiment):
        return [run for run in self.runs if run.experiment is experiment]

    def set_experiment_deleted(self, experiment, deleted):
        for each in (experiment, *self.runs_of(experiment)):
            each.deleted = deleted

    def add_run(self, name, experiment, **fields):
        self.runs.append(Run(name, self.ensure_experiment(experiment), **fields))
        return self.runs[-1]

    # --------------------------------------------------------------------------------------------- files and versions

    def next_order(self, run):
        """Return the place among a run's outputs of one that no attempt logs."""
        return (run.owner.started if run and run.owner else 0), self.tick()

    def add_upload(self, run, name, content):
        """Add a file from MLflow's client, which overwrites its earlier upload of that name."""
        run.files = [file for file in run.files if not (file.uploaded and file.name == name)]
        run.files.append(File(name, content, self.next_order(run), uploaded=True))
        for version in self.versions_from(run, name):
            version.content = content

    def versions_from(self, run, name):
        """Return the versions whose file an upload to a run replaces."""
        source = run, name.removesuffix("/weights")
        return [version for version in self.versions if version.source == source and version.state != PURGED]

    def add_version(self, name, content, run=None, **fields):
        registered = self.models.setdefault(name, RegisteredModel(name))
        version = Version(registered, len(registered.versions) + 1, content, **fields)
        for versions in (self.versions, registered.versions, run.versions if run else []):
            versions.append(version)
        return version

    def rename_model(self, registered, name):
        self.models[name] = self.models.pop(registered.name)
        registered.name = name

    def delete_model(self, registered):
        del self.models[registered.name]
        registered.deleted, registered.aliases = True, {}
        for version in registered.versions:
            if version.state != PURGED:
                version.state = ARCHIVED if self.has_running_consumer(version) else PURGED

    def has_running_consumer(self, version):
        return any(run.state == RUNNING and version in run.inputs for run in self.runs)

    def is_used(self, version, leaving=()):
        """Return True if a version has an alias, a stage, or a consumer other than the runs that are ``leaving``."""
        staged = version.state == PUBLISHED and version.stage_tag is not None
        consumed = any(version in run.inputs for run in self.runs if run not in leaving)
        return bool(version.aliases) or staged or consumed

    # -------------------------------------------------------------------------------------------------------- deletion

    def may_delete(self, runs, keep):
        versions = [version for run in runs for version in run.versions if version.state != PURGED]
        in_use = keep == "nothing" and any(self.is_used(version, runs) for version in versions)
        return not in_use and not any(run.protected for run in runs)

    def may_delete_experiment(self, experiment, keep):
        # A logged model whose run is gone would go with the experiment, and its version still needs it.
        produced = [version for run in self.runs for version in run.versions]
        orphans = [each for each in self.versions if each.logged_in is experiment and each not in produced]
        needed = keep == "nothing" and any(version.state != PURGED for version in orphans)
        return not needed and self.may_delete(self.runs_of(experiment), keep)

    def delete_runs(self, runs, keep):
        self.runs = [run for run in self.runs if run not in runs]
        for run in runs:
            for version in run.versions:
                if keep != "models" and not self.is_used(version):
                    version.state = PURGED

    def collect_garbage(self):
        self.delete_runs([run for run in self.runs if run.deleted and not run.leased], "models")
        self.experiments = [each for each in self.experiments if not each.deleted or self.runs_of(each)]
        for version in self.versions:
            if version.model.deleted and not self.is_used(version):
                version.state = PURGED

    def prune_files(self, run, keep, pattern, *, with_cut_off=True):
        series = {}
        for file in run.files:
            if pattern is None or fnmatchcase(file.name, pattern):
                series.setdefault(pattern or file.name, []).append(file)
        superseded = [file for files in series.values() for file in _superseded(files, keep, with_cut_off)]
        run.files = [file for file in run.files if file not in superseded]

    def prune_versions(self, run, keep, name, *, with_cut_off=True, spared=()):
        series = [each for each in run.versions if each.model is self.models.get(name) and each.state != PURGED]
        for version in _superseded(series, keep, with_cut_off):
            if not self.is_used(version) and version not in spared:
                version.state = PURGED

    def prune(self, run, keep, pattern):
        self.prune_files(run, keep, pattern)
        self.prune_versions(run, keep, pattern)


def _superseded(series, keep, with_cut_off):
    """Return all but the last of a series. What is cut off counts apart for each attempt, or not at all."""
    groups = {}
    for output in sorted(series, key=lambda output: output.order):
        if with_cut_off or not output.is_cut_off:
            owner = output.late_owner or output.order[0]
            groups.setdefault(owner if output.is_cut_off else None, []).append(output)
    return [output for group in groups.values() for output in group[:-keep]]
