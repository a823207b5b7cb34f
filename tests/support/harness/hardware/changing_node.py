"""A node whose readings all change, read by the real collectors and telemetry pipeline.

Host trees are files, GPUs are the stand-in NVML. There are three readings, ten seconds apart. Their
values are round numbers, so that tests can state the expected metrics.
"""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pynvml
import pytest

from esnode.drivers.nvml import NvmlDriver, slow_fields
from esnode.model.readings.app import AppReading, TokenCount
from esnode.model.readings.events import XID
from esnode.model.readings.sample import Reading, Sample, SourceStatus
from esnode.telemetry.collectors.cpu import CpuCollector
from esnode.telemetry.collectors.disk import DiskCollector
from esnode.telemetry.collectors.gpu import GpuCollector
from esnode.telemetry.collectors.memory import MemoryCollector
from esnode.telemetry.collectors.network import NetworkCollector
from esnode.telemetry.collectors.numa import NumaCollector
from esnode.telemetry.collectors.power import PowerCollector
from esnode.telemetry.derive.power import EnergyPrice
from esnode.telemetry.events.counters import EventCounters, EventStats
from esnode.telemetry.events.reports import SXID
from esnode.telemetry.lasting_flags import LastingFlags
from esnode.telemetry.metrics import AgentStats, MetricsView
from esnode.telemetry.metrics.model import AiopsStats, ControlStats, PolicyStats
from esnode.telemetry.pipeline import PipelineSettings, TelemetryPipeline
from tests.support.builders.host_trees import root_of, write_chip, write_tree
from tests.support.builders.meters import meter_stats
from tests.support.builders.rich_host import mounted
from tests.support.fakes.nvml import StandInNvml, install
from tests.support.fakes.nvml_detail import CRC, RECEIVE_KIB, TRANSMIT_KIB, add_links
from tests.support.fakes.nvml_gpu import MIB, MigDevice, StandInGpu, make_gpus

STEP_SECONDS = 10.0
STEPS = 3
GIGABYTE = 10**9
ENVELOPE_WATTS = 1000.0
SWITCH = "0000:c0:00.0"

_BUSY = ((0, 200, 700), (0, 400, 1300))
"""Each CPU's busy time at each reading, in hundredths of a second. The rest is idle time."""


def host_files(step: int) -> Mapping[str, str | bytes | None]:
    """Return the files of `/proc` and `/sys` at one reading."""
    more = 1 + step
    busy = [one[step] for one in _BUSY]
    cpus = "".join(
        f"cpu{cpu} {used} 0 0 {1000 * step - used} 0 0 0 0 0 0\n" for cpu, used in enumerate(busy)
    )
    whole = f"cpu  {sum(busy)} 0 0 {2000 * step - sum(busy)} 0 0 0 0 0 0\n"
    rest = f"intr {500 * more} 1\nctxt {600 * more}\nbtime 1700000000\nprocesses 1\n"
    # The disk has 100 requests per step: first 2 s busy at 1 ms each, then 9 s busy at 100 ms
    # each.
    done, busy_ms, spent_ms = 100 * step, (0, 2000, 11_000)[step], (0, 100, 10_100)[step]
    drops = (0, 0, 500)[step]
    segments, again = 1000 * step, (1, 2, 102)[step]
    node = {
        f"sys/devices/system/node/node{number}/{name}": text
        for number in (0, 1)
        for name, text in {
            "meminfo": f"Node {number} MemTotal: {1000 * more} kB\n"
            f"Node {number} MemFree: {400 * more} kB\nNode {number} MemUsed: {600 * more} kB\n",
            "numastat": "numa_hit 1\n",
            "cpulist": f"{number}\n",
            "distance": f"{10 + (11 + step) * number} {10 + (11 + step) * (1 - number)}\n",
        }.items()
    }
    rapl = "sys/class/powercap/intel-rapl:0"
    link = "sys/bus/pci/devices/0000:01:00.0"
    return {
        f"{link}/aer_dev_correctable": f"RxErr {7 * step}\nTOTAL_ERR_COR {7 * step}\n",
        f"{link}/aer_dev_nonfatal": f"TLP {step}\nTOTAL_ERR_NONFATAL {step}\n",
        f"{link}/aer_dev_fatal": f"DLP {step}\nTOTAL_ERR_FATAL {step}\n",
        "proc/stat": whole + cpus + rest,
        "proc/loadavg": f"{0.5 * more} {0.25 * more} {0.125 * more} 1/719 19737\n",
        "proc/meminfo": "".join(
            f"{name}: {kib * more} kB\n"
            for name, kib in {
                "MemTotal": 8000, "MemFree": 1000, "MemAvailable": 3000, "Buffers": 100,
                "Cached": 200, "SwapTotal": 4000, "SwapFree": 3000,
            }.items()
        ),
        "proc/vmstat": f"pgpgin {50 * more}\npgpgout {70 * more}\n"
        f"pswpin {(0, 0, 5000)[step]}\npswpout 0\n",
        "proc/diskstats": f"259 0 nvme0n1 {done} 0 {8 * done} {spent_ms} {done} 0 {16 * done} "
        f"{spent_ms} 0 {busy_ms} {2 * spent_ms}\n",
        "proc/1/net/dev": "header\nheader\n"
        f"  eth0: {100 * more} {10 * more} {more} {drops} {drops} 0 0 0 {200 * more} "
        f"{20 * more} 0 {more} 0 0 0 0\n",
        "proc/1/net/snmp": "Tcp: CurrEstab InSegs OutSegs RetransSegs\n"
        f"Tcp: 1 1 {segments} {again}\n",
        "sys/class/net/eth0/operstate": "up\n",
        f"{rapl}/name": "package-0\n",
        f"{rapl}/energy_uj": f"{(0, 1000, 3000)[step] * 10**6}\n",
        f"{rapl}/max_energy_range_uj": f"{10**12}\n",
        f"{rapl}:0/name": "core\n",
        f"{rapl}:0/energy_uj": f"{(0, 500, 2000)[step] * 10**6}\n",
        f"{rapl}:0/max_energy_range_uj": f"{10**12}\n",
        **node,
    }  # fmt: skip


class ChangingNode:
    """The node's files, GPUs and pipeline.

    Use one per test, because rates need earlier readings.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        root = root_of(folder)
        write_chip(folder / "sys", "hwmon0", "ACPI/ACPI000D:00", {"name": "power_meter\n"})
        write_chip(folder / "sys", "hwmon1", "platform/coretemp.0", {"name": "coretemp\n"})
        self._host = (
            CpuCollector(root, ticks_per_second=100), MemoryCollector(root), DiskCollector(root),
            NetworkCollector(root), NumaCollector(root), PowerCollector(root),
        )  # fmt: skip
        self._gpus = make_gpus(2)
        for gpu in self._gpus:
            add_links(gpu, 2)
            gpu.tables["nvmlDeviceGetFanSpeed_v2"] = {(0,): 0}
            gpu.scalars["nvmlDeviceGetNumFans"] = 1
        # The first GPU is a Volta, which retires pages. The second supports MIG.
        self._gpus[0].scalars["nvmlDeviceGetArchitecture"] = pynvml.NVML_DEVICE_ARCH_VOLTA
        self._driver = NvmlDriver(procfs_path=folder / "proc", sysfs_path=folder / "sys")
        self._agent = TelemetryPipeline(
            PipelineSettings(
                price=EnergyPrice(
                    price_per_kilowatt_hour=0.36,
                    currency="USD",
                    carbon_grams_per_kilowatt_hour=360.0,
                ),
                envelope_watts=ENVELOPE_WATTS,
            )
        )
        # Three readings are too few for a flag that must last.
        self._agent._lasting = LastingFlags({})
        self._tally = EventCounters()

    def views(self) -> list[MetricsView]:
        """Take the three readings, and return the data from which `/metrics` is rendered after
        each.
        """
        with install(StandInNvml(self._gpus)), pytest.MonkeyPatch.context() as patch:
            # The driver's cache runs on the real clock, and would miss the ten seconds between
            # readings.
            patch.setattr(slow_fields, "CACHE_SECONDS", 0.0)
            collector = GpuCollector(self._driver)
            return [self._view(step, collector) for step in range(STEPS)]

    def _view(self, step: int, gpus: GpuCollector) -> MetricsView:
        now = 100.0 + STEP_SECONDS * step

        def sample(value: object) -> Sample[Any]:
            return Sample(value=value, taken_at_seconds=now, stale_after_seconds=30.0)

        write_tree(self._folder, host_files(step))
        hwmon = self._folder / "sys/class/hwmon"
        (hwmon / "hwmon0/power1_average").write_text(f"{(500, 800, 1200)[step] * 10**6}\n")
        (hwmon / "hwmon1/temp1_input").write_text(f"{40_000 + 1000 * step}\n")
        (hwmon / "hwmon1/temp1_label").write_text("Package id 0\n")
        for number, gpu in enumerate(self._gpus):
            change_gpu(gpu, step, is_split=number == 1)
        found = gpus.discover()
        reading = Reading(
            sources=(
                _status(step, now),
                *(
                    replace(_status(step, now), collector="gpu", target=uuid)
                    for uuid in found.targets
                ),
            ),
            disabled=("ipmi",) if step == 2 else (),
            gpu=sample(found.part),
            gpus={uuid: sample(gpus.read(gpu)) for uuid, gpu in found.targets.items()},
            gpu_details={
                uuid: sample(self._driver.read_detail(gpu)) for uuid, gpu in found.targets.items()
            },
            filesystems={"/": sample(_filesystem(step))},
            apps={"http://x": sample(_app(step))},
            **{one.name: sample(one.read()) for one in self._host},
        )
        return MetricsView(
            snapshot=self._agent.tick(reading, now=now).snapshot,
            agent=AgentStats(version="0.1.0", start_time_seconds=50.0, config_reloads_total=step),
            events=self._events(step, now),
            is_per_core=True,
            meters=meter_stats((1250, 1600, 2000)[step], (1000, 1250, 1600)[step]),
            aiops=AiopsStats(
                detections_total=((("NetworkLatency", "0.8"), step),),
                risk_scores=((("GPU-1",), 15 * step),),
            ),
            control=ControlStats(
                policy=PolicyStats(
                    violations_total=((("hot", "GPU-GPU-1", "violation"), 2 * step),),
                    enforced_total=((("hot", "GPU-GPU-1", "success"), step),),
                )
            ),
        )

    def _events(self, step: int, now: float) -> EventStats:
        for _ in range(step):
            self._tally.add((self._gpus[0].uuid, XID, 30 + step), now)
            self._tally.add((SWITCH, SXID, 11_012), now)
        return EventStats(counts=self._tally.counts(), is_listening=True)


def change_gpu(gpu: StandInGpu, step: int, *, is_split: bool) -> None:
    """Set a GPU's values for one reading. The second GPU has MIG from the second reading on."""
    more = 1 + step
    gpu.utilization_percent = (20 * more, 10 * more)
    gpu.encoder_percent, gpu.decoder_percent = 5 * more, 6 * more
    gpu.memory = {
        "total": 80_000 * MIB + step * MIB,
        "reserved": 500 * MIB,
        "used": 1000 * more * MIB,
        "free": 70_000 * MIB,
    }
    gpu.bar1 = ((100 + step) * MIB, more * MIB)
    gpu.scalars |= {
        "nvmlDeviceGetEnforcedPowerLimit": 700_000 - 50_000 * step,
        "nvmlDeviceGetTotalEnergyConsumption": 5_000_000 * more,
        "nvmlDeviceGetPerformanceState": step,
        "nvmlDeviceGetPcieReplayCounter": 3 * more,
        "nvmlDeviceGetCurrPcieLinkWidth": (16, 16, 8)[step],
        "nvmlDeviceGetCurrPcieLinkGeneration": (5, 5, 4)[step],
        # The GPU is idle twice, and then throttled by power, heat and sync boost.
        "nvmlDeviceGetCurrentClocksEventReasons": (0x1, 0x1, 0x4 | 0x40 | 0x10)[step],
    }
    gpu.tables["nvmlDeviceGetTemperature"] = {(0,): 50 + step}
    gpu.tables["nvmlDeviceGetFanSpeed_v2"] = {(0,): 30 + step}
    gpu.tables["nvmlDeviceGetClockInfo"] = {(0,): 1000 + step, (1,): 1100 + step, (2,): 1200 + step}
    gpu.tables["nvmlDeviceGetTotalEccErrors"] = {
        (error, scope): (10 - 5 * error) * step + scope for error in (0, 1) for scope in (0, 1)
    }
    gpu.field_values |= {
        pynvml.NVML_FI_DEV_POWER_AVERAGE: 100_000 * more,
        pynvml.NVML_FI_DEV_POWER_INSTANT: 100_000 * more,
        pynvml.NVML_FI_DEV_RETIRED_SBE: 2 * step,
        pynvml.NVML_FI_DEV_RETIRED_DBE: step,
    }
    gpu.ecc_mode = step % 2
    gpu.gpm = {1: 50.0, 20: 2.0 * more, 21: 4.0 * more}
    for link in (0, 1):
        gpu.link_values[TRANSMIT_KIB, link] = 10 * more
        gpu.link_values[RECEIVE_KIB, link] = 20 * more
        gpu.link_values[CRC, link] = step
    if is_split and step:
        gpu.mig_mode = 1
        gpu.mig = [
            MigDevice(
                uuid="MIG-one",
                multiprocessors=15 + step,
                memory_total_bytes=(9000 + step) * MIB,
                memory_used_bytes=step * MIB,
                bar1=((10 + step) * MIB, step * MIB),
                uncorrected_errors=step,
                gpm={1: 25.0 * step},
            )
        ]


def _status(step: int, now: float) -> SourceStatus:
    return SourceStatus(
        collector="cpu",
        state="ok",
        duration_seconds=0.001 * step,
        last_success_at_seconds=now,
        interval_seconds=STEP_SECONDS,
        errors_total=step,
    )


def _filesystem(step: int) -> Any:
    return replace(
        mounted("/"),
        size_bytes=(10 + step) * GIGABYTE,
        free_bytes=(5 - step) * GIGABYTE,
        available_bytes=(4 - step) * GIGABYTE,
    )


def _app(step: int) -> AppReading:
    count = TokenCount(model="m", kind="generation", tokens_total=(0.0, 1000.0, 6000.0)[step])
    return AppReading(endpoint="http://x", engine="vllm", tokens=(count,))
