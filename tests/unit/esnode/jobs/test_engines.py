"""esnode checks whether a model server is ready, and waits for its requests to end before it stops
it.

Both must work with the server's default settings.
"""

import os
import socket
import threading
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import trio

from esnode.jobs import engine_health
from esnode.jobs.model.job import Owner
from esnode.jobs.model.spec_parser import spec_notes
from esnode.jobs.process import draining
from esnode.jobs.process.engine_key import engine_key
from esnode.telemetry.collectors import app
from tests.support.builders.running_jobs import JOB_HERE, SPEC
from tests.support.fakes.metrics_servers import send, serve

IDLE = b"llamacpp:requests_processing 0\nllamacpp:requests_deferred 0\n"


def server_job(url):
    return replace(JOB_HERE, spec=replace(SPEC, adapter="engine", engine="sglang", engine_url=url))


@pytest.mark.parametrize("status", [404, 501, 200])
async def test_a_server_without_metrics_is_drained_while_it_responds(monkeypatch, status):
    monkeypatch.setattr(draining, "ASK_SECONDS", 0)
    responses = [b"<html>"] * (draining.REFUSED_MAX + 2)

    def answer(handler, _):
        send(handler, responses.pop(), status=status) if responses else send(handler, IDLE)

    with serve(answer) as url:
        await draining.drain(server_job(url))

    assert not responses


@pytest.mark.parametrize("is_hung", [True, False])
async def test_a_server_that_gives_no_answer_is_not_idle(monkeypatch, is_hung):
    monkeypatch.setattr(draining, "ASK_SECONDS", 0)
    monkeypatch.setattr(app, "AppCollector", partial(app.AppCollector, timeout_seconds=0.2))
    silences = [None] * (draining.REFUSED_MAX + 2)

    def answer(handler, is_over):
        if not silences:
            return send(handler, IDLE)
        silences.pop()
        handler.close_connection = True
        return is_hung and is_over.wait()

    with serve(answer) as url:
        await draining.drain(server_job(url))

    assert not silences


async def test_a_closed_port_counts_as_idle(monkeypatch):
    monkeypatch.setattr(draining, "ASK_SECONDS", 0)
    with socket.socket() as unused, trio.fail_after(60):
        unused.bind(("127.0.0.1", 0))
        await draining.drain(server_job(f"http://127.0.0.1:{unused.getsockname()[1]}"))


def keyed_job(url, command=("serve", "--api-key", "k1"), **fields):
    job = server_job(url)
    owner = Owner(uid=os.getuid(), gid=os.getgid())
    return replace(job, owner=owner, spec=replace(job.spec, command=command, **fields))


@pytest.mark.parametrize(
    ("command", "environment"),
    [
        ("serve --api-key k1,k2", ()),
        ("serve --api-key=k1", ()),
        ("serve --api-key-file keys", ()),
        ("serve --api_key k1", ()),
        ("serve --api_key_file keys", ()),
        ("serve", (("LLAMA_API_KEY", "k1"),)),
        ("serve", (("LLAMA_ARG_API_KEY_FILE", "keys"),)),
        ("env LLAMA_ARG_API_KEY_FILE=keys serve", ()),
        ("docker run -e LLAMA_API_KEY=k1 image", ()),
    ],
)
async def test_a_server_with_a_key_is_drained(monkeypatch, tmp_path, command, environment):
    monkeypatch.setattr(draining, "ASK_SECONDS", 0)
    (tmp_path / "keys").write_text("\nk1\nk2\n")

    def answer(handler, _):
        send(handler, IDLE, status=200 if handler.headers["Authorization"] == "Bearer k1" else 401)

    with serve(answer) as url, trio.fail_after(60):
        words = tuple(command.split())
        await draining.drain(keyed_job(url, words, environment=environment, workdir=str(tmp_path)))


def test_key_is_only_for_the_engines_url():
    with serve(lambda *_: None) as url, serve(lambda *_: None) as other_url:
        assert engine_key(keyed_job(url, metrics_url=f"{url}/metrics?model=m")) == "k1"
        assert engine_key(keyed_job(url, metrics_url=f"{other_url}/metrics")) is None
        assert engine_key(keyed_job(url, ("serve", "--api-key", "k\n1"))) is None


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
