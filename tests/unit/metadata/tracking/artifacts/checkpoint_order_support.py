"""The helpers that `test_checkpoint_order` shares with other tests."""

from synod.metadata.model import now_ms


def next_millisecond():
    began = now_ms()
    while now_ms() == began:
        pass
