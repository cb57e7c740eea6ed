"""The documented names, signatures, commands, flags and fields of the last release still work.

`formats/public-VERSION.json` is the listing that `scripts/public.py` made of it. Something may be lost only if the
changelog's upgrade steps name it as code.
"""

import contextlib
import importlib.util
import json
import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

import replica
from replica.kv.features import SUPPORTED_LEVEL
from replica.storage.data_directory import FORMAT_VERSION

ROOT = Path(__file__).resolve().parents[2]
PUBLIC = runpy.run_path(str(ROOT / "scripts/public.py"))
CHANGELOG = (ROOT / "CHANGELOG.md").read_text("utf-8")
LAST = re.findall(r"^## \[([\d.]+)\]", CHANGELOG, re.MULTILINE)[0]
RELEASED = json.loads((ROOT / f"tests/formats/public-{LAST}.json").read_text())

POSITIONAL = {"POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD"}
ANY = {"VAR_POSITIONAL", "VAR_KEYWORD"}

NOT_CONSTRUCTED = {"SyncRun"}
"""Classes that programs receive and never construct."""


@pytest.fixture(scope="module")
def now():
    return PUBLIC["listing"](unannounced(RELEASED["modules to run"]))


def unannounced(lost, changelog=CHANGELOG):
    """Return the losses whose subject, the last word of a description's head, no upgrade step shows as code."""
    unreleased = changelog.split("\n## [")[1]
    steps = unreleased.partition("### When you upgrade")[2].partition("\n### ")[0]
    code = " ".join(re.findall(r"`([^`]+)`", steps))
    return [each for each in lost if not re.search(rf"(?<![\w-]){re.escape(each.split(':')[0].split()[-1])}\b", code)]


def test_a_loss_needs_an_upgrade_step_that_names_it():
    changelog = "\n## [Unreleased]\n### When you upgrade\n- Replace `md.old()` and `--way`.\n### Fixes\n- `other`"
    lost = ["Store old: is gone", "run --way: is gone", "Store other: is gone", "Store way: is gone"]
    assert unannounced(lost, changelog) == lost[2:]


def lost_calls(before, now):
    """Describe each call that the old signature accepted and the new one does not."""
    if before is None or now is None:
        return []
    if {kind for name, kind, _ in before if name != "self"} == ANY:
        return []  # a pass-through wrapper promised no signature
    # Callers cannot see the name of a positional-only argument.
    before = [
        [now[at][0] if kind == "POSITIONAL_ONLY" and at < len(now) else name, kind, optional]
        for at, (name, kind, optional) in enumerate(before)
    ]
    kinds = {kind for _, kind, _ in now}
    by_name = {name: (kind, optional) for name, kind, optional in now}
    lost = []
    for name, kind, optional in before:
        if kind == "VAR_KEYWORD" and kind not in kinds:
            continue  # its keywords are explicit parameters
        if kind in ANY:
            lost += [] if kind in kinds else [f"takes no {kind} any more"]
        elif name not in by_name:
            lost += [] if "VAR_KEYWORD" in kinds else [f"has no argument {name}"]
        elif optional and not by_name[name][1]:
            lost.append(f"requires {name}")
        elif kind == "POSITIONAL_OR_KEYWORD" and by_name[name][0] == "KEYWORD_ONLY":
            lost.append(f"takes {name} by name alone")
    order = [name for name, kind, _ in before if kind in POSITIONAL]
    order_now = [name for name, kind, _ in now if kind in POSITIONAL]
    if not lost and order_now[: len(order)] != order:
        lost.append(f"takes {order_now} in place of {order}")
    known = {name for name, _, _ in before}
    lost += [
        f"requires {name}, which is new"
        for name, kind, optional in now
        if kind not in ANY and not optional and name not in known
    ]
    return lost


def test_the_listing_covers_the_package_synod(now):
    assert "start_run" in now["names"]["synod"]


@pytest.mark.heavy
def test_the_script_writes_a_listing_of_runnable_programs(tmp_path):
    subprocess.run([sys.executable, ROOT / "scripts/public.py", tmp_path / "public.json"], check=True)
    written = json.loads((tmp_path / "public.json").read_text())
    assert "start_run" in written["names"]["synod"]
    assert "--json" in written["programs"]["python -m bench.micro.micro_auth"]["json"]["flags"]
    assert "bench.micro" not in written["modules to run"]  # the manual has `python -m bench.micro.NAME`


def test_a_lost_call_is_noticed():
    call = [["a", "POSITIONAL_OR_KEYWORD", False], ["b", "KEYWORD_ONLY", True]]
    assert lost_calls(call, call) == []
    assert lost_calls(call, [*call, ["c", "KEYWORD_ONLY", True]]) == []
    assert lost_calls(call, call[:1]) == ["has no argument b"]
    assert lost_calls(call, [*call, ["c", "KEYWORD_ONLY", False]]) == ["requires c, which is new"]
    assert lost_calls(call, [["b", "POSITIONAL_OR_KEYWORD", True], ["a", "POSITIONAL_OR_KEYWORD", False]]) != []


@pytest.mark.parametrize("package", RELEASED["names"])
def test_released_names_exist_and_accept_the_same_arguments(package):
    module = importlib.import_module(package)
    lost = []
    for name, before in RELEASED["names"][package].items():
        if not hasattr(module, name):
            lost.append(f"{name}: is gone")
            continue
        now = PUBLIC["describe"](getattr(module, name))
        if name not in NOT_CONSTRUCTED:
            lost += [f"{name}: {each}" for each in lost_calls(before.get("call"), now.get("call"))]
        for member, call in before.get("members", {}).items():
            if member not in now.get("members", {}):
                lost.append(f"{name} {member}: is gone")
            else:
                lost += [f"{name} {member}: {each}" for each in lost_calls(call, now["members"][member])]
    assert unannounced(lost) == []


def test_only_documented_names_are_listed():
    names = {"deploy": dict.fromkeys(["Fleet", "Rack"]), "synod": {"fresh": None}}
    pages = ["A Fleet has a `Rack(size)` and a `FleetName`.", "<!-- generate: api synod -->"]
    assert PUBLIC["documented"](names, pages) == {"deploy": {"Rack": None}, "synod": {"fresh": None}}


def test_the_last_release_has_a_sample_of_its_data():
    assert (ROOT / "tests/formats/releases" / LAST / "files.tar.xz").is_file()


def lost_flags(before, now):
    """Describe each command line that the release accepted and this version does not."""
    lost = []
    for command, options in before.items():
        there = now.get(command)
        if there is None:
            lost.append(f"{command}: is gone")
            continue
        flags = {flag: each for each in there.values() for flag in each["flags"]}
        for name, option in options.items():
            if option["flags"]:
                lost += [f"{command} {flag}: is gone" for flag in option["flags"] if flag not in flags]
            elif name not in there:
                lost.append(f"{command}: has no argument {name}")
            given = flags.get(option["flags"][0]) if option["flags"] else there.get(name)
            if given and given["choices"]:
                gone = sorted({*option["choices"]} - {*given["choices"]}) if option["choices"] else ["anything"]
                lost += [f"{command} {name} {choice}: is gone" for choice in gone]
            if given and option["many"] and not given["many"]:
                lost.append(f"{command}: takes {name} only once")
        required = {name for name, each in there.items() if each["required"]}
        lost += [f"{command}: requires {name}" for name in required if not options.get(name, {}).get("required")]
    return lost


def test_a_lost_flag_is_noticed():
    option = {"flags": ["--way"], "required": False, "many": True, "choices": ["one", "other"]}
    assert lost_flags({"run": {"way": option}}, {"run": {"way": option, "more": option}}) == []
    assert lost_flags({"run": {"way": option}}, {}) == ["run: is gone"]
    assert lost_flags({"run": {"way": option}}, {"run": {}}) == ["run --way: is gone"]
    less = {**option, "many": False, "choices": ["one"], "required": True}
    assert lost_flags({"run": {"way": option}}, {"run": {"way": less}}) == [
        "run way other: is gone",
        "run: takes way only once",
        "run: requires way",
    ]


@pytest.mark.parametrize("what", ["commands", "programs"])
def test_commands_and_flags_are_accepted_as_before(now, what):
    assert unannounced(lost_flags(RELEASED[what], now[what])) == []


def test_fields_and_methods_on_the_wire_are_as_before(now):
    lost = [
        f"{message}.{name}"
        for message, fields in RELEASED["contracts"].items()
        for name, field in fields.items()
        if now["contracts"].get(message, {}).get(name) != field
    ]
    assert lost == []


def test_entry_points_and_extras_exist(now):
    for group, entries in RELEASED["entry points"].items():
        assert set(entries) <= set(now["entry points"][group])
    assert not unannounced(set(RELEASED["extras"]) - set(now["extras"]))


@pytest.mark.parametrize("module", unannounced(RELEASED["modules to run"]))
def test_documented_modules_can_be_run(module):
    assert importlib.util.find_spec(module) is not None


@pytest.mark.parametrize("file", sorted(PUBLIC["FILES"]))
def test_configuration_files_are_read_as_before(now, file):
    there = now["files"][file]
    assert [name for name in RELEASED["files"][file] if name not in there] == []
    required = [name for name, optional in there.items() if not optional and RELEASED["files"][file].get(name, True)]
    # A new table may have required fields, since an old file does not contain the table.
    assert [name for name in required if name.rpartition(".")[0] in {"", *RELEASED["files"][file]}] == []


@contextlib.contextmanager
def unless_a_framework_is_missing():
    """The loggers import only beside their frameworks, where the tests marked ``pytorch`` use them."""
    try:
        yield
    except ModuleNotFoundError as error:
        if error.name not in {"pytorch_lightning", "transformers", "accelerate", "torch"}:
            raise


def test_examples_import_what_they_did():
    for place in RELEASED["imports shown"]:
        module, _, name = place.partition(":")
        with unless_a_framework_is_missing():
            exec(f"from {module} import {name}", {})


def test_console_routes_exist(now):
    routes = RELEASED["routes"]
    assert {path: sorted({*methods} & {*now["routes"][path]}) for path, methods in routes.items()} == routes


def test_metric_names_exist(now):
    assert unannounced(set(RELEASED["metrics"]) - set(now["metrics"])) == []


def test_modules_named_in_the_manual_can_be_imported():
    for module in unannounced(RELEASED["modules named"]):
        importlib.import_module(module)


def test_the_manual_has_the_current_release_level_and_format():
    upgrade, storage = (
        (ROOT / "docs" / page).read_text("utf-8") for page in ("how-to/upgrade.md", "internals/storage.md")
    )
    assert f"The example starts from {LAST}." in upgrade
    assert set(re.findall(r"version ([\d.]+),", upgrade)) == {LAST, replica.__version__.removesuffix(".dev0")}
    assert f"| {SUPPORTED_LEVEL} | " in upgrade
    assert f"level {SUPPORTED_LEVEL} format {FORMAT_VERSION}." in upgrade
    assert f"The current format is {FORMAT_VERSION}." in storage
