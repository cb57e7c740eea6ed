"""`prune` tells a mistyped pattern from a run that has nothing to remove."""

import synod


def test_a_pattern_that_matches_no_name_is_pointed_out(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path / 'store'}")
    (tmp_path / "weights").write_text("1")
    with synod.start_run() as run:
        run.log_artifact(b"fine", "report.txt")
        run.log_model(tmp_path / "weights", name="net")
    cases = [
        ({"pattern": "typo"}, ["no file or model of the run matches the pattern 'typo' (available: net, report.txt)"]),
        (
            {"pattern": "report.*", "keep_best": {"loss": "min"}},
            ["no model of the run matches the pattern 'report.*' (available: net)"],
        ),
        ({"pattern": "report.*"}, []),
        ({"pattern": "n*"}, []),
        ({}, []),
    ]
    with synod.connect() as store:
        for arguments, warnings in cases:
            caplog.clear()
            report = synod.Metadata(store).prune(run.id, 1, **arguments)
            assert (report.deleted, report.purged, caplog.messages) == ({}, {}, warnings)
