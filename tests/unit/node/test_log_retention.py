"""The log is kept for who has been sent a snapshot: long enough to go on from there, and not for ever."""

from io import BytesIO

from replica.node.peers.log_retention import CATCHING_UP_S, KEPT_BYTES_MAX, LogRetention


class Source:
    """A snapshot that is read and closed."""

    total_bytes = 3

    def __init__(self) -> None:
        self._file = BytesIO(b"all")
        self.read = self._file.read
        self.close = self._file.close


def test_the_log_is_needed_while_a_snapshot_is_sent_and_for_a_while_afterwards():
    now = [100.0]
    sending = LogRetention(lambda: now[0])
    assert not sending.needs_log(0)
    sent = sending.begin().of(Source())
    assert (sent.total_bytes, sent.read(10)) == (3, b"all")
    now[0] += 1000
    assert sending.needs_log(0)
    sent.close()
    now[0] += 2000 + CATCHING_UP_S - 1
    assert sending.needs_log(0)
    now[0] += 2
    assert not sending.needs_log(0)


def test_a_log_that_grows_too_long_is_needed_by_nobody():
    sending = LogRetention(lambda: 0.0)
    sending.begin()
    assert sending.needs_log(KEPT_BYTES_MAX - 1)
    assert not sending.needs_log(KEPT_BYTES_MAX)


def test_a_snapshot_that_could_not_be_opened_is_waited_for_no_longer_than_others():
    now = [0.0]
    sending = LogRetention(lambda: now[0])
    sending.begin().close()
    now[0] = CATCHING_UP_S + 1
    assert not sending.needs_log(0)
