"""A single replica in a subprocess, for tests that fork, suspend processes or run the CLI."""

import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PROGRAM = textwrap.dedent(
    """
    import asyncio, sys
    from pathlib import Path
    from tests.support.nodes import nodes

    async def run():
        async with nodes(Path(sys.argv[1]), 1) as cluster:
            await cluster.start()
            await cluster.ready()
            print(cluster.members[1][1], flush=True)
            await asyncio.to_thread(sys.stdin.read)

    asyncio.run(run())
    """
)


@contextmanager
def replica_process(directory: Path) -> Iterator[str]:
    """Run a replica for the duration of the block, and yield its client address."""
    process = subprocess.Popen(
        [sys.executable, "-c", PROGRAM, str(directory)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        yield process.stdout.readline().strip()
    finally:
        process.stdin.close()
        process.wait()
        process.stdout.close()
