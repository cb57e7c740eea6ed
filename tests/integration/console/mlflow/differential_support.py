"""The helpers that `test_differential` shares with other tests."""

import json
import re
import sys

TIMES = re.compile(r"creation_time|last_update_time|(creation|last_updated)_timestamp(_ms)?")
UNORDERED = {
    *("tags", "params", "data.metrics", "aliases", "latest_versions", "dataset_summaries"),
    *("dataset_inputs", "model_inputs", "model_outputs"),
    *("attributes", "assessments", "request_metadata"),
}


class Server:
    """Sends calls with symbols, and translates between those and the server's own ids."""

    def __init__(self, client):
        self.client = client
        client.headers["x-mlflow-experiment-id"] = "0"  # for OTLP
        self.ids = {}
        self.symbols = {}

    def call(self, call):
        """Return the normalized pages of a response, or its error."""
        path, request = json.loads(re.sub(r"<\w+>", lambda symbol: self.ids[symbol[0]], json.dumps(call[1:3])))
        url = f"/{'ajax-api' if path.endswith('search-datasets') else 'api'}/2.0/mlflow/{path}"
        url = path if path.startswith("/") else url
        pages = []
        while True:
            response = self.client.request(call.method, url, **{"params" if call.method == "GET" else "json": request})
            body = response.json()
            if response.is_error:
                return {"status": response.status_code, "error_code": body["error_code"]}
            if call.creates:
                info = body.get("run", body.get("model", {})).get("info", {})
                created = info.get("model_id") or info.get("run_id") or body["experiment_id"]
                self.ids[call.creates], self.symbols[created] = created, call.creates
            request["page_token"] = body.pop("next_page_token", "")
            pages.append(self.normalized(body, ""))
            if not request["page_token"]:
                return pages

    def normalized(self, value, path):
        name = path.rpartition(".")[2]
        if isinstance(value, dict):
            found = {field: self.normalized(each, f"{path}.{field}") for field, each in sorted(value.items())}
            return documented({field: each for field, each in found.items() if each != []})
        if isinstance(value, list):
            items = [self.normalized(each, path) for each in value]
            unordered = any(path.endswith(f".{each}") for each in UNORDERED)
            return sorted(items, key=str) if unordered else items
        if TIMES.fullmatch(name):
            return "<time>"
        if not isinstance(value, str):
            return value
        ids = r"^\d+$" if name == "experiment_id" else r"(?<=^mlflow-artifacts:/)\d+|(?:m-)?[0-9a-f]{32}"
        return re.sub(ids, lambda found: self.symbols.get(found[0], found[0]), value)


def documented(message):
    """Remove the differences that docs/reference/mlflow.md lists from one message."""
    message.pop("workspace", None)
    if isinstance(message.get("value"), float) and abs(message["value"]) == sys.float_info.max:
        message["value"] = "Infinity" if message["value"] > 0 else "-Infinity"
    if message.get("key") == "mlflow.log-model.history":
        message["value"] = [sorted(each.items()) for each in json.loads(message["value"])]
    return message


def first_difference(theirs, ours, path=""):
    if isinstance(theirs, dict) and isinstance(ours, dict):
        parts = [(f"{path}.{name}", theirs.get(name), ours.get(name)) for name in sorted(theirs | ours)]
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        parts = [(f"{path}[{at}]", *pair) for at, pair in enumerate(zip(theirs, ours, strict=True))]
    else:
        return "" if theirs == ours else f"{path}: MLflow {str(theirs)[:300]}, Synod {str(ours)[:300]}"
    return next(filter(None, (first_difference(left, right, inner) for inner, left, right in parts)), "")
