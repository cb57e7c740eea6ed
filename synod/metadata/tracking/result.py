"""The result of a live run: the outputs and properties that it declares."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from synod.metadata.backend import Backend
from synod.metadata.model import COMPLETE, Kind
from synod.metadata.model.arguments import as_dict, as_text, path_to_text
from synod.metadata.model.errors import InvalidValue
from synod.metadata.objects.properties import (
    PROPERTIES_MAX,
    validate_custom,
    validate_json,
    validate_name,
    validate_properties,
)
from synod.metadata.runs.lifecycle.outputs import Output, OutputList, check_unclaimed
from synod.metadata.runs.lifecycle.records import Begin, End
from synod.metadata.tracking.upload.flusher import Flusher


class DeclaredResult:
    """What a run publishes if it completes. It is validated at each call, and kept in memory until the end."""

    def __init__(self, flusher: Flusher, begin: Begin, require_live: Callable[[], object]) -> None:
        self._require_live = require_live
        self._uploader, self._if_reachable = flusher.uploader, flusher.if_reachable
        self._type, self._contexts = begin.type, len(begin.contexts)
        self._properties: dict[str, Any] = {}
        self._custom: dict[str, Any] = {}
        self.outputs = OutputList()

    @property
    def _backend(self) -> Backend:
        return self._uploader.backend

    def output(
        self,
        type: str,
        *,
        role: str = "",
        name: str | None = None,
        uri: str = "",
        digest: str = "",
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        external_id: str | None = None,
    ) -> Output:
        """Declare an output. It is published when the run completes, with all the others or not at all.

        This does not contact the store: a taken name, or a type or property that this object has not seen, is rejected
        only at the end. ``await run.add_output(...)`` checks those at the call.

        Raises:
            WrongState: the run has ended, or this process is a worker.
            InvalidValue, AlreadyExists, UnitTooLarge: it cannot be published, or not together with the others.
        """
        arguments = {
            "type": as_text("a type", type),
            "name": None if name is None else validate_name("a name", name),
            "uri": as_text("uri", path_to_text(uri)),
            "digest": as_text("digest", digest),
            "properties": as_dict(properties, "properties"),
            "custom": validate_custom(custom),
            "external_id": None if external_id is None else validate_name("an external id", external_id),
        }
        output = Output(arguments=arguments, role=as_text("a role", role), id=0)
        run_type = self._backend.types.known_type("execution", self._type)
        self.outputs.add(self._backend, output, run_type, self._contexts)
        return output

    async def add_output(self, /, type: str, **fields: Any) -> Output:
        """Like `output`, but first check the type and the name against the store, if it is reachable."""
        name, external_id = fields.get("name"), fields.get("external_id")
        if not self.knows("artifact", type, fields.get("properties")):
            await self.verify("artifact", type, fields.get("properties"))
        await self._if_reachable(lambda: check_unclaimed(self._backend, type, name, external_id))
        self._require_live()
        return self.output(type, **fields)

    def knows(self, kind: Kind, name: str, properties: Mapping[str, Any] | None) -> bool:
        """Return True if `output` and `set` can check these properties without `verify`."""
        typedef = self._backend.types.known_type(kind, as_text("a type", name))
        return typedef is not None and as_dict(properties, "properties").keys() <= typedef.properties.keys()

    async def verify(self, kind: Kind, name: str, properties: Mapping[str, Any] | None) -> None:
        """Check properties against the store's current type, if the store is reachable.

        Raises:
            UnknownType, UnknownProperty, WrongValue: they do not fit.
        """

        async def check() -> None:
            validate_properties(await self._backend.types.learn_type(kind, name), as_dict(properties, "properties"))

        await self._if_reachable(check)

    def set(self, *, properties: Mapping[str, Any] | None = None, custom: Mapping[str, Any] | None = None) -> None:
        """Set properties of the execution when it completes; None removes one.

        Raises:
            WrongState: the run has ended, or this process is a worker.
            InvalidValue: a value is invalid; nothing was set.
        """
        given, custom_values = as_dict(properties, "properties"), validate_custom(custom)
        typedef = self._backend.types.known_type("execution", self._type)
        # A property that this object has not seen may have been declared by others.
        known = (
            {}
            if typedef is None
            else validate_properties(typedef, {name: given[name] for name in given.keys() & typedef.properties.keys()})
        )
        given = {name: known[name] if name in known else validate_json(name, value) for name, value in given.items()}
        if len(self._custom.keys() | custom_values.keys()) > PROPERTIES_MAX:
            raise InvalidValue(f"an execution has at most {PROPERTIES_MAX} custom properties; use log_params for more")
        self._properties.update(given)
        self._custom.update(custom_values)

    def completion(self) -> End:
        """Return the record that completes the run."""
        return End(COMPLETE, outputs=self.outputs.specs(), properties=self._properties, custom=self._custom)
