"""Real agents that play a demand trace through the stand-in NVML library and real meter paths.

The first node has an ACPI meter like an iLO's, the second a slow `ipmitool`, and the others ACPI
meters that sample every second with noise. GPUs report a 1 s mean and a flickering throttle flag,
and fans follow late. The limits are read from the library's state, not from the agents.
"""

import os
import random
import tempfile
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from esnode.drivers.simulated.sensors import Fans, GpuSensors, SimulatedMeter, parse_sensors
from simulations.power.trace_node import lagging_inlet_watts
from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.fakes.slow_disk import SlowDisk
from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.power.power_racks import NAMES, PowerRack, boottime_seconds
from tests.support.harness.power.trace_racks import TraceRack

GPUS_AND_FANS = "gpu-mean=1,flicker=0.2,fans=20"
METERS = ("period=10,mean=10,lag=2,step=14", "period=2,mean=5,lag=2", "period=1,noise=0.05")
IPMI_NODE = 1
IDLE_WATTS = 70
PROCESS_BYTES = 20 << 30
PROCESS = f"4200001 {PROCESS_BYTES}"
"""A GPU process: a PID above the kernel's highest, and its GPU memory."""
IPMITOOL = """#!/bin/sh
case "$1 $2" in
"dcmi power") sleep 1; echo "Instantaneous power reading: $(($(cat {meter}) / 1000000)) Watts"
    echo "Power reading state is: activated";;
"sdr dump") exit 1;;
"sdr elist") sleep 4; echo "Inlet Temp | 04h | ok | 7.1 | 24 degrees C";;
*) sleep 4; echo "PS1 Status | 61h | ok | 10.1 | Presence detected";;
esac
"""


class NvmlMachine:
    """Eight H100s and a meter."""

    def __init__(self, folder, number):
        folder.mkdir()
        self.library = NvmlLibrary(folder, gpu_count=8)
        self.disk = SlowDisk(folder)
        self.draws_watts = []
        self._joules, self._at = [0.0] * 8, boottime_seconds()
        sensors = parse_sensors(f"{METERS[min(number, 2)]},{GPUS_AND_FANS}")
        rng = random.Random(number)
        self._meter, self._fans = SimulatedMeter(sensors, rng), Fans(sensors)
        self._gpus = [GpuSensors(sensors, rng) for _ in range(8)]
        sysfs, is_ipmi = folder / "sys", number == IPMI_NODE
        device = folder / "bmc" if is_ipmi else sysfs / "class/hwmon/hwmon0/device"
        (sysfs / "class").mkdir(parents=True)
        device.mkdir(parents=True)
        (device / "name").write_text("power_meter\n")
        self._meter_file = os.open(device / "power1_average", os.O_WRONLY | os.O_CREAT, 0o644)
        (folder / "ipmitool").write_text(IPMITOOL.format(meter=device / "power1_average"))
        (folder / "ipmitool").chmod(0o755)
        self.environment = self.library.environment | {
            **self.disk.environment,
            "ESNODE_SYSFS_PATH": str(sysfs),
            "ESNODE_ENABLE_IPMI": str(is_ipmi).lower(),
            "PATH": f"{folder}:{os.environ['PATH']}",
        }
        self.step([IDLE_WATTS] * 8)

    def close(self):
        os.close(self._meter_file)

    def step(self, demand):
        """Apply the limits that the agent has set, update the sensors, and return the true draw."""
        self.limits = self.library.limits_watts()
        now, values = boottime_seconds(), {}
        draws = list(map(min, demand, self.limits, strict=False))
        for gpu, (sensors, watts) in enumerate(zip(self._gpus, draws, strict=True)):
            self._joules[gpu] += watts * (now - self._at)
            mean = round(1000 * sensors.draw_watts(watts, now))
            is_throttled = sensors.is_throttled(is_throttled=demand[gpu] > watts)
            has_process = demand[gpu] > 1.1 * IDLE_WATTS
            values |= {
                f"gpu.{gpu}.field.185": mean,
                f"gpu.{gpu}.field.186": mean,
                f"gpu.{gpu}.power_usage": mean,
                f"gpu.{gpu}.compute_process.0": PROCESS if has_process else None,
                f"gpu.{gpu}.memory_used": PROCESS_BYTES if has_process else 0,
                f"gpu.{gpu}.clocks_event_reasons": 4 * is_throttled,
                f"gpu.{gpu}.total_energy_consumption": round(1000 * self._joules[gpu]),
            }
        self.library.change(values)
        self._at, true_watts = now, lagging_inlet_watts(sum(draws), 8, self._fans, now)
        self.draws_watts.append(true_watts)
        microwatts = round(self._meter.read(true_watts, now)) * 10**6
        os.pwrite(self._meter_file, f"{microwatts:<12}\n".encode(), 0)
        return true_watts


class SteadyRack(PowerRack):
    """Nodes of eight H100s without a meter, whose load changes only when a test changes it."""

    def __init__(self, folder, stack, names=NAMES, checkout=REPOSITORY):
        super().__init__(folder, stack, names)
        self._flags = ("--cluster-bind", "127.0.0.1:0", "--enable-ipmi", "false")
        self._checkout, self.libraries = checkout, {}
        for name in names:
            (folder / name).mkdir(parents=True)
            self.libraries[name] = NvmlLibrary(folder / name, gpu_count=8)
            self.libraries[name].change({"count_calls_every": 50})
        self.disk = SlowDisk(folder)

    def start(self, name, **more):
        environment = self.libraries[name].environment | self.disk.environment
        return super().start(name, PYTHONPATH=str(self._checkout), **environment, **more)

    def saturate(self):
        """Make every GPU draw its present power limit, and report that the limit throttles it."""
        for library in self.libraries.values():
            for gpu, watts in enumerate(library.limits_watts()):
                library.set_load(gpu, watts, is_throttled=True, megahertz=1400)


@dataclass
class NvmlRun:
    limits: list[list[int]]
    highest_minute_watts: float
    states: set[str]
    """Every power state that a node reported."""
    draws_watts: dict[str, list[float]]
    """Each node's true draw in each row of the trace."""


class NvmlRack(TraceRack):
    def __init__(self, folder, stack, file):
        super().__init__(folder, stack, file)
        self._flags = ("--cluster-bind", "127.0.0.1:0")
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.machines = {
            name: NvmlMachine(root / name, number) for number, name in enumerate(self.names)
        }
        for machine in self.machines.values():
            stack.callback(machine.close)
        self._demand = [IDLE_WATTS] * len(self.trace.columns)
        self._is_idle, self._lock = True, threading.Lock()
        idler = threading.Thread(target=self._idle)
        idler.start()
        stack.callback(idler.join)
        stack.callback(setattr, self, "_is_idle", False)

    def start(self, name, **more):
        return super().start(name, **self.machines[name].environment, **more)

    def set_demand(self, watts):
        """Set the watts that every GPU would draw without a limit, while no trace plays."""
        self.set_demands([watts] * len(self._demand))

    def set_demands(self, watts_by_gpu):
        self._demand = list(watts_by_gpu)

    def _step(self, demand):
        limits, watts = [0] * len(demand), 0.0
        for name, columns in self.trace.nodes.items():
            watts += self.machines[name].step([demand[column] for column in columns])
            for column, limit in zip(columns, self.machines[name].limits, strict=True):
                limits[column] = limit
        return limits, watts

    def _idle(self):
        while self._is_idle:
            with self._lock:
                self._step(self._demand)
            time.sleep(0.25)

    def play(self):
        """Play the trace in real time. A row that is due late is still played, at once."""
        trace, rows, draws, states = self.trace, [], [], set()
        done = threading.Event()

        def watch():
            while not done.wait(2):
                states.update(self.power(name)["state"] for name in self.names)

        watcher = threading.Thread(target=watch)
        watcher.start()
        with self._lock:
            started = boottime_seconds() - trace.seconds[0]
            for at, demand in zip(trace.seconds, trace.rows, strict=True):
                time.sleep(max(0.0, started + at - boottime_seconds()))
                limits, watts = self._step(demand)
                rows.append(limits)
                draws.append(watts)
            by_node = {name: one.draws_watts[-len(rows) :] for name, one in self.machines.items()}
        done.set()
        watcher.join()
        count = min(len(draws), round(60 / trace.step_seconds))
        minutes = (sum(draws[first : first + count]) for first in range(len(draws) - count + 1))
        return NvmlRun(rows, max(minutes) / count, states, by_node)
