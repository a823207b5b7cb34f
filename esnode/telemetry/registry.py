"""Build the collection plan from the configuration. Register new collectors in `make_plan`.

Drivers are imported lazily, so disabled collectors use no memory and open no devices.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.base import system
from cluster.base.structs import replace
from esnode.base.clock import monotonic_seconds
from esnode.config import Config, simulated_hardware_file
from esnode.drivers.access import GatedGpuDriver, GpuAccess
from esnode.drivers.base import GpuDriver
from esnode.drivers.ipmi import ProcessRunner
from esnode.model.readings.app import display_url
from esnode.telemetry.collectors import ipmi_total
from esnode.telemetry.collectors.cgroups import CgroupCollector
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
from esnode.telemetry.collectors.sensor_records import DUMP_DEADLINES
from esnode.telemetry.collectors.system import SystemCollector
from esnode.telemetry.collectors.systemd import DEADLINE_SECONDS as UNITS_DEADLINE_SECONDS
from esnode.telemetry.collectors.systemd import UnitsCollector
from esnode.telemetry.collectors.textfile import TextfileCollector
from esnode.telemetry.collectors.thermal_margins import MarginCheck
from esnode.telemetry.degradation import Thresholds
from esnode.telemetry.derive.power import EnergyPrice
from esnode.telemetry.pipeline import PipelineSettings
from esnode.telemetry.scheduler import CollectionPlan, ScheduledCollector

if TYPE_CHECKING:
    from esnode.drivers.simulated.driver import SimulatedGpus
    from esnode.model.readings.gpu import GpuIdentity

APP_DEADLINE_SECONDS = 2.0
POWER_INTERVAL_SECONDS_MAX = 60.0
"""A 65 kJ RAPL counter can wrap in 65 s; intervals with an unknown wrap count are discarded."""
HARDWARE_INTERVAL_SECONDS_MIN = 30.0
"""Board sensors take milliseconds each to read, and error counters rarely change."""
UNITS_INTERVAL_SECONDS_MIN = 60.0
"""Each read starts a subprocess, and failed units stay failed."""
WORK_INTERVAL_SECONDS_MIN = 15.0
"""Limits the cost of scanning hundreds of cgroups and the load on the kubelet."""
QUICK_INTERVAL_SECONDS = 1.0
"""Fast polling, to react promptly to power demand and freed GPUs."""
AMD_CHIPS = frozenset({"amdgpu"})
"""hwmon driver of AMD GPUs."""
KILL_GRACE_SECONDS = 1.0
"""Added to a collector's subprocess timeouts to allow time for killing the process."""
_PORTABLE = frozenset({"cpu", "memory", "disk", "filesystem", "network", "textfile", "gpu", "app"})
"""The collectors that exist on Windows and macOS."""


class Hardware:
    """The lazily opened GPU back end and the subprocess runners.

    They outlive collection plans, so a reload never starts a duplicate subprocess.
    """

    def __init__(self, config: Config, environment: Mapping[str, str]) -> None:
        self._config = config
        self._environment = environment
        self._driver: GpuDriver | None = None
        self._reuse_seconds = 0.0
        self._seen_gpus: dict[str, GpuIdentity] = {}
        """A lost GPU no longer reports its UUID, so each new collector needs the earlier ones."""
        self._margins = MarginCheck()
        self.access = GpuAccess()
        self.access.is_wanted = config.enable_gpu
        self.programs = ProcessRunner()
        self.systemctl = ProcessRunner()
        """Separate from `programs`, so that a slow BMC cannot delay systemctl."""

    @property
    def is_simulated(self) -> bool:
        """Whether the GPUs are simulated."""
        return self._config.hardware.startswith("simulated:")

    def driver(self) -> GpuDriver:
        """Return the shared driver, which opens nothing until its first discovery."""
        if self._driver is None:
            self._driver = self._make()
        return self._driver

    def plan_reads(self, interval_seconds: float, scrape_seconds: float) -> None:
        """Let the driver reuse slowly changing GPU values between scrapes.

        Controllers poll the GPUs every `interval_seconds`, but need only a few values. If that is
        shorter than `scrape_seconds`, the other values are read only once per scrape interval.
        """
        is_quick = interval_seconds < scrape_seconds
        self._reuse_seconds = scrape_seconds - interval_seconds / 2 if is_quick else 0.0

    def new_driver_session(self, *, memory: Path | None = None) -> GpuDriver:
        """Create a separate driver session; each allows one call per device at a time.

        `memory` is a directory for the highest limits of cards that report no maximum.
        """
        return self._make(memory)

    @cached_property
    def _simulated_meter(self) -> SimulatedGpus:
        """Outlives a restart of the collectors, because an averaging meter has a history."""
        return self.simulated()

    def simulated(self) -> SimulatedGpus:
        """Return the simulated machine, regardless of whether GPU access is enabled."""
        from esnode.drivers.simulated.driver import SimulatedGpus
        from esnode.drivers.simulated.sensors import parse_sensors

        path = simulated_hardware_file(self._config, self._environment)
        return SimulatedGpus(
            path,
            self._config.hardware.removeprefix("simulated:"),
            sensors=parse_sensors(self._config.simulated_sensors),
        )

    def _make(self, memory: Path | None = None) -> GpuDriver:
        if self.is_simulated:
            return GatedGpuDriver(self.simulated(), self.access)
        from esnode.drivers.composite import CompositeGpuDriver
        from esnode.drivers.drm import Amd, DrmDriver, Intel
        from esnode.drivers.nvml import NvmlDriver

        procfs = Path(self._config.procfs_path)
        sysfs = Path(self._config.sysfs_path)
        drivers: list[GpuDriver] = [
            NvmlDriver(
                procfs_path=procfs, sysfs_path=sysfs, reuse_seconds=lambda: self._reuse_seconds
            )
        ]
        if system.IS_LINUX and self._config.enable_gpu_amd:
            drivers.append(DrmDriver(Amd(procfs=procfs, sysfs=sysfs), procfs=procfs, sysfs=sysfs))
        if system.IS_LINUX:
            intel = Intel(procfs=procfs, memory=memory)
            drivers.append(DrmDriver(intel, procfs=procfs, sysfs=sysfs))
        return GatedGpuDriver(CompositeGpuDriver(drivers), self.access)

    def close_programs(self) -> None:
        """Terminate running subprocesses and refuse new ones."""
        self.programs.close()
        self.systemctl.close()

    def release(self) -> None:
        """Close all GPU driver sessions."""
        self.access.close()


def make_plan(
    config: Config,
    hardware: Hardware,
    *,
    is_quick: bool = False,
    is_capping: bool = False,
    find_app_key: Callable[[str], str | None] | None = None,
) -> CollectionPlan:
    """Schedule the enabled collectors.

    With `is_quick`, power and GPUs are read every second. With `is_capping`, the BMC's total is
    also polled between its sensor listings. `find_app_key` returns a metrics URL's bearer token.
    """
    power_interval = min(config.scrape_interval, QUICK_INTERVAL_SECONDS if is_quick else 3600)
    hardware.plan_reads(power_interval, config.scrape_interval)
    root = HostRoot(procfs=config.procfs_path, sysfs=config.sysfs_path, rootfs=config.rootfs_path)
    planned: list[ScheduledCollector] = []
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
        """Add a collector to the plan; `make` is called only if the collector is enabled."""
        if not system.IS_LINUX and name not in _PORTABLE:
            return
        if not is_on:
            disabled.append(name)
            return
        planned.append(
            ScheduledCollector(
                collector=make(),  # type: ignore[arg-type]  # a collector of either shape
                interval_seconds=interval_seconds,
                deadline_seconds=deadline_seconds,
                is_slow=is_slow,
            )
        )

    if system.IS_LINUX:
        _plan_host(plan, config, root)
    else:
        _plan_portable_host(plan, config)
    _plan_units(plan, config, hardware, root)
    plan(
        "power",
        config.enable_power,
        lambda: PowerCollector(root, skipped_chips=_skipped_chips(config)),
        interval_seconds=min(power_interval, POWER_INTERVAL_SECONDS_MAX),
    )
    ipmi_interval = config.ipmi_interval
    ipmi_command_count = 3  # DCMI, supplies and sensors
    if is_capping:
        ipmi_interval = min(ipmi_interval, ipmi_total.INTERVAL_SECONDS)
        ipmi_command_count += 1  # the poll of the total
    ipmi_deadline = (DUMP_DEADLINES + ipmi_command_count) * config.ipmi_deadline
    plan(
        "ipmi",
        config.enable_power and config.enable_ipmi,
        lambda: _ipmi_collector(config, hardware, polls_total=is_capping),
        interval_seconds=ipmi_interval,
        deadline_seconds=ipmi_deadline + KILL_GRACE_SECONDS,
        is_slow=True,
    )
    _plan_work(plan, config, root)
    plan_gpu = partial(plan, interval_seconds=power_interval)
    plan_gpu("gpu", config.enable_gpu, lambda: _gpu_collector(config, hardware))
    if hardware.is_simulated:
        is_metered = config.enable_gpu and config.enable_power and hardware.simulated().has_meter
        plan_gpu("chassis", is_metered, lambda: _chassis(hardware))
    plan(
        "app",
        config.enable_app,
        lambda: _app_collector(config, find_app_key),
        deadline_seconds=APP_DEADLINE_SECONDS,
        is_slow=True,
    )
    return CollectionPlan(
        collectors=_with_gpu_detail(planned, config, hardware), disabled=tuple(disabled)
    )


def _ipmi_collector(config: Config, hardware: Hardware, *, polls_total: bool) -> object:
    listing = IpmiCollector(
        deadline_seconds=config.ipmi_deadline,
        run=hardware.programs,
        power_sensor=config.ipmi_power_sensor,
    )
    if not polls_total:
        return listing
    return ipmi_total.IpmiTotalCollector(
        listing, listing_seconds=config.ipmi_interval, clock=monotonic_seconds
    )


def _skipped_chips(config: Config) -> frozenset[str]:
    """Return the hwmon drivers to skip: reading a disabled GPU's sensors would access it."""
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
    slow_interval = max(config.scrape_interval, HARDWARE_INTERVAL_SECONDS_MIN)
    plan_slow = partial(plan, interval_seconds=slow_interval)
    plan_slow(
        "hardware",
        config.enable_hardware,
        lambda: HardwareCollector(root, skipped_chips=_skipped_chips(config)),
    )
    plan_slow("system", config.enable_system, lambda: SystemCollector(root))
    folder = config.textfile_dir
    if folder is not None:
        plan("textfile", True, lambda: TextfileCollector(folder))
    plan_slow(
        "network_detail",
        config.enable_network,
        lambda: NetworkDetailCollector(root, exclude=config.network_exclude),
    )


def _plan_portable_host(plan: Callable[..., None], config: Config) -> None:
    from esnode.telemetry.collectors import portable

    volumes = partial(portable.PortableFilesystemCollector, exclude=config.filesystem_exclude)
    interfaces = partial(portable.PortableNetworkCollector, exclude=config.network_exclude)
    plan("cpu", config.enable_cpu, portable.PortableCpuCollector)
    plan("memory", config.enable_memory, portable.PortableMemoryCollector)
    plan("disk", config.enable_disk, portable.PortableDiskCollector)
    plan("filesystem", config.enable_disk, volumes)
    plan("network", config.enable_network, interfaces)
    if config.textfile_dir is not None:
        plan("textfile", True, partial(TextfileCollector, config.textfile_dir))


def _plan_units(
    plan: Callable[..., None], config: Config, hardware: Hardware, root: HostRoot
) -> None:
    plan(
        "units",
        config.enable_units,
        lambda: UnitsCollector(run=hardware.systemctl, procfs=str(root.procfs)),
        interval_seconds=max(config.scrape_interval, UNITS_INTERVAL_SECONDS_MIN),
        deadline_seconds=UNITS_DEADLINE_SECONDS + KILL_GRACE_SECONDS,
        is_slow=True,
    )


def _plan_work(plan: Callable[..., None], config: Config, root: HostRoot) -> None:
    """Add the cgroup and GPU allocation collectors."""
    plan_slow = partial(
        plan, interval_seconds=max(config.scrape_interval, WORK_INTERVAL_SECONDS_MIN)
    )
    plan_slow(
        "work",
        config.enable_work,
        lambda: CgroupCollector(root, has_processes=config.work_per_process),
    )
    plan_slow(
        "kubelet",
        config.enable_gpu and config.kubelet_socket != "none",
        lambda: _kubelet_collector(config),
        is_slow=True,
    )
    folder = config.gpu_job_mapping_dir
    if folder is not None and config.enable_gpu:
        plan_slow("job_files", True, lambda: _job_files_collector(folder), is_slow=True)


def _kubelet_collector(config: Config) -> object:
    from esnode.telemetry.collectors.allocations import KubeletCollector

    return KubeletCollector(config.kubelet_socket, deadline_seconds=config.collect_deadline)


def _job_files_collector(folder: str) -> object:
    from esnode.telemetry.collectors.allocations import JobFilesCollector

    return JobFilesCollector(folder)


def with_job_urls(config: Config, urls: Sequence[str]) -> Config:
    """Add jobs' metrics URLs to the configuration, skipping endpoints already configured."""
    configured = config.app_metrics_url if config.enable_app else ()
    known = set(map(display_url, configured))
    more = tuple(url for url in urls if display_url(url) not in known)
    if not more:
        return config
    return replace(config, enable_app=True, app_metrics_url=(*configured, *more))


def _gpu_collector(config: Config, hardware: Hardware) -> object:
    from esnode.telemetry.collectors.gpu import GpuCollector

    return GpuCollector(
        hardware.driver(),
        visible_devices=config.gpu_visible_devices,
        process_count_max=config.gpu_process_count,
        seen=hardware._seen_gpus,
        margins=hardware._margins,
        procfs=config.procfs_path,
        sysfs=None if hardware.is_simulated or not system.IS_LINUX else Path(config.sysfs_path),
    )


def _with_gpu_detail(
    planned: Sequence[ScheduledCollector], config: Config, hardware: Hardware
) -> tuple[ScheduledCollector, ...]:
    """Append the GPU detail collector if GPU collection is enabled."""
    if not config.enable_gpu:
        return tuple(planned)
    from esnode.telemetry.collectors.gpu import GpuCollector
    from esnode.telemetry.collectors.gpu_detail import GpuDetailCollector

    details = (
        ScheduledCollector(
            collector=GpuDetailCollector(
                hardware.driver(),
                collector.collector,
                has_instances=config.enable_gpu_mig,
                mig_devices=config.mig_config_devices,
            ),
            interval_seconds=config.gpu_detail_interval,
            deadline_seconds=config.collect_deadline,
            is_slow=True,
        )
        for collector in planned
        if isinstance(collector.collector, GpuCollector)
    )
    return (*planned, *details)


def _chassis(hardware: Hardware) -> object:
    from esnode.telemetry.collectors.chassis import ChassisCollector

    driver = hardware._simulated_meter
    return ChassisCollector(driver, driver.supply)


def _app_collector(config: Config, find_key: Callable[[str], str | None] | None) -> object:
    from esnode.telemetry.collectors.app import AppCollector

    return AppCollector(config.app_metrics_url, clock=monotonic_seconds, find_key=find_key)


def settings_of(config: Config) -> PipelineSettings:
    """Extract the pipeline settings from the configuration."""
    return PipelineSettings(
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
        meter_efficiency=config.power_supply_efficiency if config.power_meter_dc else 1.0,
        work_count=config.work_count,
        tags=config.tags,
        ignore_conditions=config.ignore_conditions,
        gpu_visible_devices=config.gpu_visible_devices,
    )
