"""Tracebacks and captured output: their text, and how they reach the store."""

import asyncio
import os
import random
import sys
import threading

import pytest

import synod
from synod.metadata.model.redaction import TextMask
from synod.metadata.tracking.capture import output_text
from synod.metadata.tracking.capture.logs import LogReader, _lines_after
from synod.metadata.tracking.capture.output_text import OutputText
from synod.metadata.transfer.backup import api as backups

KEY = "hf_" + "a1" * 17


def rendered(*writes):
    text = OutputText(TextMask({"MY_API_KEY": "from-the-environment", "PWD": "/home/someone"}))
    for each in writes:
        text.write(*(each if isinstance(each, tuple) else (1, each)))
    return text.render().decode()


@pytest.mark.parametrize(
    ("writes", "expected"),
    [
        (["\r 0%", "\r50%", "\r100%", "\n", "done\r\n"], "100%\ndone\n"),
        (["1/2 [=>.]", "\b" * 9 + "\r2/2 [===]\n"], "2/2 [===]\n"),
        (["\repoch 0", "\n\rbatch 0\x1b[A", "\n\rbatch 1\x1b[A", "\n\r    \x1b[A", "\repoch 1\n"], "epoch 1\n"),
        (["a 1\nb 1", "\r\x1b[2K\x1b[1A\x1b[2Ka 2\nb 2\n"], "a 2\nb 2\n"),
        ([(2, "\r10%"), (1, "message\n"), (2, "\r20%")], "message\n20%"),
        (["\x1b[3", "1mred\x1b[0m\x00\x07\ttab\x1b]0;title\x07\n"], "red\ttab\n"),
        ([KEY[:9], KEY[9:], "\n"], "REDACTED\n"),
        (["\x1b[1mpassword\x1b[0m: hunter2\n"], "password: REDACTED\n"),
        (["x" * 3990 + " " + KEY + "y" * 9000 + " z\n"], "x" * 3990 + " REDACTED\n"),
    ],
)
def test_output_is_kept_as_a_terminal_would_leave_it(writes, expected):
    assert rendered(*writes) == expected


@pytest.mark.parametrize(
    "line",
    [
        "  wandb_api_key: {}",
        "password = '{}'",
        "{{'hub_token': '{}', 'lr': 1}}",
        "Authorization: Basic {}",
        "postgresql://me:{}@host/db",
        "│ db.password │ {} │",
        "train.py --hf-token {}",
    ],
)
def test_secrets_are_masked_by_name(line):
    assert rendered(line.format("s3cr3t")) == line.format("REDACTED")


def test_secrets_are_masked_by_value_and_ordinary_text_stays():
    assert rendered("got from-the-environment.") == "got REDACTED."
    for line in ("next token: cat", "eos_token: </s>", "tokens: 1024, key: 3", "in /home/someone", "password: None"):
        assert rendered(line) == line


def test_a_variable_that_is_set_during_the_run_is_masked():
    mask = TextMask(environment := {})
    assert mask("got from-a-dotenv") == "got from-a-dotenv"
    environment["MY_API_KEY"] = "from-a-dotenv"
    assert mask("got from-a-dotenv") == "got REDACTED"


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
async def test_a_fork_waits_for_the_periodic_flush(md, monkeypatch):
    """A child that inherits the lock of a stream from another thread hangs when it prints."""
    entered, forked, lock = threading.Event(), threading.Event(), threading.Lock()

    class SlowStream:
        def flush(self):
            if threading.current_thread().name == "synod-output" and not entered.is_set():
                with lock:
                    entered.set()
                    forked.wait(0.2)

    monkeypatch.setattr("synod.metadata.tracking.capture.output_capture.SAVE_EVERY_S", 0.01)
    monkeypatch.setattr(sys, "stdout", SlowStream())
    async with md.execution("synod.run", capture_output=True):
        await asyncio.to_thread(entered.wait)
        if not (pid := os.fork()):
            os._exit(lock.locked())
        forked.set()
        assert (await asyncio.to_thread(os.waitpid, pid, 0))[1] == 0


def test_the_text_is_bounded_and_does_not_depend_on_how_it_is_split(monkeypatch):
    monkeypatch.setattr(output_text, "HEAD_BYTES", 100)
    monkeypatch.setattr(output_text, "TAIL_BYTES", 300)
    lines = rendered(*(f"line {number:04}\n" for number in range(1000))).splitlines()
    assert lines[9:12] == ["line 0009", "[synod: 860 lines are omitted]", "line 0870"]
    assert _lines_after("\n".join(lines) + "\n50%", 998, is_final=False) == (["line 0998\n", "line 0999\n"], 1000)
    generator = random.Random(0)
    pieces = ["\r", "\n", "\b", "\x1b", "[", "]", "A", "2K", "99A", "m", "\x07", "é", "\ud800", "password=", " "]
    for _ in range(300):
        whole = "".join(generator.choices(pieces, k=40))
        assert rendered(whole) == rendered(*whole), repr(whole)


@pytest.fixture
async def md():
    async with synod.connect_async("memory:") as store:
        yield synod.AsyncMetadata(store)


async def logs(md, run):
    return (await LogReader(md.backend, run.id).read())[0]


async def test_a_failed_run_keeps_its_traceback_until_it_is_resumed(md):
    def load():
        try:
            raise KeyError("shard")
        except KeyError as error:
            raise RuntimeError(f"login with {KEY} failed " + "x" * 50_000) from error

    with pytest.raises(RuntimeError):
        async with md.execution("synod.run") as run:
            load()
    text = await logs(md, run)
    assert all(part in text for part in ("in load", "KeyError: 'shard'", "login with REDACTED failed"))
    assert len(text) < 8100
    assert KEY not in run.execution.error
    async with md.resume(run.id):
        assert await md.tags(run.id) == {}


@pytest.mark.parametrize("group", [False, True])
async def test_a_pruned_trial_is_cancelled(md, group):
    pruned = pytest.importorskip("optuna").TrialPruned("at step 3")
    error = ExceptionGroup("trials", [pruned]) if group else pruned
    with pytest.raises(type(error)):
        async with md.execution("synod.run") as run:
            raise error
    assert (run.execution.state, await md.tags(run.id)) == ("CANCELED", {})


async def test_overlapping_runs_capture_their_own_time_and_follow_adds_only_new_lines(md, capsys):
    async with md.execution("synod.run", capture_output=True) as outer:
        sys.stdout.write("one\n")
        reader = LogReader(md.backend, outer.id)
        async with md.execution("synod.run", capture_output=True) as inner:
            sys.stderr.write("two\n\r50%")
        while not (text := (await reader.read(follow=True))[0]):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        sys.stderr.write("\r100%")
    sys.stdout.write("after\n")
    assert text + (await reader.read(follow=True))[0] == await logs(md, outer) == "one\ntwo\n100%\n"
    assert await logs(md, inner) == "two\n50%\n"
    assert capsys.readouterr().out == "one\nafter\n"
    assert len(await md.find("synod.file")) == 2
    assert isinstance(outer.execution, synod.Execution)


async def test_logs_come_back_from_a_backup(md, tmp_path, capsys):
    with pytest.raises(MemoryError):  # noqa: PT012
        async with md.execution("synod.run", capture_output=True) as run:
            sys.stdout.write("loading\n")
            raise MemoryError("batch")
    before = await logs(md, run)
    assert before.startswith(capsys.readouterr().out + "Traceback")
    await backups.backup(md, tmp_path / "backup")
    await md.delete(run.id)
    await md.gc(grace_s=0)
    assert not list((tmp_path / "home").rglob("*.log"))
    await backups.restore(md, tmp_path / "backup")
    (restored,) = await md.find("synod.run")
    assert await logs(md, restored) == before
