"""Protected aliases and stages, as a team's writers, maintainers and consumers use them."""

import json
import shutil

import httpx
import pytest
from msgspec.structs import replace

import synod
from replica.access.teams import protected_keys
from replica.backup.restore import restore_embedded
from replica.client import Unsupported, connect
from synod.metadata import Metadata, NotFound, PartlyProtected, Protected, WrongState
from synod.metadata.api.run_names import find_files
from synod.metadata.storage.codec import encode_object
from synod.metadata.storage.keys import Keys
from synod.metadata.tracking.artifacts.files import fetch_files
from tests.integration.access.protected_team import ADMIN, GOOD, OTHER, Member, protected_team, running_site
from tests.support.file_site import read_tree
from tests.support.mlflow import mlflow_python, run_script
from tests.support.mlflow_routes import FILES, NATIVE
from tests.support.releases import imitate_release
from tests.support.s3 import BUCKET, s3_server
from tests.unit.metadata.mlflow.importer.mlflow_sources import MORE, database

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]

ALIAS = "net@production"


def forge(team, version, like):
    """Give a version the files of another, with a writer's raw write."""
    forged = replace(version, uri=like.uri, digest=like.digest, custom=like.custom)
    team.writer.store.put(Keys(team.prefix).object(version.id), encode_object(forged))


def test_a_maintainer_promotes_and_rolls_back_to_the_same_bytes(protected):
    team, lead = protected, protected.maintainer
    with team.reader.md.watch_promotions(ALIAS) as watch:
        assert watch.next(timeout_s=60).after_name == "net@1"
        for identity in (team.run.id, team.other.id):
            team.writer.store.put(Keys(team.prefix).alias(ALIAS), b"%d" % identity)
        lead.call("POST", "registered-models/alias", name="net", alias="production", version="2").raise_for_status()
        move = watch.next(timeout_s=60)
    assert (move.after_name, move.user, move.token) == ("net@2", f"{team.name}-lead", f"{team.name}-release")
    assert move.token in team.reader.run("md audit").splitlines()[-1]
    assert f"with the token {move.token}" in team.reader.http.get("/models/net").text
    assert lead.form(f"/change/{team.other.id}/stage", stage="Production").is_redirect
    team.expect(OTHER)
    lead.run(f"md alias {ALIAS} 1")
    lead.md.alias(ALIAS, 2, if_current=1)
    forge(team, team.good, team.other)
    assert team.reader.by_number(1) == GOOD  # for a client that resolved the alias just before it moved
    lead.md.rollback(ALIAS)
    lead.md.rollback("net", stage="Production")
    team.expect(GOOD)


def test_gc_frees_a_released_copy_after_which_a_rollback_verifies_the_original(protected):
    team, md = protected, protected.maintainer.md
    md.alias(ALIAS, 2)
    md.set_stage("net@2", "Production")
    assert team.writer.md.gc(grace_s=0).files.count == 0
    assert md.gc().files_left["grace"].count == md.gc(grace_s=0, dry_run=True).files.count == 1
    assert len(team.pinned_files()) == 2
    assert md.gc(grace_s=0).files.count == len(team.pinned_files()) == 1
    forge(team, team.good, team.other)
    for fall_back in (lambda: md.rollback(ALIAS), lambda: md.set_stage("net@2", "Archived")):
        with pytest.raises(WrongState, match="no pin vouches"):
            fall_back()
    forge(team, team.good, team.good)
    md.rollback(ALIAS)
    md.set_stage("net@2", "Archived")
    md.gc(grace_s=0)
    assert [file.read_bytes() for file in team.pinned_files()] == [b"good"]
    team.expect(GOOD)


def test_only_a_maintainer_lifts_the_protection(protected):
    team, lead = protected, protected.maintainer
    team.admin.run("md freeze on")
    assert "only a maintainer" in team.writer.cli("md freeze off").output
    assert team.writer.form("/change/0/unprotect", alias="production").status_code == 403
    shown = json.loads(team.reader.run("md protect --json"))
    assert [pin["digest"] for pin in shown["pins"]] == [team.good.digest] * 2
    with pytest.raises(NotFound, match=r"one protects \*@production"):
        lead.md.unprotect("production", model="net")
    with team.reader.md.watch_promotions(ALIAS) as watch:
        assert lead.form("/change/0/unprotect", alias="production").is_redirect
        assert "stages: none" in lead.run("md protect-stage --lift production")
        team.writer.md.alias(ALIAS, 2)
        assert [watch.next(timeout_s=60).after_name for _ in range(2)] == ["net@1", "net@2"]
    lead.md.gc(grace_s=0)
    assert (team.pinned_files(), len(list(lead.store.range(protected_keys(team.prefix))))) == ([], 1)
    assert "no faults" in team.reader.run("md check --files")


def test_without_a_maintainer_role_a_writer_still_lifts_the_protection_of_versions(protected):
    admin, prefix = protected.admin.store, f"teams/{protected.name}/plain/"
    Metadata(admin, prefix=prefix).freeze_versions()
    with pytest.raises(Protected):
        Metadata(protected.writer.store, prefix=prefix).freeze_versions(False)
    Metadata(admin, prefix=prefix).freeze_versions(False)
    admin.auth.delete_role(f"{protected.name}-maintain")  # as release 0.5.0 left a team
    Metadata(admin, prefix=prefix).freeze_versions()
    Metadata(protected.writer.store, prefix=prefix).freeze_versions(False)
    assert not Metadata(admin, prefix=prefix).freeze_versions(None)


def test_a_removed_team_leaves_no_pin_to_its_namesake(protected):
    team, admin = protected, protected.admin
    usage = next(each for each in json.loads(admin.run("team usage --json")) if each["name"] == team.name)
    assert (usage["file_bytes"], usage["pinned_bytes"], usage["plain_keys"]) == (12, 4, 0)
    assert admin.by_number(1) == GOOD
    admin.run(f"team remove {team.name} --yes")
    assert (team.pinned_files(), list(admin.store.range(protected_keys(team.prefix)))) == ([], [])
    admin.store.compact(admin.store.put("later", "").revision)
    admin.run(f"team add {team.name} --artifacts {team.site.root} --console {team.site.url}")
    successor = Member(team, admin.store.auth.create_token(f"{team.name}-new", "write", prefixes=[team.prefix]))
    successor.log(OTHER, aliases="production")
    assert successor.download(ALIAS) == admin.by_number(admin.by_alias()["version"]) == OTHER


def test_a_writers_run_registers_its_model_and_a_maintainers_promotes_it(protected, caplog):
    assert protected.writer.log(OTHER, aliases=["production", "candidate"]).name == "net@3"
    assert "net@production is protected and needs a maintainer" in caplog.text
    assert [protected.reader.download(name) for name in (ALIAS, "net@candidate")] == [GOOD, OTHER]
    protected.maintainer.log(OTHER, aliases="production")
    assert (protected.reader.md.resolve(ALIAS).name, len(protected.pinned_files())) == ("net@4", 2)


def test_neither_a_spool_nor_an_import_borrows_an_administrators_rights(protected, tmp_path, monkeypatch):
    admin = protected.admin
    with monkeypatch.context() as patch:
        patch.setenv("SYNOD_OFFLINE", "1")
        with synod.start_run("late") as run:
            run.log_model(protected.directory(OTHER), "net", aliases="production")
    assert "net@production is protected" in admin.cli("md sync").output
    assert [admin.md.resolve(name).name for name in ("net", ALIAS)] == ["net@3", "net@1"]
    admin.md.protect("champion")
    output = admin.cli(f"md import mlflow {database(tmp_path / 'db', MORE)}").output
    assert "iris-model@champion is protected here" in output
    assert admin.md.aliases().keys() == {ALIAS, "iris-model@next"}


def test_no_rename_or_namesake_takes_a_protected_name(protected):
    team, writer = protected, protected.writer
    team.admin.md.protect("live", model="future")
    spare = writer.log(OTHER, "spare", aliases="live")
    assert writer.call("POST", "registered-models/rename", name="spare", new_name="future").status_code == 403
    writer.call("POST", "registered-models/rename", name="spare", new_name="future@live").raise_for_status()
    writer.store.put(Keys(team.prefix).alias("future@live"), b"%d" % spare.id)
    with pytest.raises(NotFound, match="no maintainer has set it"):
        team.reader.download("future@live")
    team.maintainer.call("DELETE", "model-versions/delete", name="net", version="1").raise_for_status()
    team.maintainer.md.alias(ALIAS, 2)
    team.maintainer.call("DELETE", "registered-models/delete", name="net").raise_for_status()
    assert team.reader.download(writer.log(OTHER, aliases="production").name) == OTHER
    with pytest.raises(NotFound):
        team.reader.download(ALIAS)


def test_a_copy_of_a_pinned_version_keeps_its_files(protected):
    writer = protected.writer
    writer.call("POST", "registered-models/create", name="copy")
    writer.call("POST", "model-versions/create", name="copy", source=f"models:/{ALIAS}").raise_for_status()
    protected.maintainer.call("DELETE", "registered-models/delete", name="net").raise_for_status()
    protected.maintainer.md.gc(grace_s=0)
    uri = writer.get("model-versions/get-download-uri", name="copy", version="1")["artifact_uri"]
    assert writer.download("copy@1") == writer.proxied(uri) == GOOD


def test_files_that_are_damaged_or_not_the_teams_are_not_pinned(protected):
    team, md = protected, protected.writer.md
    foreign = team.site.root / f"stores/{'0' * 16}-mlflow/weights"
    foreign.parent.mkdir()
    foreign.write_bytes(b"else")
    for name, uri in (("foreign", foreign.as_uri()), ("private", team.directory(OTHER).as_uri())):
        md.alias(f"{name}@live", md.publish(md.draft("model", name, uri=uri)))
        response = team.maintainer.call("POST", "registered-models/alias", name=name, alias="production", version="1")
        assert "cannot be pinned" in response.text
    (team.site.root / team.path_of(team.other) / "weights").write_bytes(b"rust")
    md.alias("net@live", 2)
    with pytest.raises(PartlyProtected, match=r"except for 3.*does not match its digest"):
        team.admin.md.protect("live")
    assert (team.reader.md.resolve("net@live").name, len(team.pinned_files())) == ("net@2", 1)
    assert "*@live (incomplete" in team.reader.run("md protect")
    for name in ("foreign", "private", "net"):
        team.admin.md.alias(f"{name}@live", None)
    assert all(rule.complete for rule in team.admin.md.protect("live").rules)


def test_not_even_an_administrator_changes_a_copy_through_the_console(protected):
    path, http = protected.path_of(protected.reader.md.resolve(ALIAS)), protected.admin.http
    for verb, name in (("PUT", "more"), ("DELETE", "weights")):
        assert http.request(verb, f"{FILES}/{path}/{name}").status_code == 403
        params = {"path": f"{path}/{name}", "digest": protected.good.digest}
        assert http.request(verb, NATIVE + "content", params=params).status_code == 403
    assert http.delete(f"{FILES}/stores").status_code == 400
    (protected.site.root / path / "more").write_text("written directly")
    with pytest.raises(httpx.HTTPStatusError, match="404"):
        protected.reader.by_number(1)


def test_prompts_data_sets_and_large_manifests_are_pinned(protected, monkeypatch):
    team, writer = protected, protected.writer
    monkeypatch.setattr("synod.metadata.assets.pinned_files.INLINE_BYTES_MAX", 0)
    tags = [{"key": "mlflow.prompt.is_prompt", "value": "true"}, {"key": "mlflow.prompt.text", "value": "Be kind"}]
    writer.call("POST", "registered-models/create", name="prompt", tags=tags[:1])
    writer.call("POST", "model-versions/create", name="prompt", source="dummy-source", tags=tags).raise_for_status()
    table = writer.md.publish(writer.md.draft("dataset", "table", data={"x": [1, 2]}))
    for name in ("prompt", "table", "net"):
        team.maintainer.md.alias(f"{name}@production", f"{name}@latest")
    with pytest.raises(Protected):
        writer.md.tag("prompt@1", {"mlflow.prompt.text": "Be rude"})
    writer.store.delete(Keys(team.prefix).tag(writer.md.resolve("prompt").id, "mlflow.prompt.text"))
    assert writer.get("registered-models/alias", name="prompt", alias="production")["model_version"]["tags"] == tags
    forge(team, table, team.other)
    assert team.reader.md.resolve("table@production").digest == table.digest
    assert team.reader.md.open("table@production").to_pandas()["x"].tolist() == [1, 2]
    team.expect(OTHER, ways=2)


def test_a_team_without_the_role_gains_it_and_a_demotion_takes_it(protected):
    name, admin = protected.name, protected.admin
    admin.run(f"team add-member {name} {name}-lead")
    with pytest.raises(Protected):
        protected.maintainer.md.alias(ALIAS, 2)
    admin.store.auth.delete_role(f"{name}-maintain")  # as release 0.5.0 left a team
    admin.run(f"team add-member {name} {name}-lead --maintainer")
    assert f"maintainers: {name}-lead" in admin.run("team list")
    with pytest.raises(Protected):
        protected.writer.md.alias(ALIAS, 2)
    admin.run(f"team remove-member {name} {name}-lead")
    assert [user.roles for user in admin.store.auth.describe().users if user.name == f"{name}-lead"] == [()]


def test_below_the_feature_level_limited_tokens_work_and_nothing_is_protected(tmp_path, monkeypatch):
    imitate_release(monkeypatch, 4)
    with running_site(tmp_path, tmp_path / "root") as site, connect(site.address, token=ADMIN, timeout_s=60) as admin:
        with connect(site.address, token=admin.auth.create_token("job", "write", prefixes=["md/"])) as store:
            md = Metadata(store)
            md.alias(ALIAS, md.publish(md.draft("model", "net")))
            assert md.resolve(ALIAS).name == "net@1"
        with pytest.raises(Unsupported, match="upgrade all replicas"):
            Metadata(admin).protect("production")


def test_backups_have_the_pinned_bytes_whatever_a_writer_has_recorded(tmp_path):
    def download(md):
        return read_tree(fetch_files(find_files(md, ALIAS, None, None)[0], team.directory({}), None))

    root, moved = tmp_path / "root", tmp_path / "moved"
    with running_site(tmp_path, root) as site, protected_team(site, tmp_path) as team:
        team.admin.run(f"backup --all {tmp_path}/complete")
        team.admin.run(f"restore {tmp_path}/complete --rehearse")
        team.pinned_files()[0].write_bytes(b"rust")
        assert team.admin.md.check_files().count == 1
        team.admin.run(f"restore {tmp_path}/complete --files")
        team.expect(GOOD)
        forge(team, team.good, team.other)
        team.writer.store.put(Keys(team.prefix).alias(ALIAS), b"%d" % team.other.id)
        team.admin.run(f"md backup {tmp_path}/store")
        team.admin.run(f"backup --all {tmp_path}/complete")
        team.admin.run(f"backup {tmp_path}/keys")
        restore_embedded(tmp_path / "keys", f"file:{tmp_path}/restored")
        team.admin.cli(f"md restore {tmp_path}/store --artifacts {root}")
        team.expect(GOOD)
        team.admin.cli(f"restore {tmp_path}/complete --files --artifacts {moved}")
    shutil.rmtree(root)
    with connect(f"file:{tmp_path}/restored") as store:
        md, elsewhere = Metadata(store, prefix=team.prefix), Metadata(store, prefix="elsewhere/")
        assert md.relocate(root, moved).problems == []
        report = elsewhere.restore(tmp_path / "store", artifacts=moved)
        assert "*@production is protected in the source" in " ".join(report.imported.conflicts)
        assert download(md) == download(elsewhere) == GOOD


@pytest.mark.slow
def test_mlflows_client_gets_the_pinned_bytes_from_s3(tmp_path, monkeypatch):
    script = """
import mlflow
for uri in ("models:/net@production", "models:/net/Production"):
    print("result", open(mlflow.artifacts.download_artifacts(uri) + "/weights").read())
try:
    mlflow.MlflowClient().set_registered_model_alias("net", "production", 2)
except mlflow.MlflowException as error:
    print("result", error.error_code)
"""
    (tmp_path / "s3").mkdir()
    with s3_server(tmp_path / "s3") as url:
        monkeypatch.setitem(pytest.importorskip("fsspec.config").conf, "s3", {"endpoint_url": url})
        with running_site(tmp_path, f"s3://{BUCKET}/root") as site, protected_team(site, tmp_path) as team:
            forge(team, team.good, team.other)
            output = run_script(
                mlflow_python(), script, team.url, cwd=tmp_path, MLFLOW_TRACKING_TOKEN=team.writer.token
            )
            assert output.split("result ")[1:] == ["good\n", "good\n", "PERMISSION_DENIED\n"]
            http, path = team.writer.http, team.path_of(team.reader.md.resolve(ALIAS))
            proxy, upload = "/api/2.0/mlflow-artifacts", {"path": "weights", "upload_id": f"{0:032}::1"}
            for step in ("create", "complete", "abort"):
                body = upload | {"parts": [{"part_number": 1, "etag": "1"}]}
                assert http.post(f"{proxy}/mpu/{step}/{path}", json=body).status_code == 403
            assert http.post(NATIVE + "parts", params={"path": f"{path}/more", "count": 1}).status_code == 403
            link = http.get(f"{proxy}/presigned/{path}/weights").json()["url"]
            assert httpx.get(link, trust_env=False).content == b"good"
            assert team.maintainer.form(f"/change/{team.other.id}/stage", stage="Production").is_redirect
            team.maintainer.md.alias(ALIAS, 2)
            assert team.maintainer.md.gc(grace_s=0).files.count == 1
            team.expect(OTHER)
