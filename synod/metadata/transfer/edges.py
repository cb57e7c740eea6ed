"""Imports the edges that a store lacks, except those that would undo the move of a run."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from replica.client import KeyValue
from synod.metadata.model import Execution
from synod.metadata.model.homes import IMPLICIT_ROLE
from synod.metadata.runs.lifecycle.belongings import classify_output, takes
from synod.metadata.runs.lifecycle.experiments import experiments_among
from synod.metadata.storage.keys import EDGE_CODES
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.store import AsyncMetadata
from synod.metadata.transfer.plan import ImportPlan
from synod.metadata.transfer.records import EdgeRecord
from synod.metadata.transfer.report import ImportReport
from synod.metadata.transfer.staging import StagedRecords


class EdgeLoader:
    """Imports edges, once their objects are in the store."""

    def __init__(self, metadata: AsyncMetadata, source: StagedRecords, plan: ImportPlan, report: ImportReport) -> None:
        self._metadata, self._keys = metadata, metadata.keys
        self._decisions, self._report, self._experiments = plan.decisions, report, source.experiments
        self._owners: dict[str, set[int]] = defaultdict(set)
        """The ids here of the experiments and the parent that each existing object has in the source."""
        for edge in filter(self._may_be_moved, source.edges):
            self._owners[edge.source].add(self._decisions[edge.target].id)

    def _may_be_moved(self, edge: EdgeRecord) -> bool:
        decision = self._decisions.get(edge.source) if edge.target in self._decisions else None
        leads_to_owner = edge.kind == "part" or (edge.kind == "member" and edge.target in self._experiments)
        return leads_to_owner and decision is not None and decision.action == "keep"

    async def load(self, batch: Sequence[EdgeRecord]) -> None:
        """Import edges in one transaction."""
        metadata, report, decisions = self._metadata, self._report, self._decisions
        joined = [edge for edge in batch if edge.source in decisions and edge.target in decisions]
        if len(joined) < len(batch):
            report.left_out["edges to what was not brought along"] += len(batch) - len(joined)
        ends = {edge: (decisions[edge.source].id, decisions[edge.target].id) for edge in joined}
        revision = await metadata.revision()
        stored = await metadata.backend.db.fetch_all(
            [self._keys.edge(edge.kind, *ends[edge])[0] for edge in ends], revision
        )
        absent = [edge for edge, item in zip(ends, stored, strict=True) if item is None or _confirms(edge, item)]
        report.there["edges"] += len(ends) - len(absent)
        missing = [edge for edge in absent if not (self._may_be_moved(edge) and await self._is_moved(edge, revision))]

        async def build(txn: TransactionBuilder) -> None:
            for edge in missing:
                for end in ends[edge]:
                    await txn.require_object(self._keys, end)
                    txn.touched[end] = None
                for key in self._keys.edge(edge.kind, *ends[edge]):
                    txn.put(key, edge.role.encode())

        if missing:
            if not report.dry_run:
                await metadata.backend.db.transact("import", build)
            report.added["edges"] += len(missing)

    async def _is_moved(self, edge: EdgeRecord, revision: int) -> bool:
        """Return True, and report it, if the edge leads to a run's experiment or parent, and it has another here."""
        backend, identity = self._metadata.backend, self._decisions[edge.source].id
        owners = set(await backend.db.read_ids(self._keys.edges_of(identity, EDGE_CODES[edge.kind][0]), revision))
        if not (others := owners - self._owners[edge.source]):
            return False
        (run,) = await backend.reader.read_stored([identity], revision)
        if run is None or (edge.kind == "member" and not await experiments_among(backend, others, revision)):
            return False
        if not isinstance(run, Execution):  # it has moved with its run, which is reported
            return takes("move", classify_output(run.type, run.name))
        what = "experiment" if edge.kind == "member" else "parent run"
        self._report.conflicts.append(f"{run.label} has another {what} here, and keeps it")
        return True


def _confirms(edge: EdgeRecord, stored: KeyValue) -> bool:
    """Return True if a membership is implicit here, and a caller has named the experiment in the source."""
    return edge.kind == "member" and not edge.role and stored.value.decode() == IMPLICIT_ROLE
