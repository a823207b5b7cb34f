"""A job serves recorded vLLM metrics on a real agent under a budget.

The commands show the server's latency, and the watts that are kept ready for its bursts.
"""

from contextlib import ExitStack
from itertools import count

import pytest

from tests.support.builders.server_metrics import VLLM_RECORDED
from tests.support.fakes.metrics_servers import send, serve
from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.jobs.job_agents import end_all, submit
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process


@pytest.mark.slow
def test_commands_show_a_servers_reserve_and_latency(tmp_path):
    scrapes = count()

    def answer(handler, _):
        more = next(scrapes)  # one request of 250 ms between two scrapes
        text = VLLM_RECORDED.replace(" 98.0", f" {98 + more}")
        send(handler, text.replace("1631.9596149921417", str(1632 + more / 4)).encode())

    def wait_for(text, *words):
        def is_shown():
            done = run_esnode(tmp_path, f"--state-dir={rack.state_dir(NAMES[0])}", *words)
            assert "Traceback" not in done.stderr
            return text in " ".join(done.stdout.split())

        wait_until(is_shown, seconds=90, why=text)

    with ExitStack() as stack:
        url = f"{stack.enter_context(serve(answer))}/metrics"
        rack = PowerRack(tmp_path, stack, NAMES[:1], ("--scrape-interval=1s",))
        rack.form()
        rack.create_budget(shared_ratio=0.3)
        stack.callback(end_all, rack.state_dir(NAMES[0]))
        submit(rack.agents[NAMES[0]], "sleep 600", f"devices: {{gpu: 1}}\nmetrics_url: {url}")

        wait_for(
            f"serving reserve for the inference server at {url}. Even while idle",
            "power",
            "explain",
            NAMES[0],
        )
        agent = rack.agents[NAMES[0]]
        wait_until(
            lambda: 200 <= (agent.value("esnode_power_serving_reserve_watts") or 0) <= 700,
            seconds=90,
            why="the exported reserve is within the GPU's range of limits",
        )
        wait_for("work reports a mean of 250 ms to the first token. Its GPUs were", "why", "work")
        wait_for("CAPPED H TTFT MS TPOT MS", "report")
        wait_for(f"serving reserve of 1 GPU on {NAMES[0]}", "power", "capacity", "--add=0")
