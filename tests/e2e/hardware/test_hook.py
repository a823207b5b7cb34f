"""The training hook saves and resumes real trainings: on the GPU, or else on the CPU."""

import re
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from esnode.jobs.hook.esnode_hook.formats import EXIT_CODE
from esnode.jobs.hook.esnode_hook.process_roles import is_saved_training
from tests.e2e.hardware import gpu_python
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.gpu_machines.machine import GIB, MIB
from tests.support.harness.gpu_machines.trainings import Training
from tests.support.harness.slow_cases import slow_cases

FRAMEWORKS = ("trainer", "lightning")


def for_both(*options):
    return [f"{framework} {words}" for framework in FRAMEWORKS for words in options]


ON_CPU = for_both("--generator", "--precision bf16 --parallel ddp")
COMPILED = for_both("--precision bf16 --compile")
ONLY_ON_GPU = for_both("--precision fp16", "--precision bf16 --parallel fsdp")
CASES = [*ON_CPU, *COMPILED, *ONLY_ON_GPU] if gpu_python() else [*ON_CPU, *slow_cases(COMPILED)]


def run_three_times(machine, words):
    training = Training(machine, words)
    return training.run_undisturbed(), training.run_until_stopped(), training.resume()


@pytest.fixture(scope="module")
def attempts(machine, request):
    """Start every selected case. They are small, so a GPU runs them side by side."""
    selected = [
        item.callspec.params["words"]
        for item in request.session.items
        if item.module is request.module and "words" in item.fixturenames
    ]
    workers_count = len(psutil.Process().cpu_affinity()) if machine.is_real else 1
    with ThreadPoolExecutor(workers_count) as pool:
        yield {words: pool.submit(run_three_times, machine, words) for words in selected}
        machine.refuse_programs()  # after an interrupt, the threads would start further runs


def assert_resumed(machine, undisturbed, stopped, resumed, record):
    record(log=stopped.output[-3000:] + resumed.output[-3000:])
    assert undisturbed.exit_code == 0, undisturbed.output
    assert stopped.exit_code == EXIT_CODE, stopped.output
    assert resumed.exit_code == 0, resumed.output
    assert stopped.steps + resumed.steps == undisturbed.steps
    assert stopped.weights == []
    if machine.is_real:
        record(resume_memory_ratio=resumed.peak_bytes / undisturbed.peak_bytes)
        # The allocator rounds each block, and a resume allocates in another order.
        assert resumed.peak_bytes <= 1.01 * undisturbed.peak_bytes + 2 * MIB


@pytest.mark.parametrize("words", CASES)
def test_resume_ends_with_the_weights_of_an_undisturbed_run(machine, attempts, words, record):
    undisturbed, stopped, resumed = attempts[words].result()

    assert_resumed(machine, undisturbed, stopped, resumed, record)
    assert resumed.weights == undisturbed.weights != []
    if "--parallel" in words and (machine.is_real or words.startswith("lightning")):
        wrappers = {"ddp": "DistributedDataParallel", "fsdp": "(FullySharded|FSDP)"}
        assert re.search(f"(?m)^wrapper {wrappers[words.split()[-1]]}", stopped.output)
        # By these threads, a stop tells a rank 0 that starts other ranks from a launcher.
        assert (" pt_nccl" if machine.is_real else " pt_gloo") in stopped.output


def assert_saved_training_holds_no_gpu(machine, training):
    """Suspend the launcher, so that the saved training has to wait for its stop signal."""
    training.process.send_signal(signal.SIGSTOP)
    try:
        training.end_pause()
        children = psutil.Process(training.process.pid).children()
        training.wait_for(lambda: any(is_saved_training(one.pid) for one in children), "the save")
        (saved,) = (one.pid for one in children if is_saved_training(one.pid))
        wait_until(lambda: not machine.processes(), seconds=10, why="the GPU is free")
        maps = Path(f"/proc/{saved}/maps").read_text()
        files = [str(link.readlink()) for link in Path(f"/proc/{saved}/fd").iterdir()]
        assert "libtorch" not in maps
        assert "/dev/nvidia" not in maps + "".join(files)
    finally:
        training.process.send_signal(signal.SIGCONT)


def test_large_training_frees_its_gpu_and_resumes_in_its_memory(machine, agent, record):
    """This also measures what the hook adds to a step, while it reports to an agent."""
    steps = 100 if machine.is_real else 20
    words = f"trainer --precision bf16 --steps {steps + 5}"
    if machine.is_real:
        wait_until(lambda: not machine.processes(), seconds=240, why="the small trainings end")
        words += f" --large-layers {min(8, machine.free_bytes() // (3 * GIB))}"
    training = Training(machine, words, pause_at=steps)
    undisturbed = training.run_undisturbed()

    training.request_stop()
    assert_saved_training_holds_no_gpu(machine, training)
    stopped = training.wait()

    plain, hooked = (attempt.step_seconds(10, steps) for attempt in (undisturbed, stopped))
    record(step_seconds=plain, hook_step_ratio=hooked / plain)
    assert_resumed(machine, undisturbed, stopped, training.resume(), record)
