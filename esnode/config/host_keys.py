"""The keys of what is collected besides the plain host and its GPUs.

Its own file because the table of keys is long, and these belong together. It imports nothing heavy,
because `esnode --help` reads it.
"""

from cluster.base.structs import base_dataclass
from esnode.config import values
from esnode.config.dormant import DormantKeys
from esnode.config.schema import BOOLEAN, COUNT, PATH, key


@base_dataclass(frozen=True, slots=True, kw_only=True)
class HostKeys(DormantKeys):
    """A part of the whole configuration, see `keys.Config`."""

    # -- the machine -----------------------------------------------------------------------------
    enable_hardware: bool = key(
        True,
        BOOLEAN,
        "Collect memory errors (EDAC), NVMe drives, PCIe errors, fans and all temperatures, at "
        "most twice a minute.",
        is_reloadable=True,
    )
    enable_rdma: bool = key(
        True, BOOLEAN, "Collect the ports of InfiniBand and RoCE adapters.", is_reloadable=True
    )
    enable_clock: bool = key(
        True,
        BOOLEAN,
        "Collect how well the kernel keeps the time, and whether somebody set it.",
        is_reloadable=True,
    )

    enable_system: bool = key(
        True,
        BOOLEAN,
        "Collect what the operating system says of itself, at most twice a minute: distribution, "
        "board, clocks of CPUs and their throttling, software RAID, file handles, watchdogs.",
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
        "A folder of *.prom files that scripts write, as for node_exporter's textfile collector: "
        "their metrics are served beside the others, but for names that this agent has itself. "
        "A file has at most 1 MiB, the folder 1000 files and 4 MiB.",
        is_reloadable=True,
    )
    enable_units: bool = key(
        True,
        BOOLEAN,
        "Ask systemd for its units, at most once a minute, by systemctl: which have failed.",
        is_reloadable=True,
    )

    # -- whose work it is ------------------------------------------------------------------------
    enable_work: bool = key(
        True,
        BOOLEAN,
        "Collect CPU time, memory and the estimated energy of services, sessions, pods, containers "
        "and jobs, by their control groups.",
        is_reloadable=True,
    )
    work_count: int = key(
        20,
        COUNT,
        "How many units of work are served, those that use most. All are counted.",
        is_reloadable=True,
    )
    work_per_process: bool = key(
        False,
        BOOLEAN,
        "Also serve the largest processes, at most work_count. Off, because process ids make ever "
        "new series, and all of /proc is read for it.",
        is_reloadable=True,
    )
    kubelet_socket: str = key(
        "/var/lib/kubelet/pod-resources/kubelet.sock",
        ("PATH|none", values.parse_text),
        "Where the kubelet says which pod has which GPU. Nothing is asked where it is missing; "
        "none never asks.",
        is_reloadable=True,
    )
    gpu_job_mapping_dir: str | None = key(
        None,
        PATH,
        "A folder in which a scheduler's scripts write whose job has which GPU, in the form that "
        "dcgm-exporter takes: one file for each GPU, each line a job's id.",
        is_reloadable=True,
        environment_aliases=("DCGM_HPC_JOB_MAPPING_DIR",),
    )
