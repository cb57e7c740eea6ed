"""A tour of the client against ``SYNOD_ENDPOINTS``. Off Windows, it first removes what Windows lacks."""

import asyncio  # noqa: F401 - the standard library picks its platform's code at import
import os
import signal
import subprocess
import sys
from pathlib import Path

POSIX_ONLY = {
    os: "fork register_at_fork pread pwrite fchmod fchown chown getuid geteuid getgid fdatasync posix_fadvise uname "
    "sysconf confstr killpg getloadavg major minor O_NOFOLLOW O_CLOEXEC O_DIRECTORY",
    signal: "SIGHUP SIGKILL SIGUSR1 SIGPIPE SIGALRM SIGQUIT pthread_sigmask",
}

KILLED = "import os, synod; synod.start_run(offline=True).log_metrics({'loss': 1.0}); os._exit(0)"


def remove_posix():
    import concurrent.futures.thread  # noqa: F401
    import uuid  # noqa: F401

    sys.modules.update(dict.fromkeys(["fcntl", "pwd", "grp", "resource", "termios", "uvloop"]))
    for module, names in POSIX_ONLY.items():
        for name in names.split():
            vars(module).pop(name, None)
    from replica.rpc.link import Link

    receive = Link.data_received
    Link.data_received = lambda link, data: receive(link, bytearray(data))  # as the proactor event loop does


def command(*arguments, succeeds=True):
    from click.testing import CliRunner

    from synod.cli import main

    result = CliRunner().invoke(main, arguments, catch_exceptions=False)
    assert (result.exit_code == 0) == succeeds, (arguments, result.output)
    return result.output


def tour():
    import synod

    with synod.connect() as store:
        store.put("key", "value")
    content = bytes(range(256)) + b"\r\n"
    Path("my model/part").mkdir(parents=True)
    Path("my model/part/weights").write_bytes(content)
    for offline in (False, True):
        with synod.start_run("tour", params={"lr": 0.1}, offline=offline) as run:
            for step in range(30):
                run.log_metrics({"loss": step})
            run.log_model("my model", name="model")
            for _ in range(2):
                run.log_artifact(content, "saved/last.bin", keep=1)
            assert "running" in command("md", "sync")
    assert "COMPLETE" in command("md", "sync")
    assert synod.runs("default")["metrics.loss"].tolist() == [29, 29]
    for version, target in (("model@1", None), ("model@2", "copy"), ("model@1", "copy")):
        assert (synod.download(version, target=target) / "part/weights").read_bytes() == content
    assert len(list(Path("home/artifacts").rglob("last.bin"))) == 2
    if sys.platform == "win32":
        subprocess.run([sys.executable, "-c", KILLED], check=True)
        assert "FAILED" in command("md", "sync")
    with synod.start_run(key="job") as run:
        run.log_model("my model", name="model", background=True)
    assert (synod.download("model@3") / "part/weights").read_bytes() == content
    assert not os.listdir("home/spool")
    assert "value" in command("get", "key")
    for line in [
        "put a b",
        "range",
        "delete a",
        "status",
        "version",
        "member list",
        "lease grant 60",
        "backup store.backup",
        "md runs",
        "md check",
        "md usage",
        "md gc",
        "md download model@1",
        "md export all.jsonl",
        "md backup backups",
    ]:
        command(*line.split())
    command("lock", "name", "--", sys.executable, "-S", "-c", "pass")
    for url in ("local:", "file:data", "memory:"):
        assert "Linux or macOS" in command("get", "key", "--endpoints", url, succeeds=False)


if __name__ == "__main__":
    import pandas  # noqa: F401, ICN001 - like the standard library

    if sys.platform != "win32":
        remove_posix()
    tour()
