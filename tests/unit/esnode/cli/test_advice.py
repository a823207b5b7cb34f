"""Tests the advice that commands print.

It must name the real reason why a job is slow or waits. A mistyped or guessed command gets a
pointer to the right one.
"""

import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner

from esnode.cli import cli
from esnode.jobs.cluster.queue.cluster_scheduler import describe_full_nodes, summarize_refusals
from esnode.jobs.placement.rules.filters import too_few
from esnode.jobs.placement.rules.gpu_refusal import GpuRefusal
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.views.text.power.budget_advice import budget_advice
from tests.support.builders.power_documents import slot_document
from tests.support.fakes.agent_api import found_jobs

HEADROOM = dict.fromkeys(
    ("usable_watts", "stranded_watts", "unreported_watts", "busy_reserve_watts"), 0
)


def busy(number, draw_watts):
    return slot_document(
        f"u0{number}",
        number,
        floor_watts=1310,
        cap_watts=1800,
        demand_watts=2400,
        draw_watts=draw_watts,
    )


def advice(*slots, is_calibrated=True, **headroom):
    domain = {"currency": "rack:r01", "budget_watts": 5000, "slots": slots, "absent_nodes": ["n4"]}
    domain["headroom"] = HEADROOM | headroom
    cap = {"is_calibrated": is_calibrated, "binding_domain": "rack:r01"}
    return budget_advice({"node": "n1", "cap": cap, "currencies": [domain]})


def test_busy_rack_with_undrawn_watts_blames_the_reserve_and_no_model_server():
    text = advice(busy(1, 1200), busy(2, 1200), is_calibrated=False)

    assert text.startswith("1,200 W of the budget are reserved for the fans and CPUs")
    assert "`esnode power calibrate -- LOAD_COMMAND`" in text
    assert "server" not in text
    assert "--peak" in advice(busy(1, 1200), busy(2, 1200))


def test_largest_reserve_wins():
    empty = slot_document("u04", None, state="empty", floor_watts=1310, draw_watts=None)
    idle = slot_document(
        "u03", 3, floor_watts=1310, cap_watts=1310, demand_watts=1310, draw_watts=700
    )
    serving = slot_document(
        "u03", 3, floor_watts=700, cap_watts=1900, demand_watts=1900, draw_watts=900
    )

    assert advice(busy(1, 1200), empty).startswith("1,310 W of the budget are reserved for slots")
    assert "unreachable nodes: n4" in advice(busy(1, 1200), stranded_watts=900)
    assert advice(busy(1, 1700), idle).startswith("610 W of the budget are in the floors")
    assert "gpu-03 asked for 1,000 W more" in advice(busy(1, 1700), serving)
    assert "is in full use" in advice(busy(1, 1790), busy(2, 1790))


def allocated(job):
    return GpuRefusal("is", f"allocated to {job}", is_allocated=True)


def reasons_and_busy(refusals):
    reasons = {node: refusal.line for node, refusal in refusals.items()}
    return reasons, {refusal.line: refusal.busy for refusal in refusals.values() if refusal.busy}


def test_busy_nodes_do_not_hide_the_reasons_of_other_nodes():
    request = ResourceRequest(job="j", gpu_count=2)
    refusals = {
        f"n{at}": too_few(request, at % 2, [allocated(name)] * 2)
        for at, name in enumerate(("alpha", "beta", "gamma"), 1)
    }
    reasons, busy = reasons_and_busy(refusals)
    reasons |= dict.fromkeys(("n4", "n5"), "jobs are not allowed")

    assert summarize_refusals(reasons, busy) == (
        "n4, n5: jobs are not allowed; n1, n2, n3: busy with other jobs"
    )


def test_reasons_that_differ_only_in_figures_hide_no_other_reason():
    reasons = {f"n{at}": f"has {at} GiB free" for at in range(1, 4)}
    reasons |= {"n4": "draining", "n5": "no answer", "n6": "unknown user"}

    assert summarize_refusals(reasons, ()) == (
        "n1, n2, n3: has 1 GiB free (figures of n1); n4: draining; n5: no answer; n6: unknown user"
    )


def test_allocated_gpus_do_not_hide_a_faulty_one():
    reasons = [*(allocated(f"job{at}") for at in range(7)), GpuRefusal("is", "not responding")]

    refusal = too_few(ResourceRequest(job="j", gpu_count=1), 0, reasons)

    assert refusal.line.endswith("7 are allocated to 7 jobs, 1 is not responding")


def test_full_nodes_are_summed_up_unless_one_has_another_reason():
    def refusal(*reasons):
        return too_few(ResourceRequest(job="j", gpu_count=1), 0, reasons)

    full = {
        "n1": refusal(allocated("a"), allocated("b")),
        "n2": refusal(*(allocated(f"job{at}") for at in range(8))),
    }

    assert full["n2"].line.endswith("8 are allocated to 8 jobs")
    assert describe_full_nodes(*reasons_and_busy(full)) == "all 10 GPUs of 2 nodes are allocated"
    assert not describe_full_nodes(
        *reasons_and_busy(full | {"n3": refusal(allocated("a"), GpuRefusal("is", "used by x"))})
    )


@pytest.mark.parametrize(
    ("guess", "right"),
    [("members", "`esnode nodes`"), ("job run", "`esnode job submit`"), ("up", "`esnode agent`")],
)
def test_guess_names_the_right_command(guess, right):
    assert f"use {right}" in CliRunner().invoke(cli, guess.split()).stderr


@pytest.mark.parametrize("verb", ["get", "show"])
def test_one_setting_is_shown_and_a_secret_stays_masked(verb):
    environment = {"ESNODE_SCRAPE_INTERVAL": "2s", "ESNODE_ALERT_WEBHOOK_URL": "https://h/secret"}

    def shown(key):
        return CliRunner().invoke(cli, ["config", verb, key], env=environment)

    assert shown("scrape_interval").stdout == "2s\n"
    assert "secret" not in shown("alert_webhook_url").stdout
    assert "did you mean scrape_interval?" in shown("scrape_intervall").stderr


@pytest.mark.parametrize(
    ("words", "start", "expected"),
    [
        ("why", "", ["n1", "r01", "train"]),
        ("power budget set", "", ["r01"]),
        ("config set", "scrape_i", ["scrape_interval"]),
    ],
)
def test_completion_offers_what_the_command_takes(monkeypatch, words, start, expected):
    rows = found_jobs([{"name": "train"}], nodes=[{"name": "n1"}], racks=[{"id": "r01"}])
    monkeypatch.setattr("esnode.client.request_document", lambda *_, **__: rows)
    monkeypatch.setenv("ESNODE_SOCKET", "/nonexistent/agent.sock")

    items = ShellComplete(cli, {}, "esnode", "_X").get_completions(words.split(), start)

    assert [item.value for item in items] == expected


def test_advice_follows_the_nodes_own_domain_when_several_hold_nodes_back():
    shared = {"budget_watts": 5000, "slots": [busy(1, 1790)], "headroom": HEADROOM}
    domains = [shared | {"currency": name, "is_binding": True} for name in ("rack:r01", "row:a")]
    power = {"node": "n1", "currencies": domains}

    assert "of row:a is in full use" in budget_advice(power | {"cap": {"binding_domain": "row:a"}})
    assert budget_advice(power) == ""  # no domain sets the cap
