"""Finds what could slow GPUs down, in telemetry and in events.

Terms:

- A *signal* is something abnormal that could explain a dip: a single *event*, or an ongoing
  *condition*.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from esnode.insights.aiops.model import Cause, GpuSample, Signal
from esnode.insights.aiops.rates import CounterRates
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import StopPurpose
from esnode.model.readings.pods import PodEvent
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.telemetry.events.remedies import Severity
from esnode.telemetry.events.state import HardwareEvent, title_of


class _Rule(NamedTuple):
    """When a measure becomes a signal, and how the signal is described."""

    cause: Cause
    threshold: float
    evidence: str
    """A format string; field 0 is the subject, and field 1 the value."""
    next_step: str


_NETWORK = "Check the link, its cable and the switch port: `ethtool -S`, `ip -s link`."
_CPU = "Look for competing processes with `top`, or give the job more CPUs."
_DISK = "Look for competing I/O with `iostat -x 1`; check the dataset and checkpoint storage."
_MEMORY = "Free host memory, or use fewer data loader workers."
_ECC = "Run `esnode aiops risk` and `esnode events`."
_RULES = {
    "drops": _Rule(Cause.NETWORK, 10, "{0} loses {1:,.0f} packets/s", _NETWORK),
    "retransmits": _Rule(
        Cause.NETWORK, 0.01, "{1:.1%} of TCP segments are retransmitted", _NETWORK
    ),
    "rdma": _Rule(
        Cause.NETWORK,
        1,
        "RDMA port {0} has {1:,.0f} errors/s",
        "Check the port and its cable: `ibstat`, `perfquery`.",
    ),
    "nvlink": _Rule(
        Cause.NETWORK,
        1,
        "GPU {0} has {1:,.0f} NVLink errors/s",
        "Run `nvidia-smi nvlink -e`; reset the GPU if the errors continue.",
    ),
    "corrected": _Rule(Cause.GPU_FAULT, 10, "GPU {0} corrects {1:,.0f} ECC errors/s", _ECC),
    "cpu_busy": _Rule(Cause.CPU, 0.95, "the CPUs are {1:.0%} busy", _CPU),
    "cpu": _Rule(Cause.CPU, 0.2, "tasks wait for a CPU {1:.0%} of the time", _CPU),
    "io": _Rule(Cause.DISK, 0.1, "tasks wait for I/O {1:.0%} of the time", _DISK),
    "disk_busy": _Rule(Cause.DISK, 0.9, "{0} is {1:.0%} busy", _DISK),
    "disk_latency": _Rule(Cause.DISK, 0.05, "requests to {0} take {1:.2f} s", _DISK),
    "memory": _Rule(Cause.MEMORY, 0.05, "tasks wait for memory {1:.0%} of the time", _MEMORY),
    "swap": _Rule(Cause.MEMORY, 256, "the host swaps {1:,.0f} pages/s", _MEMORY),
}
"""Each row is `_Rule(cause, threshold, evidence, next_step)`. The evidence shows the unit.

"cpu", "io" and "memory" are the resources of the kernel's pressure stall information.
"""
_RDMA_ERRORS = frozenset(
    {
        "symbol_error",
        "link_downed",
        "link_error_recovery",
        "port_rcv_errors",
        "port_xmit_discards",
        "local_ack_timeout_err",
        "packet_seq_err",
        "out_of_sequence",
        "rnr_nak_retry_err",
    }
)
_STOPS = {
    StopPurpose.REQUEUE: (Cause.PREEMPTION, "stopped and requeued"),
    StopPurpose.MOVE: (Cause.MIGRATION, "stopped for migration"),
}
"""The cause and the wording for each kind of stop that explains a dip."""
_EVENT_CAUSES = {
    "oom_kill": Cause.MEMORY,
    "memory_uncorrected": Cause.MEMORY,
    "hung_task": Cause.DISK,
    "sxid": Cause.NETWORK,
}
"""The cause for each kind of hardware event. All other kinds count as GPU faults."""


def telemetry_signals(snapshot: Snapshot, rates: CounterRates) -> Iterator[Signal]:
    """Yield the measures that are at or above their thresholds."""
    for measure in (*_network_measures(snapshot, rates), *_host_measures(snapshot, rates)):
        yield from _check(*measure)
    for gpu in snapshot.gpus:
        yield from _gpu_signals(gpu, rates, snapshot.taken_at_seconds)


def _check(name: str, subject: object, value: float | None, gpu: str = "") -> Iterator[Signal]:
    """Yield a signal if `value` reaches the threshold of rule `name`. An empty `gpu` is
    the node.
    """
    rule = _RULES[name]
    if value is not None and value >= rule.threshold:
        yield Signal(
            cause=rule.cause,
            key=f"{name} {subject}",
            gpu=gpu,
            level=value / rule.threshold,
            evidence=rule.evidence.format(subject, value),
            next_step=rule.next_step,
        )


def _network_measures(
    snapshot: Snapshot, rates: CounterRates
) -> Iterator[tuple[str, str, float | None]]:
    """Yield the rule name, the subject and the value of each network measure."""
    yield "retransmits", "", snapshot.rates.tcp_retransmission_ratio
    for interface in snapshot.rates.interfaces:
        yield "drops", interface.interface, interface.drops_per_second
    for port in snapshot.rdma.ports if snapshot.rdma else ():
        name = f"{port.device}/{port.port}"
        counters = (*port.counters, *port.hardware_counters)
        total = sum(count for counter, count in counters if counter in _RDMA_ERRORS)
        yield "rdma", name, rates.update(name, port, total, snapshot.taken_at_seconds)


def _host_measures(
    snapshot: Snapshot, rates: CounterRates
) -> Iterator[tuple[str, str, float | None]]:
    """Yield the rule name, the subject and the value of each CPU, memory and disk measure."""
    yield "cpu_busy", "", snapshot.cpu_usage.utilization_ratio
    yield "swap", "", snapshot.rates.swap_pages_per_second
    for disk in snapshot.rates.disks:
        yield "disk_busy", disk.device, disk.busy_ratio
        yield "disk_latency", disk.device, disk.latency_seconds
    for stall in snapshot.cpu.pressure if snapshot.cpu else ():
        if stall.kind == "some" and stall.resource in _RULES:
            rate = rates.update(
                stall.resource, stall, stall.stalled_seconds_total, snapshot.taken_at_seconds
            )
            yield stall.resource, "", rate and min(1.0, rate)


def _gpu_signals(gpu: GpuState, rates: CounterRates, now: float) -> Iterator[Signal]:
    if gpu.is_up is False and not gpu.is_driver_busy:
        yield Signal(
            cause=Cause.GPU_FAULT,
            key="lost",
            gpu=gpu.uuid,
            level=1.0,
            evidence=gpu.reason,
            next_step="Run `esnode events` and `esnode diagnostics`.",
        )
    if gpu.detail is not None:
        total = sum(count for link in gpu.detail.links for _, count in link.errors)
        rate = rates.update((gpu.uuid, "nvlink"), gpu.detail, total, now)
        yield from _check("nvlink", gpu.index, rate, gpu.uuid)
    for error, total in ecc_totals(gpu).items():
        rate = rates.update((gpu.uuid, error), gpu.reading, total, now)
        if error == "corrected":
            yield from _check(error, gpu.index, rate, gpu.uuid)
        elif rate:
            yield Signal(
                cause=Cause.GPU_FAULT,
                key=error,
                gpu=gpu.uuid,
                relevance=0.95,
                evidence=f"GPU {gpu.index} has new uncorrected ECC errors",
                next_step=_ECC,
            )


def ecc_totals(gpu: GpuState) -> dict[str, int]:
    """Return the corrected and uncorrected error counts; lifetime counts where available."""
    totals: dict[str, int] = {}
    for count in gpu.reading.ecc if gpu.reading else ():
        if count.location == "total":
            totals[count.error] = max(count.errors_total, totals.get(count.error, 0))
    return totals


def hardware_signals(event: HardwareEvent, gpus: Mapping[str, GpuSample]) -> Iterator[Signal]:
    """Yield the signal of a driver or kernel event, unless it is informational."""
    meaning = event.meaning
    gpu = gpus.get(event.device)
    if meaning.severity is not Severity.INFO:
        yield Signal(
            cause=_EVENT_CAUSES.get(event.kind, Cause.GPU_FAULT),
            key=title_of(event),
            gpu=event.device if gpu else "",
            relevance=1.0 if gpu else 0.7,
            evidence=title_of(event) + (f" on GPU {gpu.index}" if gpu else ""),
            next_step=meaning.advice[:1].upper() + meaning.advice[1:],
        )


def pod_signals(event: PodEvent, gpus: Mapping[str, GpuSample]) -> Iterator[Signal]:
    """Yield a signal for each GPU of the pod; for the node if its GPUs are not known."""
    pod_gpus = [uuid for uuid, gpu in gpus.items() if {event.pod, event.uid} & set(gpu.jobs)]
    namespace, _, name = event.pod.partition("/")
    if pod_gpus:
        relevance = 1.0
    elif event.uses_gpus:
        relevance = 0.9
    else:
        relevance = 0.3
    for uuid in pod_gpus or [""]:
        yield Signal(
            cause=Cause.KUBERNETES,
            key=f"{event.pod} {event.reason}",
            gpu=uuid,
            relevance=relevance,
            evidence=f"pod {event.pod}: {event.reason}",
            next_step=f"Run `kubectl -n {namespace} describe pod {name}`.",
        )


def stop_signals(job: Job) -> Iterator[Signal]:
    """Yield a signal for each GPU of a job that is being preempted or migrated."""
    if job.stop is not None and job.stop.purpose in _STOPS:
        cause, verb = _STOPS[job.stop.purpose]
        for uuid in job.gpus:
            yield Signal(
                cause=cause,
                key=job.id,
                gpu=uuid,
                evidence=f"job {job.name} was {verb}",
                next_step=f"Run `esnode cluster events --job {job.name}`.",
            )
