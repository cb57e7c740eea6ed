"""Rules for experiments."""

from tests.model.records import set_tag
from tests.model.rules.declaration import EXPERIMENT, EXPERIMENT_NAME, TAG, TAG_VALUE, Pick, one_of, rule
from tests.model.rules.runs import NATIVE_TAGS, is_mlflow, tag_natively
from tests.model.world import accepted_if


@rule("POST experiments/create", name=EXPERIMENT_NAME)
def create_experiment(world, *, name):
    with accepted_if(world.model.find_experiment(name) is None):
        world.mlflow("POST experiments/create", name=name)
        world.model.ensure_experiment(name)


@rule("POST experiments/update", experiment=EXPERIMENT, name=one_of("speech", "vision", "archive"))
def rename_experiment(world, *, experiment, name):
    with accepted_if(not experiment.deleted and world.model.find_experiment(name) in {None, experiment}):
        world.mlflow("POST experiments/update", experiment_id=str(experiment.id), new_name=name)
        experiment.former_names.insert(0, experiment.name)
        experiment.name = name


@rule("POST experiments/delete", experiment=EXPERIMENT)
def soft_delete_experiment(world, *, experiment):
    with accepted_if(not experiment.deleted):
        world.mlflow("POST experiments/delete", experiment_id=str(experiment.id))
        world.model.set_experiment_deleted(experiment, True)


@rule(
    "POST experiments/restore",
    "form restore-experiment",
    experiment=Pick(lambda model: [each for each in model.experiments if each.deleted]),
)
def restore_experiment(world, *, via, experiment):
    if is_mlflow(via):
        world.mlflow(via, experiment_id=str(experiment.id))
    else:
        world.form(experiment.id, "restore-experiment")
    world.model.set_experiment_deleted(experiment, False)


@rule(
    *NATIVE_TAGS, "POST experiments/set-experiment-tag", "POST experiments/delete-experiment-tag",
    experiment=EXPERIMENT, name=TAG, value=TAG_VALUE,
)  # fmt: skip
def tag_experiment(world, *, via, experiment, name, value):
    removes = "delete" in via
    with accepted_if(not is_mlflow(via) or (not experiment.deleted and (name in experiment.tags or not removes))):
        if is_mlflow(via):
            world.mlflow(via, experiment_id=str(experiment.id), key=name, value=value)
        else:
            tag_natively(world, via, experiment, name, value)
        set_tag(experiment, name, None if removes else value)
