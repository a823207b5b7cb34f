"""esnode checks whether a model server is ready, and waits for its requests to end before it stops
it.

Both must work with the server's default settings.
"""

import threading
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from esnode.jobs import engine_health
from esnode.jobs.model.spec_parser import spec_notes
from esnode.jobs.process import draining
from tests.support.builders.running_jobs import JOB_HERE, SPEC
from tests.support.fakes.metrics_servers import send, serve


def server_job(url):
    return replace(JOB_HERE, spec=replace(SPEC, adapter="engine", engine="sglang", engine_url=url))


@pytest.mark.parametrize("status", [404, 501, 200])
async def test_a_server_without_metrics_is_drained_while_it_responds(monkeypatch, status):
    monkeypatch.setattr(draining, "ASK_SECONDS", 0)
    responses = [b"<html>"] * (draining.SILENT_MAX + 2)

    def answer(handler, _):
        handler.close_connection = not responses
        if responses:
            send(handler, responses.pop(), status=status)

    with serve(answer) as url:
        await draining.drain(server_job(url))

    assert not responses


async def test_a_busy_sglang_stays_ready_during_a_slow_probe(monkeypatch):
    monkeypatch.setattr(engine_health, "HEALTH_SECONDS", 0)
    monkeypatch.setattr(engine_health, "FRESH_SECONDS", 0)
    monkeypatch.setattr(engine_health, "_port_conflict", lambda *_: "")
    health, tokens = engine_health.EngineHealth(clock=lambda: 0.0), threading.Semaphore(1)

    async def assert_ready():
        seen = SimpleNamespace(is_running=True, main_pid=None, pids=(), port=None)
        assert not await health.why_not_ready(
            SimpleNamespace(job=server_job(url), seen=seen, stage="")
        )

    with serve(lambda handler, _: tokens.acquire() and send(handler, b"")) as url:
        await assert_ready()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(assert_ready)
            await trio.testing.wait_all_tasks_blocked()
            await assert_ready()
            tokens.release()


@pytest.mark.parametrize(
    ("engine", "flag"), [("sglang", "--enable-metrics"), ("llama.cpp", "--metrics")]
)
def test_lint_names_the_flag_that_enables_metrics(engine, flag):
    spec = replace(SPEC, engine=engine)

    assert flag in " ".join(spec_notes(spec))
    assert flag not in " ".join(spec_notes(replace(spec, command=("sh", "-c", f"serve {flag}"))))
