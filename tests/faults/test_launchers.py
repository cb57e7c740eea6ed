"""The ranks of a job as real processes, in the environments that Slurm, Open MPI and torchrun give them."""

import uuid

import pytest

from tests.faults.trainings_support import endpoints, lab  # noqa: F401 - fixtures
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture

pytestmark = pytest.mark.slow

RANK = """
    with synod.start_run(key=os.environ["KEY"], exit_timeout_s=5) as run:
        run.log_metrics({"rank" + os.environ["NUMBER"]: 1.0})
        say(run.id, run.is_owner)
        if run.is_owner:
            input()
"""


def mpirun(rank, **slurm):
    return {"OMPI_COMM_WORLD_SIZE": "3", "OMPI_COMM_WORLD_RANK": str(rank), "PMIX_NAMESPACE": "job@1", **slurm}


LAUNCHES = {
    # The first node's ranks are children of the batch script. The others inherit the variables of their node's daemon.
    "mpirun": [
        mpirun(0, SLURM_PROCID="0"),
        mpirun(1, SLURM_PROCID="1", SLURM_STEP_ID="0"),
        mpirun(2, SLURM_PROCID="1", SLURM_STEP_ID="0"),
    ],
    "one srun for each node": [
        {"WORLD_SIZE": "3", "RANK": str(rank), "SLURM_PROCID": "0", "SLURM_STEP_ID": str(rank)} for rank in range(3)
    ],
}


@pytest.mark.parametrize(("launch", "offline"), [("mpirun", ""), ("one srun for each node", ""), ("mpirun", "1")])
def test_ranks_in_other_job_steps_join(lab, launch, offline):  # noqa: F811
    job = {"SLURM_JOB_ID": "4711", "KEY": uuid.uuid4().hex, "SYNOD_OFFLINE": offline}
    ranks = [lab.start(RANK, NUMBER=str(rank), **job, **each) for rank, each in enumerate(LAUNCHES[launch])]
    started = [rank.read_line().split() for rank in ranks]
    assert [is_owner for _, is_owner in started] == ["True", "False", "False"]
    ranks[0].resume()
    for rank in ranks:
        rank.succeeds()
    (run,) = {each["id"] for each in lab.command("md", "sync")} if offline else {int(run) for run, _ in started}
    assert (lab.md.get(run).state, lab.spooled()) == ("COMPLETE", [])
    assert [lab.steps(run, f"rank{rank}") for rank in range(3)] == [[0]] * 3


@pytest.mark.parametrize("ending", ["pass", "run.output('Model')", "os.kill(os.getpid(), signal.SIGKILL)"])
def test_a_rank_alone_resumes_the_run_of_a_rank_0(lab, ending):  # noqa: F811
    failed = lab.md.put_execution("Train", state="FAILED").id
    timeout_s = 1 if ending == "pass" else 30  # the end waits this long for rank 0
    lab.md.tag(failed, {"synod.rank": "0"})
    training = lab.start(
        f"""
        from synod.metadata.tracking.processes import ranks
        ranks.JOIN_TIMEOUT_S = 0.1
        with synod.start_run(resume={failed}, params=dict(lr=0.1), exit_timeout_s={timeout_s}) as run:
            assert run.id == run.execution.id == {failed}
            run.log_metrics(dict(loss=1.0))
            run.log_metrics(dict(loss=1.0))
            {ending}
        """,
        WORLD_SIZE="2",
        RANK="1",
        MASTER_PORT="1",
    )
    if killed := "kill" in ending:
        training.wait()
        lab.command("md", "sync")
    else:
        training.succeeds()
    assert (lab.md.get(failed).state, lab.steps(failed)) == ("FAILED" if killed else "COMPLETE", [0, 1])
    assert (lab.md.params(failed), len(lab.outputs(failed)), lab.spooled()) == ({"lr": 0.1}, "output" in ending, [])


@pytest.mark.parametrize(("offline", "by_id"), [("", False), ("1", False), ("", True)])
def test_a_rank_joins_the_rank_0_that_has_spawned_it(lab, offline, by_id):  # noqa: F811
    key = uuid.uuid4().hex
    run = f"resume=synod.get_run('{key}').id" if by_id else f"key='{key}'"
    child = f"import synod; synod.start_run({run}, rank=1).log_metrics(dict(own=1.0))"
    lab.start(
        f"""
        import subprocess, sys
        with synod.start_run("{key}", key="{key}") as run:
            if {by_id}:
                run.flush()
            subprocess.run([sys.executable, "-c", {child!r}], check=True)
        """,
        SYNOD_OFFLINE=offline,
    ).succeeds()
    if offline:
        lab.command("md", "sync")
    (run,) = lab.md.find("synod.run", f"name = '{key}'")
    assert (lab.steps(run.id, "own"), lab.spooled()) == ([0], [])
