"""The model of trainings: how an attempt starts, and what its records do to the run.

It has no rules for what arrives out of order, which is left to `tests.laws`.

A record is one of ``("point", name, step, value)``, ``("param", name, value)``, ``("tag", name, value)``,
``("file", name, content, time, keep, pattern)``, ``("model", name, content, time, keep, alias, step)``,
``("media", name, content, time, step)`` and ``("end", state)``, which for a failure follows ``("traceback",)``.
"""

from tests.model.promotions import record_moves
from tests.model.records import CANCELED, COMPLETE, FAILED, RUNNING, File, set_tag


def find_keyed_run(model, attempt):
    """Prefer a member of the experiment, which may have had another name, to a run that has left it."""
    experiment = model.find_experiment(attempt.experiment)
    runs = [run for run in reversed(model.runs) if run.key and run.key[1] == attempt.key]
    names = [attempt.experiment, *(experiment.former_names if experiment else ())]
    members = [run for name in names for run in runs if run.key[0] == name and run.experiment is experiment]

    def is_spared(run):
        is_name_taken = experiment is not None and attempt.experiment in run.experiment.former_names
        return attempt.step == 0 or (attempt.step is not None and is_name_taken)

    return next(iter(members or [run for run in runs if run.key[0] == attempt.experiment and not is_spared(run)]), None)


def start(model, attempt, run=None, *, leased):
    """Create or resume the attempt's run. Returns False if it is complete and stays so."""
    run = run or find_keyed_run(model, attempt)
    if run is None:
        key = None if attempt.key is None else (attempt.experiment, attempt.key)
        is_taken = any(each.mlflow_id == attempt.mlflow_id for each in model.runs)  # by a run that the key spares
        run = model.add_run(attempt.name, attempt.experiment, key=key, mlflow_id="" if is_taken else attempt.mlflow_id)
    elif run.state == COMPLETE and leased and not attempt.reopen:
        return False
    if attempt.step is not None:
        run.points = [point for point in run.points if point[1] < attempt.step]
        run.files = [file for file in run.files if file.step is None or file.step < attempt.step]
    for output in (*run.files, *run.versions):
        if output.uploaded and output.order[1] > attempt.started:
            # MLflow's client names no attempt, so this is the latest one's, whenever its spool is synced.
            output.late_owner = attempt.started
        elif attempt.step is not None:
            output.is_cut_off |= attempt.step == 0 or (output.step is not None and output.step > attempt.step)
    attempt.run = run
    steps = [step for _, step, _ in run.points] + [file.step for file in run.files if file.step is not None]
    attempt.next_step = max(steps, default=-1) + 1 if attempt.step is None else attempt.step
    run.state, run.expired, run.owner, run.leased = RUNNING, False, attempt, leased
    run.has_traceback = False
    run.revive()
    return True


def earlier_spools(model, attempt, run=None):
    """Yield the spools that earlier attempts of the same run have left on the attempt's host."""
    run = run or find_keyed_run(model, attempt)
    for earlier in [each for each in model.spools if each.host == attempt.host]:
        same_key = attempt.key is not None and (earlier.experiment, earlier.key) == (attempt.experiment, attempt.key)
        if same_key if earlier.run is None else earlier.run is run:
            yield earlier


def is_overtaken(model, attempt):
    """Return True if a spool has something to upload, and a later attempt has its run."""
    if attempt.run is not None:
        return attempt.run in model.runs and attempt.run.owner is not attempt and bool(attempt.unsent)
    run = find_keyed_run(model, attempt)
    return run is not None and run.owner.started > attempt.started


def owns_run(model, attempt):
    return attempt.run in model.runs and attempt.run.owner is attempt


def upload_spool(model, attempt):
    """Upload what a dead process has left. Returns False if the store rejects some of it, which stays in the spool."""
    if attempt.run is None:
        start(model, attempt, leased=False)
    run = attempt.run
    if owns_run(model, attempt):
        flush(model, attempt)
        if run.unfinished:
            run.end(FAILED, expired=True)
    elif run not in model.runs:
        return False
    model.spools.remove(attempt)
    return True


def flush(model, attempt):
    """Apply the unsent records of a run's owner."""
    while attempt.unsent:
        _apply(model, attempt, attempt.unsent.pop(0))


def _apply(model, attempt, record):
    run = attempt.run
    match record:
        case ("point", name, step, value):
            run.points.append((name, step, value))
        case ("param", name, value):
            run.params[name] = str(value)
        case ("tag", name, value):
            set_tag(run, name, value)
        case ("file", name, content, time, keep, pattern):
            run.files.append(File(name, content, (attempt.started, time)))
            if keep:
                model.prune_files(run, keep, pattern or name, with_cut_off=False)
        case ("media", name, content, time, step):
            run.files.append(File(name, content, (attempt.started, time), step=step))
        case ("model", name, content, time, keep, alias, step):
            version = model.add_version(name, content, run, order=(attempt.started, time), step=step)
            if alias and run.state == CANCELED:
                attempt.withheld[name, alias] = version
            elif alias:
                attempt.withheld.pop((name, alias), None)
                version.model.aliases[alias] = version
                record_moves(model)
            if keep:
                model.prune_versions(run, keep, name, with_cut_off=False, spared=attempt.withheld.values())
        case ("traceback",):
            run.has_traceback = True
        case ("end", state) if run.unfinished:
            if run.deleted and not run.leased:
                run.revive()  # it was deleted while it looked like a failure
            run.end(state)
