"""A purge erases a version's content from its history, and takes its reports along."""

import pytest

from synod.metadata import Referenced
from synod.metadata.assets import erasure
from synod.metadata.storage.past_states import ERASED_STATES_MAX

pytestmark = pytest.mark.heavy


@pytest.fixture(autouse=True)
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))


@pytest.fixture
def version(md):
    return md.draft("dataset", "d", properties={"first": "PLANTED"}, publish="revision")


def report(md, *of):
    properties = {"made_by": "synod data profile", "most frequent": "PLANTED"}
    return md.publish(md.draft("annotation", "report", of=of, properties=properties))


def is_stored(md):
    return any(b"PLANTED" in item.value for item in md.store.range(md._prefix))


def test_the_history_keeps_its_states_without_their_content(md, version):
    saved = report(md, version)
    md.purge(md.archive(version))
    assert [each.state for each in md.history(version).states] == ["PURGED", "ARCHIVED", "PUBLISHED"]
    assert [each.state for each in md.history(saved).states] == ["PURGED", "PUBLISHED", "DRAFT"]
    assert not is_stored(md)


def test_a_long_history_is_erased_in_one_transaction(md):
    draft = md.draft("dataset", "d")
    for number in range(ERASED_STATES_MAX + 5):
        md.update(draft, properties={"value": f"PLANTED {number}"})
    md.purge(draft)
    history = md.history(draft)
    assert history.complete
    assert "PLANTED" not in repr(history)
    assert not is_stored(md)


def test_many_reports_and_those_of_reports_go_and_the_other_version_of_a_diff_stays(md, version):
    other = md.draft("dataset", "d", properties={"kept": True}, publish="revision")
    reports = [report(md, version, other) for _ in range(erasure.CONCURRENCY + 1)]
    reports.append(report(md, version, reports[0]))
    md.purge(md.archive(version))
    assert {md.get(each).state for each in reports} == {"PURGED"}
    assert (md.get(other), is_stored(md)) == (other, False)


@pytest.mark.parametrize("user", ["labels", "package of a report"])
def test_a_refused_purge_takes_no_report(md, version, user):
    reports = [report(md, version), report(md, version)]
    if user == "labels":
        md.draft("annotation", "user", of=[version])
    else:
        md.package("user", reports[:1])
    with pytest.raises(Referenced, match="user@"):
        md.purge(md.archive(version))
    assert [md.get(each) for each in reports] == reports


def test_a_repeated_purge_erases_what_an_earlier_release_has_left(md, version, monkeypatch):
    async def keep_history(*_):
        pass

    report(md, version)
    with monkeypatch.context() as earlier:
        earlier.setattr(erasure, "erase_past_states", keep_history)
        purged = md.purge(md.archive(version))
    assert is_stored(md)
    assert md.purge(version).revision == purged.revision
    assert not is_stored(md)


@pytest.mark.parametrize("killed_after", ["report", "version"])
def test_a_repeated_purge_removes_the_files_that_an_interrupted_one_has_left(md, tmp_path, monkeypatch, killed_after):
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(root := tmp_path / "root"))
    (file := tmp_path / "t.bin").write_bytes(b"PLANTED")
    version, other = (md.draft("dataset", name, data=file, publish="revision") for name in ("d", "other"))
    findings = md.draft("annotation", "found", of=[version], data=file, properties={"made_by": "synod data check"})
    for each in (md.archive(other), findings, *[md.archive(version)] * (killed_after == "version")):
        md.purge(each, remove_files=False)
    md.purge(version)
    assert [path.as_uri() for path in root.rglob("*.bin")] == [other.uri]
