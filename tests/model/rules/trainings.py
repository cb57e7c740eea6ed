"""Rules for native trainings: start, resume, requeue, logging, the end, crashes, and the upload of spools."""

import time
from fnmatch import fnmatchcase

from hypothesis import strategies as st

import synod
from tests.model import attempts, internals
from tests.model.drivers import Recording
from tests.model.records import CANCELED, COMPLETE, FAILED, Attempt
from tests.model.rules.declaration import (
    ALIAS,
    CHECKPOINTS,
    FILE_NAME,
    FLAG,
    METRIC,
    MODEL_NAME,
    PARAM,
    RUN,
    RUN_NAME,
    STEP,
    TAG,
    TAG_VALUE,
    VERSION_WITH_FILES,
    Pick,
    one_of,
    rule,
)
from tests.model.world import TIMEOUT_S, accepted_if

HOST = one_of("host-a", "host-b")
FIRST_STEP = one_of(None, 0, 2)
KEEP = one_of(None, 1, 2)
ERRORS = {COMPLETE: None, FAILED: RuntimeError("out of memory"), CANCELED: KeyboardInterrupt()}
END = one_of(FAILED, COMPLETE, "crash", CANCELED)

SCALAR = st.one_of(
    st.tuples(st.just("point"), METRIC, st.none() | STEP),
    st.tuples(st.just("param"), PARAM),
    st.tuples(st.just("tag"), TAG, st.none() | TAG_VALUE),
)
FILE = st.tuples(st.just("file"), FILE_NAME, KEEP)
MODEL = st.tuples(st.just("model"), MODEL_NAME, KEEP, st.none() | ALIAS)
MEDIA = st.tuples(st.just("media"), one_of("image", "histogram", "table"), st.none() | STEP)
ACTION = one_of(FILE, FILE, SCALAR, SCALAR, MODEL, MEDIA).flatmap(lambda strategy: strategy)
WORK = st.lists(ACTION, min_size=2, max_size=3)
JOB = {
    "host": HOST,
    "name": RUN_NAME,
    "experiment": one_of("vision", "vision", "speech"),
    "key": one_of("job", "job", None, "other-job"),
    "step": FIRST_STEP,
    "reopen": FLAG,
}
LOGGING = ("Run.log", "Run.log_metrics", "Run.log_params", "Run.set_tags", "Run.log_artifact", "Run.log_model")
OPTIONS = {"ttl_s": 3600.0, "exit_timeout_s": TIMEOUT_S}

PROCESS = Pick(lambda model: model.processes)
OWNER = Pick(lambda model: [each for each in model.processes if attempts.owns_run(model, each)])


@rule("synod.start_run", also=(*LOGGING, "Run.finish"), weight=4, **JOB, work=WORK, end=st.none() | END)
def train(world, *, work, end, **job):
    """Start a job, which continues the run with its key if there is one. Without an ``end`` it goes on."""
    _train(world, _new_attempt(world, **job), work, end)


@rule(
    "synod.start_run", weight=3, earlier=Pick(lambda model: [each for each in model.spools if each.key]),
    host=HOST, step=FIRST_STEP, work=WORK, end=st.none() | END,
)  # fmt: skip
def requeue(world, *, earlier, work, end, **options):
    """Start a job again whose last attempt has left a spool, on that host or another."""
    job = {"name": earlier.name, "experiment": earlier.experiment, "key": earlier.key, "reopen": True}
    _train(world, _new_attempt(world, **job, **options), work, end)


def _train(world, attempt, work, end):
    _hand_over(world, attempt)
    if _start(world, attempt, None, lambda: _start_run(world, attempt)):
        _work(world, attempt, work, end)


@rule("synod.start_run", weight=3, **JOB, work=WORK, end=END)
def train_offline(world, *, work, end, **job):
    attempt = _new_attempt(world, **job)
    _open(world, attempt, lambda: _start_run(world, attempt, offline=True))
    attempt.mlflow_id = world.handles[attempt].ref
    _work(world, attempt, work, end)


@rule(
    "synod.start_run", "Metadata.resume", run=RUN, host=HOST, step=FIRST_STEP, reopen=FLAG, work=WORK,
    end=st.none() | END,
)  # fmt: skip
def resume(world, *, via, run, work, end, **options):
    attempt = _new_attempt(world, **options)
    attempt.step = options["step"]
    arguments = {"step": attempt.step, "reopen": attempt.reopen, **OPTIONS}

    def begin():
        if via == "Metadata.resume":
            return world.md.resume(run.id, **arguments).__enter__()
        return world.synod.start_run(resume=run.id, **arguments, **world.address)

    _hand_over(world, attempt, run)
    if _start(world, attempt, run, begin):
        _work(world, attempt, work, end)


@rule("synod.start_run", **JOB, offline=FLAG, end=END)
def train_with_output(world, *, offline, end, **job):
    """Capture a job's output. The store gets an early version of it, and a crash leaves the last one in the spool."""
    attempt = _new_attempt(world, **job)
    with internals.manual_capture():
        if offline:
            _open(world, attempt, lambda: _start_run(world, attempt, offline=True, capture_output=True))
            attempt.mlflow_id = world.handles[attempt].ref
        else:
            _hand_over(world, attempt)
            if not _start(world, attempt, None, lambda: _start_run(world, attempt, capture_output=True)):
                return
        content = b""
        for is_early in (True, False):
            content += (line := world.model.new_content() + b"\n")
            name = internals.print_output(world.handles[attempt].target, line, upload=is_early)
            if not (is_early and offline):
                attempt.unsent.append(("file", name, content, world.model.tick(), 1, None))
            if is_early:
                _work(world, attempt, [], None)
        _crash(world, attempt) if end == "crash" else _finish(world, attempt, end)


@rule("Run.flush", weight=2, attempt=OWNER, work=WORK)
def log(world, *, attempt, work):
    _work(world, attempt, work, None)


@rule("Run.log_input", attempt=OWNER, version=VERSION_WITH_FILES)
def use_version(world, *, attempt, version):
    world.handles[attempt].log_input(version.ref)
    world.handles[attempt].flush()
    attempt.run.inputs.append(version)


@rule("Run.finish", "Run.complete", attempt=PROCESS, last=SCALAR, state=one_of(COMPLETE, FAILED, CANCELED))
def finish(world, *, via, attempt, last, state):
    """End a process, which may have lost its run meanwhile. What it logs then has no effect."""
    _log(world, attempt, last)
    _finish(world, attempt, COMPLETE if via == "Run.complete" else state, via)


@rule(attempt=PROCESS, backlog=st.lists(SCALAR, max_size=2))
def crash(world, *, attempt, backlog):
    for action in backlog:
        _log(world, attempt, action)
    _crash(world, attempt)


@rule("md sync", weight=3, attempt=Pick(lambda model: model.spools), whole_host=FLAG)
def sync(world, *, attempt, whole_host):
    """Upload one spool or all of a host, and discard those that the store rejects."""
    model = world.model
    chosen = [each for each in model.spools if each is attempt or (whole_host and each.host == attempt.host)]
    rejected = _upload_spools(world, chosen)
    path = world.spool(attempt.host) if whole_host else attempt.directory
    if not path.exists():
        return
    with accepted_if(not rejected):
        world.cli("sync", path)
    assert [each for each in chosen if any(each.directory.glob("*"))] == rejected
    for each in rejected:
        _discard(world, each)


def _hand_over(world, attempt, run=None):
    _upload_spools(world, attempts.earlier_spools(world.model, attempt, run))


def _upload_spools(world, spools):
    """Upload spools in the model, and return the rejected ones. Those that are overtaken never reach the store."""
    rejected = []
    for each in spools:
        if attempts.is_overtaken(world.model, each):
            _discard(world, each)
        elif not attempts.upload_spool(world.model, each):
            rejected.append(each)
    return rejected


def _discard(world, attempt):
    world.cli("sync", "--discard", attempt.directory)
    world.model.spools.remove(attempt)


def _new_attempt(world, *, key=None, step, **fields):
    started_ms = time.time_ns() // 1_000_000
    while time.time_ns() // 1_000_000 == started_ms:  # the store orders attempts by their millisecond
        pass
    keyed = key is not None
    return Attempt(started=world.model.tick(), key=key, step=step if keyed else None, **fields)


def _start_run(world, attempt, **options):
    fields = {name: getattr(attempt, name) for name in ("name", "experiment", "key", "step", "reopen")}
    return world.synod.start_run(**fields, **options, **OPTIONS, **world.address)


def _open(world, attempt, begin):
    spool = world.spool(attempt.host)
    before = set(spool.glob("*"))
    with world.on_host(attempt.host):
        world.handles[attempt] = Recording(begin(), "Run", world.calls)
    (attempt.directory,) = set(spool.glob("*")) - before
    world.model.processes.append(attempt)


def _start(world, attempt, run, begin):
    started = attempts.start(world.model, attempt, run, leased=True)
    with accepted_if(started):
        _open(world, attempt, begin)
    if started:
        handle, run = world.handles[attempt], attempt.run
        handle.flush()
        assert run.id in {0, handle.id}, "the attempt has continued another run"
        run.id, run.mlflow_id = handle.id, run.mlflow_id or handle.execution.external_id
    return started


def _work(world, attempt, work, end):
    for action in work:
        _log(world, attempt, action)
    if attempt.run is not None and end in {None, "crash"}:
        world.handles[attempt].flush()
        attempts.flush(world.model, attempt)
    if end == "crash":
        _crash(world, attempt)
    elif end is not None:
        _finish(world, attempt, end)


def _log(world, attempt, action):
    handle, model = world.handles[attempt], world.model
    match action:
        case ("point", name, step):
            value = float(model.tick())
            if step is None and attempt.run is not None:
                handle.log_metrics({name: value})
                step = attempt.next_step
            else:
                handle.log(step := step or 0, {name: value})
            record, attempt.next_step = ("point", name, step, value), step + 1
            attempt.last_step = step
        case ("media", kind, step):
            is_default = step is None and attempt.run is not None
            step = attempt.next_step if is_default else step or 0
            with internals.spooled_media() as files:
                handle.log({kind: new_media(kind, model.tick())}, step=None if is_default else step)
            record, attempt.next_step = ("media", *files[0], model.tick(), step), step + 1
        case ("param", (name, value)):
            handle.log_params({name: value})
            record = ("param", name, value)
        case ("file", name, keep):
            content, pattern = model.new_content(), CHECKPOINTS if keep and fnmatchcase(name, CHECKPOINTS) else None
            handle.log_artifact(content, name, keep=keep, pattern=pattern)
            record = ("file", name, content, model.tick(), keep, pattern)
        case ("model", name, keep, alias):
            if attempt.run is None:
                alias = None  # it could arrive after a later move
            content = model.new_content()
            handle.log_model(world.new_file(content), name, keep=keep, aliases=alias or ())
            record = ("model", name, content, model.tick(), keep, alias, attempt.last_step)
        case _:
            handle.set_tags({action[1]: action[2]})
            record = action
    attempt.unsent.append(record)


def new_media(kind, token):
    """Return a value whose file has bytes of its own."""
    values = {
        "image": synod.Image(b"\x89PNG %d" % token),
        "histogram": synod.Histogram(counts=[token], edges=[0, 1]),
        "table": synod.Table([[token]]),
    }
    return values[kind]


def _finish(world, attempt, state, via="Run.finish"):
    model, handle = world.model, world.handles.pop(attempt)
    model.processes.remove(attempt)
    attempt.unsent += [("traceback",), ("end", state)] if state == FAILED else [("end", state)]
    owns = attempts.owns_run(model, attempt)
    with accepted_if(attempt.run is None or state != COMPLETE or (owns and attempt.run.unfinished)):
        handle.complete() if via == "Run.complete" else handle.finish(ERRORS[state])
    if attempt.run is None:
        model.spools.append(attempt)
    elif owns:
        attempts.flush(model, attempt)
    else:
        internals.discard_spool(handle.target)  # like every spool that is overtaken


def _crash(world, attempt):
    model = world.model
    internals.kill(world.md.target, world.handles.pop(attempt).target)
    model.processes.remove(attempt)
    model.spools = sorted([*model.spools, attempt], key=lambda each: each.started)
    if attempts.owns_run(model, attempt) and attempt.run.leased:
        attempt.run.end(FAILED, expired=True)
