"""The checker, which compares what the entry points report with the model."""

import zlib
from pathlib import Path
from urllib.parse import unquote

from synod import ContentError
from tests.model.drivers import REJECTIONS
from tests.model.facts import facts_of
from tests.model.promotions import pointer_arguments, target_of
from tests.model.readers import READERS, MlflowReader
from tests.model.records import PURGED
from tests.model.world import TIMEOUT_S

WATCHED = (("net", "production"), ("net", "Production"))

TABLE_EVERY_STEPS = 12
"""How often MLflow's search runs, so that its cache has entries that later steps outdate."""


class Checker:
    """Checks one world.

    After a step it reads the stored bytes of all versions, and the subjects that the step has changed; if there are
    none, those of the step's arguments. If ``thorough``, every entry point reads each subject. Otherwise one does, in
    rotation, which is much faster.
    """

    def __init__(self, world, *, thorough):
        self._world, self._thorough = world, thorough
        self._readers = [reader(world) for reader in READERS]
        self._facts = {}
        self._paths = {}
        self._reads = 0
        self._steps = 0
        self._watches = {}
        """For each watched alias or stage, its watch and the last target that it has yielded."""

    def after_step(self, named):
        """Check the world after a step whose arguments were the ``named`` records."""
        self._world.learn_ids()
        before, self._facts = self._facts, facts_of(self._world.model)
        self.check_stored_bytes()
        changed = [subject for subject in before | self._facts if before.get(subject) != self._facts.get(subject)]
        for subject in changed or [subject for subject in self._facts if subject[1] in named and subject[0] != "file"]:
            self._check(subject)
        self._check_watches()
        self._steps += 1
        if self._steps % TABLE_EVERY_STEPS == 0:
            self._check_table(MlflowReader(self._world))

    def check_everything(self):
        """Check all subjects, the table of runs at every entry point, and the store's own consistency."""
        for subject in self._facts:
            self._check(subject)
        for reader in self._readers:
            self._check_table(reader)
        self._world.cli("check")

    def close(self):
        for watch, _ in self._watches.values():
            watch.close()

    def _check_watches(self):
        """Require that a model server which watches an alias or a stage arrives at its current target."""
        for name, pointer in WATCHED:
            registered = self._world.model.models.get(name)
            version = registered and target_of(registered, pointer)
            if (name, pointer) not in self._watches:
                if version is None:
                    continue
                watched, stage = pointer_arguments(name, pointer)
                self._watches[name, pointer] = self._world.md.watch_promotions(watched, stage=stage), None
            watch, target = self._watches[name, pointer]
            while target != (version and version.id):
                target = watch.next(timeout_s=TIMEOUT_S).after
            self._watches[name, pointer] = watch, target

    def _check_table(self, reader):
        rows, runs = reader.table(), self._world.model.runs
        assert rows.keys() == {run.id for run in runs}, f"{type(reader).__name__} lists other runs than the model"
        for run in runs:
            self._compare(reader, ("run", run), rows[run.id])

    def _check(self, subject):
        if subject not in self._facts and not _must_be_missing(self._world.model, subject):
            return
        readers = [reader for reader in self._readers if hasattr(reader, subject[0])]
        self._reads += 1
        for reader in readers if self._thorough else [readers[zlib.crc32(b"%d" % self._reads) % len(readers)]]:
            try:
                reported = getattr(reader, subject[0])(*subject[1:])
            except (*REJECTIONS, ContentError) as error:
                reported = repr(error) if subject in self._facts else None
            self._compare(reader, subject, reported)

    def _compare(self, reader, subject, reported):
        expected = self._facts.get(subject)
        if expected is not None and isinstance(reported, dict):
            expected = {name: expected[name] for name in reported}
        assert reported in ({}, expected), (
            f"{type(reader).__name__} disagrees with the model\n"
            f"  subject:  {subject}\n  reported: {reported}\n  model:    {expected}"
        )

    def check_stored_bytes(self):
        """Read each version's file itself: a download may come from a cache."""
        for version in self._world.model.versions:
            if version.state != PURGED and not version.is_prompt:
                if version not in self._paths:
                    path = Path(unquote(self._world.md.target.get(version.id).uri.removeprefix("file://")))
                    self._paths[version] = path / "weights" if path.is_dir() else path
                path = self._paths[version]
                assert path.is_file(), f"the file of {version.ref} is gone"
                assert path.read_bytes() == version.content, f"{version.ref} has the bytes of another upload"


def _must_be_missing(model, subject):
    """Return True if reading a subject that is gone must fail."""
    if subject[0] in {"run", "file"} and subject[1] not in model.runs:
        return all(run.mlflow_id != subject[1].mlflow_id for run in model.runs)  # a key gives the same id again
    if subject[0] == "content":
        return not subject[1].model.deleted and not subject[1].is_prompt  # else the name may be another model's
    return subject[0] not in {"points", "files", "history"}
