"""Results in a notebook: reprs, escaped HTML tables and DataFrames."""

import sys

import pytest

from synod.metadata import History, InvalidValue, MissingLibrary, Page


@pytest.fixture
def runs(lab):
    data = lab.put_artifact("Data", name="<b>&", properties={"rows": 3})
    for number in range(3):
        with lab.execution("Train", name=f"r{number}", inputs={"train": data}, properties={"epochs": number}) as run:
            if number:
                run.log(number, {"loss": 1.0 / number})
    return lab


def test_objects_fit_on_a_line(runs):
    page = runs.find("Train", limit=2)
    assert repr(page[1]) == f"<Execution Train:r1 id={page[1].id} COMPLETE epochs=1>"
    assert repr(page) == f"<Page of 2 at revision {page.revision}, and there are more>"


def test_a_result_that_a_default_limit_has_cut_is_no_frame(lab):
    chain = [lab.put_artifact("Data")]
    for _ in range(6):
        chain += [lab.put_execution("Train"), lab.put_artifact("Data")]
        lab.put_input(chain[-2], chain[-3])
        lab.put_output(chain[-2], chain[-1])
    for result in (lab.lineage(chain[-1]), Page(items=(chain[0],) * 100, revision=1, next="token")):
        with pytest.raises(InvalidValue, match="partial=True"):
            result.to_pandas()
        assert not result.to_pandas(partial=True).attrs["complete"]


@pytest.mark.filterwarnings("error")
def test_a_limit_that_the_caller_chose_gives_a_frame(runs):
    frame = runs.find("Train", limit=2).to_pandas()
    assert (len(frame), frame.attrs["complete"]) == (2, False)


def test_a_compacted_history_is_no_frame(lab):
    with pytest.raises(InvalidValue, match="partial=True"):
        History(states=(lab.put_artifact("Data"),), complete=False, is_compacted=True).to_pandas()


def test_results_convert_to_dataframes(runs):
    page = runs.find("Train")
    frame = page.to_pandas()
    assert frame.loc[page[2].id, "properties.epochs"] == 2
    assert runs.summaries(page).to_pandas()["loss"].dropna().tolist() == [1.0, 0.5]
    assert runs.curves(page, names=["loss", "none"]).to_pandas()["step"].tolist() == [1, 2]
    data = runs.by_name("Data", "<b>&")
    assert runs.lineage(data).to_pandas()["role"].tolist() == ["train"] * 3
    assert len(runs.history(page[0]).to_pandas()) == 2
    assert runs.find("Train", "name = 'none'").to_pandas().empty


def test_user_text_is_escaped_in_html_tables(runs):
    for answer in (runs.find("Data"), runs.lineage(runs.by_name("Data", "<b>&")), runs.summaries(runs.find("Train"))):
        table = answer._repr_html_()
        assert table.startswith("<table>")
        assert "<b>" not in table
    assert "&lt;b&gt;&amp;" in runs.find("Data")._repr_html_()


def test_a_missing_pandas_is_named_with_its_extra(runs, monkeypatch):
    monkeypatch.setitem(sys.modules, "pandas", None)
    with pytest.raises(MissingLibrary, match=r"pip install -e .*\[data\]"):
        runs.find("Data").to_pandas()
