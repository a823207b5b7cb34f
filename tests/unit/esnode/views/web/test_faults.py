"""No view understates a fault."""

import re

import pytest

from cluster.base.structs import replace
from cluster.status.condition_wire import decode_conditions, encode_conditions
from cluster.status.conditions import Condition, ConditionKind
from cluster.status.gpu_facts import GpuFacts
from cluster.status.model import ADJUSTED, RackBudgetSummary
from esnode.agent.api.names.documents import without_names
from esnode.federation.events import ClusterEvents
from esnode.federation.status.document import ReportedNodeState
from esnode.insights.accounting.report import build_report
from esnode.insights.accounting.usage import Consumer, Usage, UsagePage, UsageQuery, UsageRow
from esnode.jobs.cluster.queries.listing_wire import listed
from esnode.jobs.cluster.queries.work_digest import work_digest
from esnode.jobs.document import JobView
from esnode.jobs.model.job import Job
from esnode.model.documents.cluster import ClusterStatus
from esnode.model.job_states import Phase
from esnode.model.readings.clock_causes import SlowestGpu
from esnode.model.readings.gpu_labels import with_gpu_named
from esnode.model.readings.ignoring.entries import IgnoredConditions
from esnode.sdk.alerts import list_alerts, make_alert
from esnode.views.text.alerts import alert_text
from esnode.views.text.cluster_text import Units
from esnode.views.text.gpus import CLUSTER_GPU_COLUMNS
from esnode.views.text.power.verdict import slowdown_text
from tests.support.builders.cluster_known import STATE, describe_cluster, known, member
from tests.support.builders.job_records import JOB, SPEC
from tests.support.harness.views.web_pages import figures, visible_text
from tests.unit.esnode.agent.api.routes.test_view import documents, pages_of

UUID = "GPU-0123abcd-0123-0123-0123-0123456789ab"


def served_with_peer(**state):
    reported = {2: ReportedNodeState(state=replace(STATE, **state), age_seconds=0.5)}
    return documents() | {"/v1/cluster": describe_cluster(known(member(2), reported=reported))}


async def test_slowest_job_is_the_one_that_heat_throttles():
    row = listed(JobView(job=Job(id=JOB, epoch=1, phase=Phase.RUNNING, spec=SPEC)))
    capped = replace(row, name="capped", user="", speed_percent=99, limited_by="rack")
    hot = replace(row, name="hot", user="", slowest_gpu=SlowestGpu(1, 825, "heat"))
    served = served_with_peer(work=work_digest([capped, replace(hot, throttled_clock_percent=42)]))

    text = visible_text(await pages_of(served).html())

    assert "Slowest job ~58% slower hot on n2, throttled by heat." in text
    assert "throttled, 58% slower (estimated): hot on n2, by heat; " in slowdown_text(
        served["/v1/cluster"]["racks"][0]["verdict"]
    )


async def test_job_with_a_lost_gpu_comes_first_and_is_critical():
    served = documents()
    (slow,) = served["/v1/cluster/jobs"]["jobs"]
    stuck = slow | {"id": "8", "name": "stuck", "speed_ratio": None, "limited_by": "fault"}
    served["/v1/cluster/jobs"]["jobs"].append(stuck | {"why": "GPU 1 does not answer"})

    markup = await pages_of(served).html("view=jobs")

    assert "badge critical" in markup[markup.index(">stuck<") : markup.index('id="job-7-')]


async def test_overheating_gpu_is_not_counted_as_healthy():
    hot = Condition.of(ConditionKind.THERMAL_SLOWDOWN, "GPU 1 is overheating", UUID)

    text = visible_text(await pages_of(served_with_peer(conditions=(hot,))).html("node=n2"))

    assert "7 of 8 GPUs are healthy; 1 overheating." in text


def test_events_and_alerts_name_a_gpu_by_its_index_except_in_commands():
    events = ClusterEvents(lambda: 0.0)
    events.gpu_names = {UUID: "1"}
    event = events.add("gpu", "gpu", reason=f"GPU {UUID}: reset it with `nvidia-smi -r -i {UUID}`")
    condition = with_gpu_named(Condition.of(ConditionKind.GPU_ECC, "2 errors", UUID), {UUID: "1"})
    alert = make_alert("warning", "gpu-ecc", "n1", "r01", UUID, condition.message, None)

    assert event["reason"] == f"GPU 1: reset it with `nvidia-smi -r -i {UUID}`"
    assert events.add("job", "train", reason=f"{UUID}, {UUID}")["reason"] == "GPU 1, GPU 1"
    assert alert_text(alert) == "GPU 1: 2 errors"


async def test_ignored_fault_of_a_peer_has_its_text_and_marks_its_gpu():
    hot = Condition.of(ConditionKind.THERMAL_SLOWDOWN, "GPU 0 is overheating", UUID)
    ignored = IgnoredConditions(entries=("thermal_slowdown",)).applied_to(hot)
    gossiped, _ = decode_conditions(encode_conditions([ignored], 0, 400))
    served = served_with_peer(conditions=gossiped)
    (gpu,) = served["/v1/cluster/gpus"]["gpus"]
    gpu |= {"state": "idle", "availability": "free", "ignored_conditions": ["thermal_slowdown"]}
    pages = pages_of(served)

    assert f"{UUID}): GPU 0 is overheating" in visible_text(await pages.html())
    assert "Ignored: thermal_slowdown" in visible_text(await pages.html("view=gpus"))


async def test_drained_gpu_shows_its_reason_even_while_a_job_still_holds_it():
    served = served_with_peer()
    (gpu,) = served["/v1/cluster/gpus"]["gpus"]
    gpu |= {"state": "busy", "availability": "in_use", "drain": "draining", "drain_reason": "fan"}

    assert "Draining: fan" in visible_text(await pages_of(served).html("view=gpus"))


async def test_headline_names_an_unmet_condition_of_the_guarantee():
    served = documents()
    unmet = {"kind": "node_silent", "severity": "warning", "problem": "a node is silent"}
    verdict = served["/v1/cluster"]["racks"][0]["verdict"]
    verdict |= {"protection": "enforced", "budget_watts": 4000, "unmet_conditions": [unmet]}

    markup = await pages_of(served).html()

    assert "hero warning" in markup
    assert "is protected, but a condition of the guarantee is not met" in markup


def test_rack_that_still_reports_a_removed_budget_has_no_budget():
    snapshot = replace(known(member(2)), power=RackBudgetSummary(budget_watts=4000, grade="B"))

    verdict = describe_cluster(snapshot)["racks"][0]["verdict"]

    assert (verdict["protection"], verdict["budget_watts"]) == ("no_budget", None)


async def test_draw_that_differs_from_the_meters_reading_is_marked():
    pages = pages_of(served_with_peer(power_draw_source=ADJUSTED))

    assert figures(await pages.html("node=n2"))["node draw"] == "~800 W"
    assert figures(await pages.html())["r01 draw"] == "~1.60 kW"


async def test_hours_held_by_jobs_leave_out_unmanaged_and_unobserved_use():
    hours = {"slurm": 3.13, "unmanaged": 0.2, "unobserved": 0.09, "idle": 1.0}
    rows = [UsageRow(Consumer(kind), Usage(gpu_seconds=3600 * hours[kind])) for kind in hours]
    report = build_report(UsageQuery(by="job"), [("n1", "r01", UsagePage(rows=rows))], {}, 0)

    text = visible_text(await pages_of(documents() | {"/v1/report": report}).html("view=usage"))

    assert "Held by jobs 3.13 GPU-hours" in text
    assert "Idle GPUs add 1.00, and unmanaged or unobserved use 0.29." in text


async def test_hot_gpu_is_marked_on_the_default_map_and_is_not_healthy():
    served = served_with_peer()
    (gpu,) = served["/v1/cluster/gpus"]["gpus"]
    gpu |= {"node_name": "n2", "state": "busy", "thermal_level": "hot"}
    pages = pages_of(served)

    assert re.search(r'<a class="\w+ hot"[^>]*overheating', await pages.html())
    assert "7 of 8 GPUs are healthy; 1 overheating" in visible_text(await pages.html("node=n2"))


async def test_dark_rack_counts_no_gpus():
    served = documents()
    served["/v1/cluster"]["racks"][0]["gpus"] = dict.fromkeys(("total", "busy", "idle", "free"))

    text = visible_text(await pages_of(served).html("rack=r01"))

    assert "GPUs busy - No node reports its GPUs." in text


def test_advice_for_a_faulty_gpu_names_that_gpu():
    fault = replace(Condition.of(ConditionKind.GPU_FAULT, "Xid 79", UUID), gpu=GpuFacts(3))

    for condition, gpu in ((fault, "3"), (replace(fault, gpu=None), UUID)):
        alerts = list_alerts(served_with_peer(conditions=(condition,))["/v1/cluster"])
        (step,) = (alert["next_step"] for alert in alerts if alert["code"] == "gpu-fault")
        assert f"`--gpu {gpu}`" in step


@pytest.mark.parametrize(("state", "shown"), [("capped", "overheating"), ("faulty", "faulty")])
def test_table_of_gpus_shows_heat_before_the_cap_that_it_causes(state, shown):
    (column,) = (column for column in CLUSTER_GPU_COLUMNS if column.name == "STATE")

    assert column.write({"uuid": UUID, "state": state, "thermal_level": "hot"}, Units.AUTO) == shown


async def test_slowest_job_with_a_hidden_name_is_only_a_job():
    row = listed(JobView(job=Job(id=JOB, epoch=1, phase=Phase.RUNNING, spec=SPEC)))
    served = served_with_peer(work=work_digest([replace(row, speed_percent=60, limited_by="rack")]))
    served["/v1/cluster"] = without_names(served["/v1/cluster"], ClusterStatus)

    assert "slower A job on n2, capped" in visible_text(await pages_of(served).html())
    assert ": a job on n2, " in slowdown_text(served["/v1/cluster"]["racks"][0]["verdict"])
