"""Tests of `synod bench study`: definitions, planning, comparison with published values, and the page."""

import re
import shlex
from typing import Any

import pytest
from click.testing import CliRunner

from bench.report import experiments_of
from bench.results import Manifest, Resources, ResultSet, RunResult, read_results
from bench.runs.load_checks import require_effective_loads
from bench.runs.planning import plan_suite
from bench.study.cli import study
from bench.study.comparison import by_formula, findings, rows_of
from bench.study.conclusions import conclusion_table
from bench.study.config import BASE, StudyFigure, figures, published, select_figures
from bench.study.html_report import command_of
from bench.study.plots import inline_svg
from bench.study.scalability import core_scaling, describe_scalability
from bench.study.suite import StudyOptions, experiment_name, framework_costs, suite_of
from bench.suites.config import SuiteError
from replica.consensus.interface import ConfigurationError
from replica.consensus.registry import find_protocol
from tests.unit.bench.result_fixtures import run_result


def figure(name: str) -> StudyFigure:
    return select_figures([name])[0]


def loadable(protocol: str) -> bool:
    try:
        find_protocol(protocol)
    except ConfigurationError:
        return False
    return True


# ---------------------------------------------------------------------------------------------------------- definitions


def test_every_published_value_has_a_series_and_a_source():
    sources, values = published()
    assert values
    for each in values:
        visible = figure(each.figure)
        assert each.series in {series.published or series.name for series in visible.series}, each.series
        assert sources[each.source].authors
        assert sources[each.source].accuracy
        count = max(1, len(each.at))
        for listed in (each.rate, each.ms, *each.regions.values()):
            assert len(listed) in {0, count}, each


def test_published_axis_values_are_among_those_run():
    for each in published()[1]:
        if each.at:
            assert set(each.at) <= {float(value) for value in figure(each.figure).experiment["sweep"]["values"]}


def test_figures_are_selected_by_name_or_number():
    assert [each.name for each in select_figures(["3", "lan"])] == ["lan", "conflict"]
    assert select_figures([]) == figures()
    with pytest.raises(SuiteError, match=r"there is no '99' \(available: 1 lan, "):
        select_figures(["99"])


# ------------------------------------------------------------------------------------------------------------- planning


@pytest.mark.heavy
def test_all_figures_form_one_runnable_suite():
    suite, left = suite_of(StudyOptions(figures=figures()))
    plans = plan_suite(suite).plans
    assert {plan.entry.target for plan in plans} == {"simulated"}
    require_effective_loads(plans)
    planned = {plan.experiment.name for plan in plans}
    for visible in figures():
        assert experiment_name(visible.name) in planned
    wanted = {series.protocol for visible in figures() for series in visible.series}
    for protocol in wanted:
        run = any(plan.entry.protocol == protocol for plan in plans)
        missing = any(f"'{protocol}'" in each.reason for each in left)
        assert run is loadable(protocol), protocol
        assert missing is not loadable(protocol), protocol


def test_a_missing_protocol_is_omitted_until_it_is_installed(monkeypatch):
    def without_it(name: str) -> Any:
        return find_protocol("missing" if name == "wankeeper" else name)

    wanted = StudyOptions(figures=select_figures(["locality"]), settings=(BASE,))
    with monkeypatch.context() as patched:
        patched.setattr("bench.study.suite.find_protocol", without_it)
        suite, left = suite_of(wanted)
    assert [(each.what, each.reason) for each in left] == [("WanKeeper", "protocol: there is no protocol 'missing'")]
    assert "WanKeeper" not in {entry.label for entry in suite.targets}
    suite, left = suite_of(wanted)
    assert "WanKeeper" in {entry.label for entry in suite.targets}
    assert left == []


def test_a_setting_applies_only_the_options_that_a_protocol_has():
    suite, _ = suite_of(StudyOptions(figures=select_figures(["lan"]), settings=("single",)))
    plans = plan_suite(suite).plans
    for plan in plans:
        assert not plan.shape.batching
        assert plan.shape.durability == "sync"
    assert {plan.shape.options["q2"] for plan in plans if plan.entry.protocol == "fpaxos"} == {3}


def test_a_setting_can_override_the_workload_and_per_series_values():
    def plans(name, setting):
        suite, _ = suite_of(StudyOptions(figures=select_figures([name]), settings=(setting,)))
        return {plan.entry.protocol: plan for plan in plan_suite(suite).plans}

    assert {name: plan.shape.replicas for name, plan in plans("lan", "zone").items()} == {
        "multipaxos": 9, "wankeeper": 3,
    }  # fmt: skip
    assert plans("locality", "widest")["vpaxos"].workload.locality.deviation == 0.08
    costs = {name: plan.shape.simulated for name, plan in plans("replicas", "requests").items()}
    assert costs["multipaxos"]["leader_reads"] == 1
    assert costs["epaxos"]["frame_s"] == 2 * costs["multipaxos"]["frame_s"]
    assert costs["epaxos"]["serve_s"] == costs["multipaxos"]["serve_s"] == 15 * costs["multipaxos"]["frame_s"]


def test_framework_costs_reproduce_the_studys_service_time():
    costs = framework_costs()
    assert 1 / (18 * costs["frame_s"]) == pytest.approx(9000, rel=0.05)
    assert sum(costs.values()) == costs["frame_s"]


def test_a_small_scale_shortens_runs_but_keeps_the_per_object_rate():
    for name in ("lan", "locality"):
        whole, _ = suite_of(StudyOptions(figures=select_figures([name]), settings=(BASE,)))
        quick, _ = suite_of(StudyOptions(figures=select_figures([name]), settings=(BASE,), scale=0.1))
        before, after = whole.experiments[0], quick.experiments[0]
        if name == "lan":
            assert after.load.seconds < before.load.seconds
            assert after.sweep is not None
            assert before.sweep is not None
            assert len(after.sweep.values) < len(before.sweep.values)
        else:
            assert after.load.seconds == before.load.seconds
            each = before.load.rate / before.changes["keys"]
            assert after.load.rate / after.changes["keys"] == pytest.approx(each)


def test_real_runs_skip_figures_that_need_more_cores():
    suite, left = suite_of(StudyOptions(figures=select_figures(["lan", "wan"]), cores=2))
    assert {entry.target for entry in suite.targets} == {"synod"}
    assert {each.name for each in suite.experiments} == {"wan", "wan-unsynced"}
    assert any("a core for each replica" in each.reason for each in left)


@pytest.mark.parametrize(
    ("wanted", "said"),
    [
        ({"series": ("Paxas",)}, "--series: there is no 'Paxas'"),
        ({"settings": ("mood",)}, "--setting: there is no 'mood'"),
        ({"series": ("Paxos",), "settings": ("slow",)}, "nothing is left to run"),
    ],
)
def test_unknown_series_and_settings_are_rejected(wanted, said):
    with pytest.raises(SuiteError, match=said):
        suite_of(StudyOptions(figures=select_figures(["conflict"]), **wanted))


def test_a_printed_command_plans_the_same_run():
    visible = figure("conflict")
    whole, _ = suite_of(StudyOptions(figures=(visible,), seed=7))
    original = next(
        plan
        for plan in plan_suite(whole).plans
        if (plan.experiment.name, plan.label, plan.point.value) == ("conflict-committed", "EPaxos", 40.0)
    )
    words = shlex.split(command_of("conflict", "EPaxos", "committed", 40.0, given=["--seed", "7"]))
    assert words[:3] == ["synod", "bench", "study"]
    with study.make_context("study", words[3:]) as context:
        given = context.params
    again, _ = suite_of(
        StudyOptions(figures=select_figures(given["names"]), series=given["series"],
                     settings=given["settings"], at=given["values"],
               seed=given["seed"])
    )  # fmt: skip
    (plan,) = plan_suite(again).plans
    assert (plan.id, plan.seed, plan.shape, plan.load, plan.workload) == (
        original.id, original.seed, original.shape, original.load, original.workload,
    )  # fmt: skip


# ------------------------------------------------------------------------------------------------------------ comparing


@pytest.mark.heavy
def test_a_study_without_a_finished_run_ends_in_a_message(tmp_path):
    (tmp_path / "costs.json").write_text("{}")
    arguments = ["--figure", "wan", "--for", "0.01", "--costs", f"{tmp_path}/costs.json", "--into", f"{tmp_path}/out"]
    done = CliRunner().invoke(study, arguments, catch_exceptions=False)
    assert (done.exit_code, "it needs at least one finished run" in done.output) == (130, True)


def views(*runs: RunResult) -> dict[str, Any]:
    directory = ResultSet(path=None, manifest=Manifest(name="study"), runs=list(runs), missing=[], problems=[])  # type: ignore[arg-type]
    return {view.name: view for view in experiments_of(directory)}


def conflicting(setting: str, california: float, **fields: Any) -> list[RunResult]:
    """EPaxos with the published latencies, but for California."""
    others = next(each for each in published()[1] if (each.figure, each.series) == ("conflict", "EPaxos"))
    return [
        run_result(
            experiment_name("conflict", setting), "EPaxos", value, axis="workload.conflict.percent",
            regions={name: california if name == "california" else ms[place] for name, ms in others.regions.items()},
            **fields,
        )
        for place, value in enumerate(others.at)
    ]  # fmt: skip


def test_both_configurations_have_findings_and_ablations_have_none():
    visible = figure("conflict")
    result = views(*conflicting("", 300.0), *conflicting("slow", 290.0), *conflicting("study", 97.0))
    defaults, like_study = findings(visible, rows_of(visible, result, published()[1]))
    assert (defaults.agree, like_study.agree, like_study.rows) == (12, 17, 18)
    assert "published 50 ms" in defaults.summary
    assert findings(visible, rows_of(visible, views(*conflicting("study", 97.0)), published()[1])) == [like_study]


@pytest.mark.heavy
def test_the_studys_configuration_is_the_same_for_all_rows():
    planned = plan_suite(suite_of(StudyOptions(figures=figures(), settings=("study",)))[0])
    assert not planned.skipped
    assert {(plan.shape.durability, plan.shape.batching) for plan in planned.plans} == {("none", False)}
    assert len({str(plan.shape.simulated | {"throttle": 0}) for plan in planned.plans if plan.label != "EPaxos"}) == 1
    throttles = {(plan.experiment.name, plan.shape.simulated["throttle"]) for plan in planned.plans}
    assert len(throttles) == len(dict(throttles)), "the series of a figure have the same clients"
    assert {plan.experiment.name for plan in planned.plans} >= {f"{each.figure}-study" for each in published()[1]}


@pytest.mark.parametrize(
    ("paxos", "wpaxos", "text", "outcome"),
    [
        ((100, 101), (135, 130), "1.34× Paxos", "reproduced (1.34)"),
        ((100, 100), (90, 90), "0.90× Paxos", "not reproduced (0.90)"),
        ((100, 100), (100, 134), "at least 134 operations/s", "undecided: no peak"),
        ((60, 100), (134, 134), "134 operations/s", "undecided: no peak"),
    ],
)
def test_a_throughput_that_still_grows_is_a_lower_bound_and_decides_nothing(paxos, wpaxos, text, outcome):
    runs = [
        run_result("lan", label, load, axis="load.in_flight", throughput=rate)
        for label, rates in (("Paxos (multipaxos)", paxos), ("WPaxos", wpaxos))
        for load, rate in zip((576, 1152), rates, strict=True)
    ]
    rows = rows_of(figure("lan"), views(*runs), published()[1])
    assert (rows[1].text(BASE), rows[1].agrees()) == (text, outcome.startswith("reproduced"))
    assert conclusion_table({"lan": rows}).rows[0][2:] == ["1.34", outcome, "not run"]


@pytest.mark.parametrize(
    ("vpaxos_ms", "outcome"),
    [(9.8, "tie with VPaxos"), (10.3, "tie with VPaxos"), (20.0, "reproduced"), (5.0, "not reproduced")],
)
def test_a_lead_within_five_percent_is_a_tie(vpaxos_ms, outcome):
    visible = figure("locality")
    latencies = {"WPaxos, f_z = 0": 10.0, "WanKeeper": 16.1, "VPaxos": vpaxos_ms}
    runs = [
        run_result("locality-study", each.label, "", regions={"japan": latencies.get(each.name, 100.0)})
        for each in visible.series
    ]
    rows = rows_of(visible, views(*runs), published()[1])
    assert conclusion_table({"locality": rows}).rows[0][-1].startswith(f"{outcome} (")


@pytest.mark.parametrize("scale", [0.05, 1.0])
def test_locality_is_measured_after_even_remote_clients_have_used_their_keys_often(scale):
    suite, _ = suite_of(StudyOptions(figures=select_figures(["locality"]), settings=(BASE, "study"), scale=scale))
    japan_to_ohio_s = 0.16
    for plan in plan_suite(suite).plans:
        load = plan.load
        rate = load.rate if load.loop == "open" else load.in_flight / japan_to_ohio_s
        assert rate * load.warm_up_s / plan.workload.keys >= 15


def test_the_commit_to_execution_delay_is_subtracted_if_measured():
    visible = figure("conflict")
    waits = {"answered_california": 10, "waited_us_california": 10 * 200_000}
    result = views(*conflicting("", 300.0), *conflicting("committed", 300.0, counters=waits))
    rows = [row for row in rows_of(visible, result, published()[1]) if row.region == "california"]
    for row in rows:
        assert row.ours is not None
        assert row.found["committed"] == pytest.approx(row.ours - 200, rel=0.01)


def test_throughputs_of_different_machines_are_compared_as_multiples():
    visible = figure("lan")
    runs = [
        run_result("lan", label, load, axis="load.in_flight", throughput=throughput)
        for load in (288, 576)
        for label, throughput in (("Paxos (multipaxos)", 50_000.0), ("WPaxos", 67_000.0), ("EPaxos", 10_000.0))
    ]
    result = {
        (each.series.name, each.agree == each.rows): each.summary
        for each in findings(visible, rows_of(visible, views(*runs), published()[1]))
    }
    assert "1.34×" in result["WPaxos", True]
    assert "0.20× Paxos, published 0.94× Paxos" in result["EPaxos", False]
    assert "8\N{NARROW NO-BREAK SPACE}170" in result["Paxos", False]


def test_results_with_only_message_costs_are_compared_with_the_formulas():
    runs = [
        run_result("lan-framework", label, 576, axis="load.in_flight", throughput=throughput)
        for label, throughput in (("Paxos (multipaxos)", 9_000.0), ("WPaxos", 26_000.0), ("FPaxos", 9_000.0))
    ]
    ((series, predicted, ours),) = by_formula(figure("lan"), views(*runs))
    assert series.name == "WPaxos"
    assert predicted == pytest.approx(3.0)
    assert ours == pytest.approx(26 / 9)
    assert by_formula(figure("lan"), {}) == []


# ---------------------------------------------------------------------------------------------------------- scalability


def grown(label: str, rates: dict[int, float], busy: float = 1.0) -> list[RunResult]:
    """Runs of five measured seconds in which the leader is busy for ``busy`` of them, and the others for a tenth."""
    return [
        run_result(
            "replicas", label, count, axis="cluster.replicas", throughput=rate,
            resources=[
                Resources(name=f"replica {n}", replica=n, cpu_user_s=5 * busy * (1.0 if n == 1 else 0.1))
                for n in range(1, count + 1)
            ],
            deployment={"replicas": count},
        )
        for count, rate in rates.items()
    ]  # fmt: skip


def test_the_scalability_text_reports_where_a_protocol_stops_scaling():
    visible = figure("replicas")
    result = views(
        *grown("Paxos (multipaxos)", {3: 10_000.0, 9: 4_000.0}),
        *grown("KPaxos", {3: 10_000.0, 5: 16_000.0, 9: 16_500.0}),
        *grown("PigPaxos", {3: 10_000.0, 9: 20_000.0}),
    )
    message = {series.name: text for series, text in describe_scalability(visible, result)}
    assert message["Paxos"].startswith("does not scale: 0.40 times")
    assert message["KPaxos"].startswith("stops scaling at 5")
    assert message["PigPaxos"].startswith("scales up to 9")


def test_single_machine_throughput_is_cpu_bound_and_capped():
    visible = figure("replicas")
    (machine,) = core_scaling(visible, views(*grown("PigPaxos", {3: 1.0, 9: 10_000.0})))
    # 10 000 operations per second keep 1.8 cores busy.
    assert machine.total_us == pytest.approx(180)
    assert machine.cores_wanted == pytest.approx(1.8)
    assert dict(machine.by_cores)[1] == pytest.approx(10_000 / 1.8)
    assert dict(machine.by_cores)[2] == dict(machine.by_cores)[32] == 10_000


# ------------------------------------------------------------------------------------------------------------- the page


def test_inline_plots_have_unique_ids_and_theme_colours():
    drawn = b'<?xml version="1.0"?><svg><g id="a"><use href="#b" style="fill: #222222; stroke: #0072b2"/></g></svg>'
    text = inline_svg(drawn, "lan")
    assert text.startswith("<svg>")
    assert 'id="lan-a"' in text
    assert 'href="#lan-b"' in text
    assert "fill: var(--ink); stroke: #0072b2" in text


@pytest.mark.heavy
def test_a_study_runs_and_writes_a_self_contained_page(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "costs.json").write_text("{}")
    arguments = ["--figure", "conflict", "--series", "EPaxos", "--series", "Paxos", "--at", "0", "--at", "100"]
    arguments += ["--setting", "none", "--setting", "committed", "--scale", "0.1", "--costs", "costs.json"]
    done = CliRunner().invoke(study, [*arguments, "--into", "results"])
    assert done.exit_code == 0, done.output
    result_set = read_results(tmp_path / "results")
    assert len(result_set.runs) == 6
    assert {run.verdict.answer for run in result_set.runs} == {"ok"}
    page = (tmp_path / "results/study.html").read_text()
    assert "All 6 points are linearizable" in page
    assert "digitised" in page
    assert "<script" not in page
    assert not re.findall(r'(?:src|href)="(?!#|data:)', page), "it loads nothing"
    assert "synod bench study --figure conflict --series EPaxos --setting committed --at 100 --seed 1" in page
    # The same command has nothing left to do.
    again = CliRunner().invoke(study, [*arguments, "--into", "results"])
    assert again.exit_code == 0, again.output
    assert "6 of them already done" in again.output


def test_the_figure_option_can_be_repeated():
    done = CliRunner().invoke(study, ["--list", "--figure", "lan", "--figure", "reads,groups"])
    assert [line.split()[1] for line in done.output.splitlines() if line[:1].isdigit()] == ["lan:", "reads:", "groups:"]


def test_the_list_names_figures_series_and_settings():
    done = CliRunner().invoke(study, ["--list"])
    assert done.exit_code == 0, done.output
    for visible in figures():
        assert visible.title in done.output
