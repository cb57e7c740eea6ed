"""The calls that create objects and edges, as the store has them and a load, which puts many into a transaction."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, Generic, TypeVar

from replica.metadata.arguments import as_tuple, one_of
from replica.metadata.model import CANCELED, COMPLETE, FAILED, Artifact, Context, EdgeKind, Execution, Kind
from replica.metadata.storage.database import Ref, id_of

ArtifactOrId = TypeVar("ArtifactOrId")
ExecutionOrId = TypeVar("ExecutionOrId")
ContextOrId = TypeVar("ContextOrId")

ENDED: Final = frozenset({COMPLETE, FAILED, CANCELED})
"""States that an execution which took place elsewhere may have."""


class Puts(ABC, Generic[ArtifactOrId, ExecutionOrId, ContextOrId]):
    """What creates things. The store answers with the artifact, execution or context; a load with its id."""

    async def put_artifact(
        self,
        type: str,  # noqa: A002 - the word for it
        *,
        name: str | None = None,
        uri: str = "",
        digest: str = "",
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        external_id: str | None = None,
        contexts: Iterable[Ref] = (),
    ) -> ArtifactOrId:
        """Create an artifact, in ``contexts``.

        Raises:
            UnknownType, UnknownProperty, WrongValue: nothing was created.
            AlreadyExists: another object of the type has the name, or some object the external id.
        """
        places = _edges("member", contexts, "contexts")
        made: ArtifactOrId = await self._put(
            Artifact,
            "artifact",
            type,
            places,
            name=name,
            external_id=external_id,
            properties=properties,
            custom=custom,
            uri=uri,
            digest=digest,
        )
        return made

    async def put_execution(
        self,
        type: str,  # noqa: A002 - the word for it
        *,
        name: str | None = None,
        state: str = COMPLETE,
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        external_id: str | None = None,
        contexts: Iterable[Ref] = (),
    ) -> ExecutionOrId:
        """Record an execution that took place elsewhere, in its final state. For one that runs now see `execution`."""
        one_of(state, "the state of an execution that has ended", sorted(ENDED))
        places = _edges("member", contexts, "contexts")
        made: ExecutionOrId = await self._put(
            Execution,
            "execution",
            type,
            places,
            name=name,
            external_id=external_id,
            properties=properties,
            custom=custom,
            state=state,
        )
        return made

    async def put_context(
        self,
        type: str,  # noqa: A002 - the word for it
        name: str,
        *,
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        external_id: str | None = None,
        parents: Iterable[Ref] = (),
    ) -> ContextOrId:
        """Create a context. Contexts have names."""
        places = _edges("parent", parents, "parents")
        made: ContextOrId = await self._put(
            Context,
            "context",
            type,
            places,
            name=name,
            external_id=external_id,
            properties=properties,
            custom=custom,
        )
        return made

    async def put_input(self, execution: Ref, artifact: Ref, *, role: str = "") -> None:
        """The execution took the artifact. Saying it again changes the role."""
        await self._put_edge("input", id_of(artifact), id_of(execution), role, ("artifact", "execution"))

    async def put_output(self, execution: Ref, artifact: Ref, *, role: str = "") -> None:
        """The execution made the artifact."""
        await self._put_edge("output", id_of(execution), id_of(artifact), role, ("execution", "artifact"))

    async def attribute(self, artifact: Ref, context: Ref) -> None:
        """The artifact belongs to the context."""
        await self._put_edge("member", id_of(artifact), id_of(context), "", ("artifact", "context"))

    async def associate(self, execution: Ref, context: Ref) -> None:
        """The execution belongs to the context."""
        await self._put_edge("member", id_of(execution), id_of(context), "", ("execution", "context"))

    @abstractmethod
    async def _put(
        self, make: Any, kind: Kind, type_name: str, places: Sequence[tuple[EdgeKind, int]], **fields: Any
    ) -> Any:
        """Create an object with edges to ``places``."""

    @abstractmethod
    async def _put_edge(self, kind: EdgeKind, source: int, target: int, role: str, kinds: tuple[Kind, Kind]) -> None:
        """Create an edge between objects of these kinds."""


def _edges(kind: EdgeKind, refs: Iterable[Ref], what: str) -> list[tuple[EdgeKind, int]]:
    return [(kind, id_of(each)) for each in as_tuple(refs, what)]
