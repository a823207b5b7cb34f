"""From a configuration to the collectors that it wants, and the hardware behind them.

Imports of drivers are made where they are wanted, so that a subject that is off costs no memory and
opens no device file.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.base.structs import replace
from esnode.config import Config, simulated_hardware_file
from esnode.drivers.access import GpuAccess, SwitchedGpus
from esnode.drivers.base import GpuDriver
from esnode.drivers.ipmi import ProcessRunner
from esnode.readings.app import word_endpoint
from esnode.runtime.clock import monotonic_seconds
from esnode.telemetry.collectors.cgroups import WorkCollector
from esnode.telemetry.collectors.clock import ClockCollector
from esnode.telemetry.collectors.cpu import CpuCollector
from esnode.telemetry.collectors.disk import DiskCollector
from esnode.telemetry.collectors.filesystem import FilesystemCollector
from esnode.telemetry.collectors.hardware import HardwareCollector
from esnode.telemetry.collectors.ipmi import IpmiCollector
from esnode.telemetry.collectors.memory import MemoryCollector
from esnode.telemetry.collectors.network import NetworkCollector
from esnode.telemetry.collectors.network_detail import NetworkDetailCollector
from esnode.telemetry.collectors.numa import NumaCollector
from esnode.telemetry.collectors.power import PowerCollector
from esnode.telemetry.collectors.rdma import RdmaCollector
from esnode.telemetry.collectors.root import HostRoot
from esnode.telemetry.collectors.system import SystemCollector
from esnode.telemetry.collectors.systemd import DEADLINE_SECONDS as UNITS_DEADLINE_SECONDS
from esnode.telemetry.collectors.systemd import UnitsCollector
from esnode.telemetry.collectors.textfile import TextfileCollector
from esnode.telemetry.degradation import Thresholds
from esnode.telemetry.derive.power import EnergyPrice
from esnode.telemetry.pipeline import AgentSettings
from esnode.telemetry.scheduler import Plan, Planned

if TYPE_CHECKING:
    from esnode.drivers.simulated.driver import SimulatedGpus

APP_DEADLINE_SECONDS = 2.0
POWER_INTERVAL_SECONDS_MAX = 60.0
"""However seldom the rest is collected: RAPL's counters go round, those of 65 kJ in 65 s at the
highest draw, and an interval with an unknown number of rounds counts for nothing."""
HARDWARE_INTERVAL_SECONDS_MIN = 30.0
"""A board's sensors take milliseconds each, and its error counters change seldom."""
UNITS_INTERVAL_SECONDS_MIN = 60.0
"""It starts a program, and a unit that failed stays so."""
WORK_INTERVAL_SECONDS_MIN = 15.0
"""A crowded node has hundreds of control groups, and a kubelet has other things to do."""
QUICK_INTERVAL_SECONDS = 1.0
"""Demand that is heard of late is served late, and so is a GPU that is free again."""
AMD_CHIPS = frozenset({"amdgpu"})
"""The driver of the sensors on AMD's GPUs."""
KILL_GRACE_SECONDS = 1.0
"""ipmitool is run three times, and killed at its own deadline each time; the worker waits this much
longer for its thread."""


class Hardware:
    """What outlives a plan: the GPU back end that the configuration names, opened when first
    asked, and the one runner of outside programs, so that a reload starts no second beside one.
    """

    def __init__(self, config: Config, environment: Mapping[str, str]) -> None:
        self._config = config
        self._environment = environment
        self._driver: GpuDriver | None = None
        self.access = GpuAccess()
        self.access.is_wanted = config.enable_gpu
        self.programs = ProcessRunner()
        self.systemctl = ProcessRunner()
        """Apart from the other, so that a slow controller holds no question to systemd up."""

    @property
    def is_simulated(self) -> bool:
        """Whether the GPUs are a file."""
        return self._config.hardware.startswith("simulated:")

    def driver(self) -> GpuDriver:
        """The driver, made once; nothing is opened before its first discovery."""
        if self._driver is None:
            self._driver = self._make()
        return self._driver

    def another_driver(self) -> GpuDriver:
        """One more session of the same back end: a driver takes one call per device at a time."""
        return self._make()

    def simulated(self) -> "SimulatedGpus":
        """The simulated machine itself, which is there whether or not its GPUs may be opened."""
        from esnode.drivers.simulated.driver import SimulatedGpus

        path = simulated_hardware_file(self._config, self._environment)
        return SimulatedGpus(path, self._config.hardware.removeprefix("simulated:"))

    def _make(self) -> GpuDriver:
        if self.is_simulated:
            return SwitchedGpus(self.simulated(), self.access)
        from esnode.drivers.composite import SeveralGpus
        from esnode.drivers.drm import Amd, DrmDriver, Intel
        from esnode.drivers.nvml import NvmlDriver

        procfs, sysfs = Path(self._config.procfs_path), Path(self._config.sysfs_path)
        drivers: list[GpuDriver] = [NvmlDriver(procfs_path=procfs, sysfs_path=sysfs)]
        if self._config.enable_gpu_amd:
            drivers.append(DrmDriver(Amd(procfs=procfs, sysfs=sysfs), procfs=procfs, sysfs=sysfs))
        drivers.append(DrmDriver(Intel(procfs=procfs), procfs=procfs, sysfs=sysfs))
        return SwitchedGpus(SeveralGpus(drivers), self.access)

    def close_programs(self) -> None:
        """End those that run, and start no other."""
        self.programs.close()
        self.systemctl.close()

    def release(self) -> None:
        """Close every session that was opened, whoever asked for it."""
        self.access.close()


def make_plan(config: Config, hardware: Hardware, *, is_quick: bool = False) -> Plan:
    """The collectors that are on; draws are read each second while `is_quick`."""
    every = min(config.scrape_interval, QUICK_INTERVAL_SECONDS if is_quick else 3600)
    root = HostRoot(procfs=config.procfs_path, sysfs=config.sysfs_path, rootfs=config.rootfs_path)
    planned: list[Planned] = []
    disabled: list[str] = []

    def plan(
        name: str,
        is_on: bool,
        make: Callable[[], object],
        *,
        interval_seconds: float = config.scrape_interval,
        deadline_seconds: float = config.collect_deadline,
        is_slow: bool = False,
    ) -> None:
        if not is_on:
            disabled.append(name)
            return
        planned.append(
            Planned(
                collector=make(),  # type: ignore[arg-type]  # a collector of either shape
                interval_seconds=interval_seconds,
                deadline_seconds=deadline_seconds,
                is_slow=is_slow,
            )
        )

    _plan_host(plan, config, root)
    _plan_units(plan, config, hardware)
    plan(
        "power",
        config.enable_power,
        lambda: PowerCollector(root, skipped_chips=_skipped_chips(config)),
        interval_seconds=min(every, POWER_INTERVAL_SECONDS_MAX),
    )
    plan(
        "ipmi",
        config.enable_power and config.enable_ipmi,
        lambda: IpmiCollector(deadline_seconds=config.ipmi_deadline, run=hardware.programs),
        interval_seconds=config.ipmi_interval,
        deadline_seconds=3 * config.ipmi_deadline + KILL_GRACE_SECONDS,
        is_slow=True,
    )
    _plan_work(plan, config, root)
    gpu = partial(plan, interval_seconds=every)
    gpu("gpu", config.enable_gpu, lambda: _gpu_collector(config, hardware))
    if hardware.is_simulated:
        gpu("chassis", config.enable_gpu and config.enable_power, lambda: _chassis(hardware))
    plan(
        "app",
        config.enable_app,
        lambda: _app_collector(config),
        deadline_seconds=APP_DEADLINE_SECONDS,
        is_slow=True,
    )
    return Plan(collectors=_with_gpu_detail(planned, config, hardware), disabled=tuple(disabled))


def _skipped_chips(config: Config) -> frozenset[str]:
    """Drivers whose sensors are nobody's to read: to ask a card that is off limits is to use it."""
    return frozenset() if config.enable_gpu_amd else AMD_CHIPS


def _plan_host(plan: Callable[..., None], config: Config, root: HostRoot) -> None:
    plan("cpu", config.enable_cpu, lambda: CpuCollector(root))
    plan("memory", config.enable_memory, lambda: MemoryCollector(root))
    plan("disk", config.enable_disk, lambda: DiskCollector(root))
    plan(
        "filesystem",
        config.enable_disk,
        lambda: FilesystemCollector(root, exclude=config.filesystem_exclude),
    )
    plan(
        "network",
        config.enable_network,
        lambda: NetworkCollector(root, exclude=config.network_exclude),
    )
    plan("numa", config.enable_numa, lambda: NumaCollector(root))
    plan("rdma", config.enable_rdma, lambda: RdmaCollector(root))
    plan("clock", config.enable_clock, ClockCollector)
    seldom = max(config.scrape_interval, HARDWARE_INTERVAL_SECONDS_MIN)
    slowly = partial(plan, interval_seconds=seldom)
    slowly(
        "hardware",
        config.enable_hardware,
        lambda: HardwareCollector(root, skipped_chips=_skipped_chips(config)),
    )
    slowly("system", config.enable_system, lambda: SystemCollector(root))
    folder = config.textfile_dir
    if folder is not None:
        plan("textfile", True, lambda: TextfileCollector(folder))
    slowly(
        "network_detail",
        config.enable_network,
        lambda: NetworkDetailCollector(root, exclude=config.network_exclude),
    )


def _plan_units(plan: Callable[..., None], config: Config, hardware: Hardware) -> None:
    plan(
        "units",
        config.enable_units,
        lambda: UnitsCollector(run=hardware.systemctl),
        interval_seconds=max(config.scrape_interval, UNITS_INTERVAL_SECONDS_MIN),
        deadline_seconds=UNITS_DEADLINE_SECONDS + KILL_GRACE_SECONDS,
        is_slow=True,
    )


def _plan_work(plan: Callable[..., None], config: Config, root: HostRoot) -> None:
    """Whose work is on the machine, and on its GPUs."""
    seldom = partial(plan, interval_seconds=max(config.scrape_interval, WORK_INTERVAL_SECONDS_MIN))
    seldom(
        "work",
        config.enable_work,
        lambda: WorkCollector(root, has_processes=config.work_per_process),
    )
    seldom(
        "kubelet",
        config.enable_gpu and config.kubelet_socket != "none",
        lambda: _kubelet_collector(config),
        is_slow=True,
    )
    folder = config.gpu_job_mapping_dir
    if folder is not None and config.enable_gpu:
        seldom("job_files", True, lambda: _job_files_collector(folder), is_slow=True)


def _kubelet_collector(config: Config) -> object:
    from esnode.telemetry.collectors.allocations import KubeletCollector

    return KubeletCollector(config.kubelet_socket, deadline_seconds=config.collect_deadline)


def _job_files_collector(folder: str) -> object:
    from esnode.telemetry.collectors.allocations import JobFilesCollector

    return JobFilesCollector(folder)


def with_job_urls(config: Config, urls: Sequence[str]) -> Config:
    """The configuration that also asks these endpoints of jobs for their tokens.

    Each endpoint once: tokens that are counted twice would look like more.
    """
    configured = config.app_metrics_url if config.enable_app else ()
    known = set(map(word_endpoint, configured))
    more = tuple(url for url in urls if word_endpoint(url) not in known)
    if not more:
        return config
    return replace(config, enable_app=True, app_metrics_url=(*configured, *more))


def _gpu_collector(config: Config, hardware: Hardware) -> object:
    from esnode.telemetry.collectors.gpu import GpuCollector

    return GpuCollector(
        hardware.driver(),
        visible_devices=config.gpu_visible_devices,
        process_count_max=config.gpu_process_count,
        procfs=config.procfs_path,
    )


def _with_gpu_detail(
    planned: Sequence[Planned], config: Config, hardware: Hardware
) -> tuple[Planned, ...]:
    """And the slow reading of the devices that the quick one watches, where there is one."""
    if not config.enable_gpu:
        return tuple(planned)
    from esnode.telemetry.collectors.gpu import GpuCollector
    from esnode.telemetry.collectors.gpu_detail import GpuDetailCollector

    details = (
        Planned(
            collector=GpuDetailCollector(
                hardware.driver(),
                one.collector,
                has_instances=config.enable_gpu_mig,
                mig_devices=config.mig_config_devices,
            ),
            interval_seconds=config.gpu_detail_interval,
            deadline_seconds=config.collect_deadline,
            is_slow=True,
        )
        for one in planned
        if isinstance(one.collector, GpuCollector)
    )
    return (*planned, *details)


def _chassis(hardware: Hardware) -> object:
    from esnode.telemetry.collectors.chassis import ChassisCollector

    return ChassisCollector(hardware.simulated())


def _app_collector(config: Config) -> object:
    from esnode.telemetry.collectors.app import AppCollector

    return AppCollector(config.app_metrics_url, clock=monotonic_seconds)


def settings_of(config: Config) -> AgentSettings:
    """The part of the configuration that the agent's judgement depends on."""
    return AgentSettings(
        thresholds=Thresholds(
            disk_busy_ratio=config.degradation_disk_busy_ratio,
            disk_latency_seconds=config.degradation_disk_latency,
            network_drops_per_second=config.degradation_network_drops_per_second,
            tcp_retransmission_ratio=config.degradation_tcp_retransmission_ratio,
            swap_pages_per_second=config.degradation_swap_pages_per_second,
        ),
        price=EnergyPrice(
            price_per_kilowatt_hour=config.energy_price_per_kilowatt_hour,
            currency=config.energy_price_currency,
            carbon_grams_per_kilowatt_hour=config.carbon_intensity_grams_per_kilowatt_hour,
        ),
        envelope_watts=config.node_power_envelope_watts,
        work_count=config.work_count,
        tags=config.tags,
    )
