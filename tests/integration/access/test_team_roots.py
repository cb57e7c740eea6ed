"""The teams' artifact root when it is backed up, restored and moved."""

import shutil

import pytest

from synod.console.artifacts.file_api import FileApi
from tests.support.team_site import FILES, team_site

pytestmark = pytest.mark.heavy


@pytest.fixture
def site(tmp_path, monkeypatch):
    with team_site(tmp_path, monkeypatch) as made:
        made.serve(tmp_path / "root")
        yield made


def test_a_model_without_files_is_no_problem_but_one_that_lost_them_is(site):
    site.call("vision", "POST registered-models/create", name="net")
    for name in ("empty", "emptied", "lost"):
        model = site.call("vision", "POST logged-models", experiment_id="0", name=name)["model"]["info"]
        path = f"/t/vision{FILES}{model['artifact_uri'].removeprefix('mlflow-artifacts:/')}/{name}"
        for method in {"empty": [], "emptied": ["PUT", "DELETE"], "lost": ["PUT"]}[name]:
            site.request(method, path, content=name).raise_for_status()
        site.call("vision", f"PATCH logged-models/{model['model_id']}", status="LOGGED_MODEL_READY")
        if name != "lost":
            site.call(
                "vision",
                "POST model-versions/create",
                name="net",
                source=f"models:/{model['model_id']}",
                model_id=model["model_id"],
            )
    run = site.call("vision", "POST runs/create", experiment_id="0")["run"]["info"]
    site.call(
        "vision", "POST model-versions/create", name="net", source=f"{run['artifact_uri']}/no", run_id=run["run_id"]
    )
    for line in ("backup saved --all", "restore saved --rehearse", "md check --files --prefix teams/vision/md/"):
        assert "2 finished logged models have no files" in site.run(line).stderr
    shutil.rmtree(site.root / "stores")
    (problem,) = site.report("backup other --all --allow-missing-external", status=1)["problems"]
    assert "lost" in problem


def test_restored_files_must_be_visible_to_a_console_that_answers(site, tmp_path, monkeypatch):
    weights = site.upload("vision", "weights")
    site.run("backup saved --all")
    shutil.rmtree(site.root)
    with monkeypatch.context() as container:  # the console has an empty volume at the root's path
        stat, stored = FileApi._stat, FileApi._stored
        container.setattr(FileApi, "_probe", lambda _: "in the volume")
        container.setattr(FileApi, "_stat", lambda api, path: stat(api, f"volume/{path}"))
        container.setattr(FileApi, "_stored", lambda api, path: stored(api, f"volume/{path}"))
        assert "no file was restored" in site.run("restore saved --files", 1).stderr
        assert not site.root.exists()
        for _ in range(2):
            assert "does not see 1 file " in site.run(f"restore saved --files --artifacts {site.root}", 1).stdout
    shutil.rmtree(site.root)
    assert not site.run("restore saved --files").stderr
    assert site.request("GET", weights).text == "weights"
    assert "no console has confirmed" in site.run("restore saved --files", token="wrong").stderr
    site.console.close()
    assert "no console has confirmed" in site.run("restore saved --files").stderr


def test_a_change_of_the_root_names_the_teams_left_behind_and_the_commands(site, tmp_path):
    site.upload("vision", "weights")
    (tmp_path / "own").mkdir()
    assert not site.run("team add apart --artifacts own").stderr
    site.console.close()
    site.root.rename("moved")
    warning = site.run(f"md root moved --console {site.url}").stderr
    assert ("team vision " in warning, "team vision-2 " in warning, "apart" in warning) == (True, True, False)
    for line in ("md root", "team add vision"):  # as after a change of the replicas' configuration
        assert "team vision " in site.run(line).stderr
    for line in warning.splitlines():
        if line.startswith("  synod "):
            site.run(line.removeprefix("  synod "))
    assert not site.run("md root").stderr
    site.run("md check --files --prefix teams/vision/md/ --artifacts moved")
