"""Four real agents: how long a freed GPU idles, and what a long queue costs."""

import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

import httpx
import trio

from esnode.base.clock import unix_seconds
from esnode.jobs.model.ids import make_job_id
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.records import Submitted
from esnode.jobs.model.stored_spec import encode_stored_spec
from tests.benchmarks.measuring import cpu_seconds
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_agents import end_all
from tests.support.harness.power.power_racks import PowerRack

NAMES = ("gpu-01", "gpu-02", "gpu-03", "gpu-04")
_FLAGS = ("--hardware", "simulated:h100x2", "--jobs-from-peers", "all")
_GPU_COUNT = 2 * len(NAMES)
_SETTLE_SECONDS = 20
_GOSSIP = "esnode_cluster_datagram_bytes_total"
_REQUESTS = "esnode_cluster_stream_requests_total"
_TIMED_JOB = (
    'echo "$(date +%s.%N) start $ESNODE_JOB_GPU_UUIDS" >> {log}; sleep {seconds}; '
    'echo "$(date +%s.%N) end $ESNODE_JOB_GPU_UUIDS" >> {log}'
)


@contextmanager
def _rack() -> Iterator[PowerRack]:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        rack = PowerRack(Path(folder), stack, NAMES, _FLAGS)
        for name in NAMES:
            stack.callback(end_all, rack.state_dir(name))
        rack.form()
        yield rack


def _submit(rack: PowerRack, node: str, scripts: list[str]) -> None:
    transport = httpx.HTTPTransport(uds=str(rack.state_dir(node) / "agent.sock"))
    with httpx.Client(transport=transport, base_url="http://localhost", timeout=60) as client:
        for script in scripts:
            spec = {"name": "sweep", "command": ["sh", "-c", script], "devices": {"gpu": 1}}
            client.post("/v1/jobs", json={"spec": spec}).raise_for_status()


def idle_seconds(job_count: int) -> list[float]:
    """Return the times from a job's last instruction to the next job's first, on the same GPU."""
    with _rack() as rack:
        log = rack.folder / "times"
        log.touch()
        scripts = [
            _TIMED_JOB.format(log=log, seconds=8 + number % 7) for number in range(job_count)
        ]
        _submit(rack, NAMES[0], scripts[::2])
        _submit(rack, NAMES[1], scripts[1::2])
        wait_until(lambda: log.read_text().count("end") == job_count, seconds=900, why="all end")
        ends: dict[str, float] = {}
        gaps = []
        for moment, kind, gpu in sorted(line.split() for line in log.read_text().splitlines()):
            if kind == "end":
                ends[gpu] = float(moment)
            elif gpu in ends:
                gaps.append(float(moment) - ends[gpu])
        return gaps


def _wait_for_full_gpus(rack: PowerRack) -> None:
    def running_count() -> float:
        states = (agent.samples("esnode_jobs") for agent in rack.agents.values())
        return sum(value for one in states for key, value in one.items() if "running" in key)

    wait_until(lambda: running_count() == _GPU_COUNT, seconds=120, why="all GPUs have jobs")


def _restart_with_queue(rack: PowerRack, job_count: int) -> None:
    """Write the jobs into the first node's journal, which is much quicker than submitting them."""
    rack.agents[NAMES[0]].end()
    journal = JobJournal(rack.state_dir(NAMES[0]), unix_seconds)
    journal.load()
    model = next(iter(journal.table))
    assert model.spec is not None
    rng = random.Random(1)
    now = unix_seconds()
    records = [
        Submitted(
            job=make_job_id(now, rng),
            epoch=1,
            at_unix_seconds=now,
            spec=encode_stored_spec(model.spec),
            uid=model.owner.uid,
            gid=model.owner.gid,
            user=model.owner.user,
            waits_since_unix_seconds=now + number / 1000,
        )
        for number in range(job_count)
    ]
    trio.run(journal.add, *records)
    rack.start(NAMES[0])


def _wait_for_backups(rack: PowerRack) -> None:
    def are_backed_up() -> bool:
        time.sleep(20)
        return all(
            job["backup_node"]
            for job in rack.agents[NAMES[0]].get("/v1/jobs").json()["jobs"]
            if job["state"] == "queued"
        )

    wait_until(are_backed_up, seconds=900, why="every job has a backup")


def _usage(rack: PowerRack, seconds: float) -> dict[str, float]:
    """Return the CPU use and traffic rates of the first node, which has the queue, and its peers'
    mean CPU use.
    """

    def totals() -> dict[str, float]:
        first, *others = (rack.agents[name] for name in NAMES)
        return {
            "CPU, % of a core": 100 * cpu_seconds(first.pid),
            "a peer's CPU, %": 100 * sum(cpu_seconds(peer.pid) for peer in others) / len(others),
            "gossip, bytes/s": sum(first.samples(_GOSSIP).values()),
            "peer requests a second": sum(first.samples(_REQUESTS).values()),
        }

    time.sleep(_SETTLE_SECONDS)
    before = totals()
    time.sleep(seconds)
    return {name: (value - before[name]) / seconds for name, value in totals().items()}


def print_queue_cost(job_count: int, seconds: float) -> None:
    """Compare two clusters side by side. All GPUs of both are allocated, and one has a queue."""
    with _rack() as empty, _rack() as queued, ThreadPoolExecutor() as threads:
        for rack, count in (empty, 0), (queued, job_count):
            _submit(rack, NAMES[0], ["sleep 3600"] * _GPU_COUNT)
            _wait_for_full_gpus(rack)
            _restart_with_queue(rack, count)
        _wait_for_backups(queued)
        without, with_queue = threads.map(lambda rack: _usage(rack, seconds), (empty, queued))
    for name, value in with_queue.items():
        print(f"{name:24}{without[name]:10.2f} empty {value:10.2f} with {job_count} queued jobs")


def print_idle_time(job_count: int) -> None:
    gaps = idle_seconds(job_count)
    print(
        f"a freed GPU idles {median(gaps):.2f} s (median of {len(gaps)}; at most {max(gaps):.2f})"
    )


def _submit_sweep(rack: PowerRack, job_count: int) -> None:
    scripts = ["sleep 3600"] * job_count
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda first: _submit(rack, NAMES[0], scripts[first::8]), range(8)))


def _cancellation_seconds(rack: PowerRack, job_count: int) -> float:
    """Queue jobs on the first node, and time the whole command that cancels them on the last."""
    _submit_sweep(rack, job_count)
    time.sleep(3)
    began = time.perf_counter()
    output = _cancel(rack, "--state", "queued")
    assert output.startswith(f"{job_count} job"), output
    return time.perf_counter() - began


def _cancel(rack: PowerRack, *options: str) -> str:
    esnode = [sys.executable, "-m", "esnode", "--state-dir", str(rack.state_dir(NAMES[-1]))]
    return subprocess.check_output([*esnode, "job", "cancel", "sweep*", *options], text=True)


def print_cancellation_time(job_count: int = 200) -> None:
    with _rack() as rack:
        _submit(rack, NAMES[0], ["sleep 3600"] * _GPU_COUNT)
        _wait_for_full_gpus(rack)
        ratios = []
        for _ in range(3):
            one = _cancellation_seconds(rack, 1)
            many = _cancellation_seconds(rack, job_count)
            ratios.append(many / one)
            print(f"1 job: {one:.2f} s; {job_count} jobs: {many:.2f} s", flush=True)
        print(f"median ratio: {median(ratios):.2f}")

        # This also cancels the running jobs, whose GPUs the queued ones could take.
        _submit_sweep(rack, job_count)
        print(_cancel(rack).strip())
        lists = [agent.get("/v1/jobs").json()["jobs"] for agent in rack.agents.values()]
        started = {job["id"] for jobs in lists for job in jobs if job["attempt"]}
        print(f"started meanwhile: {len(started) - _GPU_COUNT}")
