"""Planted bugs: each breaks one guarantee, to show that random seeds would notice."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from replica.client.coordination.entry import QueueEntry
from replica.client.coordination.leases import AsyncLease
from replica.client.coordination.locks import Contender
from replica.client.coordination.observer import LeaderObserver
from replica.client.ranges import Paginator
from replica.client.session.writes import WriteBatch
from replica.client.store import AsyncStore
from replica.client.watches.engine import WatchEngine
from replica.consensus.bodega.options import BodegaOptions
from replica.driver.link_tracker import LinkTracker
from replica.gateways.barrier import ReadBarrier
from replica.gateways.errors import Interrupted
from replica.gateways.etcd import watch as etcd_watch
from replica.gateways.etcd.admission import AdmissionController
from replica.gateways.etcd.forwarding.relays import ObserveRelay, WatchRelay
from replica.gateways.etcd.forwarding.router import HERE, Router
from replica.gateways.etcd.queue_view import QueueView
from replica.gateways.etcd.renewals import Renewal, RenewalPacer
from replica.gateways.etcd.services import CallState
from replica.gateways.etcd.wait_queues import WaitQueues
from replica.gateways.store import Store
from replica.kv import evaluation
from replica.kv.claims import Claims
from replica.kv.history import History
from replica.kv.operations import RevokeLease, Transaction
from replica.kv.quotas import Quotas
from replica.kv.sessions import Session
from replica.node.administration.planning import ChangePlanner
from replica.node.availability import Condition
from replica.node.clients.callers import Caller
from replica.node.cluster import peer_reports
from replica.node.cluster.host import PeerHost
from replica.node.config import loading
from replica.node.leader.lease_expiry import LeaseExpiry
from replica.storage.log import log, wal
from replica.transport.links import PeerLink
from synod.metadata.assets.promotion_log import PromotionLog
from synod.metadata.tracking.upload import points


class Bug(NamedTuple):
    plant: Callable[[], None]
    checks: list[str]
    """Those that may report it."""
    focus: dict
    """Options under which most seeds meet it, which keeps its test cheap."""


BUGS = {}


def _bug(checks, workloads, faults="", operations="", **options):
    def register(plant):
        kinds = {"workloads": workloads.split(), "faults": faults.split(), "operations": operations.split()}
        BUGS[plant.__name__] = Bug(plant, checks.split(", "), {"protocol": "raft", "seconds": 4, **kinds, **options})
        return plant

    return register


def _override(cls):
    """Replace the method that has the function's name. The function gets the original as its first argument."""

    def install(function):
        original = getattr(cls, function.__name__)
        setattr(cls, function.__name__, lambda *arguments, **keywords: function(original, *arguments, **keywords))

    return install


@_bug("durability", "Counter", "blackout")
def wal_is_not_synced():
    wal.flush_data = lambda _: None


@_bug("durability", "Counter", "blackout")
def recovery_forgets_the_last_commits():
    @_override(log)
    def read_wal(original, *arguments):
        return original(*arguments)[:-2]


@_bug("at most once", "Counter", "reset slow_disk")
def retry_is_not_recognized():
    Session.is_fresh = lambda *_: True


@_bug("definite errors", "Batches", "pause slow_disk")
def timeout_claims_no_effect():
    WriteBatch.may_commit = False


@_bug("atomicity, snapshot reads", "Transfers", seconds=1)
def transaction_is_split():
    @_override(AsyncStore)
    def execute(original, store, operation, **options):
        async def in_two_parts():
            result = await original(store, replace(operation, then=operation.then[:1]), **options)
            if result.succeeded:
                await original(store, Transaction((), operation.then[1:]), **options)
            return result

        if isinstance(operation, Transaction) and len(operation.then) == 2:
            return asyncio.ensure_future(in_two_parts())
        return original(store, operation, **options)


@_bug("linearizability", "EtcdKeys", "partition")
def gateway_skips_the_read_barrier():
    @_override(ReadBarrier)
    def wait(original, barrier, *arguments, **options):
        barrier._start_round = lambda done: done(None)
        original(barrier, *arguments, **options)


@_bug("linearizability", "ReadAfterWrite EtcdKeys", "partition", protocol="bodega")
def read_lease_outlasts_its_grant():
    BodegaOptions.usable_lease_s = property(lambda options: 3 * options.roster_lease_s)


@_bug("snapshot reads", "Transfers", seconds=2)
def later_pages_read_the_present():
    @_override(Paginator)
    def take(original, paginator, page):
        items = original(paginator, page)
        paginator._operation = replace(paginator._operation, revision=0)
        return items


@_bug("watches", "Watches", "crash reset")
def resumed_watch_skips_a_revision():
    @_override(WatchEngine)
    def detached(original, engine):
        for watch in engine._watches:
            if watch.stream_id and watch.next_revision:
                watch.next_revision += 1
        original(engine)


@_bug("leases", "Leases", seconds=2)
def renewal_is_ignored():
    @_override(LeaseExpiry)
    def _set_deadline(original, expiry, lease, deadline):
        if lease not in expiry._deadlines:
            original(expiry, lease, deadline)


@_bug("locks, fencing", "Locks")
def contender_does_not_wait():
    @_override(QueueEntry)
    async def _read_keys(original, entry, *arguments):
        keys, revision = await original(entry, *arguments)
        return {token: key for token, key in keys.items() if token >= entry.token}, revision


@_bug("fencing", "Locks", "client_pause")
def lock_transaction_is_not_fenced():
    Contender.transaction = lambda lock, then: lock._store.transaction((), then)


@_bug("availability", "Counter", "refuse")
def broken_link_stays_down():
    @_override(PeerLink)
    async def _run_stream(original, link):
        was_up = await original(link)
        if was_up:
            await asyncio.sleep(3600)
        return was_up


@_bug("trainings", "Trainings", seconds=1)
def upload_drops_a_point():
    @_override(points)
    def to_series(original, records, skip):
        return original([replace(each, step=1) if each.step == 2 else each for each in records], skip)


@_bug("promotions", "Promotions", seconds=1)
def promotion_forgets_its_predecessor():
    @_override(PromotionLog)
    def record_alias(original, log, txn, asset, alias, _before, *arguments, **options):
        original(log, txn, asset, alias, None, *arguments, **options)


@_bug("safe operations", "Counter", "silence", "replace", seconds=6)
def open_connection_counts_as_alive():
    """As in release 0.7.0, where a replacement beside a silent member left no quorum."""
    ChangePlanner._is_live = lambda *_: asyncio.sleep(0, result=True)
    peer_reports._has_stalled_disk = lambda *_: asyncio.sleep(0, result=False)


@_bug("availability", "LargeValues", "slow_links", protocol="multipaxos")
def messages_in_flight_are_not_tracked():
    """As in release 0.7.0, where a large write on a slow link deposed each leader, and was sent again without end."""
    for name in ("on_sent", "on_probe_sent", "on_receipt", "on_progress", "on_part_received"):
        setattr(LinkTracker, name, lambda *_, **__: False)


@_bug("locks", "EtcdLocks EtcdElections", "partition")
def clean_up_ignores_a_retry():
    """As in release 0.9.0, where a failed call deleted the key that its retry had adopted."""
    Claims.release = lambda *_: True


@_bug("waiters", "AbandonedWaits", "restart")
def stopping_replica_keeps_its_waiters_queued():
    @_override(WaitQueues)
    async def _leave(original, queues, *arguments):
        if Condition.STOPPING not in queues._store.engine.availability:
            await original(queues, *arguments)


@_bug("watches", "EtcdWatches")
def fragments_are_sent_as_they_are_read():
    @_override(etcd_watch._WatchStream)
    def _queue_events(original, stream, watch, update):
        original(stream, watch, update)
        if watch.fragment and watch.partial:
            stream._queue_fields(stream._headers.encode(0), watch.encoded_id, etcd_watch._FRAGMENT, watch.partial.pop())


@_bug("leases", "ChosenLeases")
def revocation_names_only_the_id():
    AsyncLease._revocation = lambda lease: RevokeLease(lease.id)


@_bug("renewals", "ThrottledHolder", seconds=0)
def renewals_share_the_rate_limit_of_writes():
    @_override(Caller)
    def take(original, caller, *arguments, **_):
        return original(caller, *arguments)


@_bug("elections", "EtcdElections", seconds=2)
def observer_reads_the_present_value():
    QueueView.first = lambda view: view._store.history.latest(view.first_key)


@_bug("elections", "Elections", seconds=2)
def native_observer_reads_the_present_value():
    @_override(LeaderObserver)
    async def _advance(original, observer, revision):
        await original(observer, revision)
        observer._close_watch()
        await observer._read()


@_bug("sick members", "Counter", seconds=0, sickness="no_space")
def sick_member_refuses_its_calls():
    """As in release 0.9.0, where every third put failed."""
    Router._place = lambda *_: asyncio.sleep(0, result=HERE)
    Router._is_stranded = lambda *_, **__: True


@_bug("watches", "Counter", seconds=0, sickness="no_space")
def moved_watch_forgets_its_position():
    WatchRelay._advance = lambda *_: None


@_bug("renewals", "Counter", seconds=0, sickness="pause")
def each_copy_of_a_renewal_is_charged():
    """As in release 0.10.0, like the next four."""

    @_override(RenewalPacer)
    async def pace(_original, pacer, requests):
        async for request in requests:
            await pacer._wait_for_limit()
            yield Renewal(request.ID)


@_bug("sick members", "Counter", seconds=0, sickness="stall")
def wait_for_an_apply_does_not_move():
    async def wait_applied(store, revision):
        await store._rounds.wait_applied(revision, 1)

    Store.wait_applied = wait_applied


@_bug("sick members", "Revocations", seconds=0, sickness="stall")
def moved_call_forgets_its_login():
    @_override(AdmissionController)
    def record_position(_original, _admission, state, interruption, _grant=None):
        state.position = interruption.position


@_bug("sick members", "Counter", seconds=0, sickness="cut_link")
def waiter_stays_at_a_member_that_is_cut_off():
    @_override(Router)
    async def _move_unary(original, router, method, request, caller, *state):
        if method.name != "Campaign":
            return await original(router, method, request, caller, *state)
        with suppress(Interrupted):
            return await router._admission.run_unary(method, request, caller, *state)
        return await router._admission.run_unary(method, request, caller, CallState())


@_bug("elections", "Counter", seconds=0, sickness="stall")
def moved_observer_of_a_vacancy_starts_from_the_present():
    @_override(ObserveRelay)
    def translate(original, relay, response):
        responses = original(relay, response)
        if not relay._last.kv.mod_revision:
            relay._last.Clear()
        return responses


@_bug("at most once", "Counter", seconds=0, sickness="stall")
def moved_transaction_is_repeated():
    AdmissionController.record_position = lambda *_: None


@_bug("revocations", "Revocations", seconds=2)
def watch_outlives_its_permission():
    etcd_watch._WatchStream._cancel_denied = lambda _: None


@_bug("comparisons", "Comparisons")
def missing_key_satisfies_every_comparison():
    @_override(evaluation)
    def compare(original, condition, item):
        return item is None or original(condition, item)


@_bug("quotas", "Quotas", seconds=2)
def plain_puts_ignore_their_quota():
    History._fitting_puts = lambda _, puts: puts


@_bug("quotas, agreement", "Quotas", "crash")
def restart_forgets_the_counts_of_quotas():
    @_override(Quotas)
    def load(original, quotas, store):
        original(quotas, store)
        for record in quotas.records.values():
            record.used_bytes = 0


@_bug("empty disks", "Counter", seconds=1, grown=True)
def wiped_founder_founds_the_cluster_again():
    loading._would_found_again = lambda *_: False
    PeerHost._is_superseded = lambda *_: False
