"""The queue hands a GPU to real CUDA programs, and knows who holds it."""

import time

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.gpu_machines.jobs import GpuJob
from tests.support.harness.gpu_machines.machine import GIB, MIB, printed_facts

EXCESS_SECONDS = 10
"""The agent stops a shared job once the GPU has been short for this long."""


def test_job_sees_only_its_gpu_and_one_without_a_gpu_sees_none(machine, agent):
    with_gpu = GpuJob(machine, agent, "with-gpu", "--gpus 1")
    without_gpu = GpuJob(machine, agent, "without-gpu", "")

    assert (with_gpu.finish(), without_gpu.finish()) == ("succeeded", "succeeded")

    assert with_gpu.facts["devices"] == with_gpu.document["gpus"] == [machine.uuid]
    assert without_gpu.facts["devices"] == []


def test_gpu_passes_from_a_job_that_has_filled_its_memory_to_the_next(machine, agent, record):
    # The rest is for the context.
    most_bytes = machine.free_bytes() - 3 * GIB // 2
    first = GpuJob(machine, agent, "first", "--gpus 1", "--bytes", most_bytes)
    first.wait_until_ready()
    second = GpuJob(machine, agent, "second", "--gpus 1", "--bytes", most_bytes)
    wait_until(
        lambda: (first.document["peak_gpu_memory_bytes"] or 0) >= most_bytes,
        seconds=20,
        why="the agent gives the memory to the first job",
    )
    assert second.facts == {}

    assert first.finish() == "succeeded"
    assert second.finish() == "succeeded", second.output

    gap_seconds = second.facts["started_at"] - first.facts["ended_at"]
    record(handover_seconds=gap_seconds)
    assert gap_seconds > 0


def test_outsiders_process_holds_the_gpu_until_it_exits(machine, agent, record):
    log, end = machine.folder / "outsider.log", machine.folder / "outsider.end"
    outsider = machine.start(machine.use_gpu("--bytes", GIB, "--until", end), log)
    wait_until(
        lambda: max(agent.samples("esnode_gpu_memory_used_bytes").values()) > GIB,
        seconds=60,
        why="the agent sees the outsider's memory",
    )

    job = GpuJob(machine, agent, "behind", "--gpus 1", "--bytes", GIB)
    wait_until(lambda: "is used by" in str(job.document["waits"]), seconds=15, why="the job waits")
    record(waits=job.document["waits"], gpus=machine.esnode("gpus", codes=(0, 1)))
    end.touch()

    assert job.finish() == "succeeded"
    assert outsider.wait(30) == 0
    assert job.facts["started_at"] > printed_facts(log.read_text())["ended_at"]


def test_shared_jobs_fit_as_declared(machine, agent, record):
    """Three jobs declare nearly the whole GPU, and each allocates all that it has declared."""
    if machine.is_real:
        machine.require("jax")
    # The agent adds 512 MiB for each context. Real contexts are larger, so a GiB stays spare.
    share_mib = (machine.free_bytes() - GIB) // 3 // MIB - 512
    # JAX reserves memory in powers of two, unless it takes most of the GPU at its start.
    jax_mib = 1 << (share_mib.bit_length() - 1)
    torch_mib = (3 * share_mib - jax_mib) // 2
    shares = {"torch-1": torch_mib, "torch-2": torch_mib, "jax": jax_mib}
    jobs = {
        name: GpuJob(
            machine,
            agent,
            name,
            f"--shared --gpu-memory {mib}MiB",
            "--bytes",
            mib * MIB,
            framework=name.partition("-")[0],
        )
        for name, mib in shares.items()
    }
    for job in jobs.values():
        job.wait_until_ready()
    used_bytes = machine.processes()
    record(
        context_mib={
            name: used_bytes[job.facts["pid"]] // MIB - shares[name]
            for name, job in jobs.items()
            if job.facts["pid"] in used_bytes
        },
        free_mib=machine.free_bytes() // MIB,
    )

    surplus = GpuJob(machine, agent, "surplus", "--shared --gpu-memory 2GiB", "--bytes", 2 * GIB)
    time.sleep(EXCESS_SECONDS + 6)  # to show that nothing happens, after the agent's next reading

    record(jobs=machine.esnode("jobs", codes=(0, 1)))
    assert [job.document["state"] for job in jobs.values()] == ["running"] * 3
    assert surplus.facts == {}
    assert [job.finish() for job in (*jobs.values(), surplus)] == ["succeeded"] * 4
