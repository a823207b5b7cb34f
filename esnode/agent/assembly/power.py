"""Builds the power controller, and decides whether this node can exchange power shares.

Nodes pass shares to each other as their demand changes. A node that cannot do that safely keeps a
*static* allocation. The *budget marker* is a file outside the state directory that records that the
node is under a budget. The *reserve* is the power set aside for the parts that esnode cannot limit;
a workstation needs a smaller one.
"""

import contextlib
import os
import random
import secrets
from collections.abc import Callable, Mapping
from pathlib import Path

from cluster.base import system
from cluster.base.ids import NodeId
from esnode.base.clock import boottime_seconds, unix_seconds
from esnode.config import Config
from esnode.config.speed_curve import curve_points
from esnode.drivers.base import DriverUnavailable
from esnode.model.releases import Release
from esnode.power.enforce.boot_records import has_earlier_budget
from esnode.power.enforce.budget_marker import BudgetMarker, marker_path
from esnode.power.enforce.cap_writer import CapWriter, DeviceNotice
from esnode.power.enforce.setter.remote import Setter
from esnode.power.gate import FOLDER, PowerGate
from esnode.power.measure.supply import Efficiency
from esnode.power.node.controller import PowerController
from esnode.power.node.dependencies import (
    MachineHardware,
    NodePowerSettings,
    NoPowerHardware,
    PowerDependencies,
)
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.node_demand import NodeDemandEstimator
from esnode.power.rack.ledger_store import LedgerStore
from esnode.power.rack.mounts import ephemeral_reason
from esnode.power.rack.rack_state import RackStateCache
from esnode.power.report.audit import PowerAudit
from esnode.telemetry.registry import Hardware

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def make_power_controller(
    config: Config,
    hardware: Hardware,
    state_folder: Path,
    notify: Callable[[str], None],
    *,
    guard: Callable[[str], contextlib.AbstractContextManager[object]] = contextlib.nullcontext,
    environment: Mapping[str, str] = os.environ,
    release_of: Callable[[NodeId], Release | None] = lambda node_id: None,
) -> PowerController:
    """Build the power controller, without opening a device."""
    audit = PowerAudit(state_folder / FOLDER, unix_seconds)
    deps = PowerDependencies(
        settings=NodePowerSettings(
            settle_seconds=config.power_settle,
            priority=config.power_priority,
            limit_watts=None if config.power_limit_watts is None else int(config.power_limit_watts),
            static_reason=_static_reason(config, hardware, state_folder),
            is_observing=config.power_control != "enforce",
            budget_racks=config.power_budget_racks,
            speed_curve=curve_points(config.power_speed_curve),
            is_diskless=config.hardware == "auto" and bool(ephemeral_reason(state_folder)),
            may_raise_limits=config.power_raise_limits,
            may_be_workstation=may_be_workstation(config, hardware, state_folder),
        ),
        gate=PowerGate(),
        ledger_store=LedgerStore(state_folder, lambda line: deps.alarm(line, is_standing=True)),
        audit=audit,
        clock=boottime_seconds,
        rng=random.Random(secrets.randbits(64)),
        read_boot_id=_boot_id_reader(hardware),
        notify=notify,
        guard=guard,
        is_released=lambda: hardware.access.refusal is not None,
        release_reason=lambda: hardware.access.refusal,
        demand_estimator=NodeDemandEstimator(priority=config.power_priority),
        rack_state=RackStateCache(release_of=release_of),
        budget_marker=make_marker(hardware, state_folder, environment),
    )
    return PowerController(deps, _make_hardware(config, hardware, state_folder, deps))


def make_marker(
    hardware: Hardware, state_folder: Path, environment: Mapping[str, str]
) -> BudgetMarker:
    """Build the marker that tells a node with blank state that it once had a budget."""
    if not system.IS_LINUX:
        return BudgetMarker()
    path = marker_path(
        state_folder, environment, is_root=os.geteuid() == 0, is_simulated=hardware.is_simulated
    )
    if path.is_relative_to(state_folder):
        return BudgetMarker(path, f"{path.parent} is inside the state directory")
    if not hardware.is_simulated and ephemeral_reason(path.parent):
        return BudgetMarker(path, f"{path.parent} is not on persistent storage")
    return BudgetMarker(path)


def may_be_workstation(config: Config, hardware: Hardware, state_folder: Path) -> bool:
    """Return whether the node may use a workstation's smaller reserve.

    That reserve covers only one CPU socket. A node that had a budget under an earlier version keeps
    its reserve, because a smaller one would raise its GPU limits after the upgrade.
    """
    if has_earlier_budget(state_folder / FOLDER):
        return False
    return hardware.is_simulated or _count_sockets(Path(config.sysfs_path)) <= 1


def _count_sockets(sysfs: Path) -> int:
    sockets = set()
    with contextlib.suppress(OSError):
        for path in sysfs.glob("devices/system/cpu/cpu[0-9]*/topology/physical_package_id"):
            sockets.add(path.read_bytes())
    return len(sockets)


def _static_reason(config: Config, hardware: Hardware, state_folder: Path) -> str:
    """Return why this node's allocation is static; empty if it can exchange shares."""
    if not system.IS_LINUX:
        return system.needs_linux("power control")
    if config.power_control != "enforce":
        return f"power_control = {config.power_control}: nothing is written to the hardware"
    if not config.enable_gpu:
        return "enable_gpu is off: no device is opened"
    if hardware.is_simulated:
        return ""  # simulated hardware is lost together with its state directory
    if os.geteuid() != 0 and config.power_helper_socket is None:
        return "this agent cannot set power limits: run it as root, or set power_helper_socket"
    return ephemeral_reason(state_folder) or ""


def _make_hardware(
    config: Config, hardware: Hardware, state_folder: Path, deps: PowerDependencies
) -> MachineHardware:
    if not system.IS_LINUX:
        return NoPowerHardware(system.needs_linux("power control"))
    if not config.enable_gpu:
        return NoPowerHardware("enable_gpu is off: no device is opened")
    setter = _make_setter(config, hardware, state_folder)
    rest = config.power_rest_watts
    devices = PowerDevices(
        settle_seconds=config.power_settle,
        rest_watts=None if rest is None else int(rest),
        efficiency=Efficiency(points=((0, config.power_supply_efficiency),)),
        may_exceed_originals=config.power_raise_limits,
        may_be_workstation=deps.settings.may_be_workstation,
        # A simulated machine's CPUs are part of its other load.
        socket_count=0 if hardware.is_simulated else _count_sockets(Path(config.sysfs_path)),
    )

    def report_notice(notice: DeviceNotice) -> None:
        if notice.is_alarm:
            deps.alarm(notice.line, is_standing=True)
        else:
            deps.audit.add("device", line=notice.line)

    return CapWriter(
        setter,
        devices,
        clock=boottime_seconds,
        notify=report_notice,
        ignored=config.power_ignore_devices,
    )


def _make_setter(config: Config, hardware: Hardware, state_folder: Path) -> Setter:
    if config.power_helper_socket is not None:
        from esnode.power.enforce.setter.helper import HelperClient

        return HelperClient(config.power_helper_socket, hardware.access)
    from esnode.power.enforce.setter.local import make_local_setter

    return make_local_setter(config, hardware, state_folder / FOLDER)


def _boot_id_reader(hardware: Hardware) -> Callable[[], str]:
    """Return a function that reads the boot id of the real or simulated machine."""
    driver = hardware.simulated() if hardware.is_simulated else None
    boot_id = ""

    def read() -> str:
        nonlocal boot_id
        if driver is None and boot_id:
            return boot_id  # a real boot id cannot change while the process runs
        with contextlib.suppress(DriverUnavailable, OSError):  # keep the last known id
            boot_id = BOOT_ID.read_text("ascii").strip() if driver is None else driver.boot_id()
        return boot_id

    return read
