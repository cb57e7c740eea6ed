"""What a run is called, where it is found, and the values that it converts instead of failing."""

import collections
import enum
import inspect
import re
from pathlib import Path

import numpy as np
import pytest

import synod
from synod.metadata.objects.params import flatten
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.tracking.links import run_url


def test_tags_of_any_type_become_text(md, caplog):
    split = enum.Enum("Split", {"TRAIN": "train"}).TRAIN
    given = {"fold": 1, 2: np.float64(0.5), "ok": True, "split": split, "path": Path("a"), "sizes": (1, "é")}
    with md.execution("synod.run", tags={"first": 0}) as run:
        run.set_tags(given | {f"many{number}": number for number in range(100)})
        for _ in range(2):
            run.set_tags({"": "nameless", "long": "é" * 20_000, "odd": "\ud800"})
    tags = md.tags(run.id)
    expected = {"fold": "1", "2": "0.5", "ok": "True", "split": "train", "path": "a", "sizes": '[1, "é"]'}
    assert (expected | {"first": "0", "many99": "99", "odd": "\\ud800"}).items() <= tags.items()
    assert tags["long"].endswith("é…")
    assert len(caplog.records) == 2


def test_every_kind_of_sequence_is_stored_with_its_resolved_items():
    class ListConfig(collections.abc.Sequence):
        def __len__(self):
            return 2

        def __getitem__(self, index):
            return [32, {"inner": collections.deque([1])}][index]

        def __repr__(self):
            return "['${width}', {'inner': [1]}]"

    config = {"layers": ListConfig(), "nested": [ListConfig()], "keys": {"b": 1, "a": 2}.keys(), "text": "ab"}
    layers = [32, {"inner": [1]}]
    assert flatten(config) == ({"layers": layers, "nested": [layers], "keys": ["b", "a"], "text": "ab"}, [])


def test_an_item_that_cannot_be_resolved_does_not_hide_the_others():
    class ListConfig(collections.UserList):
        def __getitem__(self, index):
            return {"${width}": 32}[self.data[index]]

    assert flatten({"layers": ListConfig(["${width}", "???"])}) == ({"layers": [32, "<KeyError>"]}, [])


def test_a_run_has_a_name_and_a_url(md, monkeypatch):
    with md.execution("synod.run", name="first") as run:
        assert (run.name, run.url) == ("first", f"http://127.0.0.1:8400/runs/{run.id}")
    monkeypatch.setenv("SYNOD_CONSOLE", "https://ml.example/synod/, https://other.example")
    with md.execution("synod.run") as run:
        assert (run.name, run.url) == (None, f"https://ml.example/synod/runs/{run.id}")
    waiting = Header(key="ab" * 16, url="", prefix="teams/vision/md/", actor="")
    assert run_url("https://ml.example", waiting) == f"https://ml.example/t/vision/mlflow-link?run={'ab' * 16}"


@pytest.mark.parametrize("name", [name for name in synod.__all__ if name[0].isupper()])
def test_help_shows_a_text_and_no_mere_reference(name):
    exported = getattr(synod, name)
    for member, value in vars(exported).items():
        if not member.startswith("_") and (inspect.isfunction(value) or isinstance(value, property)):
            assert not (value.__doc__ or "").startswith("See `"), member


def test_the_types_that_functions_and_runs_return_are_exported():
    functions = [getattr(synod, name) for name in synod.__all__ if inspect.isfunction(getattr(synod, name))]
    functions += [getattr(synod.SyncRun, name) for name in dir(synod.SyncRun) if not name.startswith("_")]
    returned = " ".join(str(getattr(each, "__annotations__", {}).get("return", "")) for each in functions)
    assert set(re.findall(r"\b[A-Z]\w+", returned)) - set(synod.__all__) == {"DataFrame", "None", "Path"}
