"""The pytest plug-in that checks replicas' logs after each test, and keeps them if it failed."""

import re
import shutil
import tempfile
import zlib
from pathlib import Path

import pytest

from deploy.drivers.docker import DockerDriver
from deploy.drivers.hosts import HostsDriver
from tests.support.replica_logs.in_process import InProcessLog
from tests.support.replica_logs.subprocesses import ContainerLogs, ProcessLogs

KEPT_LOGS = "build/test-logs"
PRINTED_LOGS_MAX = 6
PRINTED_LINES_MAX = 12
PRINTED_FAILURES_MAX = 5


def pytest_configure(config):
    config.addinivalue_line(
        "markers", "replica_failure(pattern): the test provokes tracebacks or exits of a replica that match the pattern"
    )
    directory, patch = Path(tempfile.mkdtemp(prefix="replica-logs-")), pytest.MonkeyPatch()
    config.add_cleanup(lambda: shutil.rmtree(directory, ignore_errors=True))
    config.add_cleanup(patch.undo)
    sources = [ProcessLogs(directory, patch), ContainerLogs([DockerDriver, HostsDriver], patch), InProcessLog(patch)]
    config.pluginmanager.register(LogChecker(sources))


class LogChecker:
    """Charges each failure of a replica to the test during which it happened, so clusters may be shared."""

    def __init__(self, sources):
        self._sources = sources
        self._kept = False

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item):
        self._kept = False
        for source in self._sources:
            source.begin_test(item)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        if report.when == "setup" and not report.failed:
            return report
        if failures := self._take_unexpected_failures(item):
            advice = 'A replica failed. If the test provokes that, mark it @pytest.mark.replica_failure("pattern").'
            message = "\n\n".join((advice, *failures[:PRINTED_FAILURES_MAX]))
            if report.failed:
                report.sections.append(("Replica failures", message))
            else:
                report.outcome, report.longrepr = "failed", message
                vars(report).pop("wasxfail", None)
        if report.failed or self._kept:  # again after the teardown, for the last lines
            self._keep_logs(item, report)
        return report

    def _take_unexpected_failures(self, item):
        failures = [failure for source in self._sources for failure in source.take_failures()]
        patterns = [pattern for mark in item.iter_markers("replica_failure") for pattern in mark.args]
        return [failure for failure in failures if not any(re.search(pattern, failure) for pattern in patterns)]

    def _keep_logs(self, item, report):
        texts = {name: text for source in self._sources for name, text in source.texts().items()}
        if not texts:
            return
        test_name = re.sub(r"\W+", "_", item.name, flags=re.ASCII)[:100]
        directory = item.config.rootpath / KEPT_LOGS / f"{test_name}-{zlib.crc32(item.nodeid.encode()):08x}"
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True, exist_ok=True)
        for name, text in texts.items():
            (directory / name).write_text(text, encoding="utf-8", errors="backslashreplace")
        self._kept = True
        lines = [f"The replicas' logs are kept in {directory}"]
        for name, text in list(texts.items())[-PRINTED_LOGS_MAX:]:
            lines += [f"{name} ends with:", *(f"  {line[:300]}" for line in text.splitlines()[-PRINTED_LINES_MAX:])]
        report.sections.append(("Replica logs", "\n".join(lines)))
