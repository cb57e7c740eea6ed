"""Fills a store with random jobs and calls. ``EXPORT_STORES`` asks for so many fresh ones."""

import os
import random
import re

import httpx

from tests.integration.console.mlflow.differential_support import Server
from tests.integration.console.mlflow.random_calls import Call, RandomCalls
from tests.integration.console.mlflow.random_trace_calls import trace_calls
from tests.laws.events import Sync, play, spooled_processes
from tests.laws.jobs import CHOICES, Job

STORES = int(os.environ.get("EXPORT_STORES", "0"))
FIRST_SEED = int(os.environ.get("SYNOD_TEST_MLFLOW_SEED", random.SystemRandom().randrange(10**6) if STORES else 1))
CALLS = 300


def run_jobs(site, rng):
    """Run native jobs, of which the last is a fork. Its source may then be deleted."""
    choices = CHOICES | {"model": (*CHOICES["model"], "org/bert@best"), "metric": ("loss", "loss", "Loss", "top@5")}
    jobs = [Job(**{name: rng.choice(values) for name, values in choices.items()}) for _ in range(4)]
    play(site.store, [*jobs, Job(key=None, image=True), Job(api="fork_from=", key=None, step=2)])
    for launch in site.store.launches:
        launch.end("killed")
    source = site.store.launches[-2].run_id
    for position in range(len(spooled_processes(site.store))):
        Sync(position).apply(site.store)
    site.md.move_run(rng.choice(site.store.runs()), "moved")
    if rng.random() < 0.5:
        site.md.delete(source)


def make_calls(site, seed):
    """Make the writes among the calls of the differential tests, and give what they create some files."""
    calls = RandomCalls(seed)
    with httpx.Client(base_url=site.console, timeout=120, trust_env=False) as http:
        server = Server(http)
        for call in trace_calls(seed, 1):
            if call.creates or call.path.endswith("/traces"):
                server.call(call)
        for _ in range(CALLS):
            site.store.world.time_s += 1
            call = calls.next()
            if call.request.get("artifact_location", "").startswith("s3:"):  # the export would look for files there
                del call.request["artifact_location"]
            if call.method == "GET" or "search" in call.path or isinstance(server.call(call), dict) or not call.creates:
                continue
            kind, identity = re.match(r"<([a-z]+)", call.creates)[1], server.ids[call.creates]
            calls.known[kind].append(call.creates)
            if kind == "run":
                site.ours.log_text(identity, f"run_id: {identity}\nsize: {calls.count}\n", "model/MLmodel")
            elif kind == "model":
                site.ours.log_model_artifact(identity, site.new_file("MLmodel", f"model_id: {identity}\n"))
        for name in ("dev", "prod"):
            server.call(Call("POST", "registered-models/create", {"name": name}))
        model = calls.model()
        server.call(
            Call("POST", "model-versions/create", {"name": "dev", "source": f"models:/{model}", "model_id": model})
        )
        for version in site.ours.search_model_versions()[:3]:
            source = f"models:/{version.name}/{version.version}"
            server.call(Call("POST", "model-versions/create", {"name": "prod", "source": source}))
