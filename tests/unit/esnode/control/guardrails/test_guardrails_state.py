"""The limits on an agent's automatic actions, and its notes on changes to undo, survive a restart.

Also tests that these actions never target system processes.
"""

import json
from dataclasses import replace

import pytest

from esnode.control.guardrails.leases import Lease, LeaseKind, Leases
from esnode.control.guardrails.rules import EVERYTHING, Guardrails, Pause
from esnode.control.guardrails.state_store import (
    InvalidGuardrailState,
    decode_guardrail_state,
    encode_guardrail_state,
)
from esnode.control.guardrails.types import Execute, Mode, Skip
from esnode.jobs.process.protected_processes import ProcessAttributes, protection_reason
from tests.support.builders.action_cases import COOLING, REAPING, proposal, rules, ticket_of

LEASE = Lease(
    id="act-1",
    feature="cooling",
    kind=LeaseKind.CPU_WEIGHT,
    target="gpu GPU-a",
    original="open",
    changed="closed",
    until_seconds=200.0,
)
JOB = ProcessAttributes(
    pid=4242,
    parent_pid=900,
    uid=1001,
    name="python",
    executable_name="python3.12",
    is_ours=False,
    has_terminal=False,
    is_session_leader=False,
)


def after_restart(
    held: Guardrails, *, now: float, elapsed: float, leases: tuple[Lease, ...] = ()
) -> Guardrails:
    """Save the state of the limits on automatic actions, and load it as a restarted agent would at
    `now`.
    """
    document = json.loads(json.dumps(encode_guardrail_state(held.state, leases, 200.0)))
    memory, _ = decode_guardrail_state(document, now=now, elapsed_seconds=elapsed)
    return Guardrails(
        (REAPING, COOLING),
        {"reaping": Mode.ENFORCE, "cooling": Mode.ENFORCE},
        now=now,
        memory=memory,
    )


def test_pauses_fallbacks_and_abandoned_targets_survive_restart() -> None:
    held = rules()
    held.pause(EVERYTHING, Pause(reason="r", by="alice", at_unix_seconds=5.0))
    held.state.tripped["reaping"] = "why"

    after = after_restart(held, now=7.0, elapsed=10.0)

    assert after.pause_of("cooling") == Pause(reason="r", by="alice", at_unix_seconds=5.0)
    assert after.mode("reaping") is Mode.OBSERVE


def test_budgets_and_ownership_expire_during_downtime() -> None:
    held = rules()
    held.evaluate(proposal(owner="alice"), 100.0)

    soon = after_restart(held, now=1000.0, elapsed=60.0)
    late = after_restart(held, now=1000.0, elapsed=3600.0)

    assert soon.remaining_count("cooling", 1000.0) == COOLING.per_hour_count - 1
    assert soon.state.owner_at_seconds == 1000.0 - 60.0 - 100.0
    assert late.remaining_count("cooling", 1000.0) == COOLING.per_hour_count
    assert late.state.owner_at_seconds is None


def test_interrupted_action_is_unknown_and_can_be_retried() -> None:
    held = rules()
    ticket = ticket_of(held.evaluate(proposal(), 100.0))

    after = after_restart(held, now=0.0, elapsed=5.0)

    assert after.interrupted == ((ticket.id, "gpu GPU-a"),)
    assert isinstance(after.evaluate(proposal(), 59.0), Skip)
    verdict = after.evaluate(proposal(), 60.0)
    assert isinstance(verdict, Execute)
    assert verdict.ticket.id != ticket.id


@pytest.mark.parametrize(
    ("change", "line"),
    [
        pytest.param({"schema": "other/1"}, "schema", id="schema"),
        pytest.param({"last_number": "3"}, "last_number", id="number"),
        pytest.param({"pauses": []}, "pauses", id="pauses"),
        pytest.param({"tripped": {"a": 1}}, "`str`.*tripped", id="tripped"),
        pytest.param({"spent_ages_seconds": {"a": [float("nan")]}}, "spent_ages", id="nan"),
        pytest.param({"conditions": [{}]}, "feature", id="condition"),
        pytest.param({"leases": [{"kind": "power-limit"}]}, "value 'power-limit'", id="power"),
    ],
)
def test_invalid_guardrail_state_gives_one_line_error(change: dict[str, object], line: str) -> None:
    document = encode_guardrail_state(rules().state, (), 0.0) | change

    with pytest.raises(InvalidGuardrailState, match=line):
        decode_guardrail_state(document, now=0.0, elapsed_seconds=0.0)


def test_expired_lease_remains_until_reverted() -> None:
    leases = Leases((LEASE,))

    assert leases.expired(199.0) == ()
    assert leases.expired(200.0) == (LEASE,)
    assert leases.expired(300.0) == (LEASE,)
    leases.remove("act-1")
    assert leases.all == ()


def test_a_second_change_keeps_the_first_original() -> None:
    leases = Leases((LEASE,))

    leases.add(replace(LEASE, id="act-2", original="closed", changed="shut", until_seconds=500.0))

    assert [(one.id, one.original, one.changed) for one in leases.all] == [
        ("act-2", "open", "shut")
    ]


def test_one_lease_or_all_can_be_ended_on_request() -> None:
    other = replace(LEASE, id="act-2", target="gpu GPU-b")
    leases = Leases((LEASE, other))

    assert [one.id for one in leases.end("act-2", 10.0)] == ["act-2"]
    assert [one.id for one in leases.expired(10.0)] == ["act-2"]
    assert leases.end("act-9", 10.0) == ()
    assert len(leases.end(None, 11.0)) == 2
    assert len(leases.expired(11.0)) == 2


def test_leases_keep_their_remaining_time_across_restart() -> None:
    document = json.loads(json.dumps(encode_guardrail_state(rules().state, (LEASE,), 150.0)))

    _, leases = decode_guardrail_state(document, now=1000.0, elapsed_seconds=20.0)

    assert leases == (replace(LEASE, until_seconds=1030.0),)


def test_no_lease_can_be_one_of_power_or_clocks() -> None:
    assert not [kind for kind in LeaseKind if "power" in kind or "clock" in kind or "cap" in kind]


def test_ordinary_user_job_is_not_protected() -> None:
    assert protection_reason(JOB) is None


@pytest.mark.parametrize(
    ("change", "line"),
    [
        pytest.param({"pid": 1}, "init process", id="init"),
        pytest.param({"pid": 2}, "kernel", id="kthreadd"),
        pytest.param({"parent_pid": 2}, "kernel", id="kernel-thread"),
        pytest.param({"is_ours": True}, "part of the agent", id="agent"),
        pytest.param({"name": "esnode"}, "esnode", id="agent-by-name"),
        pytest.param({"name": "sshd"}, "sshd", id="sshd"),
        pytest.param({"name": "systemd-logind"}, "systemd", id="systemd"),
        pytest.param({"name": "containerd-shim"}, "containerd", id="shim"),
        pytest.param({"name": "nvidia-persiste"}, "nvidia-persiste", id="name-cut-by-the-kernel"),
        pytest.param({"executable_name": "slurmstepd"}, "slurmstepd", id="renamed"),
        pytest.param({"name": "kubelet"}, "kubelet", id="kubelet"),
        pytest.param({"name": "nv-hostengine"}, "nv-hostengine", id="dcgm"),
        pytest.param({"name": "Xorg"}, "Xorg", id="display"),
        pytest.param({"uid": 0}, "system user 0", id="root"),
        pytest.param({"uid": 999}, "system user 999", id="system-user"),
        pytest.param(
            {"name": "bash", "has_terminal": True, "is_session_leader": True}, "shell", id="login"
        ),
        pytest.param({"uid": None}, "owner is unknown", id="unknown-owner"),
        pytest.param({"name": None}, "name is unknown", id="unknown-name"),
        pytest.param({"is_ours": None}, "relationship", id="unknown-kinship"),
        pytest.param({"has_terminal": None}, "terminal", id="unknown-terminal"),
    ],
)
def test_system_processes_are_protected(change: dict[str, object], line: str) -> None:
    described = replace(JOB, **change)  # type: ignore[arg-type]  # by name

    assert line in (protection_reason(described) or "")


def test_allowed_uid_lifts_only_the_system_user_rule() -> None:
    service = replace(JOB, uid=998)

    assert protection_reason(service, allowed_uids=(998,)) is None
    assert protection_reason(replace(service, name="sshd"), allowed_uids=(998,)) is not None
