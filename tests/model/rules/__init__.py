"""The rules: each makes one change through an entry point, and the same change to the model."""

from tests.model.rules import experiments, files, index, registry, runs, space, trainings
from tests.model.rules.declaration import Rule

RULES = [
    each
    for module in (trainings, runs, files, experiments, registry, space, index)
    for each in vars(module).values()
    if isinstance(each, Rule)
]
