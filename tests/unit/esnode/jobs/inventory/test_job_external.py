"""GPU workloads that esnode did not start are listed and accounted, but never managed."""

import json
from dataclasses import replace

import pytest

from esnode.config import Config
from esnode.jobs.document import JobView, summarize
from esnode.jobs.inventory.external import ExternalWorkloads
from esnode.jobs.inventory.metering import JobMeter, metrics_urls_of
from esnode.jobs.inventory.usage_store import NAME, load_usage
from esnode.jobs.model.state import JobTable
from esnode.model.readings.app import AppReading, TokenCount
from esnode.model.readings.gpu import GpuIdentity, GpuProcess, GpuReading, ProcessOwner
from esnode.model.readings.snapshot import AppState, GpuState, Snapshot
from esnode.telemetry.registry import with_job_urls
from tests.support.builders.job_records import JOB, SPEC, starting, submitted

UNIT = ProcessOwner(kind="systemd", name="vllm.service")
SLURM = ProcessOwner(kind="slurm", name="4711")
OURS = ProcessOwner(kind="esnode", name=JOB)


def process(pid, keeper, memory=1 << 30):
    return GpuProcess(
        pid=pid, kind="compute", name="python3", memory_used_bytes=memory, owner=keeper
    )


def gpu(name, joules, *processes, watts=300.0):
    identity = GpuIdentity(uuid=name, index=0, name="H100", vendor="nvidia")
    reading = GpuReading(identity=identity, power_average_watts=watts, processes=processes)
    return GpuState(
        uuid=name,
        index=0,
        is_up=True,
        age_seconds=0.1,
        reading=reading,
        energy_joules_total=joules,
    )


def snapshot(*gpus, apps=()):
    return Snapshot(
        taken_at_seconds=0.0, sequence=1, gpus=gpus, app=AppState(endpoints=tuple(apps))
    )


def tokens(total, endpoint="http://127.0.0.1:8000/metrics", of=""):
    counts = (TokenCount(model="m", kind="generation", tokens_total=total),)
    return AppReading(endpoint=endpoint, engine="vllm", tokens=counts, of=of)


def held_job(spec=SPEC):
    return JobTable([submitted(spec=spec), starting()]).get(JOB)


def test_a_unit_and_a_slurm_job_are_counted_each_with_its_gpus():
    others = ExternalWorkloads()
    for joules in (1000.0, 1600.0):
        others.take(
            snapshot(
                gpu("GPU-1", joules, process(7, UNIT), process(8, UNIT)),
                gpu("GPU-2", joules, process(9, UNIT)),
                gpu("GPU-3", joules, process(10, SLURM)),
            ),
            (),
        )

    slurm, unit = others.now
    assert (slurm.owner, slurm.gpus, slurm.energy_joules) == (SLURM, ("GPU-3",), 600.0)
    assert (unit.pids, unit.gpus) == ((7, 8, 9), ("GPU-1", "GPU-2"))
    assert (unit.power_watts, unit.energy_joules, unit.memory_bytes) == (600.0, 1200.0, 3 << 30)


def test_power_per_workload_is_unknown_on_a_shared_gpu():
    others = ExternalWorkloads()
    for joules in (1000.0, 1600.0):
        others.take(snapshot(gpu("GPU-1", joules, process(7, UNIT), process(9, SLURM))), ())

    assert [(one.power_watts, one.energy_joules) for one in others.now] == [(None, None)] * 2


def test_energy_counts_only_while_the_workload_holds_the_gpu():
    others = ExternalWorkloads()
    for joules, keeper in ((0.0, UNIT), (10.0, UNIT), (5000.0, SLURM), (9000.0, UNIT)):
        others.take(
            snapshot(gpu("GPU-1", joules, process(7, keeper)), gpu("GPU-2", 0.0, process(8, UNIT))),
            (),
        )

    (unit,) = others.now
    assert unit.energy_joules == 10.0


def test_own_jobs_are_excluded_from_external_workloads():
    job = held_job()
    others = ExternalWorkloads()

    others.take(
        snapshot(gpu("GPU-a", 0.0, process(7, OURS), process(8, None), process(9, SLURM))), [job]
    )
    assert [(one.owner, one.power_watts) for one in others.now] == [(SLURM, None)]

    others.take(snapshot(gpu("GPU-b", 0.0, process(8, None))), [job])
    assert [one.owner.display_name for one in others.now] == ["python3 (pid 8)"]


def test_endpoint_tokens_are_attributed_to_its_declared_owner():
    others = ExternalWorkloads()
    for joules, total in ((0.0, 100.0), (50.0, 300.0)):
        apps = [tokens(total, of="vllm.service"), tokens(9 * total, of="4711"), tokens(7 * total)]
        others.take(snapshot(gpu("GPU-1", joules, process(7, UNIT)), apps=apps), ())

    (unit,) = others.now
    assert (unit.tokens, unit.energy_joules) == (200.0, 50.0)


def test_a_job_counts_its_tokens_by_its_own_endpoint_whatever_is_configured():
    spec = replace(SPEC, metrics_url="http://user:secret@127.0.0.1:9000/metrics?x=1")
    job, meter = held_job(spec), JobMeter()
    (url,) = metrics_urls_of([job, job])
    asked = with_job_urls(Config(), [url])

    meter.begin(job)
    for total in (100.0, 350.0):
        apps = [tokens(total, "http://127.0.0.1:9000/metrics"), tokens(total)]
        meter.take(snapshot(apps=apps), [job])

    assert (asked.enable_app, asked.app_metrics_url) == (True, (url,))
    assert meter.use_of(job).tokens == 250.0


def test_engine_and_models_are_persisted_with_job_usage():
    job, meter = held_job(replace(SPEC, metrics_url="http://127.0.0.1:9000/metrics")), JobMeter()
    meter.begin(job)
    assert meter.served_by(job) is None

    meter.take(snapshot(apps=[tokens(1.0, "http://127.0.0.1:9000/metrics")]), [job])
    again = JobMeter()
    again.begin(job, json.loads(json.dumps(meter.kept(job))))

    served = again.served_by(job)
    assert (served.engine, served.models) == ("vllm", ("m",))
    shown = summarize(JobView(job=job, served=served))
    assert (shown["engine"], shown["models"]) == ("vllm", ["m"])


def test_persisted_usage_is_a_consistent_snapshot():
    job, meter = held_job(SPEC), JobMeter()
    meter.begin(job)
    meter.take(snapshot(gpu("GPU-a", 100.0)), [job])
    kept = meter.kept(job)

    meter.take(snapshot(gpu("GPU-a", 150.0)), [job])

    assert (kept["gpu_joules"], kept["joules"]) == ({"GPU-a": 100.0}, None)


@pytest.mark.parametrize("text", ["[" * 100_000, f'{{"joules": {"9" * 400}}}', "[1]"])
async def test_corrupt_usage_file_gives_unknown_usage(tmp_path, text):
    (tmp_path / NAME).write_text(text.replace("{", '{"epoch": 1, "attempt": 1, "gpu_joules": {}, '))
    job, meter = held_job(SPEC), JobMeter()

    meter.begin(job, await load_usage(tmp_path))

    assert meter.use_of(job).energy_joules is None


def test_configured_endpoint_is_scraped_once():
    url = "http://127.0.0.1:8000/metrics"
    config = Config(enable_app=True, app_metrics_url=(f"{url}#vllm.service",))

    assert with_job_urls(config, [url]) == config
    assert with_job_urls(Config(), []) == Config()
    engine = replace(SPEC, adapter="engine", engine="vllm", engine_url="http://127.0.0.1:8000/")
    assert metrics_urls_of([held_job(engine)]) == (url,)
