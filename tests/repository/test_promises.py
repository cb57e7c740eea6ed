"""Compatibility tests: the names, signatures, commands, flags and fields of each release still work.

`formats/public-VERSION.json` is the listing that `scripts/public.py` made of a release.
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
from tests.support.releases import with_current_paths

ROOT = Path(__file__).resolve().parents[2]
PUBLIC = runpy.run_path(str(ROOT / "scripts/public.py"))
RELEASES = {path.name: json.loads(path.read_text()) for path in sorted((ROOT / "tests/formats").glob("public*.json"))}
PROGRAMS = sorted({module for release in RELEASES.values() for module in release["modules to run"]})

POSITIONAL = {"POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD"}
ANY = {"VAR_POSITIONAL", "VAR_KEYWORD"}

NOT_CONSTRUCTED = {"SyncRun"}
"""Classes that programs receive and never construct."""


@pytest.fixture(scope="module")
def now():
    return PUBLIC["listing"](PROGRAMS)


@pytest.fixture(params=RELEASES)
def released(request):
    return RELEASES[request.param]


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


@pytest.mark.parametrize(
    ("package", "names"),
    [
        pytest.param(package, names, id=f"{file}-{package}")
        for file, release in RELEASES.items()
        for package, names in release["names"].items()
        if names
    ],
)
def test_released_names_exist_and_accept_the_same_arguments(package, names):
    module = importlib.import_module(package)
    lost = []
    for name, before in names.items():
        if not hasattr(module, name):
            lost.append(f"{name} is gone")
            continue
        now = PUBLIC["describe"](getattr(module, name))
        if name not in NOT_CONSTRUCTED:
            lost += [f"{name} {each}" for each in lost_calls(before.get("call"), now.get("call"))]
        for member, call in before.get("members", {}).items():
            if member not in now.get("members", {}):
                lost.append(f"{name}.{member} is gone")
            else:
                lost += [f"{name}.{member} {each}" for each in lost_calls(call, now["members"][member])]
    assert lost == []


def undocumented(names, pages):
    """Return the exported names that no release had, and that no page shows as code or lists in a reference."""
    manual = "\n".join(pages)
    generated = set(re.findall(r"<!-- generate: api ([\w.]+)", manual))
    shown = set(re.findall(r"\w+", " ".join(re.findall(r"```.*?```|`[^`\n]+`", manual, re.DOTALL))))
    released = {
        with_current_paths(f"{package}:{name}")
        for release in RELEASES.values()
        for package, exported in release["names"].items()
        for name in exported
    }
    return [
        f"{package}.{name}"
        for package in sorted(names.keys() - generated)
        for name in names[package]
        if name not in shown and f"{package}:{name}" not in released
    ]


def test_a_new_exported_name_is_documented(now):
    pages = [path.read_text(encoding="utf-8") for path in (ROOT / "docs").rglob("*.md")]
    assert undocumented(now["names"], pages) == [], "document these, or import them from their modules instead"


def test_an_undocumented_name_is_noticed():
    names = {"deploy": ["Cluster", "Fleet", "Rack"], "synod": ["fresh"]}
    pages = ["A Fleet has a `Rack(size)` and a `FleetName`.", "<!-- generate: api synod -->"]
    assert undocumented(names, pages) == ["deploy.Fleet"]


def test_every_release_in_the_changelog_is_recorded():
    versions = re.findall(r"^## \[([\d.]+)\]", (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), re.MULTILINE)
    assert {f"public-{version}.json" for version in versions} == set(RELEASES)
    assert (ROOT / "tests/formats/releases" / versions[0] / "files.tar.xz").is_file()


def test_every_release_but_the_first_begins_with_its_upgrade_steps():
    *later, _first = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## [")[1:]
    bodies = [each.partition("\n")[2].strip() for each in later]
    assert [body[:20] for body in bodies if body] == ["### When you upgrade"] * sum(map(bool, bodies))


def lost_flags(before, now):
    """Describe each command line that the release accepted and this version does not."""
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
        required = {name for name, each in there.items() if each["required"]}
        lost += [f"{command} requires {name}" for name in required if not options.get(name, {}).get("required")]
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
        "run requires way",
    ]


@pytest.mark.parametrize("what", ["commands", "programs"])
def test_commands_and_flags_are_accepted_as_before(released, now, what):
    assert lost_flags(released[what], now[what]) == []


def test_fields_and_methods_on_the_wire_are_as_before(released, now):
    lost = [
        f"{message}.{name}"
        for message, fields in released["contracts"].items()
        for name, field in fields.items()
        if now["contracts"].get(message, {}).get(name) != field
    ]
    assert lost == []


def test_entry_points_and_extras_exist(released, now):
    for group, entries in released["entry points"].items():
        assert set(entries) <= set(now["entry points"][group])
    assert set(released["extras"]) <= set(now["extras"])


@pytest.mark.parametrize("module", PROGRAMS)
def test_documented_modules_can_be_run(module):
    assert importlib.util.find_spec(module) is not None


@pytest.mark.parametrize("file", sorted(PUBLIC["FILES"]))
def test_configuration_files_are_read_as_before(released, now, file):
    there = now["files"][file]
    assert [name for name in released["files"][file] if name not in there] == []
    required = [name for name, optional in there.items() if not optional and released["files"][file].get(name, True)]
    # A new table may have required fields, since an old file does not contain the table.
    assert [name for name in required if name.rpartition(".")[0] in {"", *released["files"][file]}] == []


@contextlib.contextmanager
def unless_a_framework_is_missing():
    """The loggers import only beside their frameworks, where the tests marked ``pytorch`` use them."""
    try:
        yield
    except ModuleNotFoundError as error:
        if error.name not in {"pytorch_lightning", "transformers", "accelerate", "torch"}:
            raise


def test_examples_import_what_they_did(released):
    for place in released["imports shown"]:
        module, _, name = place.partition(":")
        with unless_a_framework_is_missing():
            exec(f"from {module} import {name}", {})


def test_console_routes_exist(released, now):
    routes = released.get("routes", {})
    assert {path: sorted({*methods} & {*now["routes"][path]}) for path, methods in routes.items()} == routes


def test_metric_names_exist(released, now):
    assert set(released.get("metrics", ())) <= set(now["metrics"])


def test_modules_named_in_the_manual_can_be_imported(released):
    for module in released.get("modules named", ()):
        importlib.import_module(module)


def test_the_manual_has_the_current_release_level_and_format():
    upgrade, storage = (
        (ROOT / "docs" / page).read_text("utf-8") for page in ("how-to/upgrade.md", "internals/storage.md")
    )
    last = re.findall(r"^## \[([\d.]+)\]", (ROOT / "CHANGELOG.md").read_text("utf-8"), re.MULTILINE)[0]
    assert f"The example starts from {last}." in upgrade
    assert set(re.findall(r"version ([\d.]+),", upgrade)) == {last, replica.__version__.removesuffix(".dev0")}
    assert f"| {SUPPORTED_LEVEL} | " in upgrade
    assert f"level {SUPPORTED_LEVEL} format {FORMAT_VERSION}." in upgrade
    assert f"The current format is {FORMAT_VERSION}." in storage
