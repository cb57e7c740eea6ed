"""The coverage guard: lists the public calls, commands and routes, and says why those without a rule have none."""

import inspect
import re
from unittest import mock

import synod
from synod.cli.md import group
from synod.console import Settings, create_app
from synod.console.editing import actions, run_actions
from synod.console.mlflow.presigned import PresignedTransfers

READS = "it writes nothing"

REASONS = {
    READS: """
        synod.connect, synod.connect_async, synod.download, synod.logs, md logs, synod.runs, synod.promotions,
        synod.watch_promotions, Metadata.promotions, Metadata.watch_promotions, md promotions,
        Metadata.aliases, Metadata.asset, Metadata.assets, Metadata.audit, Metadata.by_external_id, Metadata.by_name,
        Metadata.checks,
        Metadata.check_files, Metadata.child_runs, Metadata.children_of, Metadata.contexts_of, Metadata.curves,
        Metadata.diff, Metadata.drafts, Metadata.edges, Metadata.files, Metadata.find, Metadata.find_all, Metadata.get,
        Metadata.history, Metadata.lineage, Metadata.lookup, Metadata.members_of, Metadata.metric,
        Metadata.metric_names, Metadata.impact,
        Metadata.open, Metadata.params, Metadata.parent_run, Metadata.parents_of, Metadata.resolve, Metadata.revision,
        Metadata.runs, Metadata.summaries, Metadata.tags, Metadata.type, Metadata.types, Metadata.usage,
        Metadata.model_versions, Metadata.protection,
        Metadata.versions, Metadata.watch, Metadata.find_beside, Run.recorder, md protect,
        md audit, md check, md download, md export, md find, md history, md lineage, md ls, md metrics, md runs,
        synod.get_version, synod.versions,
        synod.get_run, md show, md types, md usage, md versions,
        POST experiments/search, POST experiments/search-datasets, POST runs/search, POST logged-models/search,
        POST registered-models/get-latest-versions, POST traces/batchGetInfos, POST traces/search, POST traces/metrics,
        POST traces/calculate-filter-correlation, POST /graphql, POST /sign-in, POST /sign-out
    """,
    "it changes credentials, not metadata; see tests/integration/access": "POST /account/{what}",
    "it is a part of a call that has a rule": """
        Run.abort, Run.begin, Run.published, Run.record_points
    """,
    "it writes data sets or objects of the user's types, which the model does not have; see tests/unit/metadata": """
        Metadata.add_parent, Metadata.associate, Metadata.attribute, Metadata.define_type, Metadata.execution,
        Metadata.load, Metadata.package, Metadata.put_artifact, Metadata.put_context, Metadata.put_execution,
        Metadata.put_input, Metadata.put_output, Metadata.update, Run.add_output, Run.output, Run.set,
        POST runs/log-inputs, synod.publish, Metadata.record_check
    """,
    "it reads or copies attempts and forks; see tests/unit/metadata/runs/attempts/test_attempts.py": """
        Metadata.attempt_metrics, Metadata.attempts, Metadata.detach_attempt, Metadata.fork_source, Metadata.forks,
        Metadata.shared_metrics, md attempts
    """,
    "it does what the form runs/move does; tests/laws/test_survivors.py has all three": "Metadata.move_run, md move",
    "it is the command for a call that has a rule in tests/model/copies": "md backup, md import, md restore",
    "it moves or converts a whole store; see tests/unit/metadata/transfer/backup": """
        Metadata.relocate, Metadata.upgrade, md relocate, md takeover, md upgrade
    """,
    "it writes a tag or a parameter that only MLflow's API reads; see tests/unit/metadata/mlflow": """
        POST runs/log-model, PATCH logged-models/{model_id}/tags, DELETE logged-models/{model_id}/tags/{tag_key},
        POST logged-models/{model_id}/params
    """,
    "it writes traces, which are no objects and which the model does not have; see tests/unit/console": """
        POST traces, PATCH traces/{trace_id}, POST traces/link-to-run, POST traces/link-prompts, POST /v1/traces,
        PATCH traces/{trace_id}/tags, DELETE traces/{trace_id}/tags, POST traces/delete-traces,
        POST traces/{trace_id}/assessments, PATCH traces/{trace_id}/assessments/{assessment_id},
        DELETE traces/{trace_id}/assessments/{assessment_id}
    """,
    "it decides only how the bytes of other calls travel; see tests/integration/console/test_file_transfer.py": """
        md root, PUT /api/synod/files/content, PUT /api/synod/files/copy, DELETE /api/synod/files/content
    """,
    "it ends a whole store; see tests/integration/access/test_team_removal.py": "DELETE /api/synod/files/team",
    "it writes a URL that only the console's menu reads; see tests/unit/console/tables/test_sweeps.py": """
        POST /change/views/save, POST /change/views/delete
    """,
    "it needs several credentials; see tests/integration/access/test_protected_aliases.py": """
        Metadata.protect, Metadata.unprotect, form protect, form unprotect, md protect-alias, md protect-stage
    """,
    "it is the form for Metadata.detach_attempt; see tests/unit/console/pages/test_attempts.py": "form detach-attempt",
    "it changes a webhook, which the model does not have; see tests/unit/console/mlflow/webhooks": """
        POST webhooks, PATCH webhooks/{webhook_id}, DELETE webhooks/{webhook_id}, POST webhooks/{webhook_id}/test
    """,
    "it needs an S3 server; see tests/integration/console/test_s3_artifacts.py": """
        POST mpu/create/{directory}, POST mpu/complete/{directory}, POST mpu/abort/{directory}
    """,
}


def calls_with_reasons():
    return {name.strip() for names in REASONS.values() for name in names.split(",")}


def public_calls():
    """Return all calls that may write, spelled as rules declare them. GET requests do not."""
    functions = {f"synod.{name}" for name in synod.__all__ if inspect.isfunction(getattr(synod, name))}
    methods = {
        f"{label}.{name}"
        for label, classes in (("Metadata", (synod.Metadata, synod.AsyncMetadata)), ("Run", (synod.SyncRun, synod.Run)))
        for each in classes
        for name in dir(each)
        if not name.startswith("_") and callable(getattr(each, name))
    }
    return functions | methods | {f"md {name}" for name in group.md.commands} | set(_routes())


def _routes():
    for endpoint in PresignedTransfers.endpoints(mock.Mock()):  # only a console with an S3 root serves these
        if endpoint.method != "GET":
            yield f"{endpoint.method} {endpoint.path.replace(':path', '')}"
    for route in create_app(Settings(endpoints="memory:")).routes:
        api = getattr(getattr(route, "endpoint", None), "__self__", None)
        if hasattr(api, "handlers"):
            for method, path, _ in api.handlers():
                if method != "GET":
                    yield method + " " + re.sub(r"^/api/[0-9.]+/mlflow(-artifacts)?/|:path", "", path)
        elif route.path == "/change/{id:int}/{what}":
            yield from (f"form {action}" for action in actions.ACTIONS)
        elif route.path == "/change/runs/{what}":
            yield from (f"form runs/{action}" for action in run_actions.ACTIONS)
        elif route.path.startswith("/change/{id:int}/"):
            yield f"form {route.path.rpartition('/')[2]}"
        else:
            yield from (f"{method} {route.path}" for method in {*getattr(route, "methods", ())} - {"GET", "HEAD"})
