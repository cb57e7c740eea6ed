"""The tracking routes of MLflow's API, in the JSON forms that its clients send."""

API = "/api/2.0/mlflow"


async def test_a_run_is_created_logged_to_ended_and_found(console):
    async def post(path, **request):
        return (await console.post(f"{API}/{path}", json=request)).json()

    async def get(path, **request):
        return (await console.get(f"{API}/{path}", params=request)).json()

    experiment_id = (await post("experiments/create", name="exp"))["experiment_id"]
    info = (await post("runs/create", experiment_id=experiment_id, start_time="1000"))["run"]["info"]
    run_id = info["run_id"]
    assert info["artifact_uri"] == f"mlflow-artifacts:/{experiment_id}/{run_id}/artifacts"
    points = [{"key": "m", "value": value, "timestamp": 7, "step": step} for step, value in enumerate([0.5, "NaN"])]
    assert await post("runs/log-metric", run_uuid=run_id, **points[0]) == {}
    assert await post("runs/log-batch", run_id=run_id, metrics=points, params=[{"key": "empty"}]) == {}
    refused = await post("runs/log-parameter", run_id=run_id, key="empty", value="1")
    assert refused["error_code"] == "INVALID_PARAMETER_VALUE"
    ended = (await post("runs/update", run_id=run_id, status=3, end_time=2000))["run_info"]
    assert ended == {**info, "status": "FINISHED", "end_time": 2000}

    run = (await get("runs/get", run_id=run_id))["run"]
    assert (run["data"]["metrics"], run["data"]["params"]) == (points[1:], [{"key": "empty", "value": ""}])
    assert await get("metrics/get-history", run_id=run_id, metric_key="m") == {"metrics": points}
    bulk = await get("metrics/get-history-bulk", run_id=run_id, metric_key="m", max_results=1)
    assert bulk == {"metrics": [{**points[0], "run_id": run_id}]}
    assert await post("runs/search", experiment_ids=[experiment_id], filter="metrics.m != 1") == {"runs": [run]}
    assert await post("runs/search", experiment_ids=[experiment_id], run_view_type=2) == {}
    assert len((await get("experiments/search", view_type="3"))["experiments"]) == 2


async def test_the_tag_of_the_user_finds_a_native_run(console):
    async with console.md.execution("synod.run", context="team", properties={"user": "ada", "command": "train"}):
        experiment = await console.md.by_name("synod.experiment", "team")
    for user, expected in (("ada", [[{"key": "mlflow.user", "value": "ada"}]]), ("bo", [])):
        search = {"experiment_ids": [str(experiment.id)], "filter": f"tags.mlflow.user = '{user}'"}
        found = (await console.post(f"{API}/runs/search", json=search)).json()
        assert [run["data"]["tags"] for run in found.get("runs", ())] == expected
