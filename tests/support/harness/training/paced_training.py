"""Tells the test program `paced_loop.py` how fast an agent's simulated GPUs are.

The program's steps then slow down when its GPU is capped.
"""

import contextlib
import threading

from esnode.drivers.simulated.driver import SimulatedGpus
from tests.support.harness.training.training_programs import PROGRAMS

PACED_LOOP = PROGRAMS / "paced_loop.py"
REPORTED_STEPS = PROGRAMS / "reported_steps.py"
SWEEP_HEADER = "dataset,network,batch_size,optimizer,power_limit,time_per_epoch,average_power\n"


@contextlib.contextmanager
def published_speeds(agent, hardware, folder):
    """Keep each GPU's true speed in a file for the training loop, and yield the speeds by UUID."""
    machine = SimulatedGpus(agent.state_dir / "simulated-hardware.json", hardware)
    speeds = {gpu.uuid: None for gpu in machine.discover().gpus}
    stopped = threading.Event()
    (folder / "speeds").mkdir()

    def publish():
        for index, (uuid, before) in enumerate(speeds.items()):
            speeds[uuid] = machine.performance_ratio(uuid) or 1.0
            if speeds[uuid] != before:
                (folder / "speeds" / "new").write_text(str(speeds[uuid]))
                (folder / "speeds" / "new").replace(folder / "speeds" / str(index))

    def follow():
        while not stopped.wait(0.25):
            publish()

    publish()
    thread = threading.Thread(target=follow)
    thread.start()
    try:
        yield speeds
    finally:
        stopped.set()
        thread.join()
