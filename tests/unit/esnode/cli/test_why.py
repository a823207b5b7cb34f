"""`esnode why` and `control plan` accept and print the names that users know."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from cluster.base.structs import replace
from esnode.cli import cli
from esnode.control.audit import AuditJournal
from esnode.control.audit.entries import entry_dry_run
from esnode.control.guardrails.types import DryRun, Evidence, Mode, Proposal
from esnode.control.status import describe_control
from esnode.jobs.inventory.pace import Training
from esnode.views.text.gpu_names import named_gpus
from tests.support.builders.action_cases import rules
from tests.support.builders.cluster_known import describe_cluster, known, member
from tests.support.builders.power_documents import (
    domain_document,
    founded,
    power_document,
    slot_document,
)
from tests.support.fakes.agent_api import FakeAgent, fake_agent

JOB = "01jd0000000000000000000000"
HOT = "GPU-a6a1f2b0-1111-2222-3333-444455556666"
OTHER = "GPU-00000000-1111-2222-3333-444455556666"


def less_power(watts: int) -> Proposal:
    return Proposal(
        feature="cooling",
        rule="less-power",
        target=f"gpu {HOT}",
        action=f"lower its power limit to {watts} W",
        evidence=(
            Evidence(
                what="margin to limit",
                value=3.0,
                unit="C",
                age_seconds=1.0,
                interval_seconds=5.0,
                source=f"gpu {HOT}",
            ),
        ),
        expects="it cools",
        about=(HOT, JOB),
    )


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeAgent]:
    (tmp_path / "empty.toml").touch()
    monkeypatch.setenv("ESNODE_CONFIG", str(tmp_path / "empty.toml"))
    monkeypatch.setenv("ESNODE_STATE_DIR", str(tmp_path / "state"))
    judged = rules(Mode.OBSERVE)
    judged.evaluate(less_power(493), 100.0)
    judged.evaluate(less_power(205), 101.0)
    document = describe_control(judged, (), error="", now=102.0) | {"gpu_indices": {HOT: 0}}
    jobs = {"schema": "esnode.jobs/1", "jobs": [{"id": JOB, "name": "counter", "phase": "ended"}]}
    answers = {"/v1/control/rules": (200, document), "/v1/jobs": (200, jobs)}
    with fake_agent(tmp_path / "state", answers=answers) as agent:
        yield agent


def run(*words: str) -> Result:
    return CliRunner().invoke(cli, list(words))


@pytest.mark.parametrize("what", ["counter", JOB[-8:], "GPU-a6a", "GPU 0", "0"])
def test_why_lists_each_action_and_gpu_once(agent: FakeAgent, tmp_path: Path, what: str) -> None:
    audit = AuditJournal(tmp_path / "state" / "control", lambda: 1_800_000_000.0)
    audit.add(entry_dry_run(less_power(493), DryRun(line="would lower its power limit to 493 W")))

    known = run("why", what)

    assert known.exit_code == 0, known.output
    assert known.stdout.splitlines() == [
        "now  cooling: lower its power limit to 205 W: GPU 0  "
        "dry run, no action taken (control_cooling is in observe mode)"
        "  because margin to limit 3 C (1 s ago)  by rule less-power",
        "2027-01-15T08:00:00Z  would  cooling: lower its power limit to 493 W: GPU 0"
        "  so that it cools  because margin to limit 3.0 C  by rule less-power",
    ]


def test_why_answers_a_user_who_may_not_read_the_audit_log(agent, monkeypatch):
    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr("esnode.control.audit.reader.entries_about", refuse)

    known = run("why", "counter")

    assert known.exit_code == 0, known.output
    assert known.stdout.startswith("now  cooling: lower its power limit to 205 W")
    assert "past decisions are missing" in known.stderr
    assert known.output.startswith("now  cooling")  # the note follows the answer

    entry = {"at": "2027-01-15T08:00:00Z", "phase": "would", "action": "stop it"}
    audit = {"schema": "esnode.job_audit/1", "entries": [entry], "power_cap": None}
    agent.answers[f"/v1/jobs/{JOB}/audit"] = (200, audit)
    own = run("why", "counter")
    assert ("stop it" in own.stdout, own.stderr) == (True, "")


def test_why_gives_the_reasons_of_a_repeated_rule_once(agent: FakeAgent, tmp_path: Path):
    audit = AuditJournal(tmp_path / "state" / "control", lambda: 1_800_000_000.0)
    for watts in (493, 400, 300):
        audit.add(entry_dry_run(less_power(watts), DryRun(line="")))

    _, first, *repeats = run("why", "counter").stdout.splitlines()

    assert first.endswith("by rule less-power")
    assert repeats == [
        f"2027-01-15T08:00:00Z  would  cooling: lower its power limit to {watts} W: GPU 0"
        for watts in (400, 300)
    ]


def test_why_prints_json(agent: FakeAgent, tmp_path: Path) -> None:
    audit = AuditJournal(tmp_path / "state" / "control", lambda: 1_800_000_000.0)
    audit.add(entry_dry_run(less_power(493), DryRun(line="would lower its power limit to 493 W")))

    known = json.loads(run("why", "counter", "--json").stdout)

    assert (known["schema"], known["means"]) == ("esnode.why/1", ["counter", JOB])
    assert [one["target"] for one in (*known["now"], *known["before"])] == [f"gpu {HOT}"] * 2


def test_why_without_decisions_points_to_job_explain(
    agent: FakeAgent,
) -> None:
    quiet = {"id": JOB[:-1] + "9", "name": "quiet", "phase": "ended"}
    agent.answers["/v1/jobs"] = (200, {"schema": "esnode.jobs/1", "jobs": [quiet]})

    output = run("why", "quiet")

    assert output.exit_code == 1
    assert output.stderr.endswith("; `esnode job explain quiet` explains its placement\n")


def test_why_gives_the_reason_for_an_interruption(agent: FakeAgent) -> None:
    row = {
        "id": JOB,
        "name": "counter",
        "node_name": "n2",
        "phase": "ended",
        "state": "interrupted",
        "why": "the node rebooted",
    }
    listing = {"schema": "esnode.cluster_jobs/1", "jobs": [row], "nodes": []}
    agent.answers["/v1/cluster/jobs?standalone=1&all=1"] = 200, listing

    assert "counter was interrupted on n2: the node rebooted\n" in run("why", JOB).stdout


def test_plan_shows_only_the_latest_value(agent: FakeAgent) -> None:
    planned = run("control", "plan")

    assert planned.exit_code == 1
    assert planned.stdout.splitlines() == [
        "cooling: lower its power limit to 205 W: GPU 0",
        "  dry run, no action taken (control_cooling is in observe mode)",
        "  so that it cools",
        "  because margin to limit 3 C (1 s ago)",
    ]


def test_unknown_gpu_is_shown_by_uuid_prefix() -> None:
    assert named_gpus(f"gpu {HOT} and {OTHER}", {OTHER: 1}) == "GPU-a6a1f2b0 and GPU 1"


@pytest.mark.parametrize("job", ["1", "812345"])
def test_slurm_job_id_does_not_match_gpus_or_longer_ids(agent, tmp_path, job):
    row = {
        "id": job, "name": "fit", "scheduler": "slurm", "node": "ab", "node_name": "n2",
        "state": "running", "phase": "running", "priority": 3, "why": "", "started_at": None,
        "energy_joules": None, "capped_seconds": None,
    }  # fmt: skip
    listing = {"schema": "esnode.cluster_jobs/1", "jobs": [row], "nodes": []}
    agent.answers["/v1/cluster/jobs?all=1"] = 200, listing
    agent.answers["/v1/control/rules"][1]["gpu_indices"] = {HOT: 1}
    audit = AuditJournal(tmp_path / "state" / "control", lambda: 1_800_000_000.0)
    audit.add(entry_dry_run(replace(less_power(1), target=f"job {job}6"), DryRun(line="would")))

    assert run("why", job).stdout == f"Slurm job {job} on n2: running, power priority 3\n"


def test_why_shows_the_slowdown_and_one_ongoing_incident_first(agent: FakeAgent) -> None:
    cause = {"cause": "PowerThrottling", "confidence": 1.0, "evidence": "cap", "next_step": "-"}
    incident = {
        "node": "n1", "gpus": [HOT], "gpu_indices": [0], "jobs": ["counter", JOB], "ended_ms": None,
        "symptom": "slow", "root_cause": "PowerThrottling", "causes": [cause],
    }  # fmt: skip
    incidents = [incident | {"timestamp_ms": at} for at in (0, 120_000)]
    row = {
        "name": "counter", "slowdown_ratio": 0.2, "present_slowdown_ratio": 0.4,
        "capped_gpu_hours": 1.0, "gpu_hours": 2.0,
    }  # fmt: skip
    report = {"schema": "esnode.report/1", "rows": [row], "unreachable": {}}
    agent.answers["/v1/aiops"] = (200, {"schema": "esnode.aiops/1", "rca_events": incidents})
    agent.answers[f"/v1/report?job={JOB}"] = (200, report)

    lines = run("why", "counter").stdout.splitlines()

    assert lines[0].startswith("Power limits make counter 40% slower now, and 20% slower over its")
    assert [line for line in lines if line.startswith("1970")] == [
        "1970-01-01T00:02:00Z  n1  GPU 0  counter  (ongoing)",
        "1970-01-01T00:00:00Z  n1  GPU 0  counter  (lasted 2 min 0 s)",
    ]


def test_why_omits_the_incidents_of_an_earlier_job_with_that_name(agent: FakeAgent) -> None:
    cause = {"cause": "PowerThrottling", "confidence": 1.0, "evidence": "cap", "next_step": "-"}
    incident = {
        "node": "n1", "gpus": [HOT], "gpu_indices": [0], "symptom": "slow", "causes": [cause],
        "root_cause": "PowerThrottling",
    }  # fmt: skip
    incidents = [
        incident | {"jobs": ["counter", "0" * len(JOB)], "timestamp_ms": 0, "ended_ms": 60_000},
        incident | {"jobs": ["counter", JOB], "timestamp_ms": 120_000, "ended_ms": None},
    ]
    agent.answers["/v1/aiops"] = (200, {"schema": "esnode.aiops/1", "rca_events": incidents})

    lines = run("why", "counter").stdout.splitlines()

    assert [line for line in lines if line.startswith("1970")] == [
        "1970-01-01T00:02:00Z  n1  GPU 0  counter  (ongoing)"
    ]


def list_job(agent: FakeAgent, **fields: object) -> None:
    row = {"id": JOB, "name": "counter", "phase": "running", "state": "running", **fields}
    listing = {"schema": "esnode.cluster_jobs/1", "jobs": [row], "nodes": [{"name": "n1"}]}
    agent.answers["/v1/cluster/jobs?standalone=1&all=1"] = 200, listing


def test_why_gives_the_reason_of_a_failed_job(agent: FakeAgent) -> None:
    list_job(agent, phase="ended", state="failed", node_name="n1", why="exit code 3")

    assert run("why", "counter").stdout.startswith("counter failed on n1: exit code 3; see `esnode")


def test_why_names_only_missing_nodes_that_had_the_job(agent: FakeAgent) -> None:
    row = {"name": "counter", "slowdown_ratio": 0.0, "present_slowdown_ratio": 0.0}
    missing = {"unreachable": {"n3": "timed out", "n4": "removed"}, "removed": {"n4": "2027"}}
    for job in (JOB, "1234"):
        report = {"schema": "esnode.report/1", "rows": [row], **missing}
        agent.answers[f"/v1/report?job={job}"] = (200, report)

    assert "leaves out" not in run("why", "counter").output
    # The nodes of a Slurm job are not known.
    assert run("why", "1234").output.splitlines()[:3] == [
        "Power limits have not slowed counter.",
        "note: the slowdown leaves out any time on n3, which did not answer",
        "note: the slowdown leaves out any time on removed nodes: n4",
    ]


def test_why_gives_a_queued_jobs_cluster_wide_reason(agent: FakeAgent) -> None:
    reason = "no node can start the job now: n1: draining"
    list_job(agent, phase="queued", state="queued", why=reason)

    assert run("why", "counter").stdout.startswith(f"counter is queued: {reason}\n")


def test_why_gives_the_speed_under_the_jobs_own_limit(agent: FakeAgent) -> None:
    list_job(agent, why="own power limit 250 W per GPU", speed_ratio=0.46, has_own_limit=True)
    row = {"name": "counter", "slowdown_ratio": 0.0, "present_slowdown_ratio": 0.0}
    report = {"schema": "esnode.report/1", "rows": [row], "unreachable": {}}
    agent.answers[f"/v1/report?job={JOB}"] = (200, report)

    assert run("why", "counter").stdout.splitlines()[:2] == [
        "counter runs at 46% of the speed that it asked for (estimated): "
        "own power limit 250 W per GPU",
        "Other power limits have not slowed counter.",
    ]


def test_why_names_the_emergency_throttle_instead_of_the_budget(agent: FakeAgent) -> None:
    cause = {
        "cause": "PowerThrottling", "confidence": 1.0, "next_step": "raise the budget",
        "evidence": "lowered by the rack's power budget",
    }  # fmt: skip
    incident = {
        "node": "n1", "gpus": [HOT], "gpu_indices": [0], "jobs": ["counter", JOB], "ended_ms": None,
        "symptom": "slow", "root_cause": "PowerThrottling", "causes": [cause], "timestamp_ms": 0,
    }  # fmt: skip
    cap = {"demand_watts": 2000, "cap_watts": 1500, "missing_watts": 500, "throttle_watts": 90}
    audit = {"schema": "esnode.job_audit/1", "entries": [], "power_cap": cap}
    agent.answers["/v1/aiops"] = (200, {"schema": "esnode.aiops/1", "rca_events": [incident]})
    agent.answers[f"/v1/jobs/{JOB}/audit"] = (200, audit)

    output = run("why", "counter").stdout

    assert "emergency throttle, which withholds 90 W" in output
    assert "ends by itself" in output
    assert "raise the budget" not in output


def test_why_names_a_temporary_limit_beside_a_small_throttle(agent: FakeAgent) -> None:
    cap = {
        "demand_watts": 2000, "cap_watts": 1500, "missing_watts": 500, "throttle_watts": 1,
        "limit": "temporary limit 3f",
    }  # fmt: skip
    audit = {"schema": "esnode.job_audit/1", "entries": [], "power_cap": cap}
    agent.answers[f"/v1/jobs/{JOB}/audit"] = (200, audit)

    output = " ".join(run("why", "counter").stdout.split())

    assert "The other 499 W are withheld by temporary limit 3f." in output


def serve_rack(agent: FakeAgent) -> None:
    """Make the fake agent report rack r01, whose budget holds 1,310 W for a node that is not
    installed.
    """
    empty = slot_document("u04", None, state="empty", floor_watts=1310, draw_watts=None)
    headroom = dict.fromkeys(("usable_watts", "stranded_watts", "unreported_watts"), 0)
    slots = [slot_document("u01", 1, node="n1"), empty]
    domain = domain_document(founded(), slots=slots, headroom=headroom)
    agent.answers["/v1/power"] = 200, power_document(founded(), node="n1", currencies=[domain])
    agent.answers["/v1/cluster"] = 200, describe_cluster(known(member(2)))


def test_why_explains_a_node_and_a_rack(agent: FakeAgent) -> None:
    serve_rack(agent)

    of_node, of_rack = run("why", "n1"), run("why", "r01")

    assert (of_node.exit_code, of_rack.exit_code) == (0, 0)
    assert "slot u01" in of_node.stdout
    assert "n2 has no slot in rack r01" in run("why", "n2").stdout
    assert of_rack.stdout.startswith("Rack r01: at least 800 W, no budget.")


def test_small_slowdown_is_not_shown_as_zero(agent: FakeAgent) -> None:
    row = {
        "name": "counter", "slowdown_ratio": 0.0, "present_slowdown_ratio": 0.004,
        "capped_gpu_hours": 1.0, "gpu_hours": 2.0,
    }  # fmt: skip
    report = {"schema": "esnode.report/1", "rows": [row], "unreachable": {}}
    agent.answers[f"/v1/report?job={JOB}"] = (200, report)

    assert "under 1% slower now, and under 1% slower over" in run("why", "counter").stdout


def test_why_does_not_call_the_jobs_own_limit_its_full_speed(agent: FakeAgent) -> None:
    list_job(agent, why="own power limit 250 W per GPU", speed_ratio=1.0, has_own_limit=True)

    assert "100% of the speed that it asked for" in run("why", "counter").stdout


def test_why_says_that_steps_have_stopped_on_busy_gpus(agent: FakeAgent) -> None:
    training = Training(step=412, steps_per_second=0.0, stalled_seconds=200, is_busy=True)
    list_job(agent, why="", node_name="n1", training=training._asdict())

    printed = run("why", "counter").stdout

    assert "step 412: no step for 3 min 20 s, although its GPUs are busy." in printed
    assert "esnode does not stop a job for this" in printed


def test_why_gives_the_age_of_an_overdue_step(agent: FakeAgent) -> None:
    training = Training(step=412, steps_per_second=0.999, last_step_age_seconds=46)
    list_job(agent, why="", node_name="n1", training=training._asdict())

    assert "0.999 steps/s; last step 46 s ago." in run("why", "counter").stdout


@pytest.mark.parametrize("cause", [{}, {"throttle_watts": 90}, {"limit": "temporary limit 3f"}])
def test_why_names_the_largest_reserve_only_if_the_budget_caps_the_job(
    agent: FakeAgent, cause: dict[str, object]
) -> None:
    cap = {"demand_watts": 2000, "cap_watts": 1500, "missing_watts": 500, **cause}
    audit = {"schema": "esnode.job_audit/1", "entries": [], "power_cap": cap}
    agent.answers[f"/v1/jobs/{JOB}/audit"] = (200, audit)

    serve_rack(agent)
    list_job(agent, why="", node_name="n1")

    printed = run("why", "counter").stdout

    assert ("1,310 W of the budget are reserved for slots without a node" in printed) == (not cause)
    assert "model server" not in printed


def test_why_answers_for_a_job_that_succeeded_without_any_decision(agent: FakeAgent) -> None:
    quiet = {"id": JOB[:-1] + "9", "name": "quiet", "phase": "ended"}
    agent.answers["/v1/jobs"] = (200, {"schema": "esnode.jobs/1", "jobs": [quiet]})
    list_job(agent, **quiet, state="succeeded", node_name="n1", why="")

    output = run("why", "quiet")

    assert (output.exit_code, output.stdout.split(";")[0]) == (0, "quiet succeeded on n1")
