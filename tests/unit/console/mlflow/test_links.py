"""Without MLflow's web UI, links into it lead to the console's own pages."""

from tests.support.mlflow_routes import Scenario


async def test_each_link_leads_to_the_page_of_the_same_thing(console):
    values = (await Scenario("a b").create(console.client)).values
    run, version = await console.md.by_external_id(values["run"]), await console.md.resolve("a b@2")
    (logged,) = await console.md.find("synod.logged_model")
    pages = {
        "/": "/experiments",
        "/experiments/{experiment}/runs?searchFilter=": f"/runs?experiment={values['experiment']}",
        "/experiments/{experiment}/runs/{run}/model-metrics": f"/runs/{run.id}",
        "/experiments/{experiment}/runs/{run}/artifacts/old.txt": f"/runs/{run.id}/files?path=old.txt",
        "/experiments/{experiment}/models/{logged}": f"/artifacts/{logged.id}",
        "/compare-runs?runs=[%22{run}%22]": f"/compare?runs={run.id}",
        "/models": "/models",
        "/models/a%20b": "/models/a%20b",
        "/models/a%20b/versions/2": f"/artifacts/{version.id}",
    }
    for route, page in pages.items():
        response = await console.get("/mlflow-link", params={"route": route.format(**values)}, follow_redirects=True)
        assert (response.status_code, response.url.raw_path.decode()) == (200, page)


async def test_a_link_without_a_page_says_why(console):
    reasons = {
        "/experiments/0/traces": "--mlflow-ui",
        "/compare-runs?runs=[[": "JSON",
        "/models/a/versions/1": "not found",
    }
    for route, reason in reasons.items():
        response = await console.get("/mlflow-link", params={"route": route})
        assert response.is_client_error
        assert reason in response.text
