"""Gives a run its verdict: reads back what it wrote, checks its history, and compares the replicas."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from bench.load.clients import Client, open_client
from bench.load.generator import GeneratorResult
from bench.load.history import WHOLE_MAX, WHOLE_WITH_FAULTS_MAX, FinalRead, checked_part
from bench.load.measurements import Window
from bench.results import RunResult, RunVerdict
from bench.runs.planning import Plan
from bench.targets import Target, TargetError
from bench.targets.plugin import PluginTarget, open_reader
from bench.verdicts.linearizability import check_history
from bench.verdicts.read_back import read_keys, reads_in_flight, record_reads, written_keys
from deploy import ClusterError

CHECK_TIMEOUT_S: Final = 60.0
"""Timeout of one read of the metadata check. The cluster may still be recovering from a fault."""


def whole_max(plan: Plan) -> int:
    """Return the number of operations up to which a run is checked whole, whatever its sample is."""
    is_default = plan.experiment.history.has_default_sample
    return WHOLE_WITH_FAULTS_MAX if plan.experiment.faults and is_default and not plan.workload.calls else WHOLE_MAX


def has_canaries(plan: Plan, target: Target) -> bool:
    """Return True if the run gets canaries (`bench.load.canaries`): it has faults, and its reads are checked."""
    if not plan.experiment.faults or (isinstance(target, PluginTarget) and "write" not in target.operations):
        return False
    return target.judged and plan.experiment.history.fraction > 0 and _has_linearizable_reads(plan, target)


async def verify(
    plan: Plan, target: Target, run: RunResult, outputs: list[GeneratorResult], window: Window, *, directory: Path
) -> None:
    """Store the verdict in ``run``, and write the history to ``directory``."""
    if not target.judged:
        run.verdict = RunVerdict(answer="not applicable", reason="the target's responses do not form a history")
        return
    _note_cuts(plan, run, outputs, window)
    read_error = await _verify_history(plan, target, run, outputs, window, directory=directory)
    # A plug-in's results have no revisions, so under faults its verdict rests on the final reads.
    if read_error and run.faults and isinstance(target, PluginTarget) and run.verdict.answer == "ok":
        run.verdict.answer, run.verdict.reason = "unknown", f"lost writes cannot be ruled out: {read_error}"
    if plan.workload.calls:
        run.verdict = await _verify_metadata(plan, target, outputs, run.verdict)
    run.verdict.digests, run.verdict.digest_detail = await asyncio.to_thread(target.agreement, _recorded_keys(outputs))


async def _verify_history(
    plan: Plan, target: Target, run: RunResult, outputs: list[GeneratorResult], window: Window, *, directory: Path
) -> str:
    """Check as much of the history as the checker can decide. Return why keys were not read back, if any were not."""
    recordings = [(f"client {client}", each.recording) for client, each in enumerate(outputs)]
    loaded = [(f"loader {client}", each.loaded) for client, each in enumerate(outputs) if each.loaded.operations]
    total = sum(each.measured.total for each in outputs)
    checked = checked_part([*recordings, *loaded], total=total, whole_max=whole_max(plan))
    is_whole, is_cut = all(each.whole for _, each in checked), any(each.until is not None for _, each in checked)
    canaries = [(f"canary {client}", each.canaries) for client, each in enumerate(outputs) if each.canaries.operations]
    read_error = ""
    if _can_read_back(plan, target) and not is_cut:
        writes, canary_writes = (written_keys(each for _, each in part) for part in (checked, canaries))
        reads, read_error = await _read_back(plan, target, [*writes, *canary_writes])
        loaded.append(("final reader", record_reads(writes, reads)))
        canaries.append(("final canary", record_reads(canary_writes, reads)))
    check = partial(
        check_history,
        recordings,
        loaded=loaded,
        start=window.start,
        total=total,
        stale=plan.shape.consistency == "stale",
        eventual=not target.linearizable,
        revisions="none" if plan.workload.calls else target.revisions,
        options=plan.experiment.history,
        faults=run.faults,
        served_s=_last_served_s(run),
        directory=directory,
        run_id=run.id,
        attributes={
            "run": run.id,
            "protocol": run.deployment.protocol,
            "durability": run.deployment.durability,
            "reads": run.deployment.consistency,
            "seed": run.seed,
            "regions": {name: plan.regions[index // plan.load.processes] for index, (name, _) in enumerate(recordings)},
        },
    )
    run.verdict = await asyncio.to_thread(check, whole_max=whole_max(plan), loaded=[*loaded, *canaries])
    caveats = []
    if is_whole and total > WHOLE_MAX and run.verdict.answer == "unknown":
        run.verdict = await asyncio.to_thread(check, loaded=[*loaded, *canaries])
        caveats.append("the checker could not decide the whole history, so only a sample was checked")
    if run.verdict.answer == "unknown" and any(each.operations for _, each in canaries):
        run.verdict = await asyncio.to_thread(check)
        caveats.append("the checker could not decide the history with the canaries, so they were left out")
    if read_error or (is_cut and _can_read_back(plan, target)):
        caveats.append(f"not all written keys were read back: {read_error or 'history.operations_max was reached'}")
    elif not is_whole and whole_max(plan) > WHOLE_MAX:
        caveats.append("the run has faults but is too large to check whole, so only a sample was checked")
    run.verdict.caveat = "; ".join(caveats)
    return read_error


def _note_cuts(plan: Plan, run: RunResult, outputs: list[GeneratorResult], window: Window) -> None:
    if cuts_s := [cut.at - window.start for output in outputs for cut in output.recording.cuts]:
        run.notes.append(f"{plan.label}: fewer keys were checked from {min(cuts_s):.1f} s on, to cover the faults")


def _last_served_s(run: RunResult) -> float:
    # The last window also counts what completed after the load had ended and the faults were healed.
    served = [index for index, count in enumerate(run.series.completed[:-1]) if count]
    return max(served, default=0) * run.series.window_s


def _can_read_back(plan: Plan, target: Target) -> bool:
    """Return False if reads could prove nothing. A metadata mix reads its own writes back in `_verify_metadata`."""
    return _has_linearizable_reads(plan, target) and not plan.workload.calls


def _has_linearizable_reads(plan: Plan, target: Target) -> bool:
    if isinstance(target, PluginTarget):
        can_read = "read" in target.operations
    else:
        can_read = target.simulated or target.rpc in {"session", "etcd"}
    return can_read and target.linearizable and plan.shape.consistency != "stale"


async def _read_back(plan: Plan, target: Target, keys: list[bytes]) -> tuple[list[FinalRead], str]:
    """Return the reads that succeeded, and the reason if some did not."""
    if not keys:
        return [], ""
    in_flight = reads_in_flight(plan.workload.value.bytes)
    if target.simulated:
        return await asyncio.to_thread(target.simulate_reads, keys, in_flight)
    if isinstance(target, PluginTarget):  # its client need not allow more concurrency than the load had
        in_flight = min(in_flight, max(1, *plan.in_flight_by_generator()))
    try:
        client = await _open_reader(plan, target)
    except (TargetError, ClusterError, OSError) as error:
        return [], str(error)
    try:
        return await read_keys(client, keys, in_flight)
    finally:
        with suppress(Exception):  # the reads count, whatever a plug-in's client raises now
            await client.close()


async def _open_reader(plan: Plan, target: Target) -> Client:
    if isinstance(target, PluginTarget):
        return await open_reader(target, plan.load.timeout_s)
    client = open_client(
        target.rpc,
        await asyncio.to_thread(target.url, ""),
        region="",
        consistency=plan.shape.consistency,
        timeout_s=plan.load.timeout_s,
        in_flight=1,
        credentials=target.credentials,
    )
    if target.rpc != "session":  # that client connects by itself, and its `open` writes
        await client.open()
    return client


async def _verify_metadata(
    plan: Plan, target: Target, outputs: list[GeneratorResult], aliases: RunVerdict
) -> RunVerdict:
    from bench.verdicts.metadata import check_metadata, combine_verdicts  # slow to import

    async with target.credentials.connect(target.url(""), timeout_s=CHECK_TIMEOUT_S) as store:
        contents = await check_metadata(store, plan.prefix, [ledger for output in outputs for ledger in output.ledgers])
    used_aliases = any(output.recording.operations or output.recording.until for output in outputs)
    verdict = combine_verdicts(aliases if used_aliases or aliases.bad else None, contents)
    verdict.caveat = aliases.caveat
    return verdict


def _recorded_keys(outputs: list[GeneratorResult]) -> list[bytes]:
    """Return the keys of the recorded single-key operations, most frequent first."""
    counted = Counter(each.key for output in outputs for each in output.recording.operations if each.key is not None)
    return [key.encode("latin-1") for key, _ in counted.most_common()]
