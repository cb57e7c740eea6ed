"""Tests of the `synod` entry point: command discovery and error reporting."""

import json
import subprocess
import sys

import click
import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner

import replica
from deploy.commands.verify import _summary
from replica.wire.v1.admin_pb2 import VerifiedReplica, VerifyReply
from synod.cli import CORE_COMMANDS, main
from synod.cli.lazy import DEBUG_VARIABLE, LazyGroup


@pytest.fixture
def runner():
    return CliRunner()


@pytest.fixture
def group(monkeypatch):
    """A program with one command of each kind; its commands are attributes of this module."""
    monkeypatch.delenv(DEBUG_VARIABLE, raising=False)
    return LazyGroup(
        name="program",
        core={
            "fails": f"{__name__}:fails",
            "hello": f"{__name__}:hello",
            "missing": "no_such_module_anywhere:command",
            "plain": f"{__name__}:runner",
        },
    )


@click.command()
def fails():
    """Fail as a bug would."""
    raise RuntimeError("the first line\nand the second")


@click.command()
@click.option("--name", required=True)
def hello(name):
    """Say hello."""
    click.echo(f"hello {name}")


def test_version_names_the_version(runner):
    result = runner.invoke(main, ["version"])
    assert result.exit_code == 0
    assert replica.__version__ in result.output


def test_version_as_json_is_one_object(runner):
    result = runner.invoke(main, ["version", "--json"])
    facts = json.loads(result.output)
    assert facts["synod"] == replica.__version__
    assert facts["python"].startswith(f"{sys.version_info.major}.{sys.version_info.minor}.")
    assert facts["grpcio"]


def test_version_loads_neither_grpc_nor_the_rest_of_the_store():
    program = (
        "import sys; from synod.cli import main; main(['version'], standalone_mode=False);"
        "heavy = {'grpc', 'google.protobuf', 'lmdb', 'uvloop', 'asyncio', 'replica.node', 'replica.client'};"
        "print('loaded:', *sorted(heavy & sys.modules.keys()))"
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert result.stdout.splitlines()[-1].split() == ["loaded:"]


def observe_at_exit(expression):
    """Run a core command and print ``expression``. With -E, the tests' own start-up hook leaves the collector alone."""
    program = (
        "import atexit, gc, sys; from synod.cli import main; stats, usual = gc.get_stats(), gc.get_threshold();"
        f"atexit.register(lambda: print({expression})); main()"
    )
    command = [sys.executable, "-E", "-c", program, "get", "key", "--endpoints", "no address"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.split()


def test_a_core_command_reads_no_entry_points_and_collects_no_garbage_while_it_starts():
    assert observe_at_exit("'importlib.metadata' in sys.modules, gc.get_stats() == stats") == ["False", "True"]


def test_the_usual_collections_resume_once_a_command_has_allocated_much():
    assert observe_at_exit("len([[] for _ in range(300_000)]), gc.get_threshold() == usual") == ["300000", "True"]


def test_choosing_a_store_does_not_import_the_metadata_store():
    program = (
        "import sys; from synod.cli import main; main(standalone_mode=False); print('synod.metadata' in sys.modules)"
    )
    result = subprocess.run(
        [sys.executable, "-c", program, "use", "local:"], capture_output=True, text=True, check=True
    )
    assert result.stdout.split()[-1] == "False"


def test_the_installed_program_runs():
    result = subprocess.run(
        [sys.executable, "-c", "from synod.cli import main; main()", "version", "--json"],
        capture_output=True,
        text=True,
        check=True,
    )
    assert json.loads(result.stdout)["synod"] == replica.__version__


def test_every_core_command_can_be_loaded():
    context = click.Context(main)
    for name in CORE_COMMANDS:
        assert isinstance(main.get_command(context, name), click.Command)


def test_commands_of_other_packages_are_listed_without_being_loaded():
    assert {"cluster", "member"} <= set(main.list_commands(click.Context(main)))


def test_an_unknown_command_is_a_usage_error_that_lists_the_commands(runner):
    result = runner.invoke(main, ["verison"])
    assert result.exit_code == 2
    assert "'verison'" in result.stderr
    assert "version" in result.stderr


@pytest.mark.parametrize("words", [[], ["md"], ["retention"]])
def test_a_group_without_a_command_prints_its_help_unescaped(runner, words):
    assert runner.invoke(main, words).stderr == runner.invoke(main, [*words, "--help"]).stdout


def test_wrong_usage_of_a_command_exits_with_two(runner, group):
    result = runner.invoke(group, ["hello"])
    assert result.exit_code == 2
    assert "--name" in result.stderr


def test_a_command_gets_its_arguments(runner, group):
    result = runner.invoke(group, ["hello", "--name", "Leslie"])
    assert (result.exit_code, result.output) == (0, "hello Leslie\n")


def test_an_unexpected_failure_is_one_line_on_standard_error(runner, group):
    result = runner.invoke(group, ["fails"])
    assert result.exit_code == 1
    assert result.stdout == ""
    assert result.stderr.count("\n") == 1
    assert "RuntimeError: the first line and the second" in result.stderr


def test_an_unexpected_failure_keeps_its_traceback_when_debugging(runner, group, monkeypatch):
    monkeypatch.setenv(DEBUG_VARIABLE, "1")
    with pytest.raises(RuntimeError, match="the first line"):
        runner.invoke(group, ["fails"], catch_exceptions=False)


@pytest.mark.parametrize(("name", "reason"), [("missing", "no_such_module_anywhere"), ("plain", "not a click")])
def test_a_command_that_cannot_be_loaded_says_why(runner, group, name, reason):
    result = runner.invoke(group, [name])
    assert result.exit_code == 1
    assert result.stderr.count("\n") == 1
    assert reason in result.stderr


def test_help_lists_a_command_that_cannot_be_loaded_beside_those_that_can(runner, group):
    result = runner.invoke(group, ["--help"])
    assert result.exit_code == 0
    assert "Say hello." in result.output
    assert "not available" in result.output


@pytest.mark.parametrize("arguments", [["recover", "{}", "--cluster", "new"], ["inspect", "{}"]])
def test_a_wrong_directory_gets_no_advice_to_format_it(tmp_path, arguments):
    result = CliRunner().invoke(main, [argument.format(tmp_path) for argument in arguments])
    assert result.exit_code == 2
    assert "is not a data directory" in result.stderr
    assert "format it" not in result.stderr


def test_verify_reports_that_no_replica_answers(monkeypatch):
    monkeypatch.setattr("deploy.commands.verify.LEADER_TIMEOUT_S", 0)
    monkeypatch.setattr("deploy.administration.members.Members.statuses", lambda _members: {})
    result = CliRunner().invoke(main, ["verify", "--endpoints", "127.0.0.1:20001"])
    assert result.exit_code == 1
    assert "no replica answers" in result.stderr


def test_verify_says_that_it_takes_its_default_for_a_timeout_of_zero_or_less(monkeypatch):
    timeouts = []

    def verify(_address, *, timeout_s, access):
        timeouts.append(timeout_s)
        return VerifyReply()

    monkeypatch.setattr("deploy.commands.verify._coordinator", lambda _target: "")
    monkeypatch.setattr("deploy.commands.verify.admin.verify", verify)
    command = ["verify", "--endpoints", "127.0.0.1:20001", "--timeout"]
    results = [CliRunner().invoke(main, [*command, value]) for value in ("-1", "0", "5")]
    assert [(each.exit_code, "default of 600 s" in each.stderr) for each in results] == [(0, True)] * 2 + [(0, False)]
    assert timeouts == [600, 600, 5]


def test_verify_does_not_report_equal_states_if_a_replica_holds_older_versions():
    """With register protocols a write reaches a majority, and the other replicas only on a later read."""
    replicas = [VerifiedReplica(replica=number, digest=digest) for number, digest in ((1, "a"), (2, "a"), (3, "b"))]
    assert "an older version" in _summary(VerifyReply(replicas=replicas, compared=9, parts=9), [])
    assert _summary(VerifyReply(replicas=replicas[:2], compared=9, parts=9), []) == "all replicas hold the same"


def test_every_command_but_version_is_in_a_section_of_the_help(runner):
    others = runner.invoke(main, ["--help"]).output.split("Other commands:\n")[1].split("\n\n")[0]
    assert [line.split()[0] for line in others.splitlines() if line[2] != " "] == ["version"]


def test_no_group_truncates_a_summary():
    groups = [main]
    while groups:
        parent = groups.pop()
        context = click.Context(parent, terminal_width=60)
        shown = "".join(parent.get_help(context).split())
        for name in parent.list_commands(context):
            command = parent.get_command(context, name)
            summary = command.get_short_help_str(limit=1000)
            assert command.hidden or "".join(summary.split()) in shown, name
            assert not summary.endswith(("...", "e.g.", "i.e.")), name
            if isinstance(command, click.Group):
                groups.append(command)


@pytest.mark.parametrize(
    ("words", "incomplete", "expected"),
    [([], "m", ["missing"]), (["hello"], "--n", ["--name"]), (["missing"], "--n", []), (["typo"], "--n", [])],
)
def test_completion_tolerates_unknown_and_unavailable_commands(group, words, incomplete, expected):
    completions = ShellComplete(group, {}, "program", "_COMPLETE").get_completions(words, incomplete)
    assert [each.value for each in completions] == expected


def test_help_imports_no_commands_module():
    program = "import sys; from synod.cli import main; main(['--help'], standalone_mode=False); print(*sys.modules)"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    modules = {target.partition(":")[0] for target in CORE_COMMANDS.values()} | {"bench", "deploy"}
    assert "Set KEY to VALUE." in result.stdout
    assert not modules & set(result.stdout.splitlines()[-1].split())


def test_the_overview_has_each_commands_own_summary():
    context = click.Context(main)
    for name in main.list_commands(context):
        assert main.summary(context, name) == main.get_command(context, name).get_short_help_str(limit=1000)
