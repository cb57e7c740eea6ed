"""A store of the laws' world, whose console MLflow's client can reach, and the server that it is exported to."""

import asyncio
import json
import os
import socket
from contextlib import contextmanager

import uvicorn
from click.testing import CliRunner

import synod
from synod.cli.md.group import md
from synod.console import Settings, create_app
from tests.laws.world import new_world
from tests.model.rules.trainings import OPTIONS
from tests.model.world import TIMEOUT_S


class Site:
    def __init__(self, store, console, server):
        self.store, self.md, self.console, self.server = store, store.md, console, server

    @property
    def ours(self):
        """MLflow's client of the console."""
        return client_of(self.console)

    @property
    def theirs(self):
        """MLflow's client of the server."""
        return client_of(self.server)

    def start_run(self, name, **options):
        self.store.world.time_s += 1
        self.store.switch_host("a")
        return synod.start_run(name, **options, **OPTIONS, **self.store.address)

    def new_file(self, name, content):
        (directory := self.store.world.new_path()).mkdir()
        (directory / name).write_text(content)
        return str(directory / name)

    def command(self, *words, status=0):
        result = CliRunner().invoke(
            md, [*words, "--endpoints", self.store.address["endpoints"]], catch_exceptions=False
        )
        assert result.exit_code == status, result.output
        return result

    def export(self, url=None, status=0):
        """Return the report, with the standard error."""
        client_of(url or self.server)  # a real export is a new process
        result = self.command("export", "mlflow", url or self.server, "--json", status=status)
        return json.loads(result.stdout or "{}") | {"stderr": result.stderr}

    def copy_of(self, name):
        """Return the server's only run with a name."""
        everywhere = [each.experiment_id for each in self.theirs.search_experiments()]
        (run,) = self.theirs.search_runs(everywhere, f"run_name = '{name}'")
        return run


def client_of(url):
    import mlflow

    mlflow.set_tracking_uri(url)  # some of its calls use this global
    mlflow.tracking._tracking_service.utils._artifact_repos_cache.clear()  # by id, which two servers may share
    return mlflow.MlflowClient(url, url)


@contextmanager
def open_site(server, directory, **options):
    with (
        new_world(directory) as world,
        world.new_store() as store,
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        settings = Settings(
            **store.address, artifacts=os.environ["SYNOD_ARTIFACTS"], timeout_s=TIMEOUT_S, warm_up=False, **options
        )
        app = create_app(settings, connect=store._cluster.connect)
        console = uvicorn.Server(uvicorn.Config(app, log_config=None, ws="none"))

        async def start(_store):
            return asyncio.create_task(console.serve([listener]))

        serving = store.md.store.call(start)
        try:
            yield Site(store, f"http://127.0.0.1:{listener.getsockname()[1]}", server)
        finally:
            console.should_exit = True
            store.md.store.call(lambda _store: serving)
