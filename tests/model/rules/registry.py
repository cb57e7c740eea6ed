"""Rules for registered models and prompts: versions, aliases, stages, tags, renaming and deletion."""

from tests.model import promotions
from tests.model.records import ARCHIVED, PUBLISHED, PURGED, RegisteredModel, set_tag
from tests.model.rules.declaration import (
    ALIAS,
    FLAG,
    MODEL,
    MODEL_NAME,
    TAG,
    TAG_VALUE,
    VERSION,
    VERSION_WITH_FILES,
    Pick,
    one_of,
    rule,
)
from tests.model.rules.runs import NATIVE_TAGS, is_mlflow, tag_natively
from tests.model.world import accepted_if

IS_PROMPT = {"key": "mlflow.prompt.is_prompt", "value": "true"}
PROMPT_TEXT = "mlflow.prompt.text"

PLAIN_MODEL = Pick(lambda model: [each for each in model.models.values() if not each.is_prompt])
ALIASED = Pick(lambda model: [each for each in model.versions if each.aliases])
MOVED = Pick(
    lambda model: [
        (each, pointer) for each in model.models.values() for pointer, it in each.histories.items() if len(it.moves) > 1
    ]
)


def _named(version):
    return {"name": version.model.name, "version": str(version.number)}


def create_version(world, registered, content, run, request, **fields):
    created = world.mlflow("POST model-versions/create", name=registered.name, **request)["model_version"]
    order = world.model.next_order(run)
    version = world.model.add_version(registered.name, content, run, order=order, uploaded=True, **fields)
    assert created["version"] == str(version.number)


@rule("POST registered-models/create", name=MODEL_NAME)
def create_model(world, *, name):
    with accepted_if(name not in world.model.models):
        world.mlflow("POST registered-models/create", name=name)
        world.model.models[name] = RegisteredModel(name)


@rule("POST model-versions/create", name=one_of("greeting", "vit"))
def register_prompt(world, *, name):
    model = world.model
    with accepted_if(name not in model.models):
        world.mlflow("POST registered-models/create", name=name, tags=[IS_PROMPT])
        model.models[name] = RegisteredModel(name, is_prompt=True)
    if not model.models[name].is_prompt:
        return False  # MLflow's client stops here
    text = model.new_content()
    request = {"source": "dummy-source", "tags": [IS_PROMPT, {"key": PROMPT_TEXT, "value": text.decode()}]}
    create_version(world, model.models[name], text, None, request, is_prompt=True)
    return True


@rule(
    "POST logged-models",
    also=["PATCH logged-models/{model_id}", "POST runs/outputs", "DELETE logged-models/{model_id}"],
    registered=PLAIN_MODEL, then_delete=FLAG,
    run=Pick(lambda model: [run for run in model.runs if not run.deleted and not run.experiment.deleted]),
)  # fmt: skip
def register_logged_model(world, *, registered, run, then_delete):
    """Log a model and register it, as MLflow 3 does. The version must outlive the logged model."""
    content, experiment = world.model.new_content(), run.experiment
    request = {"experiment_id": str(experiment.id), "name": "logged", "source_run_id": run.mlflow_id}
    info = world.mlflow("POST logged-models", **request)["model"]["info"]
    logged = {"model_id": info["model_id"]}
    world.mlflow("POST runs/outputs", run_id=run.mlflow_id, models=[logged | {"step": 0}])
    world.console.artifact("PUT", f"{info['artifact_uri']}/weights", content)
    world.mlflow("PATCH logged-models/{model_id}", **logged, status="LOGGED_MODEL_READY")
    request = {"source": f"models:/{info['model_id']}", **logged}
    create_version(world, registered, content, run, request, logged_in=experiment)
    if then_delete:
        world.mlflow("DELETE logged-models/{model_id}", **logged)


@rule("POST model-versions/create", registered=PLAIN_MODEL, original=VERSION_WITH_FILES)
def copy_version(world, *, registered, original):
    """Create a version that shares the files of another."""
    run = next((run for run in world.model.runs if original in run.versions), None)
    request = {"source": f"models:/{original.model.name}/{original.number}"}
    create_version(world, registered, original.content, run, request, in_root=original.in_root, source=original.source)


@rule("Metadata.publish", "md publish", also=["Metadata.draft"], name=MODEL_NAME)
def publish_draft(world, *, via, name):
    content = world.model.new_content()
    draft = world.md.draft("model", name, data=world.new_file(content))
    world.md.publish(draft) if via == "Metadata.publish" else world.cli("publish", draft.id)
    world.model.add_version(name, content, in_root=False)


@rule(
    "md alias", "synod.set_alias", "Metadata.alias", "POST registered-models/alias", "form model-alias", "form alias",
    weight=3, version=VERSION, word=ALIAS, spelling=one_of("number", "name", "id"),
)  # fmt: skip
def set_alias(world, *, via, version, word, spelling):
    alias = f"{version.model.name}@{word}"
    ref = {"number": version.number, "name": version.ref, "id": version.id}[spelling]
    with accepted_if(version.state != PURGED):
        if via == "md alias":
            world.cli("alias", alias, ref)
        elif via == "synod.set_alias":
            world.synod.set_alias(alias, world.md.get(ref) if spelling == "id" else ref, **world.address)
        elif via == "Metadata.alias":
            world.md.alias(alias, version.id)
        elif is_mlflow(via):
            world.mlflow(via, **_named(version), alias=word)
        else:
            world.form(version.id, via.split()[1], alias=alias if via == "form alias" else word)
        version.model.aliases[word] = version


@rule("md alias", "Metadata.alias", "DELETE registered-models/alias", "form remove-alias", version=ALIASED)
def remove_alias(world, *, via, version):
    word = version.aliases[0]
    alias = f"{version.model.name}@{word}"
    if via == "md alias":
        world.cli("alias", alias, "--remove")
    elif via == "Metadata.alias":
        world.md.alias(alias, None, if_current=version.id)
    elif is_mlflow(via):
        world.mlflow(via, name=version.model.name, alias=word)
    else:
        world.form(version.id, "remove-alias", alias=alias)
    del version.model.aliases[word]


@rule(
    "POST model-versions/transition-stage", "form stage", "Metadata.set_stage", "md stage", weight=3,
    version=VERSION, stage=one_of("Production", "Staging", "Production", "Archived", "None"), archive_others=FLAG,
)  # fmt: skip
def set_stage(world, *, via, version, stage, archive_others):
    archive_others = archive_others and stage in promotions.STAGES and via != "form stage"
    with accepted_if(version.state != PURGED):
        if is_mlflow(via):
            world.mlflow(via, **_named(version), stage=stage, archive_existing_versions=archive_others)
        elif via == "form stage":
            world.form(version.id, "stage", stage=stage)
        elif via == "md stage":
            world.cli("stage", version.ref, stage, *["--archive-others"] * archive_others)
        else:
            world.md.set_stage(version.ref, stage, archive_others=archive_others)
        for other in version.model.versions:
            if archive_others and other.state == PUBLISHED and other.stage == stage:
                other.set_stage("Archived")
        version.set_stage(stage)


@rule("synod.rollback", "Metadata.rollback", "md rollback", "form rollback", weight=2, moved=MOVED)
def roll_back(world, *, via, moved):
    registered, pointer = moved
    name, stage = promotions.pointer_arguments(registered.name, pointer)
    with accepted_if(promotions.may_roll_back(registered.histories[pointer])):
        if via == "synod.rollback":
            world.synod.rollback(name, stage=stage, **world.address)
        elif via == "Metadata.rollback":
            world.md.rollback(name, stage=stage)
        elif via == "md rollback":
            world.cli("rollback", name, *(["--stage", stage] if stage else []))
        else:
            current = promotions.target_of(registered, pointer)
            world.form(current.id if current else 0, "rollback", name=name, stage=stage or "")
        promotions.roll_back(world.model, registered, pointer)


@rule("Metadata.archive", "md archive", "form archive", version=VERSION)
def archive(world, *, via, version):
    with accepted_if(version.state == PUBLISHED):
        if via == "Metadata.archive":
            world.md.archive(version.id)
        else:
            world.cli("archive", version.ref) if via == "md archive" else world.form(version.id, "archive")
        version.state = ARCHIVED


@rule(
    "Metadata.unarchive", "md archive", "form unarchive",
    version=Pick(lambda model: [each for each in VERSION.candidates(model) if each.state != PUBLISHED]),
)  # fmt: skip
def unarchive(world, *, via, version):
    with accepted_if(version.state == ARCHIVED):
        if via == "Metadata.unarchive":
            world.md.unarchive(version.id)
        else:
            world.cli("archive", version.ref, "--undo") if via == "md archive" else world.form(version.id, "unarchive")
        version.state = PUBLISHED


@rule("Metadata.purge", "md purge", version=Pick(lambda model: [v for v in model.versions if v.state == ARCHIVED]))
def purge(world, *, via, version):
    with accepted_if(not version.aliases and not world.model.has_running_consumer(version)):
        world.md.purge(version.id) if via == "Metadata.purge" else world.cli("purge", version.id)
        version.state = PURGED


@rule("DELETE model-versions/delete", version=VERSION)
def delete_version(world, *, version):
    with accepted_if(version.state != PURGED and not world.model.has_running_consumer(version)):
        world.mlflow("DELETE model-versions/delete", **_named(version))
        for word in version.aliases:
            del version.model.aliases[word]
        version.state = PURGED


@rule(
    *NATIVE_TAGS, "POST model-versions/set-tag", "DELETE model-versions/delete-tag", "PATCH model-versions/update",
    version=Pick(lambda model: [each for each in VERSION.candidates(model) if each.state != PURGED]),
    name=TAG, value=TAG_VALUE,
)  # fmt: skip
def annotate_version(world, *, via, version, name, value):
    if is_mlflow(via):
        _annotate(world, via, version, _named(version), (name, value))
    else:
        tag_natively(world, via, version, name, value)
        set_tag(version, name, value)


@rule(
    "POST registered-models/set-tag", "DELETE registered-models/delete-tag", "PATCH registered-models/update",
    registered=MODEL, name=TAG, value=TAG_VALUE,
)  # fmt: skip
def annotate_model(world, *, via, registered, name, value):
    _annotate(world, via, registered, {"name": registered.name}, (name, value))


def _annotate(world, via, target, request, tag):
    name, value = tag
    if via.startswith("PATCH"):
        world.mlflow(via, **request, description=value)
        target.description = value
    else:
        world.mlflow(via, **request, key=name, value=value)
        set_tag(target, name, None if via.startswith("DELETE") else value)


@rule("POST registered-models/rename", registered=MODEL, name=MODEL_NAME)
def rename_model(world, *, registered, name):
    with accepted_if(world.model.models.get(name, registered) is registered):
        world.mlflow("POST registered-models/rename", name=registered.name, new_name=name)
        world.model.rename_model(registered, name)


@rule("DELETE registered-models/delete", registered=MODEL)
def delete_model(world, *, registered):
    world.mlflow("DELETE registered-models/delete", name=registered.name)
    world.model.delete_model(registered)
