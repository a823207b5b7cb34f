"""Keys of the additional host collectors. Imported by `esnode --help`: keep imports light.

Each field is declared as ``key(default, (metavar, parser), help text)``.
"""

from cluster.base.structs import base_dataclass
from esnode.config import values
from esnode.config.dormant import DormantKeys
from esnode.config.schema import BOOLEAN, COUNT, PATH, key


@base_dataclass(frozen=True, slots=True, kw_only=True)
class HostKeys(DormantKeys):
    """Host collector settings, inherited by `keys.Config`."""

    enable_hardware: bool = key(
        True,
        BOOLEAN,
        "Collect memory errors (EDAC), NVMe drives, PCIe errors, fans and all temperatures, at "
        "most twice a minute.",
        is_reloadable=True,
    )
    enable_rdma: bool = key(
        True, BOOLEAN, "Collect InfiniBand and RoCE port counters.", is_reloadable=True
    )
    enable_clock: bool = key(
        True,
        BOOLEAN,
        "Collect clock synchronization status and clock steps.",
        is_reloadable=True,
    )

    enable_system: bool = key(
        True,
        BOOLEAN,
        "Collect OS telemetry, at most twice a minute: distribution, board, CPU frequency and "
        "throttling, software RAID, file handles, watchdogs.",
        is_reloadable=True,
    )
    network_exclude: tuple[str, ...] = key(
        (),
        ("GLOB[,GLOB]", values.list_of(values.parse_glob)),
        "Network interfaces to skip, as shell patterns: `veth*,cali*`.",
        is_reloadable=True,
    )
    filesystem_exclude: tuple[str, ...] = key(
        (),
        ("GLOB[,GLOB]", values.list_of(values.parse_glob)),
        "Mount points to skip, as shell patterns: `/var/lib/kubelet/*`.",
        is_reloadable=True,
    )
    textfile_dir: str | None = key(
        None,
        PATH,
        "Directory of *.prom files to export, like node_exporter's textfile collector. Metrics "
        "whose names collide with the agent's are skipped. Limits: 1 MiB per file, 1000 files, 4 "
        "MiB in total.",
        is_reloadable=True,
    )
    enable_units: bool = key(
        True,
        BOOLEAN,
        "Collect systemd unit states with systemctl, once a minute. On an HGX or DGX A100, "
        "jobs wait for Fabric Manager only while this is on.",
        is_reloadable=True,
    )

    enable_work: bool = key(
        True,
        BOOLEAN,
        "Collect CPU time, memory and estimated energy from the cgroups of services, sessions, "
        "pods, containers and jobs.",
        is_reloadable=True,
    )
    work_count: int = key(
        20,
        COUNT,
        "Number of cgroups to export, highest usage first. All cgroups are accounted.",
        is_reloadable=True,
    )
    work_per_process: bool = key(
        False,
        BOOLEAN,
        "Also export the top work_count processes. Off by default: PIDs cause series churn, and "
        "all of /proc is scanned.",
        is_reloadable=True,
    )
    kubelet_socket: str = key(
        "/var/lib/kubelet/pod-resources/kubelet.sock",
        ("PATH|none", values.parse_text),
        "Kubelet pod-resources socket, used to map GPUs to pods. Ignored if missing; none "
        "disables the lookup.",
        is_reloadable=True,
    )
    gpu_job_mapping_dir: str | None = key(
        None,
        PATH,
        "Directory of GPU-to-job mappings in dcgm-exporter's format: one file per GPU, one job "
        "ID per line.",
        is_reloadable=True,
        environment_aliases=("DCGM_HPC_JOB_MAPPING_DIR",),
    )
