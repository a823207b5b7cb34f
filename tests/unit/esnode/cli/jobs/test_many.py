"""A command that changes many jobs, such as a mass cancellation, shows its progress.

If a node hangs, the command waits for it once, and not once for each of its jobs.
"""

from types import SimpleNamespace

import click
import pytest

from esnode.cli.jobs import many as _many
from esnode.cli.shared import text
from esnode.client import AgentRefused, AgentStopped, AgentUnreachable
from esnode.client import routes as _fetch
from esnode.sdk.base.errors import Unreachable

TIMEOUT = AgentUnreachable("no answer; the request may still take effect")


@pytest.fixture
def cancel(monkeypatch, capsys):
    def run(nodes, failures, lookup_error=None, phase="queued"):
        """Cancel a job on each of `nodes`. A request takes a second, and may fail."""
        owners = (SimpleNamespace(name=node, record={"phase": phase}) for node in nodes)
        jobs = [SimpleNamespace(id=number, owner=owner) for number, owner in enumerate(owners)]
        asked = []

        def send(job):
            asked.append(job.owner.name)
            if job.owner.name in failures:
                raise failures[job.owner.name]
            return {}

        def locate(_, number):
            if lookup_error:
                raise lookup_error
            return jobs[number]

        monkeypatch.setattr(text, "monotonic_seconds", lambda: len(asked))
        monkeypatch.setattr(_many, "control_endpoint", lambda *_: None)
        monkeypatch.setattr(_many, "forwarding_session", lambda *_: None)
        monkeypatch.setattr(_many, "_selected", lambda *_: (jobs, 0))
        monkeypatch.setattr(_many, "locate_job", locate)
        selector = _many.Selector(["*"], (), is_own=True, state=None, is_dry_run=False)
        with pytest.raises(click.exceptions.Exit) as ended:
            _many.change_jobs(
                click.Context(_many.priority), None, selector, send, "cancelled", as_json=False
            )
        out, err = capsys.readouterr()
        return SimpleNamespace(asked=asked, exit_code=ended.value.exit_code, out=out, err=err)

    return run


@pytest.mark.parametrize(
    ("job_count", "lines"), [(3, []), (22, ["12 of 22 jobs left", "2 of 22 jobs left"])]
)
def test_only_a_long_change_reports_progress(cancel, job_count, lines):
    done = cancel(["n1"] * job_count, {})

    assert (done.exit_code, done.out) == (0, f"{job_count} jobs cancelled\n")
    assert done.err.splitlines() == lines


@pytest.mark.parametrize("lookup_error", [None, Unreachable("the job may be on n2")])
def test_node_that_does_not_answer_is_asked_once(cancel, lookup_error):
    done = cancel(["n1", "n2"] * 3, {"n2": TIMEOUT}, lookup_error)

    assert done.asked == ["n1", "n2", "n1", "n1"]
    assert (done.exit_code, done.out) == (3, "3 jobs cancelled, 1 unconfirmed, and 2 not\n")
    assert f"job 1: {TIMEOUT}" in done.err
    assert "skipped 2 more on n2" in done.err


def test_local_agent_that_does_not_answer_is_asked_once(cancel):
    nodes = ["n1", "n2", "n3"]

    done = cancel(nodes, dict.fromkeys(nodes, TIMEOUT), AgentUnreachable("no answer"))

    assert done.asked == ["n1"]
    assert (done.exit_code, done.out) == (3, "0 jobs cancelled, 1 unconfirmed, and 2 not\n")
    assert "skipped 2 more on n2, n3" in done.err


def test_refusal_of_one_job_skips_no_other(cancel):
    done = cancel(["n1"] * 3, {"n1": AgentRefused("the job is stopping", status=409)})

    assert done.asked == ["n1"] * 3


def test_unanswered_request_counts_although_its_job_has_ended(cancel):
    done = cancel(["n1"], {"n1": TIMEOUT}, phase="ended")

    assert (done.exit_code, done.out) == (3, "0 jobs cancelled, 1 unconfirmed\n")


def test_refusals_do_not_hide_a_silent_node(cancel):
    done = cancel(["n1"] * 6 + ["n2"], {"n1": AgentRefused("stopping", status=409), "n2": TIMEOUT})

    assert done.exit_code == 3
    assert f"job 6: {TIMEOUT}" in done.err


@pytest.mark.parametrize(
    ("places", "requests"),
    [
        (["n1 queued"] * 200 + ["n2 running", "n1 running"], [("n1", None), ("n2", None)]),
        (
            ["n1 queued", "n2 queued", "n1 running"],
            [("n1", "queued"), ("n2", "queued"), ("n1", None)],
        ),
    ],
)
def test_selection_goes_to_each_node_at_once_and_frees_no_gpu_early(monkeypatch, places, requests):
    owners = [
        SimpleNamespace(name=node, endpoint=node, record={"phase": phase})
        for node, phase in map(str.split, places)
    ]
    jobs = [SimpleNamespace(id=number, owner=owner) for number, owner in enumerate(owners)]
    sent = []

    def fetch(endpoint, *_, body, **__):
        sent.append((endpoint, body["state"]))
        return {"changed": [], "stop_warning": None}

    monkeypatch.setattr(_fetch, "fetch", fetch)
    selector = _many.Selector(["*"], (), is_own=True, state=None, is_dry_run=False)

    _many.Sender(None, None, selector).change_by_node(jobs, {"cancel": "cancelled"})

    assert sent == requests


@pytest.mark.parametrize(
    "error",
    [
        AgentStopped("no agent"),
        AgentRefused("too old", status=404),
        AgentRefused("starting", status=503, code="starting"),
    ],
)
def test_request_that_was_certainly_not_executed_is_not_unconfirmed(cancel, error):
    done = cancel(["n1"] * 2, {"n1": error})

    assert (done.exit_code, done.out) == (3, "0 jobs cancelled, and 2 not\n")
