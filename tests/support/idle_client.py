"""A client program that idles between requests: ``python idle_client.py ENDPOINTS``. Works with any release's client.

It watches the key ``probe``, writes it twice and prints the revisions. For each input line it writes again, waits for
the next watch event and prints both outcomes. The line may give the timeout in seconds.
"""

import json
import sys

from replica.client import SynodError, connect

TIMEOUT_S = 60.0


def outcome(attempt):
    """Return the result or error of ``attempt`` as text."""
    try:
        return str(attempt())
    except (SynodError, TimeoutError) as error:
        return f"{type(error).__name__}: {error}"


def report(found):
    sys.stdout.write(json.dumps(found) + "\n")
    sys.stdout.flush()


def main(endpoints):
    store = connect(endpoints, timeout_s=60.0)
    watch = store.watch("probe")
    watch.begin()
    store.put("probe", "1")
    store.put("probe", "2")
    revisions = [watch.next(timeout_s=60.0).revision for _ in range(2)]
    report(revisions)
    for line in sys.stdin:
        report(resume(store, watch, float(line.strip() or TIMEOUT_S)))


def resume(store, watch, timeout_s):
    """Write once and wait for the next watch event."""
    written = outcome(lambda: store.put("probe", "again", timeout_s=timeout_s).revision)
    events = outcome(lambda: [event.value for event in watch.next(timeout_s=timeout_s).events])
    return [written, events]


if __name__ == "__main__":
    main(*sys.argv[1:])
