"""Builds the hardware event watcher from the configuration."""

from collections.abc import Callable
from pathlib import Path

from cluster.base import system
from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.config import KEYS, Config
from esnode.power.node.controller import PowerController
from esnode.telemetry.event_watch import EventWatch
from esnode.telemetry.event_watch.kernel_log import LogClocks
from esnode.telemetry.event_watch.watch import EventWatchDependencies
from esnode.telemetry.registry import Hardware


def make_events(
    config: Config,
    hardware: Hardware,
    state_folder: Path,
    power: PowerController,
    notify: Callable[[str], None],
) -> EventWatch:
    """Build the event watcher, without I/O."""
    boot_id = Path(config.procfs_path) / "sys/kernel/random/boot_id"

    def read_host_boot_id() -> str:
        try:
            return boot_id.read_text(encoding="ascii").strip()
        except OSError, ValueError:
            return ""

    log_path = config.kernel_log_path if config.enable_gpu_events and system.IS_LINUX else ""
    if hardware.is_simulated and log_path == KEYS["kernel_log_path"].default:
        log_path = ""  # the host's kernel log says nothing about simulated GPUs
    return EventWatch(
        EventWatchDependencies(
            folder=state_folder,
            kernel_log_path=log_path,
            driver=hardware.driver if config.enable_gpu_events and config.enable_gpu else None,
            read_host_boot_id=read_host_boot_id,
            read_boot_id=power.read_boot_id,
            clocks=LogClocks(unix_seconds=unix_seconds, monotonic_seconds=monotonic_seconds),
            notify=notify,
        )
    )
