"""Keys of local history, AIOps and the Kubernetes API. Imported by `esnode --help`.

Each field is declared as ``key(default, (metavar, parser), help text)``. The `*Keys` classes
inherit from each other in one chain that ends in `keys.Config`; the order has no meaning.
"""

from cluster.base.structs import base_dataclass
from esnode.base.inputs.errors import BadValue
from esnode.config import values
from esnode.config.meter_keys import MeterKeys
from esnode.config.schema import BOOLEAN, OPTIONAL_TEXT, PATH, POSITIVE, key

_SERVICE_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"


def _parse_api_url(value: object) -> str:
    text = values.parse_text(value)
    if text.lower() in ("auto", "none"):
        return text.lower()
    if not text.startswith("https://") or "@" in text:
        raise BadValue("must be auto, none, or a URL such as https://HOST:6443")
    return values.parse_url(text)


@base_dataclass(frozen=True, slots=True, kw_only=True)
class HistoryKeys(MeterKeys):
    """Settings for recording and analysing telemetry."""

    enable_local_tsdb: bool = key(
        False, BOOLEAN, "Record all metrics locally, for `esnode history` and /tsdb/export."
    )
    local_tsdb_path: str | None = key(
        None,
        ("PATH", values.parse_optional_text),
        "Directory of the metrics history. Default: $XDG_DATA_HOME/esnode/tsdb, or "
        "~/.local/share/esnode/tsdb.",
    )
    local_tsdb_retention_hours: float = key(48.0, POSITIVE, "Hours of metrics history to keep.")
    local_tsdb_max_disk_mb: float = key(
        2048.0, POSITIVE, "Size limit of the metrics history in MiB; the oldest data is deleted."
    )
    power_demand_retention_days: float = key(
        30.0,
        ("NUMBER", values.parse_not_negative),
        "Days of GPU and node power to keep, in at most 128 MiB, for `esnode power capacity` and "
        "`esnode report`. Recorded in shadow mode and under a budget. A value under 7 also "
        "shortens the web view's history. 0 records nothing.",
    )
    enable_aiops: bool = key(
        True, BOOLEAN, "Find the causes of GPU slowdowns, and score each GPU's failure risk."
    )
    enable_accounting: bool = key(
        True,
        BOOLEAN,
        "Record each job's GPU time and energy for `esnode report`: 90 days, at most 64 MiB. In a "
        "cluster, also exchange copies of that usage with peers, and hold up to 512 MiB of them.",
    )
    kubernetes_api_url: str = key(
        "auto",
        ("URL|auto|none", _parse_api_url),
        "Kubernetes API server. auto uses the in-cluster address when the agent runs in a pod "
        "with a service account token.",
    )
    kubernetes_token_path: str = key(
        f"{_SERVICE_ACCOUNT}/token", PATH, "Bearer token file; read again for every request."
    )
    kubernetes_ca_path: str = key(
        f"{_SERVICE_ACCOUNT}/ca.crt", PATH, "CA certificate of the Kubernetes API server."
    )
    kubernetes_node_name: str | None = key(
        None, OPTIONAL_TEXT, "This node's name in Kubernetes. Default: $NODE_NAME or the hostname."
    )
    kubernetes_invites_path: str | None = key(
        None,
        OPTIONAL_TEXT,
        "Directory of a mounted invite Secret. An agent in no cluster joins with its file "
        "node.NODE or rack.RACK, and retries until it succeeds. A member installs issuer.RACK.",
    )
    kubernetes_rack_label: str = key(
        "esnode/rack", ("LABEL", values.parse_text), "The node label that names the rack."
    )
    kubernetes_gate_taint: str | None = key(
        None,
        OPTIONAL_TEXT,
        "Key of a NoSchedule taint that the agent keeps on its node while the power gate is "
        "closed. Members also get the label esnode.io/member. Needs permission to patch nodes.",
    )
