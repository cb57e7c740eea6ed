"""A disaster recovery drill with the manual's own commands: replicas and bucket are destroyed under live trainings."""

import asyncio
import os
import shutil
import socket
import subprocess
import sys
import tomllib
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import httpx
import pytest
import tomli_w

import synod
from deploy.drivers.base import free_ports
from replica.access.teams import team_prefix
from replica.client import MaybeCommitted
from replica.client.errors import PermissionDenied, Unauthenticated, WrongCluster
from tests.integration.deploy.recovery_drill_support import PAGE, shell
from tests.support.containers import PROJECT
from tests.support.docs import shell_blocks
from tests.support.peers import BUSY_MACHINE_TIMEOUTS
from tests.support.s3 import BUCKET, s3_client, s3_server
from tests.support.traces import TraceClient, span, trace_id
from tests.support.trainings import PRELUDE, TIMEOUT_S, Training, wait_until
from tests.unit.metadata.transfer.backup.support import content_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

ROOT = f"s3://{BUCKET}/root"
USERS = {"vision": "ada", "nlp": "bob"}

TRAINING = """
def train(name, pauses):
    with synod.start_run(name, exit_timeout_s=300) as run:
        for step in range(pauses + 1):
            if step:
                input()
            run.log_metrics({"loss": 1 / (step + 1)}, step=step)
            run.log_artifact(f"{name} {step}".encode(), f"{step}.ckpt")
            run.flush()
            say(step)
        pathlib.Path(name).write_text(name)
        run.log_model(name, "net", aliases=name)

train("finished", 0)
train("spanning", 3) if os.environ["SYNOD_PREFIX"] == "vision" else (input(), train("late", 1))
"""

STUDY = """
import optuna, os
from synod.integrations.optuna import SynodBackend
backend = SynodBackend(os.environ["SYNOD_ENDPOINTS"], options={"token": os.environ["SYNOD_TOKEN"]})
study = optuna.create_study(storage=optuna.storages.JournalStorage(backend), study_name="s", load_if_exists=True)
study.optimize(lambda trial: trial.suggest_float("x", 0, 1), n_trials=2)
print("trials:", len(study.trials))
"""


class Site:
    """Three replicas, and the other processes of the drill."""

    def __init__(self, directory, cleanup):
        self.directory, self._cleanup, self._replicas = directory, cleanup, []
        *ports, vision, nlp = free_ports(8)
        for port in ports:  # while the replicas are down, no other test may take their ports
            holder = cleanup.enter_context(socket.socket())
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            holder.bind(("127.0.0.1", port))
        self.consoles = {"vision": vision, "nlp": nlp}
        members = [
            {"replica": n + 1, "peer": f"127.0.0.1:{ports[n]}", "client": f"127.0.0.1:{ports[n + 3]}"} for n in range(3)
        ]
        self.endpoints = ",".join(member["client"] for member in members)
        for member in members:
            config = tomllib.loads((PROJECT / "deploy/systemd/1.toml").read_text())
            config |= {"replica": member["replica"], "members": members, "log": {"level": "warning"}}
            config |= {"security": {}, "data": str(directory / "data" / str(member["replica"]))}
            config["listen"] = {"peer": member["peer"], "client": member["client"]}
            config["protocol"] = {"name": "multipaxos", "options": BUSY_MACHINE_TIMEOUTS}
            (directory / f"{member['replica']}.toml").write_text(tomli_w.dumps(config))

    def environment(self, **variables):
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        return os.environ | {"PATH": path, "SYNOD_ENDPOINTS": self.endpoints} | variables

    def run(self, script, **variables):
        return shell(script.replace("/etc/synod/", ""), cwd=self.directory, env=self.environment(**variables))

    def start(self, command, **variables):
        words = ["sh", "-c", "exec " + command.replace("/etc/synod/", "")]
        options = {"cwd": self.directory, "env": self.environment(**variables), "stdout": subprocess.PIPE, "text": True}
        process = self._cleanup.enter_context(subprocess.Popen(words, **options))
        self._cleanup.callback(process.kill)
        return process

    def start_replicas(self):
        serve = shell_blocks(PAGE, "Restore on hosts")[1]
        self._replicas = [self.start(serve, ID=str(replica)) for replica in (1, 2, 3)]
        for process in self._replicas:
            assert any(line.startswith("ready") for line in process.stdout)

    def destroy_replicas(self):
        for process in self._replicas:
            process.kill()
            process.wait()
        shutil.rmtree(self.directory / "data")

    def connect(self, **credentials):
        return self._cleanup.enter_context(synod.connect(self.endpoints, timeout_s=TIMEOUT_S, drain_s=0, **credentials))

    def train(self, team, token):
        (path := self.directory / team / "training.py").parent.mkdir()
        path.write_text(PRELUDE + TRAINING)
        environment = self.environment(SYNOD_PREFIX=team, SYNOD_TOKEN=token, SYNOD_HOME=str(path.parent))
        return self._cleanup.enter_context(closing(Training(path, environment)))

    def visit(self, team, token, action):
        """Call a team's console with an HTTP client, retrying 503 as MLflow's clients do."""

        async def visit():
            url, headers = f"http://127.0.0.1:{self.consoles[team]}", {"authorization": f"Bearer {token}"}
            async with httpx.AsyncClient(base_url=url, headers=headers, timeout=TIMEOUT_S, trust_env=False) as http:
                with suppress(httpx.ConnectError):
                    probe = await http.post("/api/2.0/mlflow/experiments/search", json={"max_results": 1})
                    return None if probe.status_code == 503 else [await action(http)]
                return None

        return wait_until(lambda: asyncio.run(visit()), f"the console of {team}")[0]


def add_teams(site):
    """Create the teams and their users, enable authentication, and return the tokens by team, and the operator's."""
    store = site.connect()
    site.run(f"synod md root {ROOT} --timeout 60; synod team add {' '.join(USERS)} --timeout 60")
    store.auth.add_user("root", None)
    store.auth.add_role("root")
    store.auth.grant_role("root", "root")
    tokens = {"operator": store.auth.create_token("operator", "admin")}
    for team, user in USERS.items():
        store.auth.add_user(user, f"password of {user}")
        store.auth.grant_role(user, f"{team}-write")
        tokens[team] = store.auth.create_token(team, user=user)
    with suppress(MaybeCommitted):  # an anonymous retry, after a stall, is denied
        store.auth.enable()
    return tokens


def observe(site, tokens):
    """Return what must survive: each team's finished run with its history, points and model, and a trace."""
    seen = {}
    for team, user in USERS.items():
        md = synod.Metadata(site.connect(user=user, password=f"password of {user}"), prefix=team_prefix(team))
        run, model = md.by_name("synod.run", "finished"), md.resolve("net@finished")
        trace = site.visit(team, tokens[team], lambda http: TraceClient(http).get(trace_id(1)))
        assert (content_of(model), len(trace["spans"]), len(md.history(run).states) > 1) == (b"finished", 1, True)
        seen[team] = run, model, md.history(run), list(md.metric(run, "loss")), content_of(model), trace
    return seen


def test_replicas_and_bucket_are_destroyed_and_everything_goes_on(tmp_path, monkeypatch):
    pytest.importorskip("optuna")
    with ExitStack() as cleanup:
        (tmp_path / "s3").mkdir()
        url = cleanup.enter_context(s3_server(tmp_path / "s3"))
        monkeypatch.setenv("AWS_ENDPOINT_URL", url)
        monkeypatch.setitem(pytest.importorskip("fsspec.config").conf, "s3", {"endpoint_url": url})
        monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
        monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
        s3 = cleanup.enter_context(closing(s3_client(url)))
        s3.create_bucket(Bucket="backups")
        drill(Site(tmp_path, cleanup), s3)


def drill(site, s3):
    site.start_replicas()
    tokens = add_teams(site)
    operator, study = {"SYNOD_TOKEN": tokens["operator"]}, f"python - <<'END'\n{STUDY}\nEND"
    for team, port in site.consoles.items():
        site.start(f"synod console --prefix {team_prefix(team)} --artifacts {ROOT} --shared-artifacts --port {port}")
    vision, nlp = (site.train(team, tokens[team]) for team in USERS)
    assert [vision.read_line(), vision.read_line(), nlp.read_line()] == ["0"] * 3
    assert "trials: 2" in site.run(study, **operator)
    for team in USERS:
        site.visit(team, tokens[team], lambda http: TraceClient(http).export(span(trace_id(1)))).raise_for_status()
    old = site.connect(token=tokens["operator"])
    wait_until(lambda: "net@finished" in synod.Metadata(old, prefix=team_prefix("nlp")).aliases(), "the first run ends")
    before, rights = observe(site, tokens), old.auth.describe(secrets=True)

    output = site.run(shell_blocks(PAGE, "Back up everything")[0], **operator)
    assert all(text in output for text in ("nlp/md/ checked", "vision/md/ checked", "3 users", "can be restored")), (
        output
    )
    vision.resume()
    nlp.resume()
    assert (vision.read_line(), nlp.read_line()) == ("1", "0")
    later_token = old.auth.create_token("later", "admin")
    site.destroy_replicas()
    for each in s3.list_objects_v2(Bucket=BUCKET)["Contents"]:
        s3.delete_object(Bucket=BUCKET, Key=each["Key"])
    s3.delete_bucket(Bucket=BUCKET)

    s3.create_bucket(Bucket=BUCKET)
    files, host = shell_blocks(PAGE, "Restore everything")
    site.run(files)
    for replica in "123":
        assert "it lacks what was written after" in site.run(host, ID=replica)
    site.start_replicas()

    assert observe(site, tokens) == before
    new = site.connect(token=tokens["operator"])
    assert new.auth.describe(secrets=True) == rights
    assert "trials: 4" in site.run(study, **operator)
    for error, store in [
        (WrongCluster, old),
        (Unauthenticated, site.connect(token=later_token)),
        (PermissionDenied, site.connect(token=tokens["nlp"])),
    ]:
        with pytest.raises(error):
            store.get("teams/vision/md/layout")
    for training, pauses, team, name, lost in [(vision, 2, "vision", "spanning", 1), (nlp, 1, "nlp", "late", 0)]:
        for _ in range(pauses):
            training.resume()
            last = int(training.read_line())
        training.succeeds()
        md = synod.Metadata(new, prefix=team_prefix(team))
        run = md.by_name("synod.run", name)
        assert (run.state, [point.step for point in md.metric(run, "loss")]) == ("COMPLETE", list(range(last + 1)))
        assert content_of(md.resolve(f"net@{name}")) == name.encode()
        assert set(md.files(run)) == {f"{step}.ckpt" for step in range(last + 1) if step != lost}
        assert any(f"{lost}.ckpt" in line and "lost in the restore" in line for line in training.stderr.splitlines())
        site.run(f"synod md check --files --prefix {team_prefix(team)} --timeout 60", **operator)
    assert "the store was restored without run" in nlp.stderr
