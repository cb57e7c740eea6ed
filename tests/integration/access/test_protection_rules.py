"""What a rule covers and copies, and the freezing of versions."""

import json

import pytest

from replica.client import Unsupported, connect
from synod.metadata import Metadata, Protected
from tests.integration.access.protected_team import GOOD, OTHER
from tests.support.releases import PREVIOUS, released_sources, run_cli

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]


@pytest.fixture
def team(protected):
    """A team whose model ``net`` and data set ``table``, which is published in place, have the alias ``live``."""
    directory = protected.directory({"rows.csv": b"x\n1\n"})
    md = protected.writer.md
    md.alias("table@live", md.publish(md.draft("dataset", "table", data=directory, copy=False)))
    md.alias("net@live", 2)
    return protected


def copied(team):
    return sorted(path.name for path in team.pinned_files()[0].parent.parent.rglob("*") if path.is_file())


def test_a_rule_says_what_it_covers_and_copies(team, caplog):
    planned = team.writer.run("md protect-alias live --dry-run")
    assert "covers the alias live of every model and every data set" in planned
    assert "would copy net@2 from" in planned
    assert "would copy the data set table@1" in planned
    assert (copied(team), len(team.reader.md.protection().rules)) == (["weights"], 2)
    assert "*@live covers the alias live of every model and every data set" in team.admin.run("md protect-alias live")
    assert "also covers data sets, and copies table@1" in caplog.text
    assert copied(team) == ["rows.csv", "weights", "weights"]
    assert json.loads(team.admin.run("md protect-alias live --json"))["copies"] == []


def test_a_rule_for_a_model_that_does_not_exist_gives_a_warning(protected, caplog):
    admin, warning = protected.admin, "no model or data set is called"
    admin.run("md protect-alias live --model net")
    assert warning not in caplog.text
    admin.run("md protect-stage Staging --model nett --dry-run")
    admin.run("md protect-alias live --model nett")
    assert caplog.text.count(f"{warning} 'nett'") == 2
    assert "nett" in [rule.model for rule in admin.md.protection().rules]


def test_a_rule_for_an_alias_that_is_not_set_gives_a_warning(protected, caplog):
    caplog.clear()
    protected.admin.run("md protect-alias production --model net")
    assert "covers none yet" not in caplog.text
    protected.admin.run("md protect-alias prodution --dry-run")
    protected.admin.run("md protect-alias prodution --model net")
    assert caplog.text.count("the alias 'prodution' is not set") == 2


def test_a_local_store_says_that_protection_needs_a_cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("local-store")  # it stays, because the replica outlives its last client
    with (
        connect(f"local:{directory}/store", timeout_s=60) as store,
        pytest.raises(Unsupported, match="needs a cluster"),
    ):
        Metadata(store).protect("production")


def test_a_rule_for_models_leaves_data_sets_to_writers(team):
    writer, output = team.writer, team.maintainer.run("md protect-alias live --models-only")
    assert ("copying net@2" in output, "table" in output, copied(team)) == (True, False, ["weights", "weights"])
    writer.md.alias("table@live", writer.md.publish(writer.md.draft("dataset", "table", data={"x": [2]})))
    assert team.reader.md.open("table@live").to_pandas()["x"].tolist() == [2]
    with pytest.raises(Protected):
        writer.md.alias("net@live", 1)
    writer.log(GOOD, "new", aliases="live")
    assert {"net@live", "new@live", "table@live"} & team.reader.md.aliases().keys() == {"net@live", "table@live"}
    assert "no faults" in team.reader.run("md check")
    refused = team.maintainer.cli("md protect-alias live --lift")
    assert "but one protects *@live (models only)" in refused.output
    team.maintainer.md.protect("live")
    team.maintainer.run("md protect-alias live --lift")
    assert [pin.move.label for pin in team.reader.md.protection().pins if "live" in pin.move.label] == ["net@live"]
    assert "the alias live of every model<" in team.reader.http.get("/models").text.replace("</span>", "<")
    assert team.maintainer.form("/change/0/unprotect", alias="live", models_only="True").is_redirect
    team.maintainer.run("md protect-stage production --lift")
    writer.md.alias("net@live", 1)
    writer.md.set_stage("net@2", "Production")


def test_the_models_page_lets_the_user_choose_whether_a_rule_covers_data_sets(team):
    lead = team.maintainer
    assert '<input type="checkbox" name="models_only" value="True" checked>' in lead.http.get("/models").text
    assert lead.form("/change/0/protect", alias="live", models_only="True").is_redirect
    assert "rows.csv" not in copied(team)
    # A console copies nothing from outside its artifact root.
    partly = lead.form("/change/0/protect", alias="live")
    assert (partly.status_code, "table@1.0.0 cannot be pinned" in partly.text) == (409, True)
    assert [rule.models_only for rule in lead.md.protection().rules if rule.alias == "live"] == [True, False]


def test_freezing_has_its_own_name(protected):
    admin = protected.admin
    assert admin.cli("md protect-alias").exit_code == 2
    assert json.loads(admin.run("md freeze --json")) == {"frozen": False}
    admin.run("md freeze on")
    assert admin.run("md freeze") == "the files of versions are frozen\n"
    assert "are not frozen" in admin.run("md freeze off")
    assert "are not frozen" in admin.run("md protect")
    assert admin.md.freeze_versions(None) is False


@pytest.mark.peers
def test_the_last_release_keeps_a_rule_for_models_and_shares_its_copies(team, tmp_path, monkeypatch):
    (release := tmp_path / "release").mkdir()
    sources = released_sources(release, PREVIOUS)
    team.maintainer.md.protect("live", models_only=True)
    rules = team.reader.md.protection().rules
    monkeypatch.setenv("SYNOD_TOKEN", team.maintainer.token)
    assert "table@1" in run_cli(sources, "md", "alias", "table@live")
    run_cli(sources, "md", "alias", "net@live", "1")  # which rewrites the policy
    run_cli(sources, "md", "alias", "net@production", "2")
    run_cli(sources, "md", "gc", "--grace", "0")
    assert team.reader.md.protection().rules == rules
    assert [team.reader.download(name) for name in ("net@live", "net@production")] == [GOOD, OTHER]
    assert "no faults" in team.reader.run("md check --files")
