"""Logs something for each page of MLflow's web UI, and prints the ids."""

import json
import sys

import mlflow
from mlflow import genai

HTML = "<h1>Report</h1><script>parent.postMessage({ranIn: origin}, '*')</script>"
SVG = """<svg xmlns="http://www.w3.org/2000/svg" width="200" height="80">
<text y="40">Größe</text><script>window.ranIn = origin</script></svg>"""


@mlflow.trace
def retrieve(question):
    return [question.upper()]


@mlflow.trace
def answer(question):
    retrieve(question)
    return "Paris"


ids = {"experiment": mlflow.set_experiment("ranking").experiment_id, "runs": []}
for name, rate in (("baseline", 0.1), ("tuned", 0.3)):
    with mlflow.start_run(run_name=name, tags={"team": "search"}) as run:
        ids["runs"].append(run.info.run_id)
        mlflow.log_param("learning_rate", rate)
        for step in range(10):
            mlflow.log_metric("loss", 1 / (1 + rate * step), step)
        for path, text in {"notes.txt": "It converged.", "report.html": HTML, "figure.svg": SVG}.items():
            mlflow.log_text(text, path)
        mlflow.log_table({"question": ["Capital?"], "answer": ["Rome"]}, "table.json")
        ids["model"] = mlflow.create_external_model(name="net").model_id
        mlflow.register_model(f"models:/{ids['model']}", "classifier")

ids["traced"] = mlflow.set_experiment("assistant").experiment_id
genai.register_prompt("question", "Answer briefly: {{question}}")
genai.set_prompt_alias("question", "production", 1)
answer("What is the capital of France?")
mlflow.flush_trace_async_logging()
ids["trace"] = mlflow.get_last_active_trace_id()
json.dump(ids, sys.stdout)
