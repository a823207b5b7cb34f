"""Every job is found and counted beside a sweep that does not fit into a node's list."""

import json
import re
import socket
from contextlib import ExitStack

import pytest

from tests.e2e.process.test_web_view import keep_picture, wait_for_text
from tests.support.harness.agent.agents import eventually, run_esnode, wait_until
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.jobs.submitting_user import HERE, THERE, User
from tests.support.harness.views.browser import ENTER, needs_chromium, running_browser

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("large sweep")]


@pytest.fixture(scope="module")
def rack(tmp_path_factory):
    with ExitStack() as stack:
        made = MovingRack(tmp_path_factory.mktemp("rack"), stack)
        made.names = (HERE, THERE)
        made.form()
        yield made


@pytest.fixture(scope="module")
def sweep(rack, tmp_path_factory):
    """Return the user, and the IDs by name. All runs wait on the node that is not asked."""
    folder = tmp_path_factory.mktemp("sweep")
    user = User(rack, folder)
    (folder / "lr.txt").write_text("true\n" * 1000)
    ended, _ = user.submit("--name=early", "--", "true", node=THERE)
    user.wait_for(ended, "succeeded", THERE)
    user.submit("--name=gate", "--", "sh", "-c", user.wait_for_go, node=THERE)
    runs = user.job("submit", f"--node={THERE}", "--parsable", "--after=gate", "--each=lr.txt")
    ids = {f"lr-{number}": job for number, job in enumerate(runs.stdout.split(), 1)}
    yield user, ids | {"early": ended}
    user.job("cancel", "--me")


def page(rack, query):
    return rack.agents[HERE].get(f"/?{query}", Accept="text/html").text


@pytest.mark.parametrize(
    ("name", "state"),
    [("early", "Succeeded"), ("lr-1", "Queued"), ("lr-700", "Queued"), ("lr-1000", "Queued")],
)
def test_each_job_has_a_page_with_its_state(rack, sweep, name, state):
    _, ids = sweep

    wait_until(lambda: state in page(rack, f"job={ids[name]}"), seconds=30, why="the job's page")

    assert name in page(rack, f"job={ids[name]}")


def test_the_list_counts_every_waiting_job(rack, sweep):
    def counts_from_the_nodes_own_list():
        text = page(rack, "view=jobs")
        # If the node answers late, the count comes from backups, which omit succeeded jobs.
        assert "from their backups" not in text
        assert "1,000" in text
        assert "early" in text

    eventually(counts_from_the_nodes_own_list, seconds=30)


@pytest.mark.slow
@needs_chromium
@pytest.mark.parametrize("width", [360, 1280])
def test_reader_searches_and_turns_pages_in_a_browser(rack, sweep, tmp_path, width):
    with running_browser(tmp_path) as browser:
        browser.emulate(width=width, height=800)
        browser.open(f"http://127.0.0.1:{rack.agents[HERE].port}/?view=jobs")
        wait_for_text(browser, "#waiting", "and 999 more")
        keep_picture(browser, f"sweep-{width}")
        assert browser.evaluate("document.documentElement.scrollWidth") <= width

        browser.evaluate("document.querySelector('#name').focus()")
        shown_at = browser.text("time")
        for key in "lr-7":
            browser.press(key)
        wait_until(lambda: browser.text("time") != shown_at, seconds=30, why="a refresh")
        browser.press(ENTER)  # the refresh has kept the text and the focus
        wait_for_text(browser, "#waiting h2", "Waiting 111")
        browser.evaluate("document.querySelector('#next-waiting').click()")

        wait_for_text(browser, "#waiting", "lr-799")
        assert browser.evaluate("document.querySelectorAll('#waiting tbody tr').length") == 11
        assert not browser.errors()


def test_command_lists_every_job_of_another_node(rack, sweep, tmp_path):
    def names(*options):
        words = (f"--state-dir={rack.state_dir(HERE)}", "jobs", "--json", *options)
        return [job["name"] for job in json.loads(run_esnode(tmp_path, *words).stdout)["jobs"]]

    def check():
        assert len(names("--state=queued")) == 1000
        assert names("--name=lr-[999-1000]") == ["lr-999", "lr-1000"]

    eventually(check, seconds=30)


def test_a_range_selects_runs_by_their_number(sweep):
    user, _ = sweep

    printed = user.job("cancel", "--dry-run", "lr-[10-20,999]").stdout

    assert sorted(map(int, re.findall(r"\(lr-(\d+),", printed))) == [*range(10, 21), 999]


def test_the_list_gives_the_address_of_a_model_server(rack, sweep, tmp_path):
    user, _ = sweep
    spec = {
        "name": "server",
        "adapter": "engine",
        "engine": {"kind": "vllm", "url": "http://127.0.0.1:$ESNODE_JOB_PORT"},
        "command": ["sleep", "600"],
    }
    (tmp_path / "server.json").write_text(json.dumps(spec))
    job, _ = user.submit(str(tmp_path / "server.json"), node=THERE)

    def addresses():
        listing = run_esnode(tmp_path, f"--state-dir={rack.state_dir(HERE)}", "jobs", "--json")
        rows = json.loads(listing.stdout)["jobs"]
        return {row["name"]: row["address"] for row in rows if "address" in row}

    wait_until(addresses, seconds=60, why="the server's start")

    address = json.loads(user.job("show", "--json", job).stdout)["address"]
    assert addresses() == {"server": address}
    assert address.startswith(socket.gethostname())
