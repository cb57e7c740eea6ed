"""Every command takes a team, a run and a duration in the same form, and large groups list their commands by task."""

import math
import re

import click
import pytest
from click.testing import CliRunner

import synod
from deploy import Cluster
from synod.cli import main
from synod.cli.arguments import Duration
from synod.metadata.model import SERIAL_BITS
from synod.metadata.runs.lifecycle.trash import set_experiment_deleted

TIME_NAME = re.compile(r"_m?s$|seconds|hours|days|timeout|ttl|expires|interval|delay")


def walk(command=main, path="synod"):
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from walk(command.get_command(context, name), f"{path} {name}")


@pytest.fixture
def invoke(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path}/store")

    def run(line, status=0):
        result = CliRunner().invoke(main, line)
        assert result.exit_code == status, (line, result.output)
        return result.output

    return run


def test_large_groups_have_every_command_in_a_section():
    for path, group in walk():
        context = click.Context(group)
        if group is not main and isinstance(group, click.Group) and len(group.list_commands(context)) > 7:
            assert not re.search(r"^(Other c|C)ommands:", group.get_help(context), re.MULTILINE), path


def test_every_length_of_time_is_a_duration_in_the_unit_of_its_name():
    units = {"hours": "h", "days": "d", "ms": "ms"}
    for path, command in walk():
        for param in command.params:
            if TIME_NAME.search(param.name):
                assert isinstance(param.type, Duration), (path, param.name)
                assert param.type.unit == units.get(param.name.split("_")[-1], "s"), (path, param.name)


@pytest.mark.parametrize(
    ("unit", "text", "expected"),
    [("s", "500ms", 0.5), ("s", "1.5m", 90), ("s", "1e3", 1000), ("h", "2", 2), ("h", "2d", 48), ("ms", "1s", 1000)],
)
def test_a_duration_is_converted_to_the_unit_of_its_option(unit, text, expected):
    assert Duration(unit)(text) == expected


@pytest.mark.parametrize("text", ["", "s", "-1s", "1w", "nan", "2m"])
def test_a_malformed_or_excessive_duration_is_refused(text):
    with pytest.raises(click.BadParameter):
        Duration(max=60)(text)


@pytest.mark.parametrize("name", ["cluster up", "member add", "member replace", "member remove", "verify"])
def test_a_negative_or_nan_timeout_is_still_accepted_where_a_release_took_it(name):
    (option,) = (param for param in dict(walk())[f"synod {name}"].params if param.name == "timeout_s")
    assert [option.type(text) for text in ("-1", "0", "inf")] == [0, 0, float("inf")]
    assert math.isnan(option.type("nan"))


def test_a_timeout_override_is_a_duration(invoke, tmp_path, monkeypatch):
    monkeypatch.setattr(Cluster, "up", lambda *_, **__: None)
    up = f"cluster up --folder {tmp_path}/cluster --base-port 0 --override-timeout"
    invoke(f"{up} heartbeat_s=50ms --override-timeout election_timeout_max_s=2")
    assert "must be a number" in invoke(f"{up} heartbeat_s=soon", status=1)
    overrides = Cluster.open(tmp_path / "cluster").layout.node["protocol"]["timeout_overrides"]
    assert overrides == {"heartbeat_s": 0.05, "election_timeout_max_s": 2}


def test_a_restore_takes_a_team_and_the_number_of_a_run(invoke, tmp_path):
    with synod.connect() as store:
        metadata = synod.Metadata(store, prefix="teams/vision/md/")
        metadata.define_type("Job", kind="execution")
        first, second = (metadata.put_execution("Job", name=name).id % (1 << SERIAL_BITS) for name in "ab")
        metadata.put_execution("Job", name=f"#{second}")
    invoke(f"backup --all {tmp_path}/backup")
    restore = f"md restore {tmp_path}/backup --from-team vision"
    assert "one of them" in invoke(f"{restore} --from-prefix md/", status=2)
    invoke(f"{restore} --run '#{first}' --run '#{second}'")
    with synod.connect() as store:
        assert {run.name for run in synod.Metadata(store).find("Job")} == {"a", f"#{second}"}  # a name comes first


def test_every_command_that_selects_a_metadata_store_takes_a_team(monkeypatch):
    monkeypatch.setenv("SYNOD_PREFIX", "speech")
    forms = {"--team vision": "teams/vision/md/", "--prefix vision": "vision", "": "teams/speech/md/"}
    for path, command in walk():
        if re.match(r"synod (console|data |md (?!sync|takeover))", path):
            for words, prefix in forms.items():
                assert command.make_context(path, words.split(), resilient_parsing=True).params["prefix"] == prefix


def test_data_and_md_commands_reach_the_same_team(invoke, tmp_path):
    (tmp_path / "people.csv").write_text("age\n36\n")
    invoke(f"data publish people {tmp_path}/people.csv --team vision")
    assert "people" in invoke("md versions --team vision")
    assert "people" not in invoke("md versions")
    assert "different stores" in invoke("md versions --prefix md/ --team vision", status=2)
    assert "not a team's name" in invoke("md versions --team teams/vision/md/", status=2)
    assert "--all excludes" in invoke("md gc --all --team vision", status=2)


@pytest.mark.heavy
def test_commands_find_a_run_by_its_name_unless_it_is_shared(invoke):
    with synod.connect() as store:
        metadata = synod.Metadata(store)
        metadata.define_type("Job", kind="execution")
        metadata.put_execution("Job", name="baseline")
        for experiment in ("old", "new"):
            with metadata.execution("synod.run", name="twin", context=experiment):
                pass
    for command in ("show", "lineage", "history", "audit", "metrics", "logs", "attempts", "tag", "prune --keep 1"):
        invoke(f"md {command} baseline")
        assert "several runs" in invoke(f"md {command} twin", status=2)
    assert "not an unfinished run" in CliRunner().invoke(main, "md cancel baseline").output
    invoke("md delete baseline", status=3)
    with synod.connect() as store:
        old = synod.Metadata(store).by_name("synod.experiment", "old")
        store.call(lambda inner: set_experiment_deleted(synod.AsyncMetadata(inner).backend, old.id, deleted=True))
    assert "(COMPLETE, deleted, in 'old')" in invoke("md prune --keep 1 twin", status=2)
