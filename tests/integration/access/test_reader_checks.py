"""A user who may only read a store can check its data, and records no verdict."""

import pytest

import synod


def test_a_reader_gets_the_verdict_and_records_none(protected, tmp_path, monkeypatch, caplog):
    version = protected.writer.md.draft("dataset", "people", data={"age": [30, -5]}, publish="revision")
    (sql := tmp_path / "ages.sql").write_text("FROM data WHERE age < 0")
    (rules := tmp_path / "rules.txt").write_text('t1&LT(t1.age,"0")')
    for command in (
        f"check people@latest --sql {sql}",
        f"check people@latest --constraints {rules} --constraints-only",
    ):
        result = protected.reader.cli(f"data {command}")
        assert (result.exit_code, "the verdict was not recorded" in result.stderr) == (7, True), result.output
    assert "No limit is exceeded" in protected.reader.run("data diff people people --max-drift 0.1")
    assert protected.reader.cli(f"data check people@latest --sql {sql} --record").exit_code == 5

    monkeypatch.setenv("SYNOD_TOKEN", protected.reader.token)
    assert synod.get_version("people").check(sql).verdict == "failed"
    assert "not recorded" in caplog.text
    with pytest.raises(synod.PermissionDenied):
        synod.get_version("people").check(sql, record=True)
    assert protected.reader.md.checks(version) == []

    assert protected.writer.cli(f"data check people@latest --sql {sql}").exit_code == 7
    assert synod.get_version("people").verdict == "failed"
