"""An idle inference server can keep a high GPU limit, to be ready for a burst of requests.

Tests which GPUs do so, and how users configure that.
"""

import random
from types import SimpleNamespace

import pytest
import trio
from msgspec import structs
from structlog.testing import capture_logs

from cluster.base.structs import replace
from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.reserve import parse_reserve
from esnode.control.policy.serving_plan import plan_reserves, short_hold_gpus
from esnode.control.policy.serving_reserves import ServingReserves
from esnode.control.schedulers.kubernetes.objects import job_of
from esnode.control.schedulers.slurm.comments import parse_options, parse_reserve_option
from esnode.jobs.inventory.current import Inventory
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob, TrackedJob
from esnode.jobs.inventory.workloads import Workload, list_workloads
from esnode.jobs.model.spec_parser import SpecRefused, spec_of
from esnode.jobs.model.stored_spec import decode_stored_spec, encode_stored_spec
from esnode.model.readings.app import TokenCount
from esnode.model.readings.gpu import GpuIdentity, GpuProcess, GpuReading, ProcessOwner
from esnode.model.readings.sample import SourceStatus
from esnode.model.readings.snapshot import AppState, GpuJob, GpuJobs, GpuState, Snapshot
from tests.support.builders.scraped_servers import URL, scraped
from tests.support.builders.server_metrics import SGLANG_RECORDED, VLLM_RECORDED

LLAMACPP = "llamacpp:tokens_predicted_total 5"


def node(app, *users):
    """Return a node with one GPU for each (systemd unit, process name), and one idle GPU."""
    gpus, jobs = [], []
    for index, (unit, name) in enumerate((*users, ("", ""))):
        uuid = f"g{index}"
        owner = ProcessOwner(kind="systemd", name=unit) if unit else None
        process = GpuProcess(
            pid=index, kind="compute", name=name, memory_used_bytes=None, owner=owner
        )
        identity = GpuIdentity(uuid=uuid, index=index, name="H100", vendor="nvidia")
        reading = GpuReading(identity=identity, processes=(process,) * bool(name))
        gpus.append(GpuState(uuid=uuid, is_up=True, reading=reading))
        jobs += [GpuJob(uuid=uuid, kind="systemd", job_id=unit)] * bool(unit)
    return Snapshot(
        taken_at_seconds=0, sequence=0, gpus=tuple(gpus), gpu_jobs=GpuJobs(jobs=tuple(jobs)),
        app=AppState(endpoints=(app,)),
    )  # fmt: skip


TRAINING = ("train.service", "python")


@pytest.mark.parametrize(
    ("app", "users", "reserved"),
    [
        (scraped(VLLM_RECORDED), [("a", "python"), ("a", "python")], "g0 g1"),
        (scraped(VLLM_RECORDED), [TRAINING, ("a", "VLLM::Worker_TP")], "g1"),
        (scraped(SGLANG_RECORDED), [("a", "sglang::schedul"), ("a", "python")], "g0"),
        (scraped(SGLANG_RECORDED, of="a"), [TRAINING, ("a", "python")], "g1"),
        (scraped(SGLANG_RECORDED, of="gone"), [("a", "sglang::schedul")], ""),
        (scraped(VLLM_RECORDED), [TRAINING, ("a", "python")], ""),
        (scraped(VLLM_RECORDED, "http://other:8000/metrics"), [TRAINING], ""),
        (scraped(LLAMACPP), [TRAINING], ""),
        (scraped(LLAMACPP), [TRAINING, ("a", "llama-server")], "g1"),
        (scraped("dynamo_frontend_output_tokens_total 5"), [TRAINING], ""),
        (scraped('trainer_tokens_total{model="m"} 5\nesnode_progress_total 1'), [TRAINING], ""),
    ],
)
def test_reserve_covers_only_the_gpus_of_a_scraped_engine(app, users, reserved):
    snapshot = node(app, *users)

    assert " ".join(plan_reserves(snapshot, list_workloads(snapshot, ()))) == reserved


@pytest.mark.parametrize(("url", "reserved"), [(URL, ["g0"]), ("http://other:8000/metrics", [])])
def test_local_server_belongs_to_the_only_job_on_a_gpu(url, reserved):
    job = Workload(kind="esnode", id="1", name="chat", gpus=("g0",), labels={})

    assert list(plan_reserves(node(scraped(VLLM_RECORDED, url)), [job])) == reserved


def scheduled(name, gpu, choice):
    job = SchedulerJob(
        id=name, attempt="0", cgroup_id=name, name=name, user="", power_reserve=choice
    )
    tracked = TrackedJob(job=job)
    return Workload(kind="slurm", id=name, name=name, gpus=(gpu,), labels={}, tracked=tracked)


@pytest.mark.parametrize(
    ("setting", "choices", "expected"),
    [
        ("auto", [("g0", "off"), ("g1", "on")], {"g1": None}),
        ("auto", [("g0", 400), ("g1", "auto")], {"g0": 400}),
        ("auto", [("g0", "auto"), ("g0", "off")], {"g0": None}),
        (350, [("g0", "off"), ("g1", "on")], {"g1": 350, "g2": 350}),
        ("on", [("g1", 400)], {"g0": None, "g1": 400, "g2": None}),
        ("off", [("g0", 400)], {}),
    ],
)
def test_job_choice_precedes_the_node_setting_unless_that_is_off(setting, choices, expected):
    snapshot = node(scraped(VLLM_RECORDED), ("", "vllm"), ("", "python"))
    workloads = [scheduled(f"j{at}", *choice) for at, choice in enumerate(choices)]

    requests = plan_reserves(snapshot, workloads, setting)

    assert {gpu: request.watts for gpu, request in requests.items()} == expected


@pytest.mark.parametrize(
    ("setting", "choices", "expected"),
    [
        ("auto", [("g0", "off"), ("g1", "auto")], {"g0"}),
        ("auto", [("g0", "off"), ("g0", "auto")], set()),
        ("off", [("g0", 400)], {"g0", "g1"}),
    ],
)
def test_off_shortens_the_hold_unless_another_job_shares_the_gpu(setting, choices, expected):
    workloads = [scheduled(f"j{at}", *choice) for at, choice in enumerate(choices)]

    assert short_hold_gpus(node(scraped(LLAMACPP), TRAINING), workloads, setting) == expected


def test_server_that_misses_scrapes_keeps_its_reserve_for_two_minutes():
    seen, snapshot = [], node(scraped(VLLM_RECORDED), ("a", "python"))
    devices = SimpleNamespace(draws=SimpleNamespace(set_reserves=seen.append, set_short_holds=len))
    jobs = SimpleNamespace(
        is_any_held=False,
        job_table=SimpleNamespace(held=lambda *_: ()),
        inventory=Inventory(tuple, tuple),
    )
    power = SimpleNamespace(hardware=SimpleNamespace(devices=devices))
    reserves = ServingReserves(
        lambda: "auto", power=power, jobs=jobs, scheduler=None, executor=None
    )

    reserves.observe(snapshot)
    silent = replace(snapshot, app=AppState(), sources=(SourceStatus(collector="app", target=URL),))
    for seconds in (119, 121):
        reserves.observe(replace(silent, taken_at_seconds=seconds))
    reserves.observe(snapshot)
    reserves.observe(replace(silent, sources=()))  # the URL is no longer configured

    assert list(map(list, seen)) == [["g0"], ["g0"], [], ["g0"], []]


@pytest.mark.parametrize(
    ("value", "choice"),
    [(" Auto", "auto"), (True, "on"), ("no", "off"), ("0.4kW", 400), (400, 400), ("0W", "off")],
)
def test_parse_reserve_accepts_words_and_watts(value, choice):
    assert parse_reserve(value) == choice


def test_parse_reserve_returns_a_valid_choice_or_one_error():
    rng, parts = random.Random(1), ("on", "off", "4", "0", ".", ",", "k", "W", "-", " ", "e9", "²")
    texts = ["".join(rng.choices(parts, k=rng.randrange(5))) for _ in range(2000)]
    for value in (*texts, None, [], {}, -1, 1.5, float("nan"), 10**30):
        try:
            choice = parse_reserve(value)
        except BadValue:
            continue
        assert choice in ("on", "off") or 1 <= choice <= 100_000
        assert parse_reserve(str(choice)) == choice


@pytest.mark.parametrize(
    ("comment", "choice", "error"),
    [
        ("esnode:migrate esnode:reserve", "on", ""),
        ("esnode:reserve=1,000W,esnode:power=450W", 1000, ""),
        ("ESNODE:RESERVE=off", "off", ""),
        ("my notes", "auto", ""),
        ("esnode:reserve=lots", "auto", "'lots' in the comment's esnode:reserve must be auto"),
        ("esnode:reserve esnode:reserve=off", "auto", "esnode:reserve is given twice"),
    ],
)
def test_slurm_comment_sets_the_reserve_and_never_blocks_a_migration(comment, choice, error):
    parsed, message = parse_reserve_option(comment)

    assert (parsed, message[: len(error) or None]) == (choice, error)
    assert bool(parse_options(comment).migrate) == ("migrate" in comment)


@pytest.mark.parametrize(("text", "choice"), [("400W", 400), ("false", "off"), ("50%", "auto")])
def test_pod_annotation_sets_the_reserve(text, choice):
    metadata = {"namespace": "ml", "name": "p", "uid": "u", "creationTimestamp": "2026-01-01"}
    annotations = {"annotations": {"esnode.io/gpu-power-reserve": text}}

    job = job_of({"metadata": metadata | annotations, "spec": {"containers": []}})

    assert (job.power_reserve, bool(job.power_reserve_error)) == (choice, choice == "auto")


@pytest.mark.parametrize("value", [True, "off", "400W"])
def test_job_field_survives_the_journal(value):
    document = {"name": "a", "command": ["x"], "power": {"reserve": value, "limit": 500}}
    spec = spec_of(document | {"devices": {"gpu": 1}})

    stored = encode_stored_spec(spec)

    assert decode_stored_spec(stored) == spec
    assert spec.power_reserve == parse_reserve(value)


def test_job_field_without_a_gpu_is_refused():
    with pytest.raises(SpecRefused, match=r"power\.reserve: requires a GPU"):
        spec_of({"name": "a", "command": ["x"], "power": {"reserve": "on"}})


async def test_invalid_request_is_reported_once(autojump_clock):
    calls, job = [], scheduled("7", "g0", "auto").tracked.job
    job = structs.replace(job, power_reserve_error="bad")

    async def record(*arguments, **_):
        calls.append(arguments)

    scheduler = SimpleNamespace(
        jobs=SimpleNamespace(running={"7": TrackedJob(job=job)}),
        backend=SimpleNamespace(warn=record),
    )
    executor = SimpleNamespace(audit_event=record)
    reserves = ServingReserves(str, power=None, jobs=None, scheduler=scheduler, executor=executor)

    with trio.move_on_after(60):
        await reserves.run()

    line = "serving reserve left at its default: bad"
    assert calls == [(f"job 7: {line}",), (job, "PowerReserveInvalid", line)]


@pytest.mark.parametrize(
    ("counts", "is_decode_only"),
    [
        ({"prompt": 40, "generation": 9000}, True),
        ({"prompt": 9000, "generation": 9000}, False),
        ({"prompt": 0, "generation": 0}, False),
        ({"generation": 9000}, False),
    ],
)
def test_token_counters_tell_a_decode_worker(counts, is_decode_only):
    tokens = tuple(TokenCount(model="m", kind=kind, tokens_total=n) for kind, n in counts.items())
    snapshot = node(replace(scraped(VLLM_RECORDED), tokens=tokens), ("", "ray::RayWorkerW"))

    assert plan_reserves(snapshot, [])["g0"].is_decode_only == is_decode_only


def test_server_without_known_gpus_is_logged_once():
    snapshot = node(scraped(VLLM_RECORDED), ("a", "python"), ("b", "python"))
    devices = SimpleNamespace(draws=SimpleNamespace(set_reserves=len, set_short_holds=len))
    jobs = SimpleNamespace(
        is_any_held=False,
        job_table=SimpleNamespace(held=lambda *_: ()),
        inventory=Inventory(tuple, tuple),
    )
    power = SimpleNamespace(hardware=SimpleNamespace(devices=devices))
    reserves = ServingReserves(
        lambda: "auto", power=power, jobs=jobs, scheduler=None, executor=None
    )

    with capture_logs() as logs:
        for seconds in range(0, 200, 10):
            reserves.observe(replace(snapshot, taken_at_seconds=seconds))

    assert [URL in line["detail"] for line in logs] == [True]
