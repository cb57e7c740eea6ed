"""Tests that the log is retained for a snapshot's receiver, for a bounded time and size."""

from io import BytesIO

from replica.node.peers.log_retention import CATCH_UP_S, RETAINED_BYTES_MAX, LogRetention


class Source:
    """A fake snapshot source."""

    total_bytes = 3

    def __init__(self) -> None:
        self._file = BytesIO(b"all")
        self.read = self._file.read
        self.close = self._file.close


def test_the_log_is_needed_while_a_snapshot_is_sent_and_for_a_while_afterwards():
    now = [100.0]
    retention = LogRetention(lambda: now[0])
    assert not retention.needs_log(0)
    sent = retention.begin().wrap(Source())
    assert (sent.total_bytes, sent.read(10)) == (3, b"all")
    now[0] += 1000
    assert retention.needs_log(0)
    sent.close()
    now[0] += 2000 + CATCH_UP_S - 1
    assert retention.needs_log(0)
    now[0] += 2
    assert not retention.needs_log(0)


def test_a_log_that_grows_too_long_is_not_retained():
    retention = LogRetention(lambda: 0.0)
    retention.begin()
    assert retention.needs_log(RETAINED_BYTES_MAX - 1)
    assert not retention.needs_log(RETAINED_BYTES_MAX)


def test_a_snapshot_that_failed_to_open_retains_the_log_no_longer_than_others():
    now = [0.0]
    retention = LogRetention(lambda: now[0])
    retention.begin().close()
    now[0] = CATCH_UP_S + 1
    assert not retention.needs_log(0)
