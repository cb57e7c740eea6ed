"""The helpers that `test_survivors` shares with other tests."""

from tests.support import traces


def objects(world):
    return {each.name: each for kind in ("synod.run", "synod.experiment") for each in world.md.find_all(kind)}


def log_trace(world, identity, experiment, run_id):
    summary = traces.summary(identity, experiment, trace_metadata={"mlflow.sourceRun": run_id})
    world.console.request("POST", traces.V3 + "traces", json=summary)
    spans = traces.export_request(traces.span(identity))
    world.console.request("POST", "/v1/traces", json=spans, headers={"x-mlflow-experiment-id": experiment})


def resolve_in_run(world, run_id, path):
    """Return where MLflow's client finds ``runs:/RUN/PATH``. It looks for a logged model in the run's experiment."""
    info = world.mlflow("GET runs/get", run_id=run_id)["run"]["info"]
    found = world.mlflow("POST logged-models/search", experiment_ids=[info["experiment_id"]], filter=f"name = '{path}'")
    own = [each["info"] for each in found.get("models", ()) if each["info"]["source_run_id"] == run_id]
    return own[0]["artifact_uri"] if own else f"{info['artifact_uri']}/{path}"
