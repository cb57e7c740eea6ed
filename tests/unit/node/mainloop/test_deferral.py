"""The deferral timer is long only under a trickle of writes that has no readers."""

from replica.driver.scheduler import DEFERRAL_S
from replica.node.mainloop.deferral import LONG_DEFERRAL_S, READER_S, TRICKLE_OPERATIONS_PER_S, DeferralPolicy


def test_a_read_keeps_the_delay_short_for_a_while():
    policy = DeferralPolicy()
    reads_by_time = {0: 0, 1: 1, READER_S: 1, READER_S + 2: 1}
    delays = [policy.choose_delay_s(now, reads=reads, applied=0) for now, reads in reads_by_time.items()]
    assert delays == [LONG_DEFERRAL_S, DEFERRAL_S, DEFERRAL_S, LONG_DEFERRAL_S]


def test_the_delay_is_short_while_writes_are_frequent():
    policy, rate = DeferralPolicy(), int(TRICKLE_OPERATIONS_PER_S)
    totals = [0, rate // 2, 3 * rate, 6 * rate, 6 * rate + 1]
    delays = [policy.choose_delay_s(now, reads=0, applied=applied) for now, applied in enumerate(totals)]
    assert delays == [LONG_DEFERRAL_S, LONG_DEFERRAL_S, DEFERRAL_S, DEFERRAL_S, LONG_DEFERRAL_S]
