"""Tests how esnode's Python library plans an operator's change, applies it, and resumes it after a
failure.

A fake agent verifies and stores the signed commands.
"""

import subprocess
import sys
from datetime import UTC, datetime

import pytest

from cluster.identity.operator_records import OpaqueCommand
from cluster.power.ledger.commands import BudgetSet, encode_power_command
from esnode import sdk
from esnode.sdk import (
    Agent,
    EsnodeError,
    InvalidRequest,
    LogChanged,
    NotAllowed,
    Operator,
    Rejected,
    TimedOut,
    Unreachable,
)
from tests.support.builders.power_documents import founded, node_id, power_document
from tests.support.harness.power.power_machines import (
    domain_config_of,
    found,
    operators_machine,
    rack_agent,
)
from tests.support.harness.views.manual import manual_page

SHORT = {"timeout_seconds": 0.01, "poll_seconds": 0.01}
LIMIT = {"duration_seconds": 60, "reason": "test"}


@pytest.fixture
def machine(tmp_path, monkeypatch):
    machine = operators_machine(tmp_path, monkeypatch)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(machine.home / ".config"))
    return machine


@pytest.fixture
def server(machine):
    with rack_agent(machine) as server:
        found(machine, server)
        server.answers["/v1/power/limits"] = 200, {"schema": "esnode.power_limits/1", "limits": []}
        report_power(server, version=domain_config_of(server).version.sequence)
        server.orders.clear()
        yield server


@pytest.fixture
def operator(server):
    with Agent.connect(server.socket_path) as agent:
        yield Operator(agent)


def report_power(server, *, version, **fields):
    """Make every node report this version of the budget."""
    power = power_document(founded())
    (domain,) = power["currencies"]
    domain |= {"version": version, "layout_support": {node_id(n).hex(): True for n in (1, 2, 3)}}
    domain |= fields
    for slot in domain["slots"]:
        slot["version"] = slot["version"] and version
    server.answers["/v1/power"] = 200, power


def enforce(server, **fields):
    report_power(server, version=domain_config_of(server).version.sequence, **fields)


def lose_next_response(server):
    """Make the fake agent store the next signed command, and close the connection without a
    response.
    """

    def take(path, order):
        del server.take
        server.take(path, order)
        raise ConnectionResetError

    server.take = take


def test_planning_sends_nothing_and_records_the_log_heads(operator, server):
    plans = [
        operator.plan_budget("r01", 9000),
        operator.plan_slot("r01", "pump", static_watts=200),
        operator.plan_margin("r01", 0.05),
        operator.plan_limit("r01", reduce_ratio=0.3, **LIMIT),
    ]

    assert server.orders == []
    assert {plan.log_heads for plan in plans} == {frozenset([server.log().heads[0].hash.hex()])}
    assert plans[0].steps == ("set the budget of rack:r01 to 9,000 W",)
    assert plans[3].steps[0].startswith("limit r01 to 14,000 W from ")


def test_limit_with_yes_says_that_the_slowdown_is_not_predicted(machine, server):
    options = "--reduce=12%", "--for=1h", "--reason=grid", "--yes", "--wait=0s"

    text = " ".join(machine.power("limit", "add", "r01", *options).output.split())

    assert "--dry-run shows it" in text
    assert "busy GPUs can still slow" in text


def test_slowdown_is_unknown_without_readings_and_needs_a_budget_plan(operator, server):
    plan = operator.plan_budget("r01", 9000)
    # A cap of 2,500 W is 100 W above the node's lowest, so GPUs that demand 350 W get 211 W.
    assert operator.predict_slowdown(plan) == pytest.approx(0.28, abs=0.01)
    assert operator.predict_slowdown(operator.plan_budget("r01", 16_000)) == 0
    with pytest.raises(InvalidRequest, match="plan_budget"):
        operator.predict_slowdown(operator.plan_margin("r01", 0.05))

    server.answers["/v1/power"] = 404, {}
    assert operator.predict_slowdown(plan) is None


def test_limit_below_the_floors_is_planned_with_a_warning(operator):
    plan = operator.plan_limit("r01", 1000, **LIMIT)

    assert "! r01 cannot go below 4,500 W" in str(plan)


def test_budget_that_times_out_stays_signed_and_is_confirmed_by_a_second_apply(operator, server):
    plan, reports = operator.plan_budget("r01", 9000), []

    with pytest.raises(TimedOut, match="not confirmed yet") as timeout:
        operator.apply(plan, **SHORT, on_progress=reports.append)
    enforce(server)
    outcome = operator.apply(plan, **SHORT)

    assert not timeout.value.outcome.is_confirmed
    assert timeout.value.outcome.records == (reports[0].message,)
    assert reports[0].kind == "accepted"
    assert (outcome.is_confirmed, outcome.records) == (True, ())
    assert (len(server.orders), domain_config_of(server).budget_watts) == (1, 9000)


def test_apply_without_a_wait_is_not_confirmed(operator):
    assert not operator.apply(operator.plan_budget("r01", 9000), timeout_seconds=0).is_confirmed


def test_unchanged_budget_signs_nothing_and_is_confirmed_only_if_enforced(operator, server):
    plan = operator.plan_budget("r01", 20_000)
    assert operator.apply(plan, **SHORT).is_confirmed

    enforce(server, grade="C", grade_reason="budget NOT enforced: gpu-02 only observes")
    with pytest.raises(TimedOut, match="NOT enforced: gpu-02 only observes"):
        operator.apply(plan, **SHORT)

    assert (plan.steps, server.orders) == ((), [])


def test_plan_is_not_signed_after_another_change(operator, server):
    stale = operator.plan_budget("r01", 30_000)
    operator.apply(operator.plan_budget("r01", 9000), timeout_seconds=0)

    with pytest.raises(LogChanged) as error:
        operator.apply(stale, **SHORT)

    assert error.value.outcome.records == ()
    assert domain_config_of(server).budget_watts == 9000


@pytest.mark.parametrize(("other_watts", "watts"), [(30_000, 12_000), (9000, 9000)])
def test_cut_succeeds_after_another_change_and_the_lower_budget_stays(
    operator, server, other_watts, watts
):
    cut = operator.plan_budget("r01", 12_000)
    operator.apply(operator.plan_budget("r01", other_watts), timeout_seconds=0)

    operator.apply(cut, timeout_seconds=0)

    assert domain_config_of(server).budget_watts == watts


def test_raise_succeeds_after_a_change_to_another_rack(operator, server):
    plan = operator.plan_budget("r01", 30_000)
    kind, body = encode_power_command(BudgetSet(domain_id="rack:r02", budget_watts=1000))
    operator._session.submit(OpaqueCommand(kind=kind, body=body))

    operator.apply(plan, timeout_seconds=0)

    assert domain_config_of(server).budget_watts == 30_000


def test_budget_that_another_replaced_during_the_wait_is_not_confirmed(operator, server):
    plan = operator.plan_budget("r01", 9000)
    operator.apply(plan, timeout_seconds=0)
    operator.apply(operator.plan_budget("r01", 30_000), timeout_seconds=0)
    enforce(server)

    with pytest.raises(LogChanged, match="is now 30,000 W"):
        operator.apply(plan, **SHORT)


def test_record_whose_response_was_lost_is_not_signed_again(operator, server):
    plan = operator.plan_budget("r01", 9000)
    lose_next_response(server)

    with pytest.raises(Unreachable):
        operator.apply(plan, timeout_seconds=0)
    operator.apply(plan, timeout_seconds=0)

    assert (len(server.orders), domain_config_of(server).budget_watts) == (1, 9000)


def test_change_interrupted_after_the_keys_registration_is_resumed(machine):
    with rack_agent(machine) as server, Agent.connect(server.socket_path) as agent:
        operator = Operator(agent)
        plan = operator.plan_budget("r01", 20_000)
        lose_next_response(server)
        with pytest.raises(Unreachable):
            operator.apply(plan, timeout_seconds=0)
        assert len(server.records) == 1

        operator.apply(plan, timeout_seconds=0)

        assert (len(server.records), domain_config_of(server).budget_watts) == (2, 20_000)


@pytest.mark.parametrize("plans_again", [False, True])
def test_slot_change_that_timed_out_is_committed_once(operator, server, plans_again):
    plan = operator.plan_slot("r01", "pump", static_watts=200)
    with pytest.raises(TimedOut, match="caps stay lowered"):
        operator.apply(plan, **SHORT)
    (change_id,) = domain_config_of(server).layout.pending
    enforce(server, pending_changes=[{"id": change_id, "waiting_for": []}])
    if plans_again:
        plan = operator.plan_slot("r01", "pump", static_watts=200)
        assert len(plan.steps) == 1

    assert operator.apply(plan, **SHORT).is_confirmed
    assert operator.apply(plan, **SHORT).records == ()

    assert len(server.orders) == 2
    assert domain_config_of(server).layout.slot("pump").floor_watts == 200


def test_curtail_key_is_not_allowed_to_set_a_budget(machine, server, tmp_path):
    keys = tmp_path / "ups"
    assert machine.run("operator", "add", "ups", "--role=curtail", f"--to={keys}").exit_code == 0

    with Agent.connect(server.socket_path) as agent:
        operator = Operator(agent, operator_dir=keys)
        with pytest.raises(NotAllowed):
            operator.apply(operator.plan_budget("r01", 9000))

    assert domain_config_of(server).budget_watts == 20_000


def test_limit_outside_the_keys_racks_is_not_allowed_at_planning(machine, server, tmp_path):
    words = ("--role=curtail", "--rack=r02", f"--to={tmp_path / 'ups'}")
    assert machine.run("operator", "add", "ups", *words).exit_code == 0

    with Agent.connect(server.socket_path) as agent, pytest.raises(NotAllowed, match="rack r01"):
        Operator(agent, operator_dir=tmp_path / "ups").plan_limit("r01", 9000, **LIMIT)


def test_bad_requests_raise_a_typed_error_and_send_nothing(operator, server):
    plan, limit = operator.plan_budget("r01", 9000), operator.plan_limit
    naive, past = datetime.now(UTC).replace(tzinfo=None), datetime(2020, 1, 1, tzinfo=UTC)  # noqa: TID251
    cases = [
        (lambda: operator.plan_budget("r09", 9000), InvalidRequest, "unknown rack r09"),
        (lambda: operator.plan_budget("r01", -5), InvalidRequest, "watts '-5'"),
        (lambda: operator.plan_budget("r01", 9000.5), InvalidRequest, "fraction of a watt"),
        (lambda: operator.plan_budget("r01", 100), Rejected, "too low"),
        (lambda: operator.plan_budget("r01", 9000, peak_watts=9000), InvalidRequest, "above"),
        (lambda: operator.plan_slot("r01", "pump"), InvalidRequest, "exactly one"),
        (lambda: operator.plan_margin("r01", float("nan")), InvalidRequest, "between 0 and 1"),
        (lambda: limit([], 9000, **LIMIT), InvalidRequest, "no rack is named"),
        (lambda: limit("r01", **LIMIT), InvalidRequest, "exactly one of watts"),
        (lambda: limit("r01", reduce_ratio=30, **LIMIT), InvalidRequest, "between 0 and 1"),
        (lambda: limit("r01", 9000, reason="x"), InvalidRequest, "exactly one of until"),
        (lambda: limit("r01", 9000, start=naive, **LIMIT), InvalidRequest, "time zone"),
        (lambda: limit("r01", 9000, until=past, reason="x"), InvalidRequest, "in the past"),
        (lambda: limit("r01", 9000, duration_seconds=-1, reason="x"), InvalidRequest, "duration"),
        (lambda: operator.plan_limit_cancellation("f00"), InvalidRequest, "no limit 'f00'"),
        (lambda: operator.plan_drain("gpu-99"), InvalidRequest, "no node 'gpu-99'"),
        (lambda: operator.plan_drain("gpu-01", reason="x" * 999), InvalidRequest, "reason"),
        (lambda: operator.plan_recovery(powered_off=[]), InvalidRequest, "no node is named"),
        (lambda: operator.plan_job({"name": "a"}), InvalidRequest, "command"),
        (lambda: operator.apply(plan, timeout_seconds=-1), InvalidRequest, "timeout_seconds"),
        (lambda: operator.agent.rack_power("r09"), Rejected, "r09 is unknown"),
    ]

    for call, error, message in cases:
        with pytest.raises(error, match=message):
            call()
    assert server.orders == []


def test_limit_that_no_node_reports_times_out_with_the_rack_named(operator, server):
    limit = {"id": "3f9c01ab", "state": "active", "rack_watts": {"r01": 9000}}
    server.answers["/v1/power/limits"][1]["limits"].append(limit)

    with pytest.raises(TimedOut, match="r01 is not within its limit yet: no node"):
        operator.agent.wait_for_limit("3f9c", timeout_seconds=0)
    enforce(server, limit={"watts": 9000, "is_met": True, "cause": ""})
    assert operator.agent.wait_for_limit("3f9c", timeout_seconds=0) == limit
    limit["state"] = "cancelled"
    with pytest.raises(Rejected, match="cancelled"):
        operator.agent.wait_for_limit("3f9c", timeout_seconds=0)


def test_missing_agent_keys_and_host_raise_typed_errors(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    with Agent.connect(tmp_path / "none") as agent:
        with pytest.raises(Unreachable):
            agent.cluster()
        with pytest.raises(InvalidRequest, match="no operator keys"):
            Operator(agent).plan_budget("r01", 9000)
    with pytest.raises(InvalidRequest), Agent.connect("ssh://"):
        pass


def test_error_in_the_with_block_is_not_translated(server):
    with pytest.raises(KeyError), Agent.connect(server.socket_path):
        raise KeyError


def test_every_exported_name_and_method_is_in_the_manual():
    page = manual_page("cluster/python.md")
    exported = [getattr(sdk, name) for name in sdk.__all__]
    methods = [name for one in (Agent, Operator) for name in vars(one) if name[0] != "_"]

    assert [name for name in (*sdk.__all__, *methods) if name not in page] == []
    assert all(issubclass(one, EsnodeError) for one in exported if issubclass(one, Exception))


def test_loading_the_commands_imports_neither_the_http_client_nor_cryptography():
    modules = "power.budget, power.limit, power.layout, power.members, cluster.drain, jobs.submit"
    script = "".join(f"import esnode.cli.{name}\n" for name in modules.split(", "))
    script += "import sys; print({'httpx', 'cryptography'} & sys.modules.keys())"

    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)

    assert (done.stdout, done.stderr) == ("set()\n", "")


BREAKER = {"amps": 60, "volts": 208, "phases": 3}


def signed_kinds(server, count):
    return [signed.record.statement.kind for signed in server.log().records[-count:]]


def test_breaker_is_signed_before_the_budget_that_it_rates(operator, server):
    plan = operator.plan_budget("r01", breaker=BREAKER, is_spread=True)
    assert server.orders == []

    outcome = operator.apply(plan, timeout_seconds=0)

    assert len(plan.steps) == len(outcome.records) == 2
    assert signed_kinds(server, 2) == ["power-wiring", "power-budget"]
    assert domain_config_of(server).budget_watts == 17_292
    assert operator.plan_budget("r01", breaker=BREAKER, is_spread=True).steps == ()


def test_plan_with_a_breaker_signs_nothing_twice_after_a_timeout(operator, server):
    plan = operator.plan_budget("r01", 15_000, breaker=BREAKER)
    with pytest.raises(TimedOut) as raised:
        operator.apply(plan, **SHORT)

    assert len(raised.value.outcome.records) == 2
    assert operator.apply(plan, timeout_seconds=0).records == ()


def test_plan_warns_of_a_phase_that_the_breaker_leaves_unprotected(operator):
    plan = operator.plan_budget("r01", breaker=BREAKER)

    assert "one phase carries 5,764 W" in " ".join(plan.warnings)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({}, "needs watts, a breaker, or both"),
        ({"watts": 17_300, "breaker": BREAKER}, "above the breaker's continuous rating"),
        ({"breaker": BREAKER, "peak_watts": 22_000}, "above the breaker's rating"),
        ({"breaker": {"amps": 60}}, "breaker needs volts and phases"),
        ({"breaker": "60A"}, "breaker must be a table"),
        ({"breaker": BREAKER | {"amps": -1}}, "breaker.amps"),
        ({"watts": 9000, "cords": 6}, "--cords needs --breaker"),
        ({"breaker": BREAKER, "pdus": 2}, "--pdus needs --cords"),
        ({"breaker": BREAKER, "cords": 6, "is_spread": True}, "either --spread or --cords"),
        ({"breaker": BREAKER, "banks": "many"}, "banks"),
        ({"breaker": BREAKER, "feeds": ["a", "b"]}, "needs the higher budget"),
    ],
)
def test_invalid_breaker_arguments_are_refused(operator, arguments, text):
    with pytest.raises(InvalidRequest, match=text):
        operator.plan_budget("r01", **arguments)
