"""What was written against the released version works: names, signatures, commands, flags and fields are still there.

`formats/public.json` is the list that `scripts/public.py` made of that version.
"""

import importlib.util
import json
import runpy
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PUBLIC = runpy.run_path(str(ROOT / "scripts/public.py"))
BEFORE = json.loads((ROOT / "tests/formats/public.json").read_text())

POSITIONAL = {"POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD"}
ANY = {"VAR_POSITIONAL", "VAR_KEYWORD"}

MADE_BY_OTHERS = {"SyncRun"}
"""Classes that programs hold and never make."""


@pytest.fixture(scope="module")
def now():
    return PUBLIC["listing"](BEFORE["modules to run"])


def lost_calls(before, now):
    """Calls that were possible and are not."""
    if before is None or now is None:
        return []
    if {kind for name, kind, _ in before if name != "self"} == ANY:
        return []  # a wrapper that passed on whatever it was given said nothing of its own
    kinds = {kind for _, kind, _ in now}
    by_name = {name: (kind, optional) for name, kind, optional in now}
    lost = []
    for name, kind, optional in before:
        if kind == "VAR_KEYWORD" and kind not in kinds:
            continue  # what it took has names now
        if kind in ANY:
            lost += [] if kind in kinds else [f"takes no {kind} any more"]
        elif name not in by_name:
            lost += [] if "VAR_KEYWORD" in kinds else [f"has no argument {name}"]
        elif optional and not by_name[name][1]:
            lost.append(f"demands {name}")
        elif kind == "POSITIONAL_OR_KEYWORD" and by_name[name][0] == "KEYWORD_ONLY":
            lost.append(f"takes {name} by name alone")
    order = [name for name, kind, _ in before if kind in POSITIONAL]
    order_now = [name for name, kind, _ in now if kind in POSITIONAL]
    if not lost and order_now[: len(order)] != order:
        lost.append(f"takes {order_now} in place of {order}")
    known = {name for name, _, _ in before}
    lost += [
        f"demands {name}, which is new"
        for name, kind, optional in now
        if kind not in ANY and not optional and name not in known
    ]
    return lost


def test_the_listing_covers_the_package_synod(now):
    assert "start_run" in now["names"]["synod"]


def test_a_lost_call_is_noticed():
    call = [["a", "POSITIONAL_OR_KEYWORD", False], ["b", "KEYWORD_ONLY", True]]
    assert lost_calls(call, call) == []
    assert lost_calls(call, [*call, ["c", "KEYWORD_ONLY", True]]) == []
    assert lost_calls(call, call[:1]) == ["has no argument b"]
    assert lost_calls(call, [*call, ["c", "KEYWORD_ONLY", False]]) == ["demands c, which is new"]
    assert lost_calls(call, [["b", "POSITIONAL_OR_KEYWORD", True], ["a", "POSITIONAL_OR_KEYWORD", False]]) != []


@pytest.mark.parametrize("package", sorted(BEFORE["names"]))
def test_names_are_offered_and_called_as_before(package):
    module = importlib.import_module(package)
    lost = []
    for name, before in BEFORE["names"][package].items():
        if not hasattr(module, name):
            lost.append(f"{name} is gone")
            continue
        now = PUBLIC["described"](getattr(module, name))
        if name not in MADE_BY_OTHERS:
            lost += [f"{name} {each}" for each in lost_calls(before.get("call"), now.get("call"))]
        for member, call in before.get("members", {}).items():
            if member not in now.get("members", {}):
                lost.append(f"{name}.{member} is gone")
            else:
                lost += [f"{name}.{member} {each}" for each in lost_calls(call, now["members"][member])]
    assert lost == []


def lost_flags(before, now):
    """Command lines that were understood and are not."""
    lost = []
    for command, options in before.items():
        there = now.get(command)
        if there is None:
            lost.append(f"{command} is gone")
            continue
        flags = {flag: each for each in there.values() for flag in each["flags"]}
        for name, option in options.items():
            if option["flags"]:
                lost += [f"{command} {flag} is gone" for flag in option["flags"] if flag not in flags]
            elif name not in there:
                lost.append(f"{command} has no argument {name}")
            given = flags.get(option["flags"][0]) if option["flags"] else there.get(name)
            if given and given["choices"]:
                gone = sorted({*option["choices"]} - {*given["choices"]}) if option["choices"] else ["whatever is said"]
                lost += [f"{command} {name} does not take {choice}" for choice in gone]
            if given and option["many"] and not given["many"]:
                lost.append(f"{command} takes {name} only once")
        demanded = {name for name, each in there.items() if each["required"]}
        lost += [f"{command} demands {name}" for name in demanded if not options.get(name, {}).get("required")]
    return lost


def test_a_lost_flag_is_noticed():
    option = {"flags": ["--way"], "required": False, "many": True, "choices": ["one", "other"]}
    assert lost_flags({"run": {"way": option}}, {"run": {"way": option, "more": option}}) == []
    assert lost_flags({"run": {"way": option}}, {}) == ["run is gone"]
    assert lost_flags({"run": {"way": option}}, {"run": {}}) == ["run --way is gone"]
    less = {**option, "many": False, "choices": ["one"], "required": True}
    assert lost_flags({"run": {"way": option}}, {"run": {"way": less}}) == [
        "run way does not take other",
        "run takes way only once",
        "run demands way",
    ]


@pytest.mark.parametrize("what", ["commands", "programs"])
def test_commands_and_flags_are_taken_as_before(now, what):
    assert lost_flags(BEFORE[what], now[what]) == []


@pytest.mark.parametrize("what", ["contracts"])
def test_fields_and_methods_on_the_wire_are_as_before(now, what):
    lost = [
        f"{message}.{name}"
        for message, fields in BEFORE[what].items()
        for name, field in fields.items()
        if now[what].get(message, {}).get(name) != field
    ]
    assert lost == []


def test_entry_points_and_extras_are_there(now):
    for group, entries in BEFORE["entry points"].items():
        assert set(entries) <= set(now["entry points"][group])
    assert set(BEFORE["extras"]) <= set(now["extras"])


@pytest.mark.parametrize("module", BEFORE["modules to run"])
def test_documented_modules_can_be_run(module):
    assert importlib.util.find_spec(module) is not None


@pytest.mark.parametrize("file", sorted(BEFORE["files"]))
def test_files_that_people_write_are_read_as_before(now, file):
    there = now["files"][file]
    assert [name for name in BEFORE["files"][file] if name not in there] == []
    demanded = [name for name, optional in there.items() if not optional and BEFORE["files"][file].get(name, True)]
    # What a new table demands is asked of nobody who does not write the table.
    assert [name for name in demanded if name.rpartition(".")[0] in {"", *BEFORE["files"][file]}] == []


def test_examples_import_what_they_did():
    for place in BEFORE["imports shown"]:
        module, _, name = place.partition(":")
        exec(f"from {module} import {name}", {})
