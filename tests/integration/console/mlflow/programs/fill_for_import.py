"""Fill a tracking server with everything that an import must preserve. The argument tells two servers' data apart."""

import sys
from pathlib import Path

import mlflow
from mlflow.entities import Dataset, DatasetInput, InputTag, Metric, Param

label = sys.argv[1]
client = mlflow.MlflowClient()
third = int(mlflow.__version__.partition(".")[0]) >= 3


class Echo(mlflow.pyfunc.PythonModel):
    def __init__(self, text):
        self.text = text

    def predict(self, context, model_input, params=None):
        return self.text


def log_model(text, **options):
    name = {"name" if third else "artifact_path": "model"}
    return mlflow.pyfunc.log_model(python_model=Echo(text), pip_requirements=[], **name, **options)


shared = client.create_experiment("shared", tags={f"only {label}": "1", "team": "vision"})
own = client.create_experiment(f"own {label} 🌸", artifact_location=str(Path("local").absolute()))
gone = client.create_experiment("gone", tags={"why": label})
client.set_experiment_tag(own, "mlflow.note.content", "A *description*")

with mlflow.start_run(experiment_id=shared, run_name="parent", description=label, tags={"empty": ""}) as parent:
    run_id = parent.info.run_id
    for at in range(0, 300, 100):
        client.log_batch(run_id, params=[Param(f"p{n}", str(n / 7)) for n in range(at, at + 100)])
    mlflow.log_params({"lr": "1e-5", "zip": "007", "flag": True, "k" * 200: "v" * 6000, "none": ""})
    mlflow.set_tags({f"t{n}": n for n in range(150)})
    client.log_batch(run_id, metrics=[Metric("loss", 1 / (n + 2), 1000 + n, n - 1) for n in range(900)])
    client.log_batch(run_id, metrics=[Metric("tie", value, time_ms, 5) for value, time_ms in ((1, 9), (3, 7), (2, 9))])
    mlflow.log_metric("nan", float("nan"))
    data = Dataset("iris", f"d-{label}", "local", '{"uri": "iris.csv"}', '{"columns": 4}', '{"rows": 150}')
    client.log_inputs(run_id, [DatasetInput(data, [InputTag("mlflow.data.context", "train"), InputTag("fold", "1")])])
    mlflow.log_text(label, "notes/a b.txt")
    first = log_model(f"{label} 1", registered_model_name="classifier")
    if third:
        mlflow.log_metric("acc", 0.5, step=1, model_id=first.model_id)
        client.log_batch(run_id, [Metric("acc", 0.9, 5, 2, first.model_id, "iris", f"d-{label}")])
        mlflow.log_model_params({"depth": "03"}, model_id=first.model_id)
        mlflow.set_logged_model_tags(first.model_id, {"kind": label})
        client.delete_logged_model(mlflow.create_external_model(name="dropped").model_id)
    for number in range(20):
        with mlflow.start_run(experiment_id=shared, run_name="child", nested=True):
            mlflow.log_metric("acc", number)

with mlflow.start_run(experiment_id=own):
    mlflow.log_text("local", "here.txt")
    log_model(f"{label} 2", registered_model_name="classifier")
    log_model(f"{label} 3", registered_model_name="classifier")

client.create_run("0", run_name="still running")
client.delete_run(client.create_run(own).info.run_id)
client.set_terminated(client.create_run(gone).info.run_id, "KILLED")
client.delete_experiment(gone)

client.update_registered_model("classifier", f"the models of {label}")
client.set_registered_model_tag("classifier", "task", label)
client.set_model_version_tag("classifier", "1", "validated", "yes")
client.update_model_version("classifier", "1", "the first")
client.transition_model_version_stage("classifier", "1", "Production")
client.transition_model_version_stage("classifier", "2", "Archived")
client.set_registered_model_alias("classifier", "champion", "1")
client.set_registered_model_alias("classifier", "local", "2")
client.delete_model_version("classifier", "3")
client.copy_model_version("models:/classifier/1", f"copy of {label}")
client.create_registered_model(f"empty@{label}")
