"""Adding files to a table reads only those files, and gives the table that all files give together."""

import pandas as pd
import pytest

from synod.datasets.content import DataWarning, NotATable, WrongKey
from synod.datasets.content.publishing.version_files import VersionFiles

WRITERS = {
    "csv": lambda frame, path: frame.to_csv(path, index=False, sep=";" if "2" in path.name else ","),
    "jsonl": lambda frame, path: frame.to_json(path, orient="records", lines=True),
    "parquet": lambda frame, path: frame.to_parquet(path),
    "xlsx": lambda frame, path: frame.to_excel(path, index=False, engine="xlsxwriter"),
}


def rows(first, count, **changes):
    ids = range(first, first + count)
    return pd.DataFrame({"id": ids, "day": [f"{13 + n}.01.2024" for n in ids], "zip": "01067"} | changes)


@pytest.fixture
def add(md, tmp_path, monkeypatch):
    """Publish some files and add others. Return the files that were read, once the table equals the whole one."""

    def publish(name, directory, **options):
        return md.open(md.draft("dataset", name, data=tmp_path / directory, publish="revision", **options))

    def publish_both(suffix, first, second, **options):
        for directory, frames in {"first": first, "second": second, "whole": first | second}.items():
            for name, frame in frames.items():
                path = tmp_path / directory / f"{name}.{suffix}"
                path.parent.mkdir(parents=True, exist_ok=True)
                WRITERS[suffix](frame, path)
        publish("parts", "first", **options)
        read, source = set(), VersionFiles.source
        with monkeypatch.context() as patch:
            patch.setattr(VersionFiles, "source", lambda self, file: read.add(file.name) or source(self, file))
            added = publish("parts", "second", add=True)
        whole = publish("whole", "whole", **options)
        assert added.to_arrow().equals(whole.to_arrow())
        assert added.manifest.table == whole.manifest.table
        return {name.rpartition(".")[0] for name in read}

    return publish_both


@pytest.mark.parametrize("suffix", WRITERS)
def test_only_the_added_and_the_replaced_files_are_read(add, suffix):
    first = {"year=2023/1": rows(0, 3), "year=2023/4": rows(3, 2), "year=2024/3": rows(5, 1)}
    second = {"year=2023/2": rows(6, 4), "year=2023/4": rows(10, 1)}
    assert add(suffix, first, second) == set(second)


@pytest.mark.parametrize("suffix", WRITERS)
def test_a_file_with_another_column_is_described_together_with_the_others(add, suffix):
    assert add(suffix, {"1": rows(0, 3)}, {"3": rows(3, 2, note="new")}) == {"1", "3"}


def test_a_key_must_be_unique_among_all_files(add):
    with pytest.raises(WrongKey, match="id"):
        add("csv", {"1": rows(0, 3)}, {"3": rows(2, 2)}, key="id")


def test_an_added_file_may_not_write_percentages_on_another_scale(md, tmp_path):
    for name, rate in {"1.csv": "5%", "2.csv": "0.05"}.items():
        (tmp_path / name).write_text(f"id,rate\n1,{rate}\n")
    md.draft("dataset", "rates", data=tmp_path / "1.csv", options={"types": {"rate": "number"}}, publish="revision")
    with pytest.raises(NotATable, match="two scales"):
        md.draft("dataset", "rates", data=tmp_path / "2.csv", add=True)


def test_types_that_are_not_inherited_are_decided_on_all_files(md, tmp_path):
    for name, value in {"1.csv": "3.1", "2.csv": "3.10"}.items():
        (tmp_path / name).write_text(f"id,x\n1,{value}\n")
    md.draft("dataset", "tools", data=tmp_path / "1.csv", publish="revision")
    with pytest.warns(DataWarning, match="stays text"):
        added = md.draft("dataset", "tools", data=tmp_path / "2.csv", add=True, inherit=False, publish="revision")
    assert md.open(added).to_arrow()["x"].to_pylist() == ["3.1", "3.10"]
