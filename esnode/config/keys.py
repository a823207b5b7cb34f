"""Configuration key definitions.

Flags, environment variables, `esnode config show` and `docs/configuration.md` are generated from
`Config`. Imported by `esnode --help`: keep imports light.

Each field is declared as ``key(default, (metavar, parser), help text)``; see `schema.key`. Further
fields are inherited from the `*Keys` classes of the neighbouring modules.
"""

from collections.abc import Mapping
from dataclasses import Field, fields
from typing import Any, cast

from cluster.base.structs import dataclass
from esnode.base.inputs.reserve import RESERVE_FORM, Reserve, parse_reserve
from esnode.config import values
from esnode.config.cluster_port import CLUSTER_PORT, parse_seed_setting
from esnode.config.ignored_conditions import parse_ignored_conditions
from esnode.config.name_access import parse_viewer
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
from esnode.config.speed_curve import parse_curve
from esnode.config.values import Address
from esnode.config.work_keys import WorkKeys

DEFAULT_LISTEN_ADDRESS = Address("0.0.0.0", 9100)
"""Same port as node_exporter; change one of them to run both on a host."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Config(WorkKeys):
    """Complete agent configuration. Durations are in seconds."""

    listen_address: Address = key(
        DEFAULT_LISTEN_ADDRESS,
        ADDRESS,
        "Listen address for /metrics, /status and /events. Use 127.0.0.1:PORT for local access "
        "only; port 0 picks a free port.",
    )
    names_visible_to: tuple[str, ...] = key(
        (),
        ("LIST", values.list_of(parse_viewer)),
        "Further networks whose clients see the names of users and jobs over HTTP, and further "
        "host names under which this agent is reached, such as a proxy's. Loopback and private "
        "addresses need no entry, unless Slurm sets PrivateData. "
        "0.0.0.0/0,::/0 admits any address.",
        is_reloadable=True,
    )
    tls_certificate_path: str | None = key(
        None,
        PATH,
        "PEM certificate chain; enables HTTPS instead of HTTP. Requires tls_key_path. A renewed "
        "certificate is reloaded within a minute.",
    )
    tls_key_path: str | None = key(None, PATH, "PEM private key of tls_certificate_path.")
    metric_aliases: tuple[str, ...] = key(
        (),
        ("SET[,SET]", values.list_of(values.one_of(*ALIAS_SETS))),
        "Also export metrics under the names used by esnode-core (esnode-core), dcgm-exporter "
        "(dcgm) or node_exporter (node), for existing dashboards. Example: dcgm,node.",
        is_reloadable=True,
    )
    metrics_dcgm_extra_labels: bool = key(
        False,
        BOOLEAN,
        "Add the labels hostname and DCGM_FI_DRIVER_VERSION to the dcgm aliases.",
        is_reloadable=True,
    )
    metrics_per_core: bool = key(
        False,
        BOOLEAN,
        "Export CPU utilization per core. Off by default to limit cardinality.",
        is_reloadable=True,
    )
    metrics_per_link: bool = key(
        False,
        BOOLEAN,
        "Export NVLink metrics per link instead of per-GPU sums, and the topology of each GPU "
        "pair. Off by default: eight GPUs have 144 links.",
        is_reloadable=True,
    )
    metrics_per_process: bool = key(
        False,
        BOOLEAN,
        "Export GPU memory usage of the top gpu_process_count processes. Off by default: PIDs "
        "cause series churn.",
        is_reloadable=True,
    )
    metrics_series_max: int = key(
        10_000,
        COUNT,
        "Maximum series per metric family in /metrics. Existing series are kept; excess series "
        "are dropped and counted in esnode_metrics_series_dropped_total.",
        is_reloadable=True,
    )
    tags: tuple[tuple[str, str], ...] = key(
        (),
        ("K=V[,K=V]", values.parse_pairs),
        "Node tags, shown in /status and esnode_agent_tag_info.",
        is_reloadable=True,
    )

    cluster_bind: Address = key(
        Address("0.0.0.0", CLUSTER_PORT),
        ADDRESS,
        "Bind address for cluster traffic (UDP and TCP); `[::]:7947` binds IPv4 and IPv6. Opened "
        "only on cluster members. Port 0 picks a free port and reuses it after a restart.",
    )
    cluster_advertise: str | None = key(
        None,
        ("HOST[:PORT]", values.parse_optional_text),
        "Address advertised to peers, if different from cluster_bind (NAT, containers). Host "
        "names are re-resolved periodically.",
    )
    cluster_seeds: tuple[str, ...] = key(
        (),
        ("HOST[:PORT][,...]", values.list_of(parse_seed_setting)),
        "Seed members to contact in addition to those in the invite. The default port is "
        f"{CLUSTER_PORT}. Host names are re-resolved periodically.",
    )

    scrape_interval: float = key(
        5.0,
        INTERVAL,
        "Telemetry collection interval (minimum 100ms). Power is read at least every 60s.",
        is_reloadable=True,
        file_aliases=(("scrape_interval_seconds", values.parse_plain_seconds),),
        environment_aliases=("ESNODE_SCRAPE_INTERVAL_SECONDS",),
    )
    collect_deadline: float = key(
        2.0,
        INTERVAL,
        "Time after which a collector read counts as stalled. A stalled collector never delays "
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
        "Also collect AMD GPUs. When off, only their vendor file is read and no power limit is "
        "set on them.",
    )
    enable_gpu_events: bool = key(
        True,
        BOOLEAN,
        "Watch GPU and kernel events: Xids, lost GPUs, memory and PCIe errors. If enable_gpu is "
        "off, only the kernel log is watched.",
    )
    enable_power: bool = key(
        True,
        BOOLEAN,
        "Collect RAPL and hwmon power readings and derive node power.",
        is_reloadable=True,
    )
    enable_ipmi: bool = key(
        True,
        BOOLEAN,
        "Poll the BMC with ipmitool in the background.",
        is_reloadable=True,
    )
    ipmi_interval: float = key(
        30.0,
        INTERVAL,
        "BMC polling interval. Under a budget, its total is also read every 2 s.",
        is_reloadable=True,
    )
    ipmi_deadline: float = key(
        10.0, INTERVAL, "Timeout after which ipmitool is killed.", is_reloadable=True
    )
    ipmi_power_sensor: str | None = key(
        None,
        OPTIONAL_TEXT,
        "BMC sensor that measures the whole node, or a comma-separated list to sum. Takes "
        "precedence over DCMI. Unset: detected by name.",
        is_reloadable=True,
    )
    enable_app: bool = key(
        False, BOOLEAN, "Collect token counters of inference servers.", is_reloadable=True
    )
    app_metrics_url: tuple[str, ...] = key(
        ("http://127.0.0.1:8000/metrics",),
        URLS,
        "Prometheus endpoints of inference servers (vLLM, SGLang, TGI, Triton, TensorRT-LLM, "
        "llama.cpp). A URL fragment attributes the tokens to a systemd unit, Slurm job ID or pod "
        "UID in `esnode jobs --local`: http://127.0.0.1:8000/metrics#vllm.service.",
        is_reloadable=True,
    )
    gpu_visible_devices: str | None = key(
        None,
        GPU_LIST,
        "GPUs to monitor: all, none, or a list of indices, ranges (0-3) and UUIDs.",
        is_reloadable=True,
        environment_aliases=("NVIDIA_VISIBLE_DEVICES",),
    )
    gpu_detail_interval: float = key(
        10.0,
        INTERVAL,
        "Interval of slow GPU queries: links, PCIe traffic, activity, MIG instances. Activity is "
        "averaged over the interval.",
        is_reloadable=True,
    )
    enable_gpu_mig: bool = key(True, BOOLEAN, "Collect MIG instances.", is_reloadable=True)
    mig_config_devices: str | None = key(
        None,
        GPU_LIST,
        "Monitored GPUs to query for MIG instances: all, none, indices or UUIDs.",
        is_reloadable=True,
        environment_aliases=("NVIDIA_MIG_CONFIG_DEVICES",),
    )
    gpu_process_count: int = key(
        10, COUNT, "Processes listed per GPU, highest memory usage first.", is_reloadable=True
    )
    k8s_mode: bool = key(
        False,
        BOOLEAN,
        "Also export esnode-core's four _compat GPU metrics with Kubernetes resource names: "
        "nvidia.com/gpu, and nvidia.com/gpu-1g.10gb-mig for MIG instances.",
        is_reloadable=True,
    )

    node_power_envelope_watts: float | None = key(
        None,
        WATTS,
        "Node power alert threshold. Draw above it is flagged, not capped.",
        is_reloadable=True,
    )
    ignore_conditions: tuple[str, ...] = key(
        (),
        ("KIND[:PART][,...]", parse_ignored_conditions),
        "Conditions that are false or accepted, each for the whole node or for one part, such as "
        "hardware_degraded:FAN3 or gpu_fault:0. They remain as notices, but raise no alert, close "
        "no GPU and drain no node. Conditions of a guarantee are refused.",
        is_reloadable=True,
    )
    degradation_disk_busy_ratio: float = key(
        0.8,
        RATIO,
        "Busy-time fraction at which a disk with waiting requests is flagged, after a minute.",
        is_reloadable=True,
    )
    degradation_disk_latency: float = key(
        0.05,
        ("DURATION", values.parse_duration_seconds),
        "Mean request latency at which a disk in use is flagged, after a minute.",
        is_reloadable=True,
    )
    degradation_network_drops_per_second: float = key(
        1.0,
        POSITIVE,
        "Overruns per second that flag an interface after 15 s; 100 times as many other drops.",
        is_reloadable=True,
    )
    degradation_tcp_retransmission_ratio: float = key(
        0.02,
        RATIO,
        "Fraction of TCP segments retransmitted at which the network is flagged, after a minute.",
        is_reloadable=True,
    )
    degradation_swap_pages_per_second: float = key(
        256.0,
        POSITIVE,
        "Swapped pages per second at which memory is flagged, after a minute.",
        is_reloadable=True,
    )
    energy_price_per_kilowatt_hour: float | None = key(
        None,
        ("PRICE", values.parse_not_negative),
        "Electricity price in energy_price_currency. Enables the energy cost metrics.",
        is_reloadable=True,
    )
    energy_price_currency: str = key(
        "USD", TEXT, "Currency label of the energy cost and the GPU price.", is_reloadable=True
    )
    gpu_price_per_hour: float | None = key(
        None,
        ("PRICE", values.parse_not_negative),
        "Price of holding one of this node's GPUs for an hour, in energy_price_currency. Enables "
        "the charge in `esnode report`.",
        is_reloadable=True,
    )
    carbon_intensity_grams_per_kilowatt_hour: float | None = key(
        None,
        ("GRAMS", values.parse_not_negative),
        "Carbon intensity of the electricity supply. Enables the carbon metrics.",
        is_reloadable=True,
    )

    orchestrator_enabled: bool = key(
        False,
        BOOLEAN,
        "Accept control requests over TCP at /orchestrator/*. Requires orchestrator.token.",
        environment_aliases=("ESNODE_ENABLE_ORCHESTRATOR",),
        flag_aliases=("--enable-orchestrator",),
    )
    orchestrator_allow_public: bool = key(
        False, BOOLEAN, "Accept TCP control requests from remote hosts, not only from this host."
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
        "User that runs jobs submitted with the token. Required if the agent runs as root.",
    )

    power_control: str = key(
        "enforce",
        ("enforce|observe|off", values.one_of("enforce", "observe", "off")),
        "Whether this node enforces its share of the rack power budget. No power limit is "
        "written until an operator signs a budget for the rack. With observe or off, no limit is "
        "ever written, and the rack's budget is not enforced. observe is shadow mode: the node "
        "records its demand, from which the effect of the budget is predicted.",
    )
    power_helper_socket: str | None = key(
        None,
        PATH,
        "Socket of the root helper that writes power limits, so that the agent needs no root. "
        "The systemd unit sets it. If unset, the agent writes the limits itself.",
    )
    power_settle: float = key(
        2.0,
        INTERVAL,
        "Maximum time for the hardware to apply a new power limit. Freed power is transferred to "
        "other nodes only after this delay. `esnode power status --gpus` shows the measured "
        "times.",
    )
    power_rest_watts: float | None = key(
        None,
        WATTS,
        "Maximum non-GPU draw (fans, CPUs, memory, drives), as load on the power supplies. "
        "Default: 200 W plus 300 W per GPU, plus 0.8 W for each watt of a GPU's maximum above "
        "700 W, plus the CPUs that accept no power limit. "
        "A workstation with one CPU and up to four cards that have their own fans gets "
        "450 W plus 25 W per card, less 300 W if its CPU has a power limit. "
        "A higher metered draw raises this value; a lower one never reduces it.",
    )
    power_speed_curve: str | None = key(
        None,
        ("POWER:SPEED,...", parse_curve),
        "Speed of a typical job at parts of its uncapped draw, such as 0.4:0.5,0.7:0.9. It "
        "replaces the assumed curve. `esnode power calibrate --self-test` measures it.",
    )
    power_supply_efficiency: float = key(
        0.92,
        ("RATIO", values.parse_efficiency),
        "Lowest efficiency of the power supplies or power shelves under load, from 0.5 to 1. Caps "
        "and budgets are AC watts and include this loss. A lower value needs a higher floor.",
    )
    power_meter_dc: bool = key(
        False,
        BOOLEAN,
        "The node's meter measures DC power behind the conversion, as in a tray on a bus bar. Its "
        "readings are divided by power_supply_efficiency.",
    )
    power_raise_limits: bool = key(
        False,
        BOOLEAN,
        "Let a rack budget raise a device to its maximum, above the vendor's default and above a "
        "limit that the site set before the budget. Takes effect once no node under the budget "
        "is in shadow mode.",
    )
    power_budget_racks: tuple[str, ...] = key(
        (),
        ("RACK[,RACK]", values.list_of(values.parse_rack)),
        "Racks that must have a power budget. Until it knows its budget, a node in one of these "
        "racks or in no cluster keeps its gate closed and its limits at their lowest. A node "
        "that has enforced a budget remembers that without this setting, unless it is reimaged. "
        "`esnode power budget remove` is refused while a node names its rack here.",
    )
    power_ignore_devices: tuple[str, ...] = key(
        (),
        ("ADDRESS[,ADDRESS]", values.list_of(values.parse_pci_address)),
        "PCI addresses of accelerators that no driver lists and that must not close the gate, "
        "such as a display adapter. Include their maximum draw in power_rest_watts.",
    )
    power_priority: int = key(
        1,
        ("0|1|2|3", values.whole_number_to(3)),
        "Priority of this node when rack power is scarce; 0 is highest.",
    )
    power_serving_reserve: Reserve = key(
        "auto",
        (RESERVE_FORM, parse_reserve),
        "Power that GPUs keep ready for bursts of requests. auto: the GPUs of scraped inference "
        "servers, and of jobs that ask. on, or watts per GPU: all GPUs. off: none, and a paused "
        "job keeps its watts for 5 s instead of five minutes.",
        is_reloadable=True,
    )
    power_limit_watts: float | None = key(
        None,
        WATTS,
        "Upper limit on this node's input power while its rack has a budget, regardless of its "
        "share.",
    )

    state_dir: str | None = key(
        None,
        PATH,
        "State directory; each agent on a host needs its own. Default: /var/lib/esnode for root, "
        "else $XDG_STATE_HOME/esnode or ~/.local/state/esnode.",
    )
    procfs_path: str = key("/proc", PATH, "Mount point of the host's /proc (for containers).")
    sysfs_path: str = key("/sys", PATH, "Mount point of the host's /sys (for containers).")
    rootfs_path: str = key("/", PATH, "Mount point of the host's root, for filesystem sizes.")
    kernel_log_path: str = key(
        "/dev/kmsg",
        PATH,
        "Path of the host's kernel log (for containers): the kmsg device or a syslog file.",
    )
    hardware: str = key(
        "auto",
        ("auto|simulated:SPEC", values.parse_text),
        "GPU back end: auto (installed drivers) or simulated hardware, e.g. simulated:h100x8.",
    )
    simulated_hardware_path: str | None = key(
        None,
        PATH,
        "State file of the simulated hardware. Default: simulated-hardware.json in state_dir.",
    )
    simulated_sensors: str = key(
        "ideal",
        TEXT,
        "Defects of the simulated power sensors: ideal, realistic, or e.g. "
        "period=10,mean=10,lag=2,noise=0.17.",
    )
    socket: str | None = key(
        None,
        ("FILE|URL", values.parse_optional_text),
        "The agent that commands use: a control socket, ssh://[USER@]HOST[:PORT][/SOCKET] or "
        "kubernetes://NAMESPACE[/NODE]. Default: the agent on this machine. Agents ignore it.",
        is_reloadable=True,
    )
    log_level: str = key(
        "info",
        ("LEVEL", values.one_of("trace", "debug", "info", "warn", "warning", "error")),
        "Minimum severity of log messages.",
        is_reloadable=True,
    )
    log_format: str = key(
        "text", ("text|json", values.one_of("text", "json")), "Output format of log messages."
    )


TABLES = ("orchestrator",)
"""TOML tables that contain configuration keys."""


def _key_of(definition: Field[Any]) -> Key:
    """Return a field's key. The field `orchestrator_token` is the key `orchestrator.token`."""
    name = definition.name
    for table in TABLES:
        if name.startswith(table + "_"):
            name = f"{table}.{name.removeprefix(table + '_')}"
    return Key(
        name=name, default=definition.default, **cast("dict[str, Any]", definition.metadata["key"])
    )


_INHERITED = {definition.name for definition in fields(WorkKeys)}
KEYS: Mapping[str, Key] = {
    key.name: key
    for key in sorted(
        map(_key_of, fields(Config)),
        key=lambda key: (key.is_dormant, "." in key.name, key.attribute in _INHERITED),
    )
}
"""All keys by TOML name; keys that have no effect come last."""
