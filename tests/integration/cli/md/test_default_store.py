"""Every `synod md` command works on the default local store. `export mlflow` has its test beside a real server."""

from pathlib import Path

import pytest

import synod
from synod.cli.md.group import md
from tests.support.default_store import default_local_store  # noqa: F401

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]

COMMANDS = """
    types; ls; find synod.run; show one; lineage net@1; history one; versions net; audit; runs; metrics one loss
    logs one; attempts one; tag one a=b; tag one --remove a; move one keepers; cancel {running}; sync; usage
    download net@1 --to downloaded; alias net@best 1; alias net@best 2; promotions net; rollback net@best
    stage net@2 Staging; publish {draft}; protect; freeze
    backup saved; restore saved --dry-run; restore saved; export all.jsonl; import all.jsonl; check --files; root
    relocate old downloaded --dry-run; upgrade; prune one --keep 1; archive net@3; purge net@3; delete {running} --yes
    gc --grace 0; gc --all
"""
REFUSED = {
    "protect-alias champion": "needs a cluster",
    "protect-stage Production": "needs a cluster",
    "takeover": "stop it first",
}


def test_every_command(shell):
    Path("weights").write_text("1")
    with synod.start_run("one") as run:
        run.log({"loss": 1})
        run.log_artifact(b"printed", "logs/output.log")
        for _ in range(3):
            run.log_model("weights", "net")
    running = synod.start_run("running")
    running.flush()
    with synod.connect() as store:
        draft = synod.Metadata(store).draft("dataset", "rows")
    commands = COMMANDS.format(running=running.id, draft=draft.id).strip().replace("\n", ";").split(";")
    for command in commands:
        shell(f"synod md {command}")
        if "cancel" in command:
            with pytest.raises(synod.RunLost):
                running.finish()
    for command, reason in REFUSED.items():
        assert reason in shell(f"synod md {command}", fails=True).output
    assert {command.split()[0] for command in (*commands, *REFUSED)} == md.commands.keys()
    assert "one" in shell("synod md runs keepers").stdout
