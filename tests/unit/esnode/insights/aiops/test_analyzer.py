"""Tests which drops in a job's speed the agent reports as incidents, and which root
cause it names.
"""

import msgspec
import pytest

from cluster.base.structs import replace
from esnode.insights.aiops.analyzer import Analyzer
from esnode.insights.aiops.model import Cause, GpuSample, Observation, Signal, Temperature
from esnode.insights.aiops.rates import CounterRates
from esnode.insights.aiops.sampling import sample_gpus
from esnode.insights.aiops.state_file import State
from esnode.model.readings.app import AppReading, TokenCount
from esnode.model.readings.snapshot import AppState
from tests.support.harness.control.slowdowns import FAULTS, FaultyNode, run_scenario

BUSY = GpuSample(
    index=0, utilization_ratio=0.99, clock_hertz=2e9, tokens_per_second=1000, requests=32,
    temperature_celsius=65, throttle_reasons=(), draw_watts=600, limit_watts=700, jobs=("llm",),
)  # fmt: skip
HOT = replace(
    BUSY, clock_hertz=1.2e9, temperature_celsius=90, throttle_reasons=("hw_thermal_slowdown",)
)


def analyse(*phases, step=5):
    """Analyse two normal minutes, then these phases of (seconds, changes to a busy GPU)."""
    analyzer = Analyzer()
    samples = [
        replace(BUSY, **changes)
        for seconds, changes in ((120, {}), *phases)
        for _ in range(seconds // step)
    ]
    for number, sample in enumerate(samples):
        at = number * step
        analyzer.observe(Observation(at_seconds=at, unix_seconds=at, gpus={"a": sample}))
    return list(analyzer.incidents)


@pytest.mark.parametrize("setting", ["alone", "irrelevant", "overlapping"])
@pytest.mark.parametrize("fault", FAULTS)
def test_the_injected_fault_ranks_first(fault, setting):
    node, right = run_scenario(fault, setting, seed=1)
    assert node.incidents[0].causes[0].cause in right
    assert node.incidents[0].timestamp_ms > 120_000


def test_the_gpus_of_one_job_share_an_incident():
    node, _ = run_scenario("drops", "alone", seed=1)
    assert [(found.gpu_indices, found.jobs) for found in node.incidents] == [
        ([0, 1], ("ml/train",))
    ]


def test_a_job_that_writes_its_results_and_ends_is_no_incident():
    node = FaultyNode()
    node.run(60)
    node.load = 0.0
    node.start_condition("io")
    node.run(120)
    assert node.incidents == []


@pytest.mark.parametrize(
    ("seconds", "changes"),
    [
        (10, {"utilization_ratio": 0.2}),
        (
            300,
            {"utilization_ratio": 0.0, "tokens_per_second": 0, "requests": 0, "clock_hertz": 3e8},
        ),
        (300, {"utilization_ratio": 0.6, "tokens_per_second": 300, "requests": 8}),
        (300, {"utilization_ratio": 0.4, "jobs": ("next",)}),
        (300, {"utilization_ratio": None, "clock_hertz": None, "tokens_per_second": None}),
        (300, {"clock_hertz": 1.5e9, "draw_watts": 700}),
    ],
    ids=["brief", "no requests", "fewer requests", "next job", "unknown", "heavier kernels"],
)
def test_benign_changes_raise_no_incident(seconds, changes):
    assert analyse((seconds, changes), (60, {})) == []


@pytest.mark.parametrize("step", [2, 5, 30])
@pytest.mark.parametrize(
    ("source", "cause", "text"),
    [
        ("rack", Cause.POWER, "from 700 to 300 W by a power budget"),
        ("temporary", Cause.POWER, "by a temporary power limit"),
        ("fallback", Cause.POWER, "by the fallback budget"),
        ("emergency", Cause.POWER, "by the rack's emergency throttle"),
        ("gate", Cause.POWER, "while its power gate is closed"),
        ("other", Cause.POWER, "other than esnode"),
        ("thermal", Cause.THERMAL, "by thermal management"),
    ],
)
def test_a_cap_costs_tokens_at_full_utilization(source, cause, text, step):
    capped = {"tokens_per_second": 750, "clock_hertz": 1.8e9, "limit_watts": 300, "draw_watts": 300}
    (incident,) = analyse((900, capped | {"limit_source": source}), (120, {}), step=step)
    assert incident.symptom == "throughput fell from 1,000 to 750 tokens/s"
    assert incident.causes[0].cause is cause
    assert text in incident.causes[0].evidence
    assert (incident.timestamp_ms, incident.ended_ms) == (120_000, 1_020_000)


@pytest.mark.parametrize(
    ("first", "then"),
    [
        ("rack", "job"),
        ("temporary", "job"),
        ("emergency", "rack"),
        ("emergency", "temporary"),
        ("temporary", "rack"),
        ("fallback", "rack"),
        ("gate", "rack"),
        ("policy", "rack"),
    ],
)
def test_incident_ends_when_another_source_sets_the_limit(first, then):
    low = {"tokens_per_second": 400, "limit_watts": 203, "draw_watts": 203, "limit_source": first}
    own = {"tokens_per_second": 460, "limit_watts": 250, "draw_watts": 250, "limit_source": then}
    (incident,) = analyse((120, low | {"clock_hertz": 8e8}), (120, own | {"clock_hertz": 9e8}))
    assert incident.ended_ms == 240_000


def feed(analyzer, start, sample, signals=()):
    for at in range(start, start + 60, 5):
        analyzer.observe(
            Observation(at_seconds=at, unix_seconds=at, gpus={"a": sample}, signals=signals)
        )


def test_an_ongoing_incident_outlasts_a_restart():
    analyzer = Analyzer()
    feed(analyzer, 0, BUSY)
    feed(analyzer, 60, HOT)
    stored = State(incidents=list(analyzer.incidents), open_dips=analyzer.open_dips)
    state = msgspec.json.decode(msgspec.json.encode(stored), type=State)
    analyzer = Analyzer(state.incidents, state.open_dips)
    analyzer.observe(Observation(at_seconds=195, unix_seconds=195, gpus={}))
    feed(analyzer, 200, HOT)
    feed(analyzer, 260, BUSY)
    assert [incident.ended_ms for incident in analyzer.incidents] == [260_000]


def test_host_pressure_does_not_explain_a_lost_gpu():
    analyzer = Analyzer()
    signals = [
        Signal(cause=cause, key=cause, evidence="", next_step="", level=4)
        for cause in (Cause.CPU, Cause.GPU_FAULT)
    ]
    feed(analyzer, 0, BUSY)
    feed(analyzer, 60, GpuSample(is_lost=True), signals)
    assert [finding.cause for finding in analyzer.incidents[0].causes] == [Cause.GPU_FAULT]


def test_a_periodic_unexplained_dip_is_reported_once():
    (incident,) = analyse(*[(30, {"utilization_ratio": 0.3}), (120, {})] * 10)
    assert incident.causes[0].cause is Cause.UNKNOWN


def test_a_server_that_hangs_with_requests_is_an_ongoing_incident():
    (incident,) = analyse((600, {"utilization_ratio": 0.0, "tokens_per_second": 0}))
    assert incident.ended_ms is None


@pytest.mark.parametrize(
    ("neighbour", "peer_celsius", "peer_watts", "advice"),
    [
        (BUSY, 40, 100, "this GPU's fan"),
        (HOT, 40, 100, "this node's fans"),
        (HOT, 60, 600, "this node's fans"),
        (HOT, 60, 100, "the rack's cooling"),
    ],
)
def test_peer_temperatures_distinguish_a_bad_fan_from_a_hot_rack(
    neighbour, peer_celsius, peer_watts, advice
):
    analyzer = Analyzer()
    for at in range(0, 120, 5):
        first, second, celsius, watts = (
            (BUSY, BUSY, 40, 100) if at < 60 else (HOT, neighbour, peer_celsius, peer_watts)
        )
        rack = {"n2": Temperature(celsius=celsius, draw_watts=watts, is_overheating=False)}
        analyzer.observe(
            Observation(at_seconds=at, unix_seconds=at, gpus={"a": first, "b": second}, rack=rack)
        )
    (incident,) = analyzer.incidents
    assert advice in incident.causes[0].next_step


def test_the_token_rate_ignores_prompts_and_is_unknown_across_a_restart():
    node, rates, speeds = FaultyNode(), CounterRates(), []
    node.run(20)
    for snapshot, total in zip(node.snapshots, (100, 600, 10, 60), strict=True):
        tokens = tuple(
            TokenCount(model="m", kind=kind, tokens_total=total)
            for kind in ("prompt", "generation")
        )
        app = AppState(endpoints=(AppReading(endpoint="e", engine="vllm", tokens=tokens),))
        rates.next_round()
        speeds.append(
            sample_gpus(replace(snapshot, app=app), (), str, rates)[node.uuid].tokens_per_second
        )
    assert speeds == [None, 100, None, 10]


def test_further_drop_with_the_same_cause_ends_the_earlier_incident():
    def capped(watts, hertz):
        return {
            "limit_watts": watts, "draw_watts": watts, "clock_hertz": hertz,
            "throttle_reasons": ("sw_power_cap",),
        }  # fmt: skip

    first, second = analyse((200, capped(450, 1.5e9)), (200, capped(250, 0.8e9)))
    assert first.causes[0].cause is second.causes[0].cause is Cause.POWER
    assert (first.ended_ms, second.ended_ms) == (second.timestamp_ms, None)


@pytest.mark.parametrize(
    ("claim", "expected"),
    [
        ("calibration", "by `esnode power calibrate`"),
        ("policy", "by an efficiency policy"),
        ("job", "by the job's own request"),
        ("emergency", "by the rack's emergency throttle"),
        ("other", "by a power budget"),
    ],
)
def test_limit_that_outlives_its_cause_is_not_blamed_on_the_budget(claim, expected):
    low = {"tokens_per_second": 400, "clock_hertz": 8e8, "limit_watts": 200, "draw_watts": 200}
    during, after = (low | {"limit_source": source} for source in (claim, "rack"))
    (incident,) = analyse((6, during), (60, after), step=2)
    assert expected in incident.causes[0].evidence
    assert (incident.ended_ms is None) == (expected == "by a power budget")
