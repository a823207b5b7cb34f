"""Every configuration key: its name, default, kind and the reason one would change it.

`Config` is the table. Flags, environment variables, `esnode config show` and
`docs/configuration.md` are all made from it, so a key exists in all of them or in none. It imports
nothing heavy, because `esnode --help` reads it.
"""

from collections.abc import Mapping
from dataclasses import Field, fields
from typing import Any, cast

from cluster.base.structs import dataclass
from esnode.config import values
from esnode.config.schema import (
    ADDRESS,
    ALIAS_SETS,
    BOOLEAN,
    COUNT,
    GPU_LIST,
    INTERVAL,
    OPTIONAL_TEXT,
    PATH,
    POSITIVE,
    RATIO,
    TEXT,
    URLS,
    WATTS,
    Key,
    key,
)
from esnode.config.values import Address
from esnode.config.work_keys import WorkKeys

DEFAULT_LISTEN_ADDRESS = Address("0.0.0.0", 9100)
"""node_exporter's port: both describe a node, so a machine runs one of them or moves one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Config(WorkKeys):
    """The whole configuration of one agent. Durations are seconds; see each key's help."""

    # -- serving ---------------------------------------------------------------------------------
    listen_address: Address = key(
        DEFAULT_LISTEN_ADDRESS,
        ADDRESS,
        "Where /metrics, /status and /events are served. Use 127.0.0.1:PORT to serve this "
        "machine only; port 0 takes any free port.",
    )
    tls_certificate_path: str | None = key(
        None,
        PATH,
        "PEM certificate chain: serve HTTPS instead of HTTP. Needs tls_key_path. A renewed one is "
        "taken up within a minute.",
    )
    tls_key_path: str | None = key(None, PATH, "PEM private key of tls_certificate_path.")
    metric_aliases: tuple[str, ...] = key(
        (),
        ("SET[,SET]", values.list_of(values.one_of(*ALIAS_SETS))),
        "Also serve the names of the predecessor (esnode-core), of dcgm-exporter (dcgm) or of "
        "node_exporter (node), so that dashboards made for them go on working: dcgm,node.",
        is_reloadable=True,
    )
    metrics_per_core: bool = key(
        False,
        BOOLEAN,
        "Serve one CPU utilisation series per core. Off, because 256 cores make 256 series.",
        is_reloadable=True,
    )
    metrics_per_link: bool = key(
        False,
        BOOLEAN,
        "Serve the NVLink families with one series per link, and the way between each pair of "
        "GPUs. Off, because eight GPUs have 144 links: their sums are served.",
        is_reloadable=True,
    )
    metrics_per_process: bool = key(
        False,
        BOOLEAN,
        "Serve one GPU memory series per process (the largest gpu_process_count of them). Off, "
        "because process ids make ever new series.",
        is_reloadable=True,
    )
    metrics_series_max: int = key(
        10_000,
        COUNT,
        "How many series one metric family may have in /metrics. Those served before stay, the "
        "others are left out and counted in esnode_metrics_series_dropped_total.",
        is_reloadable=True,
    )
    tags: tuple[tuple[str, str], ...] = key(
        (),
        ("K=V[,K=V]", values.parse_pairs),
        "Texts about this node, shown in /status and in esnode_agent_tag_info.",
        is_reloadable=True,
    )

    # -- the cluster -----------------------------------------------------------------------------
    cluster_bind: Address = key(
        Address("0.0.0.0", 7947),
        ADDRESS,
        "Where this node talks to its peers, UDP and TCP on one port; `[::]:7947` is both "
        "families. Opened only by a node of a cluster; port 0 takes any free port, and the same "
        "one again after a restart.",
    )
    cluster_advertise: str | None = key(
        None,
        ("HOST[:PORT]", values.parse_optional_text),
        "Where peers find this node, when that is not where it is bound: behind NAT, in a "
        "container. A name is looked up again and again.",
    )
    cluster_seeds: tuple[str, ...] = key(
        (),
        ("HOST:PORT[,...]", values.list_of(values.parse_text)),
        "Members to knock at, beside those that the invite named. Names are looked up again and "
        "again.",
    )

    # -- what is collected -----------------------------------------------------------------------
    scrape_interval: float = key(
        5.0,
        INTERVAL,
        "How often telemetry is collected (floor 100ms; power at least every 60s).",
        is_reloadable=True,
        file_aliases=(("scrape_interval_seconds", values.parse_plain_seconds),),
        environment_aliases=("ESNODE_SCRAPE_INTERVAL_SECONDS",),
    )
    collect_deadline: float = key(
        2.0,
        INTERVAL,
        "How long one source may take before it counts as stalled. A stalled source never delays "
        "the others.",
        is_reloadable=True,
    )
    enable_cpu: bool = key(True, BOOLEAN, "Collect CPU telemetry.", is_reloadable=True)
    enable_memory: bool = key(True, BOOLEAN, "Collect memory and swap.", is_reloadable=True)
    enable_disk: bool = key(
        True, BOOLEAN, "Collect block devices and filesystems.", is_reloadable=True
    )
    enable_network: bool = key(
        True, BOOLEAN, "Collect network interfaces and TCP counters.", is_reloadable=True
    )
    enable_numa: bool = key(True, BOOLEAN, "Collect NUMA nodes.", is_reloadable=True)
    enable_gpu: bool = key(
        True,
        BOOLEAN,
        "Collect GPUs. When off, no driver library is loaded and no device file is opened, so "
        "the driver can be unloaded.",
        is_reloadable=True,
    )
    enable_gpu_amd: bool = key(
        True,
        BOOLEAN,
        "Collect AMD's GPUs, too. When off, no file of theirs is read but the one that says whose "
        "card it is, and none gets a power limit.",
    )
    enable_gpu_events: bool = key(
        True,
        BOOLEAN,
        "Listen for what GPUs and the kernel report: Xids, lost GPUs, memory and PCIe errors. Off "
        "with enable_gpu: the kernel's log alone.",
    )
    enable_power: bool = key(
        True,
        BOOLEAN,
        "Collect RAPL and hwmon power, and work out the node's power.",
        is_reloadable=True,
    )
    enable_ipmi: bool = key(
        True,
        BOOLEAN,
        "Ask the baseboard controller through ipmitool, in the background.",
        is_reloadable=True,
    )
    ipmi_interval: float = key(
        30.0, INTERVAL, "How often the baseboard controller is asked.", is_reloadable=True
    )
    ipmi_deadline: float = key(
        10.0, INTERVAL, "How long one ipmitool may run before it is killed.", is_reloadable=True
    )
    enable_app: bool = key(
        False, BOOLEAN, "Collect token counters of inference servers.", is_reloadable=True
    )
    app_metrics_url: tuple[str, ...] = key(
        ("http://127.0.0.1:8000/metrics",),
        URLS,
        "Prometheus endpoints of inference servers (vLLM, SGLang, TGI, Triton, llama.cpp). What "
        "stands after a # says whose work it is: http://127.0.0.1:8000/metrics#vllm.service, or "
        "the number of a Slurm job, or the uid of a pod; `esnode job top` counts its tokens there.",
        is_reloadable=True,
    )
    gpu_visible_devices: str | None = key(
        None,
        GPU_LIST,
        "Which GPUs to watch: all, none, or a list of indices, ranges (0-3) and UUIDs.",
        is_reloadable=True,
        environment_aliases=("NVIDIA_VISIBLE_DEVICES",),
    )
    gpu_detail_interval: float = key(
        10.0,
        INTERVAL,
        "How often GPUs are asked for what is slow: links, PCIe traffic, activity, MIG instances. "
        "Activity is over the whole time between.",
        is_reloadable=True,
    )
    enable_gpu_mig: bool = key(
        True, BOOLEAN, "Collect the MIG instances of GPUs that are split.", is_reloadable=True
    )
    mig_config_devices: str | None = key(
        None,
        GPU_LIST,
        "Which of the watched GPUs are asked for MIG instances: all, none, indices or UUIDs.",
        is_reloadable=True,
        environment_aliases=("NVIDIA_MIG_CONFIG_DEVICES",),
    )
    gpu_process_count: int = key(
        10, COUNT, "How many processes per GPU are shown, by memory.", is_reloadable=True
    )
    k8s_mode: bool = key(
        False,
        BOOLEAN,
        "Also serve the predecessor's four _compat GPU families with Kubernetes resource names: "
        "nvidia.com/gpu, and nvidia.com/gpu-1g.10gb-mig for MIG instances.",
        is_reloadable=True,
    )

    # -- judging ---------------------------------------------------------------------------------
    node_power_envelope_watts: float | None = key(
        None,
        WATTS,
        "Power that this node should not exceed: a breach is flagged.",
        is_reloadable=True,
    )
    degradation_disk_busy_ratio: float = key(
        0.8,
        RATIO,
        "Share of time a disk is busy from which it counts as degraded.",
        is_reloadable=True,
    )
    degradation_disk_latency: float = key(
        0.05,
        ("DURATION", values.parse_duration_seconds),
        "Mean time of a disk request from which it counts as degraded.",
        is_reloadable=True,
    )
    degradation_network_drops_per_second: float = key(
        1.0,
        POSITIVE,
        "Dropped packets a second from which an interface counts as degraded.",
        is_reloadable=True,
    )
    degradation_tcp_retransmission_ratio: float = key(
        0.02,
        RATIO,
        "Share of sent TCP segments that are sent again, to count as degraded.",
        is_reloadable=True,
    )
    degradation_swap_pages_per_second: float = key(
        256.0,
        POSITIVE,
        "Swapped pages a second from which memory counts as degraded.",
        is_reloadable=True,
    )
    energy_price_per_kilowatt_hour: float | None = key(
        None,
        ("PRICE", values.parse_not_negative),
        "Tariff, in the currency below: makes energy cost counters appear.",
        is_reloadable=True,
    )
    energy_price_currency: str = key(
        "USD", TEXT, "Currency of the tariff, a label of the cost counters.", is_reloadable=True
    )
    carbon_intensity_grams_per_kilowatt_hour: float | None = key(
        None,
        ("GRAMS", values.parse_not_negative),
        "Carbon intensity of the supply: makes carbon counters appear.",
        is_reloadable=True,
    )

    # -- control over TCP ------------------------------------------------------------------------
    orchestrator_enabled: bool = key(
        False,
        BOOLEAN,
        "Take orders over TCP, too: /orchestrator/*. Only with orchestrator.token.",
        environment_aliases=("ESNODE_ENABLE_ORCHESTRATOR",),
        flag_aliases=("--enable-orchestrator",),
    )
    orchestrator_allow_public: bool = key(
        False, BOOLEAN, "Take such orders from other machines as well, not from this one alone."
    )
    orchestrator_token: str | None = key(
        None,
        OPTIONAL_TEXT,
        "Bearer token for control requests over TCP. Unset or empty: control requests are "
        "accepted on the control socket only.",
        is_secret=True,
    )
    orchestrator_user: str | None = key(
        None,
        OPTIONAL_TEXT,
        "As whom jobs run that come with the token. Needed where the agent runs as root.",
    )

    # -- rack power ------------------------------------------------------------------------------
    power_control: str = key(
        "enforce",
        ("enforce|observe|off", values.one_of("enforce", "observe", "off")),
        "Whether this node keeps the cap that its share of the rack's budget gives it. Nothing is "
        "written to the hardware before an operator has signed a budget for the rack. With observe "
        "and off nothing is ever written: the rack counts this node at its maximum.",
    )
    power_settle: float = key(
        2.0,
        INTERVAL,
        "From the write of a power limit to the moment when the hardware surely keeps it. Watts "
        "are given away only after it. "
        "`esnode power status --gpus` shows what was seen on this machine.",
    )
    power_rest_watts: float | None = key(
        None,
        WATTS,
        "The most that this machine draws besides its GPUs (fans, processors, memory, drives), as "
        "load on its power supplies. Without it: 200 W and 300 W for each GPU. What the machine's "
        "own meter shows beyond that counts as well; it lowers nothing.",
    )
    power_priority: int = key(
        1,
        ("0|1|2|3", values.whole_number_to(3)),
        "Class of this node's work where watts are short: 0 is served first.",
    )
    power_limit_watts: float | None = key(
        None,
        WATTS,
        "The most that this machine may draw at its inlet while its rack is governed, whatever its "
        "share is worth.",
    )

    # -- where things are ------------------------------------------------------------------------
    state_dir: str | None = key(
        None,
        PATH,
        "Where this agent keeps its state. Several agents live on one machine by it. Default: "
        "/var/lib/esnode for root, else $XDG_STATE_HOME/esnode or ~/.local/state/esnode.",
    )
    procfs_path: str = key("/proc", PATH, "The observed host's /proc (containers).")
    sysfs_path: str = key("/sys", PATH, "The observed host's /sys (containers).")
    rootfs_path: str = key("/", PATH, "The observed host's root, for filesystem sizes.")
    kernel_log_path: str = key(
        "/dev/kmsg",
        PATH,
        "The observed host's kernel log (containers): the device, or a file that a syslog daemon "
        "writes.",
    )
    hardware: str = key(
        "auto",
        ("auto|simulated:SPEC", values.parse_text),
        "Which GPUs: auto (NVIDIA's driver) or a simulated machine, e.g. simulated:h100x8.",
    )
    simulated_hardware_path: str | None = key(
        None, PATH, "The simulated machine's file. Default: simulated-hardware.json in state_dir."
    )
    log_level: str = key(
        "info",
        ("LEVEL", values.one_of("trace", "debug", "info", "warn", "warning", "error")),
        "How much is logged.",
        is_reloadable=True,
    )
    log_format: str = key(
        "text", ("text|json", values.one_of("text", "json")), "How log lines look."
    )


TABLES = ("orchestrator",)
"""TOML tables whose keys are keys of ours."""


def _key_of(of: Field[Any]) -> Key:
    name = of.name
    for table in TABLES:
        if name.startswith(table + "_"):
            name = f"{table}.{name.removeprefix(table + '_')}"
    return Key(name=name, default=of.default, **cast("dict[str, Any]", of.metadata["key"]))


_INHERITED = {one.name for one in fields(WorkKeys)}
KEYS: Mapping[str, Key] = {
    key.name: key
    for key in sorted(
        map(_key_of, fields(Config)),
        key=lambda key: (key.is_dormant, "." in key.name, key.attribute in _INHERITED),
    )
}
"""Every key by the name that the file uses; those that nothing reads yet come last."""
