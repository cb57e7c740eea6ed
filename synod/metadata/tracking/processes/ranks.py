"""The other ranks of a job, which join the attempt of their rank 0 as workers and share its fencing token.

A rank finds the attempt by the name of its launch. Some launchers repeat that name, so each rank also claims its number
in the attempt. If another process has claimed it, that attempt is an earlier one, and the rank waits for the next.
The rank also waits until that attempt's rank 0 has shown, since the rank's own start, that it is alive. If two
attempts fit (`rank_matching`), it joins neither and spools.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from replica.client.errors import Indefinite, LeaseUnknown, Overloaded, StorageFull, Unavailable
from replica.system.platforms import now
from synod.metadata.backend import Backend
from synod.metadata.model import COMPLETE, RUNNING, AnyObject, Execution
from synod.metadata.model.clocks import is_later, read_clock
from synod.metadata.model.errors import AttemptNotStarted, InvalidValue, resumed_elsewhere
from synod.metadata.runs.attempts.creation import record_spool
from synod.metadata.runs.attempts.forks import read_forks
from synod.metadata.runs.attempts.key_lookup import Target, find_run, find_target
from synod.metadata.runs.attempts.order import AttemptUnknown
from synod.metadata.runs.attempts.records import StoredAttempt, read_attempts, restarts_since
from synod.metadata.runs.attempts.resume import already_complete
from synod.metadata.runs.attempts.starter import bind_header
from synod.metadata.runs.lifecycle.records import KEY_TAG, Attempt, Header
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.tracking.processes.launch import process_age_ms, same_launch
from synod.metadata.tracking.processes.rank_matching import choose_attempt, choose_run
from synod.metadata.tracking.settings import logger

RANK_TAG: Final = "synod.rank"
"""The rank that started a run without a key. Unless that is 0, any rank resumes the run as its owner."""

JOIN_TIMEOUT_S: Final = 15.0
"""How long the start of a rank waits for rank 0. It then spools, and joins in the background."""

RESUME_TIMEOUT_S: Final = 30.0
"""How long a rank waits for rank 0 before it resumes a run itself, unless the run is known to be rank 0's."""

POLL_FIRST_S: Final = 0.05
POLL_MAX_S: Final = 1.0


async def is_worker(backend: Backend, attempt: Attempt) -> bool:
    """Return True if a process joins the attempt of rank 0, instead of resuming the run itself."""
    if not attempt.launch.rank or not isinstance(attempt.run, int):
        return attempt.launch.rank != 0
    tags = (await backend.tags.tags_at([attempt.run], await backend.db.revision()))[attempt.run]
    if RANK_TAG in tags:
        return tags[RANK_TAG] == "0"
    if attempt.launch.explicit or KEY_TAG in tags or await _wait_for_rank_0(backend, attempt):
        return True
    logger.warning(
        "rank 0 has not resumed run %s, so rank %s does. To skip the wait, pass rank=0; to keep waiting, its own rank",
        attempt.run,
        attempt.launch.rank,
    )
    return False


async def _wait_for_rank_0(backend: Backend, attempt: Attempt) -> bool:
    """Return True once rank 0 of this launch has begun to resume the run, or False after a timeout."""
    deadline, pause_s = now() + RESUME_TIMEOUT_S, POLL_FIRST_S
    while True:
        run, revision = await find_run(backend, attempt.run)
        if not isinstance(run, Execution) or (run.state == COMPLETE and not attempt.reopen):
            return True  # `join_attempt` decides, and has the errors
        for latest in (await read_attempts(backend, run.id, revision))[-1:]:
            is_current = same_launch(attempt.launch, latest.launch) and (attempt.launch.unique or run.state == RUNNING)
            if not latest.launch.rank and (is_current or restarts_since(attempt.launch, latest.launch) < 0):
                return True
        if now() >= deadline:
            return False
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, POLL_MAX_S)


async def wait_to_join(backend: Backend, header: Header) -> Header:
    """Like `join_attempt`, but wait for rank 0 and the store. After a timeout, warn and return the header as it is."""
    pause_s, reason = POLL_FIRST_S, f"no answer from {header.url}"
    renewals: dict[int, int] = {}
    try:
        async with asyncio.timeout(JOIN_TIMEOUT_S):
            while True:
                try:
                    return await join_attempt(backend, header, renewals)
                except AttemptUnknown as error:
                    logger.warning("this rank spools what it logs: %s", error)
                    return header
                except (AttemptNotStarted, Unavailable, Indefinite, Overloaded, StorageFull) as error:
                    reason = error.reason
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, POLL_MAX_S)
    except TimeoutError:
        logger.warning("this rank spools what it logs until it can join its run: %s", reason)
        return header


async def join_attempt(
    backend: Backend,
    header: Header,
    renewals: dict[int, int],
    *,
    replay: bool = False,
    stated: int = 0,
    lived_ms: int = 0,
) -> Header:
    """Return a rank's header with the run's id and its attempt's fencing token, which may be stale. Idempotent.

    Args:
        renewals: the renewal of each lease that the caller's tries have seen first. It is updated.
        replay: the rank's process is gone, so its attempt need not be running.
        stated: the number of its attempt, if the user has given it.
        lived_ms: for a replay, how long the rank is known to have run after its call.

    Raises:
        AttemptNotStarted: try again later.
        AttemptUnknown: it may belong to several attempts.
        RunLost: the job has been restarted since this process was.
        WrongState: the run is complete, so rank 0 is refused too.
    """
    attempt = header.attempt
    assert attempt is not None
    rank = attempt.launch.rank
    not_started = AttemptNotStarted(
        f"rank 0 has not started the attempt of rank {rank}. If this process trains on its own, pass rank=0"
    )
    target = await find_target(backend, header, joining=True, replay=replay)
    run, stated = await _find_run_of_spool(backend, header, target, stated) if replay else (target.run, stated)
    if run is None:
        raise not_started
    if not isinstance(run, Execution):
        raise InvalidValue(f"{run.label} is not an execution")
    prefix, claim_key = backend.keys.rank_claims(run.id, rank), partial(backend.keys.rank_claim, run.id, rank)

    async def claim(txn: TransactionBuilder) -> StoredAttempt:
        await txn.require_object(backend.keys, run.id)
        claims = {item.key: item.value.decode() for item in await txn.get_prefix(prefix)}
        attempts = await read_attempts(backend, run.id, txn.revision)
        for stored in attempts:
            is_own = header.key == stored.key and stored.fence is not None
            if is_own or header.key == claims.get(claim_key(stored.key)):
                return stored
        claimed = {stored.key for stored in attempts if claim_key(stored.key) in claims}
        if stated:
            chosen = _take_stated(run.id, attempts, claimed, stated)
        else:
            candidates = (
                attempts if replay else await _joinable(backend, attempt, run, attempts, txn, renewals=renewals)
            )
            together_ms = min(lived_ms, 1000 * JOIN_TIMEOUT_S)
            chosen = choose_attempt(
                attempt,
                run.id,
                attempts,
                candidates=candidates,
                claimed=claimed,
                replay=replay,
                together_ms=together_ms,
            )
        if chosen is not None and (chosen.fence is not None or replay):
            txn.put(claim_key(chosen.key), header.key.encode())
            if replay:
                record_spool(backend, header.key, txn, run.id)
            return chosen
        if replay:
            raise not_started
        if attempts and restarts_since(attempt.launch, attempts[-1].launch) < 0:
            raise resumed_elsewhere(run.id)
        if run.state != COMPLETE or attempt.reopen:
            raise not_started
        # From step 0, rank 0 creates a new run instead of resuming one of another experiment or parent.
        if attempt.step == 0 and (await find_target(backend, header)).run is None:
            raise not_started
        raise already_complete(run)

    await backend.files.identity.ensure()
    return bind_header(backend, header, run, await backend.db.transact("join attempt", claim, reading=True))


async def _find_run_of_spool(
    backend: Backend, header: Header, target: Target, stated: int
) -> tuple[AnyObject | None, int]:
    """Return the run that a spooled rank's rank 0 went to, and the stated number of its attempt there, or 0.

    Rank 0 may have had to fork the run of their key, or have had another parent. Raises `AttemptUnknown`.
    """
    attempt, revision, keys = header.attempt, target.revision, backend.keys
    assert attempt is not None
    if target.run is None or isinstance(attempt.run, int) or await backend.db.get_key(keys.spool(header.key), revision):
        return target.run, stated
    sources = [run for run in target.rivals or [target.run] if isinstance(run, Execution)]
    forks = await backend.reader.objects_at(list(await read_forks(backend, sources, revision)), revision)
    runs = {run.id: run for run in (*sources, *forks) if isinstance(run, Execution)}
    if len(runs) < 2:
        return target.run, stated
    attempts = {run: await read_attempts(backend, run, revision) for run in runs}
    claims = {each.key: keys.rank_claim(run, attempt.launch.rank, each.key) for run in runs for each in attempts[run]}
    items = await backend.db.fetch_all(list(claims.values()), revision)
    claimed = {key for key, item in zip(claims, items, strict=True) if item is not None}
    chosen = choose_run(attempt, attempts, claimed=claimed, stated=stated)
    return (target.run, stated) if chosen is None else (runs[chosen[0]], chosen[1])


async def _may_be_earlier_launch(
    backend: Backend, attempt: Attempt, run: int, revision: int, *, last: StoredAttempt, renewals: dict[int, int]
) -> bool:
    """Return True if launches look alike, and the run's lease may not have been renewed since this process started.

    A new leader gives each lease its full time again. So the remaining time counts only for a rank 0 that has provably
    started later than this process. Any other has to renew its lease between two tries. A run without a lease has no
    live rank 0, and if this job reopens it, its own rank 0 is yet to come.
    """
    if attempt.launch.unique or attempt.spawner:
        return False
    clock, age_ms = read_clock(), process_age_ms()
    is_younger = is_later(last.clock, clock.at(clock.time_ms - age_ms))
    # Read with the attempts, because a later lease may be that of the next rank 0.
    marker = await backend.db.get_key(backend.keys.run_markers(run)[1], revision)
    if marker is None or not marker.lease:
        return attempt.reopen and not is_younger
    try:
        lease = await backend.db.store.describe_lease(marker.lease)
    except LeaseUnknown:
        return True
    if renewals.setdefault(marker.lease, lease.renewal) != lease.renewal:
        return False
    silent_ms = 0 if lease.remaining_ms is None else lease.ttl_ms - lease.remaining_ms
    return silent_ms > age_ms or not is_younger


async def _joinable(
    backend: Backend,
    attempt: Attempt,
    run: Execution,
    attempts: list[StoredAttempt],
    txn: TransactionBuilder,
    *,
    renewals: dict[int, int],
) -> list[StoredAttempt]:
    """Return the attempts of rank 0 that a live worker may join: only the last, unless its launch is unique."""
    candidates = attempts
    if not attempt.launch.unique:
        candidates = attempts[-1:] if run.state in {RUNNING, COMPLETE} else []
        if run.state == COMPLETE and attempt.reopen:  # an earlier job step may have completed it
            candidates = [stored for stored in candidates if stored.launch.name == attempt.launch.name]
    candidates = [stored for stored in candidates if not stored.launch.rank]
    if candidates and await _may_be_earlier_launch(
        backend, attempt, run.id, txn.revision, last=candidates[-1], renewals=renewals
    ):
        return []
    return candidates


def _take_stated(run: int, attempts: list[StoredAttempt], claimed: set[str], stated: int) -> StoredAttempt | None:
    """Return the attempt with a number, unless it has this rank already. Raises `AttemptUnknown`."""
    free = {number: stored for number, stored in enumerate(attempts, 1) if stored.key not in claimed}
    if free and stated not in free:
        raise AttemptUnknown.of(run, list(free), "belongs to")
    return free.get(stated)
