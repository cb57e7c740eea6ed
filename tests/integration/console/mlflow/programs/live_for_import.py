"""Use a tracking store while it is imported. Each argument names a step."""

import itertools
import json
import sys
from pathlib import Path

import mlflow
from mlflow.entities import AssessmentError, Metric

client = mlflow.MlflowClient()


@mlflow.trace
def answer(question):
    mlflow.update_current_trace(tags={"topic": question, "draft": "1"}, metadata={"mlflow.trace.session": "s1"})
    with mlflow.start_span("model", "LLM") as span:
        span.set_attribute("mlflow.chat.tokenUsage", {"input_tokens": 3, "output_tokens": 4, "total_tokens": 7})
        return mlflow.genai.load_prompt("prompts:/ask@live").format(question=question)


def trace(question):
    answer(question)
    mlflow.flush_trace_async_logging()
    return mlflow.get_last_active_trace_id()


def search_traces():
    return client.search_traces(locations=[client.get_experiment_by_name("chat").experiment_id])


def fill():
    mlflow.set_experiment("chat")
    mlflow.genai.register_prompt("ask", "Answer {{question}} 🌸", "first", {"tone": "plain"})
    mlflow.genai.set_prompt_alias("ask", "live", 1)
    with mlflow.start_run():
        for question in ("kept", "edited", "deleted"):
            trace_id = trace(question)
            first = mlflow.log_feedback(trace_id=trace_id, name="score", value=4, metadata={"by": "code"})
            mlflow.override_feedback(trace_id=trace_id, assessment_id=first.assessment_id, value=0.5, rationale="why")
            mlflow.log_feedback(trace_id=trace_id, name="failed", error=AssessmentError("TIMEOUT", "too slow"))
            mlflow.log_expectation(trace_id=trace_id, name="facts", value={"all": [1, None]})


def write():
    """Write until the file ``stop`` exists. Both runs get each step, and the first gets it first."""
    runs = [client.create_run("0", run_name=name).info.run_id for name in ("ahead", "behind")]
    for start in range(0, 11_000, 1000):
        client.log_batch(runs[0], [Metric("long", 1 / (n + 3), n, n) for n in range(start, start + 1000)])
    for step in itertools.count():
        for run_id in runs:
            client.log_metric(run_id, "live", step, step=step)
            client.set_tag(run_id, "step", step)
        if step.bit_count() == 1:
            trace(f"step {step}")
        with Path("progress").open("a") as progress:
            progress.write(".")
        if Path("stop").exists():
            break
    client.set_terminated(runs[0])


def change():
    """Change and delete what `fill` and ``fill_for_import.py`` wrote."""
    shared = client.get_experiment_by_name("shared").experiment_id
    *children, parent = (each.info.run_id for each in client.search_runs([shared]))
    client.rename_experiment(shared, "renamed")
    client.delete_experiment_tag(shared, "team")
    client.restore_experiment(client.get_experiment_by_name("gone").experiment_id)
    client.set_tag(parent, "t1", "changed")
    client.delete_tag(parent, "t2")
    client.update_run(children[0], "FAILED", "renamed")
    client.delete_run(children[1])
    client.delete_logged_model_tag(client.search_logged_models([shared])[0].model_id, "kind")
    client.transition_model_version_stage("classifier", "2", "Production", archive_existing_versions=True)
    client.set_registered_model_alias("classifier", "champion", "2")
    client.delete_registered_model_alias("classifier", "local")
    client.delete_model_version_tag("classifier", "1", "validated")
    client.rename_registered_model("classifier", "sorter")
    client.delete_model_version("copy of one", "1")
    client.delete_registered_model("empty@one")
    mlflow.genai.register_prompt("ask", "{{question}}" + "?" * 50_000)
    mlflow.genai.set_prompt_alias("ask", "live", 2)
    traces = {each.info.tags["topic"]: each.info for each in search_traces()}
    edited = traces["edited"]
    client.delete_trace_tag(edited.trace_id, "draft")
    client.link_traces_to_run([edited.trace_id], parent)
    mlflow.delete_assessment(edited.trace_id, next(each.assessment_id for each in edited.assessments if each.overrides))
    client.delete_traces(edited.experiment_id, trace_ids=[traces["deleted"].trace_id])


def read():
    """Write the traces and prompts to ``traces.json``, without the tags that say where the spans are."""
    found = {}
    for each in search_traces():
        whole = found[each.info.trace_id] = client.get_trace(each.info.trace_id).to_dict()
        whole["info"].get("assessments", []).sort(key=lambda assessment: assessment["assessment_id"])
        for key in ("mlflow.artifactLocation", "mlflow.trace.spansLocation"):
            whole["info"]["tags"].pop(key, None)
    for each in client.search_prompts():
        # Not `load_prompt`, which tags the prompt with the current experiment.
        versions = [client.get_prompt_version(each.name, 1), client.get_prompt_version_by_alias(each.name, "live")]
        found[each.name] = [each.tags, *([one.version, one.template, one.tags, one.commit_message] for one in versions)]
    Path("traces.json").write_text(json.dumps(found))


for name in sys.argv[1:]:
    {"fill": fill, "write": write, "change": change, "read": read}[name]()
