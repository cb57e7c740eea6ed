"""The claim of a restored store on a team's files, which the original reaches through a console."""

import pytest

import synod
from replica.access.teams import team_prefix
from synod.metadata.maintenance.check import check
from synod.metadata.model.errors import Protected
from synod.metadata.storage.keys import Keys
from tests.support.team_site import team_site
from tests.unit.metadata.transfer.backup.support import content_of, files_in, train

pytestmark = pytest.mark.heavy


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr("synod.metadata.storage.artifact_root._sees_root", lambda *_, **__: False)
    with team_site(tmp_path, monkeypatch) as made:
        made.serve(tmp_path / "root")
        yield made


def claims(site):
    return list(site.root.glob("stores/*-claims/*"))


def test_a_reader_of_a_restored_store_claims_its_files_until_a_maintainer_drops_that(site, tmp_path):
    ann = site.member("vision", "ann")
    site.admin.auth.add_user("bob")
    site.admin.auth.grant_role("bob", "vision-read")
    bob, md = site.admin.auth.create_token("bob", user="bob"), site.metadata("vision", ann)
    run = train(md, "a")
    site.run("backup keys.backup")
    site.run(f"restore keys.backup --endpoints file:{tmp_path}/restored")
    assert claims(site) == []
    with synod.connect(f"file:{tmp_path}/restored", token=bob) as store:
        restored = synod.Metadata(store, prefix=team_prefix("vision")).resolve("net@best")

    md.alias("net@best", None)
    (copy,) = md.delete(run, cascade=True).claimants
    assert "--include-unknown" in site.run("team remove vision --yes", 1).stderr
    with pytest.raises(Protected):
        md.gc(drop_claim=copy)
    assert content_of(restored) == b"weights0"
    assert (
        f"the claim of the copy {copy} is dropped"
        in site.run(f"md gc --team vision --grace 0 --drop-claim {copy}").stdout
    )
    assert not files_in(site.root / "stores")


def test_a_backup_and_its_rehearsal_claim_nothing(site):
    train(site.metadata("vision"), "a")
    site.run("backup complete --all")
    site.run("restore complete --rehearse")
    assert claims(site) == []


def test_the_check_asks_the_console_for_a_claim_that_this_machine_cannot_write(site, monkeypatch):
    md = site.metadata("vision")
    train(md, "a")
    key = Keys(team_prefix("vision")).store_seed
    site.admin.put(key, b"another" + site.admin.get(key).value)  # which makes it a copy

    def find_faults():
        return site.admin.call(lambda store: check(store, prefix=team_prefix("vision"))).faults

    with monkeypatch.context() as patch:
        patch.setattr("synod.metadata.objects.claimant._is_usable", lambda *_, **__: False)
        (fault,) = find_faults()
        assert "no console has written the claim" in fault
    assert find_faults() == []
    monkeypatch.setattr("synod.metadata.objects.claimant._is_usable", lambda *_, **__: False)
    assert find_faults() == []
