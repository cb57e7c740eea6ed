"""Executes a GraphQL query in a worker thread. Its resolvers call the REST handlers on the event loop."""

from __future__ import annotations

import asyncio
import functools
import math
import sys
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from pathlib import Path
from typing import Any, Final

import graphql
import msgspec
from graphql import GraphQLError, GraphQLResolveInfo
from graphql.pyutils import camel_to_snake

from synod.console.mlflow import codec
from synod.console.mlflow.endpoint import Endpoint
from synod.console.mlflow.graphql.limits import parse_query
from synod.metadata.mlflow.api.errors import MlflowError, invalid
from synod.metadata.mlflow.api.store import MlflowStore

RUNS_MAX: Final = 1000
VALUES_MAX: Final = 500_000
CHARACTERS_MAX: Final = 64 << 20
"""Of a response. Aliases multiply its size, so the limits of the REST calls do not bound it."""

_CALLS: Final = {
    "mlflowGetExperiment": "experiments/get",
    "mlflowGetRun": "runs/get",
    "mlflowSearchRuns": "runs/search",
    "mlflowSearchDatasets": "experiments/search-datasets",
    "mlflowGetMetricHistoryBulkInterval": "metrics/get-history-bulk-interval",
    "mlflowListArtifacts": "artifacts/list",
    "mlflowSearchModelVersions": "model-versions/search",
}
_SCHEMA: Final = graphql.build_schema(Path(__file__).with_name("schema.graphql").read_text(encoding="utf-8"))
_RULES: Final = (*graphql.specified_rules, graphql.NoSchemaIntrospectionCustomRule)

_THREADS: Final = ThreadPoolExecutor(8, "graphql")
"""Not the default executor: its threads would wait for handlers that need one of them."""

_rest_name: Final = functools.cache(camel_to_snake)


class _Request(msgspec.Struct, rename="camel"):
    query: str
    variables: dict[str, Any] | None = None
    operation_name: str | None = None


async def execute(store: MlflowStore, endpoints: Mapping[str, Endpoint], body: bytes) -> bytes:
    """Return the JSON response to a request. It lists the query's errors; a failure of the store is raised."""
    resolver = _Resolver(store, endpoints)
    try:
        request = msgspec.json.decode(body, type=_Request)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise invalid(f"The body is not a GraphQL request: {error}.") from None
    return await asyncio.wrap_future(_THREADS.submit(copy_context().run, _execute, request, resolver))


def _execute(request: _Request, resolver: _Resolver) -> bytes:
    try:
        data, errors = graphql.execute_sync(
            _SCHEMA,
            _valid_query(request.query),
            variable_values=request.variables,
            operation_name=request.operation_name,
            field_resolver=resolver.resolve,
        )
    except GraphQLError as error:
        data, errors = None, [error]
    except RecursionError:
        data, errors = None, [GraphQLError("A value of the query is nested too deeply.")]
    if resolver.failure is not None:
        raise resolver.failure
    return msgspec.json.encode({"data": data, "errors": [error.message for error in errors] if errors else None})


@functools.lru_cache(maxsize=32)
def _valid_query(text: str) -> graphql.DocumentNode:
    document = parse_query(text)
    if errors := graphql.validate(_SCHEMA, document, _RULES, max_errors=1):
        raise errors[0]
    return document


class _Resolver:
    """Resolves the fields of one request."""

    def __init__(self, store: MlflowStore, endpoints: Mapping[str, Endpoint]) -> None:
        self._store, self._endpoints = store, endpoints
        self._loop = asyncio.get_running_loop()
        self._values = self._characters = 0
        self._run_ids: list[str] = []
        """The runs of the current root field. One search finds the model versions of them all."""
        self._versions: dict[str, list[Any]] = {}
        self._experiments: dict[str, Any] = {}
        self.failure: Exception | None = None
        """What fails the whole request. The remaining fields are skipped."""

    def resolve(self, parent: Any, info: GraphQLResolveInfo[Any], **arguments: Any) -> Any:
        if self.failure is not None:
            return None
        name = info.field_name
        if parent is None:
            value = self._root(name, arguments.get("input") or {})
        elif info.parent_type.name == "MlflowRunExtension" and name == "experiment":
            value = self._experiment(parent["info"]["experiment_id"])
        elif info.parent_type.name == "MlflowRunExtension" and name == "modelVersions":
            value = self._model_versions(parent["info"]["run_id"])
        else:
            value = _to_graphql(parent.get(_rest_name(name)), str(info.return_type))
        self._values += 1 + (len(value) if isinstance(value, list) else 0)
        self._characters += len(value) if isinstance(value, str) else 0
        if self._values > VALUES_MAX or self._characters > CHARACTERS_MAX:
            limit = f"{VALUES_MAX:,} values and {CHARACTERS_MAX:,} characters"
            self.failure = invalid(f"A GraphQL response has at most {limit}. Request fewer results or fields.")
            return None
        return value

    def _root(self, name: str, fields: dict[str, Any]) -> Any:
        if name == "mlflowSearchRuns" and (fields.get("maxResults") or 0) > RUNS_MAX:
            raise GraphQLError(f"maxResults may be at most {RUNS_MAX}. Use the page token.")
        response = self._call(_CALLS[name], fields)
        runs = [response["run"]] if "run" in response else response.get("runs", ())
        self._run_ids = [run["info"]["run_id"] for run in runs]
        return response

    def _experiment(self, experiment_id: str) -> Any:
        if experiment_id not in self._experiments:
            self._experiments[experiment_id] = self._call("experiments/get", {"experiment_id": experiment_id})
        return self._experiments[experiment_id]["experiment"]

    def _model_versions(self, run_id: str) -> list[Any]:
        if run_id not in self._versions:
            self._versions = {each: [] for each in self._run_ids}
            search = {"filter": f"run_id IN ({','.join(map(repr, self._run_ids))})"}
            for version in self._call("model-versions/search", search).get("model_versions", ()):
                self._versions[version["run_id"]].append(version)
        return self._versions[run_id]

    def _call(self, path: str, fields: dict[str, Any]) -> Any:
        endpoint, body = self._endpoints[path], msgspec.json.encode(fields)

        async def call() -> bytes:
            return codec.encode(await endpoint.handler(self._store, codec.decode(endpoint.request, body, (), {})))

        try:
            return msgspec.json.decode(asyncio.run_coroutine_threadsafe(call(), self._loop).result())
        except Exception as error:
            if isinstance(error, MlflowError) and error.status in {400, 404}:
                raise GraphQLError(error.message) from None
            self.failure = error
            raise


def _to_graphql(value: Any, type_name: str) -> Any:
    """Convert the value of a REST field. An absent one gets the default of Protocol Buffers, as in MLflow."""
    match type_name:
        case "String":
            return value or ""
        case "LongString":
            return str(value or 0)
        case "Float":  # GraphQL has neither NaN nor infinity
            number = float(value)
            return None if math.isnan(number) else max(-sys.float_info.max, min(number, sys.float_info.max))
        case "MlflowRunOutputs":
            return value or {}
    return [] if value is None and type_name.startswith("[") else value
