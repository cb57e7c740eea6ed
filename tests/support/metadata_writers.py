"""A writer process for metadata kill tests: performs random operations and prints which were acknowledged."""

from __future__ import annotations

import json
import random
import sys
from collections.abc import Callable

# Earlier releases run this file too, so it keeps the old paths.
from replica.client import Conflict, Indefinite, NotCommitted, Unavailable, connect
from synod.metadata import AliasMoved, AlreadyExists, Metadata, MetadataError

NAMES = 12
"""The number of names that all writers contend for."""


def report(line: str) -> None:
    """Print a line and flush it, so that it survives a kill."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def prepare(md: Metadata) -> None:
    """Define the types and create the objects that all writers share."""
    md.define_type("Data", properties={"rows": int, "writer": int}, index=["rows"])
    md.define_type("Model", properties={"acc": float}, index=["acc", "uri"])
    md.define_type("Train", kind="execution")
    md.define_type("Project", kind="context")
    md.put_context("Project", "shared")
    md.put_artifact("Data", name="shared", properties={"rows": 1})


def write(endpoints: str, writer: int, seed: int, rounds: int) -> None:
    """Perform ``rounds`` random operations, and print the outcome of each as a line of JSON."""
    rng = random.Random(seed)
    with connect(endpoints, timeout_s=60) as store:
        md = Metadata(store, actor=f"writer {writer}")
        shared, project = md.by_name("Data", "shared"), md.by_name("Project", "shared")
        own: list[int] = []

        def create() -> list[int]:
            name = rng.choice([None, f"contested{rng.randrange(NAMES)}", f"{writer}-{rng.random()}"])
            artifact = md.put_artifact(
                "Data", name=name, properties={"rows": rng.randrange(5), "writer": writer}, contexts=[project]
            )
            own.append(artifact.id)
            return [artifact.id]

        def update() -> list[int]:
            if rng.random() < 0.5 or not own:
                return [md.update(shared, properties={"rows": rng.randrange(5)}).id]
            return [md.update(rng.choice(own), properties={"rows": rng.randrange(5)}, custom={"n": 1}).id]

        def run() -> list[int]:
            with md.execution("Train", inputs=[rng.choice([shared.id, *own])], context="exp", ttl_s=60) as execution:
                first = execution.output("Model", properties={"acc": rng.random()}, uri=f"s3://{rng.randrange(4)}")
                second = execution.output("Model", name=rng.choice([None, f"model{rng.randrange(NAMES)}"]))
                execution.log(1, {"loss": rng.random()})
            return [execution.id, first.id, second.id]

        def publish() -> list[int]:
            version = md.publish(md.draft("dataset", "asset"), bump=rng.choice(["schema", "revision", "patch"]))
            package = md.package("package", [version], bump="patch")
            return [version.id, package.id]

        def alias() -> list[int]:
            aliases = md.aliases()
            current = aliases.get("prod")
            md.alias("prod", rng.choice([shared.id, *own]), if_current=current)
            return []

        def link() -> list[int]:
            context = md.put_context("Project", f"{writer}-{rng.random()}", parents=[project])
            md.attribute(rng.choice([shared.id, *own]), context)
            return [context.id]

        def retire() -> list[int]:
            if not own:
                return []
            gone = own.pop(rng.randrange(len(own)))
            md.archive(gone)
            return [md.purge(gone).id]

        choices: list[Callable[[], list[int]]] = [create, create, update, run, run, publish, alias, link, retire]
        for _ in range(rounds):
            step = rng.choice(choices)
            try:
                report(json.dumps({"did": step.__name__, "ids": step()}))
            except (AlreadyExists, AliasMoved, Conflict, MetadataError) as error:
                report(json.dumps({"refused": step.__name__, "why": type(error).__name__}))
            except (Unavailable, Indefinite, NotCommitted) as error:
                report(json.dumps({"lost": step.__name__, "why": type(error).__name__}))


if __name__ == "__main__":
    write(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), int(sys.argv[4]))
