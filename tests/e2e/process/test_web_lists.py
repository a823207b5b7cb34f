"""A real agent's pages list a Slurm job, a pod and its own jobs, and long names fit them.

The kubelet is a stand-in, and the Slurm job comes from a mapping file. `WEB_SCREENSHOTS=DIR` keeps
pictures.
"""

import re
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from urllib.parse import quote
from zoneinfo import ZoneInfo

import pytest
import trio

from esnode.base.clock import unix_seconds
from esnode.cli.demo.cluster import end_jobs
from tests.e2e.process.test_web_view import keep_picture, wait_for_text
from tests.support.fakes.kubelets import answering, container, kubelet, pod
from tests.support.harness.agent.agents import eventually, wait_until
from tests.support.harness.power.power_racks import PowerRack
from tests.support.harness.views.browser import needs_chromium, running_browser
from tests.support.harness.views.web_pages import Pages, visible_text

pytestmark = pytest.mark.process

NODE = "gpu-01"
NAMESPACE = "machinelearningplatformteam001"
POD = "llamafinetunewithalongcontext001"
JOB = "anotherverylongjobnamewithout001"
SLURM_JOB = "4711"
NAME_PIXELS_MIN = 70


@pytest.fixture
def rack(tmp_path: Path) -> Iterator[PowerRack]:
    """One node with two GPUs, which a pod and a Slurm job hold."""
    mappings = tmp_path / "mappings"
    mappings.mkdir()
    (mappings / "0").write_text(f"{SLURM_JOB} 0\n")
    pods = answering(pod(NAMESPACE, POD, container("main", {"nvidia.com/gpu": ["1"]})))
    with ExitStack() as stack:
        flags = (
            f"--kubelet-socket={stack.enter_context(kubelet(tmp_path, pods))}",
            f"--gpu-job-mapping-dir={mappings}",
            "--gpu-price-per-hour=123456",
            "--energy-price-per-kilowatt-hour=0.3",
        )
        rack = PowerRack(tmp_path, stack, [NODE], flags)
        stack.callback(lambda: end_jobs(rack.state_dir(NODE)))
        rack.form()
        wait_until(
            lambda: len(rack.agents[NODE].get("/v1/report?by=job").json()["rows"]) >= 2,
            seconds=60,
            why="both workloads have usage",
        )
        yield rack


def test_slurm_job_and_pod_are_listed_and_their_links_lead_to_their_pages(rack: PowerRack) -> None:
    def pages_show_both() -> None:
        pages = Pages(lambda target: rack.agents[NODE].get(target).json())
        for query in ("", "rack=r01", f"node={NODE}", "view=gpus", "view=jobs", "view=usage"):
            text = visible_text(trio.run(pages.html, query))
            assert all(name in text for name in (SLURM_JOB, POD, NAMESPACE)), (query, text)
        for scheduler, job_id in (("slurm", SLURM_JOB), ("kubernetes", f"{NAMESPACE}/{POD}")):
            query = f"job={quote(job_id, safe='')}"
            for listing in ("view=jobs", "view=usage"):
                assert f'href="?{query}"' in trio.run(pages.html, listing)
            text = visible_text(trio.run(pages.html, query))
            assert f"{scheduler} job {job_id}" in text
            assert "GPUs 1 GPU Model" in text

    eventually(pages_show_both, seconds=20)


@pytest.mark.slow
@needs_chromium
def test_long_names_fit_a_phone_and_a_desktop_in_another_zone(rack: PowerRack) -> None:
    rack.create_budget(shared_ratio=0.9)
    rack.run("power", "limit", "add", "r01", "--reduce=10%", "--for=2h", "--reason=grid", "--yes")
    rack.run("job", "submit", f"--name={JOB}", "--", "false")
    rack.run("job", "submit", f"--name={JOB}", "--gpus=1", "--", "true")
    address = f"http://127.0.0.1:{rack.agents[NODE].port}/"
    first_cells = "[...document.querySelectorAll('tbody th')].map(cell => cell.offsetWidth)"
    overflows = "[...document.querySelectorAll('.scroll')].map(e => e.scrollWidth - e.clientWidth)"

    with running_browser(rack.folder / "browser") as browser:
        browser.emulate_zone("Asia/Tokyo")
        for width in (1280, 360):
            browser.emulate(width=width, height=700)
            for query in ("view=gpus", "view=jobs", "view=usage", "rack=r01"):
                browser.open(f"{address}?{query}")
                wait_for_text(browser, "body", "JST")
                keep_picture(browser, f"{query.partition('=')[2]}-{width}")
                assert browser.evaluate("document.documentElement.scrollWidth") <= width, query
                assert not any(browser.evaluate(overflows)), (query, width)
                assert min(browser.evaluate(first_cells)) >= NAME_PIXELS_MIN, (query, width)
                assert not re.search(r"\dT\d\d:\d\d:\d\dZ|`", browser.text()), query

        limit_end = datetime.fromtimestamp(unix_seconds() + 7200, ZoneInfo("Asia/Tokyo"))
        hour = int(re.search(r"until (?:\w+ )?(\d\d):\d\d\S*: grid", browser.text())[1])
        assert (limit_end.hour - hour) % 24 <= 1
        for query, selector, text in (
            ("view=gpus", "#gpus", "°C"),
            ("view=jobs", "#waiting", "GPU"),
            ("view=usage", "#by-account", "Charge"),
        ):
            browser.open(f"{address}?{query}")
            wait_for_text(browser, selector, text, seconds=10)
        assert browser.errors() == []
