"""Damage in a backup and an alias that differs from its pin are found, repaired if possible, and reported."""

import errno
import hashlib
import json
import re

import pytest

from synod.filestore.errors import WriteFailed
from synod.filestore.remote import write_bytes
from synod.filestore.sources import Source
from synod.metadata.model import MODEL_STAGE_TAG
from synod.metadata.transfer.backup.repository import Repository
from synod.metadata.transfer.backup.scrubbing import BLOB_COST_BYTES_MIN, Scrub, choose_share, mark_damaged
from tests.integration.access.protected_team import GOOD, protected_team, running_site
from tests.support.trainings import wait_until

pytestmark = pytest.mark.timeout(900)

WEIGHTS = b"precious"


@pytest.fixture
def team(tmp_path):
    """A team in a cluster of its own, since a complete backup has all teams."""
    with running_site(tmp_path, tmp_path / "root") as site, protected_team(site, tmp_path) as team:
        version = team.writer.log({"weights": WEIGHTS})
        team.original, team.backups = site.root / team.path_of(version) / "weights", tmp_path / "backups"
        yield team


def back_up(team, options="", status=0):
    result = team.admin.cli(f"backup {team.backups} --all --keep 1 --json {options}")
    assert result.exit_code == status, result.output
    return json.loads(result.stdout)


def damage(backups, content=WEIGHTS):
    (blob,) = backups.rglob(hashlib.sha256(content).hexdigest())
    blob.write_bytes(bytes(len(content)))
    return blob


def expect_warnings(team, *checks):
    """Wait until exactly these of the checks that a backup feeds have a warning."""
    phrases = {"backup_files": "damaged files", "rehearsal": "--rehearse", "pins": "differ from their pins"}

    def read():
        (status,) = team.admin.store.status()
        return {check for check, phrase in phrases.items() if phrase in " ".join(status.warnings)} == set(checks)

    wait_until(read, f"the replica warns of {checks}")


@pytest.mark.heavy
def test_a_backup_replaces_a_damaged_copy_or_reports_it_until_it_can(team):
    back_up(team)
    blob = damage(team.backups)
    assert back_up(team, "--scrub-mib 0")["scrub"]["files"] == 0
    assert blob.read_bytes() != WEIGHTS
    (warning,) = back_up(team)["warnings"]
    assert (warning.endswith("is replaced from its original"), blob.read_bytes()) == (True, WEIGHTS)
    whole = back_up(team)["snapshot"]
    damage(team.backups)
    team.original.write_bytes(b"tampered")
    for options in ("", "--scrub-mib 0"):  # it stays marked
        report = back_up(team, options, status=1)
        assert "its copy in the backup is damaged, and cannot be replaced" in report["problems"][0]
        assert (len(report["scrub"]["damaged"]), blob.read_bytes()) == (1, bytes(len(WEIGHTS)))
    expect_warnings(team, "backup_files")
    assert whole in team.admin.run(f"restore {team.backups} --list")
    team.original.write_bytes(WEIGHTS)
    assert len(back_up(team, "--scrub-mib 0")["scrub"]["replaced"]) == 1
    expect_warnings(team)
    assert list(team.backups.glob("cluster/scrub/damaged/*")) == []


@pytest.mark.heavy
def test_a_backup_ends_only_the_warning_about_its_own_location(team):
    def expect_damaged(*locations):
        def read():
            (status,) = team.admin.store.status()
            named = [re.search(r"(\w+)/ has 1 damaged files", warning) for warning in status.warnings]
            return sorted(match[1] for match in named if match) == list(locations)

        wait_until(read, f"the replica warns of {locations}")

    first, second = team.backups / "first", team.backups / "second"
    for team.backups in (first, second):
        back_up(team)
        damage(team.backups)
    team.original.write_bytes(b"tampered")
    for team.backups in (first, second):
        back_up(team, status=1)
    expect_damaged("first", "second")
    team.original.write_bytes(WEIGHTS)
    back_up(team)
    expect_damaged("first")


@pytest.mark.heavy
def test_a_rehearsal_names_the_remedy_marks_the_copy_and_raises_a_warning_until_one_passes(team, monkeypatch):
    def refuse(*_):
        raise WriteFailed("read-only")

    back_up(team)
    blob, rehearse = damage(team.backups), f"restore {team.backups} --rehearse"
    with monkeypatch.context() as patch:
        patch.setattr(Repository, "write_file", refuse)
        result = team.admin.cli(rehearse)
    assert (result.exit_code, f"Run `synod backup {team.backups} --all --repair`" in result.output) == (1, True)
    assert "no alert will follow" in result.output
    assert "are marked: the next backup" in team.admin.cli(rehearse).output
    assert back_up(team, "--scrub-mib 0")["failed_rehearsal"]
    assert blob.read_bytes() == WEIGHTS
    expect_warnings(team, "rehearsal")
    team.admin.run(rehearse)
    assert back_up(team)["warnings"] == []
    expect_warnings(team)
    (snapshot,) = team.backups.glob("cluster/snapshots/*")
    part = json.loads(snapshot.read_text())["snapshot"]["keys"][0].removeprefix("sha256:")
    (team.backups / "cluster/blobs" / part[:2] / part).write_bytes(b"rot")
    result = team.admin.cli(rehearse)
    assert (result.exit_code, "--repair" in result.output) == (1, True)
    assert [path.name for path in team.backups.glob("cluster/scrub/damaged/*")] == [part]


@pytest.mark.heavy
def test_the_backup_of_one_store_rotates_through_its_copies_within_its_limit(protected, tmp_path):
    contents = [b"weights %d" % number for number in range(5)]
    protected.writer.log({f"file-{index}": content for index, content in enumerate(contents)} | {"big": bytes(800_000)})
    md, backups, limit = protected.admin.md, tmp_path / "backups", 3 * BLOB_COST_BYTES_MIN
    md.backup(backups)
    blobs = [damage(backups, content) for content in contents]
    reports = [md.backup(backups, scrub_bytes=limit).scrub for _ in range(4)]
    assert [blob.read_bytes() for blob in blobs] == contents
    assert all(report.files + len(report.replaced) <= 3 and report.too_large == 1 for report in reports)
    damage(backups, contents[0])
    result = protected.admin.cli(f"restore {backups} --rehearse")
    assert (result.exit_code, f"`synod md backup {backups} --verify`" in result.output) == (1, True), result.output
    assert "is replaced from its original" in protected.admin.run(f"md backup {backups} --scrub-mib 0")


@pytest.mark.heavy
def test_a_copy_on_a_bad_sector_is_marked_by_a_rehearsal_and_replaced(team, monkeypatch):
    def open_stream(source):
        if source.path == str(blob) and blob.stat().st_ino == inode:
            raise OSError(errno.EIO, "Input/output error")
        return original(source)

    back_up(team)
    (blob,) = team.backups.rglob(hashlib.sha256(WEIGHTS).hexdigest())
    inode, original = blob.stat().st_ino, Source._open_stream
    monkeypatch.setattr(Source, "_open_stream", open_stream)
    rehearsal = team.admin.cli(f"restore {team.backups} --rehearse")
    assert len(back_up(team)["scrub"]["replaced"]) == 1
    assert (blob.stat().st_ino != inode, blob.read_bytes()) == (True, WEIGHTS)
    assert (rehearsal.exit_code, "are marked: the next backup" in rehearsal.output) == (1, True)


def test_a_damaged_copy_in_an_object_store_is_overwritten_without_a_deletion(tmp_path, monkeypatch):
    location, digest = f"memory://{tmp_path.name}", f"sha256:{hashlib.sha256(WEIGHTS).hexdigest()}"
    (tmp_path / "weights").write_bytes(WEIGHTS)
    repository = Repository(location)
    write_bytes(repository.blob(digest), bytes(len(WEIGHTS)))
    monkeypatch.setattr("synod.metadata.transfer.backup.repository.remove_file", None)
    repository.save(Source(str(tmp_path / "weights")), len(WEIGHTS), digest, verify=True)
    assert b"".join(repository.blob(digest).stream()) == WEIGHTS


def test_a_marked_copy_that_only_earlier_snapshots_need_loses_its_mark_once_it_is_intact(tmp_path):
    def find_damage():
        scrub = Scrub(Repository(backups), 0)
        scrub.begin([])
        return len(scrub.finish().damaged)

    backups, digest = tmp_path / "backups", f"sha256:{hashlib.sha256(WEIGHTS).hexdigest()}"
    (tmp_path / "weights").write_bytes(WEIGHTS)
    Repository(backups).save(Source(str(tmp_path / "weights")), len(WEIGHTS), digest, verify=False)
    blob = damage(backups)
    mark_damaged(Repository(backups), [digest])
    assert find_damage() == 1
    blob.write_bytes(WEIGHTS)  # from another backup
    assert (find_damage(), list(backups.glob("scrub/damaged/*"))) == (0, [])


@pytest.mark.parametrize("limit", [1, BLOB_COST_BYTES_MIN, 5 << 20, 1 << 30])
def test_shares_keep_their_limit_and_reach_every_blob_that_fits(limit):
    sizes = {hashlib.sha256(bytes(number)).hexdigest(): number**4 for number in range(60)}
    cursor, seen = "", []
    while set(seen) != {digest for digest, size in sizes.items() if size <= limit}:
        share = choose_share(sizes, cursor, limit)
        assert sum(sizes[digest] for digest in share) <= limit
        assert share[0] not in seen
        cursor, seen = share[-1], seen + share


@pytest.mark.heavy
def test_an_alias_or_a_stage_that_differs_from_its_pin_is_reported_with_its_remedy(team, monkeypatch):
    md = team.writer.md
    with monkeypatch.context() as patch:  # as a client of 0.5.0, which test_protected_aliases.py runs itself
        patch.setattr("synod.metadata.assets.pin_guard.PinGuard._move_alias", lambda *_: _nothing())
        patch.setattr("synod.metadata.assets.pin_guard.PinGuard._assign_stage", lambda *_: _nothing())
        md.alias("net@production", 2)
        md.tag(team.other, {MODEL_STAGE_TAG: "Production"})
        md.alias("other@production", team.writer.log(GOOD, "other"))
    checked = team.reader.cli("md check")
    assert (checked.exit_code, checked.output.count("differs from its pin")) == (1, 3)
    assert len(back_up(team)["pin_mismatches"]) == 3
    expect_warnings(team, "pins")
    assert "differs from its pin" in team.admin.run(f"restore {team.backups} --rehearse")
    for command in re.findall(r"synod (md [^&\n]+)", checked.output):
        team.maintainer.run(command)
    assert "no faults" in team.reader.run("md check")
    team.expect(GOOD, ways=3)
    back_up(team)
    expect_warnings(team)


async def _nothing():
    pass
