"""A program that has used a store, is idle for a while, and goes on: ``python witness.py ENDPOINTS``.

It runs with the client of any release. It writes ``witness`` twice and watches it, and says so in a line. For each line
that it reads then it writes once more and looks for news of the watch, and prints what came of both. The line
may say how many seconds it waits for each.
"""

import json
import sys

from replica.client import SynodError, connect

PATIENCE_S = 60.0


def outcome(attempt):
    """What an attempt came to, in words."""
    try:
        return str(attempt())
    except (SynodError, TimeoutError) as error:
        return f"{type(error).__name__}: {error}"


def say(found):
    """Tell whoever has started this."""
    sys.stdout.write(json.dumps(found) + "\n")
    sys.stdout.flush()


def main(endpoints):
    """See above."""
    store = connect(endpoints, timeout_s=60.0)
    watch = store.watch("witness")
    watch.begin()
    store.put("witness", "1")
    store.put("witness", "2")
    revisions = [watch.next(timeout_s=60.0).revision for _ in range(2)]
    say(revisions)
    for line in sys.stdin:
        say(go_on(store, watch, float(line.strip() or PATIENCE_S)))


def go_on(store, watch, timeout_s):
    """Write, and look for news."""
    written = outcome(lambda: store.put("witness", "again", timeout_s=timeout_s).revision)
    told = outcome(lambda: [event.value for event in watch.next(timeout_s=timeout_s).events])
    return [written, told]


if __name__ == "__main__":
    main(*sys.argv[1:])
