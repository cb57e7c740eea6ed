"""Where data go if the store has no artifact root."""


def test_data_follow_a_chosen_home(md, tmp_path, monkeypatch):
    monkeypatch.delenv("SYNOD_DATA_FOLDER")
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "scratch"))
    assert md.draft("dataset", "d", data={"id": [1]}).uri.startswith((tmp_path / "scratch" / "data").as_uri())
