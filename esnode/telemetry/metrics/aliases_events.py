"""Aliases of error and event metrics; see `aliases`.

An alias exports a value under the name that esnode-core or dcgm-exporter uses. An *Xid* is the code
with which NVIDIA's driver reports a GPU error.

esnode's own event counters persist, but the originals keep theirs in memory. So these aliases show
only what has happened since the boot, and a site's alert on one of them ends with a reboot.
"""

from collections.abc import Callable, Iterable, Iterator

from esnode.model.readings.events import XID
from esnode.model.readings.gpu import GpuReading
from esnode.telemetry.events.counters import EventCount, sxid_counts
from esnode.telemetry.events.reports import NODE_EVENT_KINDS
from esnode.telemetry.events.xids import explain_xid
from esnode.telemetry.metrics.model import (
    Kind,
    Labels,
    Metric,
    MetricsView,
    Sample,
    Value,
    as_text,
    gpu_each,
)


def _ecc(error: str) -> Callable[[MetricsView], Iterable[Sample]]:
    def expand(reading: GpuReading) -> Iterator[tuple[Labels, Value]]:
        for count in reading.ecc:
            if count.error == error and count.location == "total":
                yield (count.scope,), count.errors_total

    return gpu_each(expand)


def _counts_of_this_boot(view: MetricsView) -> list[EventCount]:
    """Return the counters that have risen since the boot."""
    if view.events is None:
        return []
    since = view.events.earlier_boots_until_unix_seconds
    return [count for count in view.events.counts if count.last_at_unix_seconds > since]


def _latest(view: MetricsView, *, is_xid: bool) -> dict[str, EventCount]:
    """Return the last event of each GPU, or its last Xid."""
    of_gpus = [count for count in _counts_of_this_boot(view) if count.kind not in NODE_EVENT_KINDS]
    matching = [count for count in of_gpus if count.kind == XID or not is_xid]
    return {
        count.device: count
        for count in sorted(matching, key=lambda count: count.last_at_unix_seconds)
    }


def _last_xids(view: MetricsView) -> Iterator[Sample]:
    for uuid, last in _latest(view, is_xid=True).items():
        yield (uuid,), last.code


def _last_events(view: MetricsView) -> Iterator[Sample]:
    for uuid, last in _latest(view, is_xid=False).items():
        yield (uuid,), int(last.last_at_unix_seconds * 1000)


def _dcgm_xids(view: MetricsView) -> Iterator[Sample]:
    """Yield each GPU's last Xid. 0 (no Xid) is reported only while events are being watched."""
    if view.events is None:
        return
    latest = _latest(view, is_xid=True)
    code_without_xid = 0 if view.events.is_listening else None
    for state in view.snapshot.gpus:
        # A GPU that fell off the bus has no reading but must still be reported.
        identity = state.reading.identity if state.reading else state.last_identity
        if identity is not None:
            last = latest.get(state.uuid)
            labels = (
                str(identity.index), identity.uuid, as_text(identity.pci_bus_id).upper(),
                f"nvidia{identity.index}", identity.name, view.hostname,
            )  # fmt: skip
            code = last.code if last else code_without_xid
            message = explain_xid(code).name if code else "No Error"
            yield (*labels, as_text(code), message), code


def _switch_errors(view: MetricsView) -> Iterator[Sample]:
    """Yield SXid totals per switch; the port appears only in the kernel log."""
    counts = sxid_counts(_counts_of_this_boot(view))
    for switch in dict.fromkeys(count.device for count in counts):
        yield (switch, ""), sum(count.events_total for count in counts if count.device == switch)


def _legacy(
    name: str,
    kind: Kind,
    read: Callable[[MetricsView], Iterable[Sample]],
    successor: str,
    labels: Labels = (),
) -> Metric:
    text = f"Alias for esnode-core; use esnode_gpu_{successor}."
    return Metric(
        name=f"esnode_gpu_{name}",
        kind=kind,
        help=text,
        group="gpu",
        labels=("uuid", *labels),
        read=read,
    )


ESNODE_EVENTS = (
    _legacy("ecc_corrected_total", "counter", _ecc("corrected"), "ecc_errors_total", ("scope",)),
    _legacy(
        "ecc_uncorrected_total", "counter", _ecc("uncorrected"), "ecc_errors_total", ("scope",)
    ),
    _legacy("last_xid_code", "gauge", _last_xids, "xid_last_timestamp_seconds"),
    _legacy("last_event_unix_ms", "gauge", _last_events, "event_last_timestamp_seconds"),
)

ESNODE_SWITCHES = Metric(
    name="esnode_nvswitch_errors_total",
    kind="counter",
    help="Alias for esnode-core; use esnode_nvswitch_sxid_errors_total.",
    group="kernel_log",
    labels=("switch", "port"),
    read=_switch_errors,
)

DCGM_XIDS = Metric(
    name="DCGM_FI_DEV_XID_ERRORS",
    kind="gauge",
    help="Value of the last XID error encountered.",
    group="gpu",
    labels=("gpu", "UUID", "pci_bus_id", "device", "modelName", "Hostname", "err_code", "err_msg"),
    read=_dcgm_xids,
)
