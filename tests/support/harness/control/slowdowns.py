"""A simulated node with injected faults, analysed by the product's engine in virtual time.

Heat and power limits act through the GPU simulator. Other faults are scripted: their counters rise
and the load falls.
"""

import random

from esnode.drivers.simulated import changes, readout
from esnode.drivers.simulated.machine import CoolingSet, Created, LimitSet, Load, LoadSet
from esnode.insights.aiops.engine import Context, Engine
from esnode.insights.aiops.model import Cause
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import StopPurpose, StopRequested
from esnode.model.job_states import Phase
from esnode.model.readings.gpu_detail import GpuDetail, GpuLink
from esnode.model.readings.hardware import RdmaPortReading, RdmaReading
from esnode.model.readings.host import CpuReading, PressureReading
from esnode.model.readings.pods import PodEvent
from esnode.model.readings.snapshot import (
    GpuJob,
    GpuJobs,
    GpuState,
    InterfaceUsage,
    RatesState,
    Snapshot,
)
from esnode.telemetry.events.state import HardwareEvent

STEP_SECONDS = 5
CONDITIONS = {  # the cause, and the range of a harmful level
    "drops": (Cause.NETWORK, 20, 2000),
    "retransmits": (Cause.NETWORK, 0.015, 0.2),
    "rdma": (Cause.NETWORK, 2, 500),
    "nvlink": (Cause.NETWORK, 5, 1000),
    "cpu": (Cause.CPU, 0.25, 0.9),
    "io": (Cause.DISK, 0.15, 0.9),
    "memory": (Cause.MEMORY, 0.08, 0.6),
}
FAULTS = {name: cause for name, (cause, *_) in CONDITIONS.items()} | {
    "fan": Cause.THERMAL, "cap": Cause.POWER, "xid": Cause.GPU_FAULT, "pod": Cause.KUBERNETES,
    "preemption": Cause.PREEMPTION, "migration": Cause.MIGRATION, "application": Cause.UNKNOWN,
}  # fmt: skip


class FaultyNode:
    """A simulated node whose two GPUs run one pod."""

    def __init__(self, seed=0):
        self.rng = random.Random(seed)
        self.now = 0.0
        created = Created(spec="h100x2", seed="s", host_boot_id="b", inlet_celsius=25.0)
        self.machine = changes.create(created, 0.0)
        self.uuid = self.machine.gpus[0].uuid
        self.engine = Engine({})
        self.load = self.rng.uniform(0.9, 1.0)
        self.levels = dict.fromkeys(CONDITIONS, 0.0)
        self.snapshots, self.incidents = [], []
        self._totals = dict(self.levels)
        self._events = {}

    def inject(self, fault):
        rng = self.rng
        if fault == "fan":
            return self._apply(CoolingSet(gpu=self.uuid, cooling_ratio=rng.uniform(0.2, 0.4)))
        if fault == "cap":
            return self._apply(LimitSet(gpu=self.uuid, watts=rng.randint(200, 400)))
        self.load *= rng.uniform(0.25, 0.65)
        if fault in CONDITIONS:
            self.start_condition(fault)
        elif fault == "xid":
            times = {"at_unix_seconds": self.now, "last_at_unix_seconds": self.now}
            event = HardwareEvent(id=1, kind="xid", code=48, device=self.uuid, **times)
            self._events["hardware_events"] = [event]
        elif fault == "pod":
            self.pod_event("ml/train", uses_gpus=True)
        elif fault != "application":
            purpose = StopPurpose.MOVE if fault == "migration" else StopPurpose.REQUEUE
            stop = StopRequested(
                job="j", epoch=1, at_unix_seconds=self.now, purpose=purpose, reason="", by="test"
            )
            job = Job(id="j", epoch=1, phase=Phase.STOPPING, gpus=(self.uuid,), stop=stop)
            self._events["stopped_jobs"], self.load = [job], 0.0
        return None

    def start_condition(self, name):
        _, low, high = CONDITIONS[name]
        self.levels[name] = low * (high / low) ** self.rng.random()

    def pod_event(self, pod, *, uses_gpus):
        event = PodEvent(pod=pod, uid=pod, reason="Unhealthy", uses_gpus=uses_gpus)
        self._events.setdefault("pod_events", []).append(event)

    def run(self, seconds):
        for _ in range(seconds // STEP_SECONDS):
            for gpu in self.machine.gpus:
                load = Load(ratio=min(1.0, self.load * self.rng.gauss(1, 0.03)))
                self._apply(LoadSet(gpu=gpu.uuid, load=load))
            self.now += STEP_SECONDS
            self.machine = changes.as_of(self.machine, self.now, "b")
            self.snapshots.append(self._snapshot())
            context = Context(unix_seconds=self.now, limit_source=lambda _: "rack", **self._events)
            self.incidents += self.engine.update(self.snapshots[-1], context)
            self._events = {}

    def _apply(self, event):
        self.machine = changes.apply_event(self.machine, event, self.now)

    def _snapshot(self):
        levels = {name: level * self.rng.uniform(0.6, 1.4) for name, level in self.levels.items()}
        totals = self._totals = {
            name: self._totals[name] + levels[name] * STEP_SECONDS for name in levels
        }
        stalls = (
            PressureReading(resource=name, kind="some", stalled_seconds_total=totals[name])
            for name in ("cpu", "io", "memory")
        )
        port = RdmaPortReading(
            device="mlx5_0",
            port="1",
            link_layer="InfiniBand",
            counters=(("symbol_error", int(totals["rdma"])),),
        )
        pods = (
            GpuJob(uuid=gpu.uuid, kind="kubernetes", namespace="ml", pod="train")
            for gpu in self.machine.gpus
        )
        return Snapshot(
            taken_at_seconds=self.now,
            sequence=len(self.snapshots),
            cpu=CpuReading(pressure=tuple(stalls)),
            rdma=RdmaReading(ports=(port,)),
            rates=RatesState(
                interfaces=(InterfaceUsage(interface="eth0", drops_per_second=levels["drops"]),),
                tcp_retransmission_ratio=levels["retransmits"],
            ),
            gpus=tuple(map(self._gpu, self.machine.gpus)),
            gpu_jobs=GpuJobs(jobs=tuple(pods) if self.load else ()),
        )

    def _gpu(self, gpu):
        reading = readout.read_out(
            gpu, readout.identify(self.machine, gpu), inlet_celsius=25.0, read_process_name=str
        )
        link = GpuLink(link=0, errors=(("crc", int(self._totals["nvlink"])),))
        return GpuState(
            uuid=gpu.uuid,
            index=gpu.index,
            is_up=True,
            reading=reading,
            detail=GpuDetail(uuid=gpu.uuid, links=(link,)),
        )


def run_scenario(fault, setting, seed):
    """Inject a fault, and return the node with the root causes that count as a correct diagnosis.

    `setting` adds a distraction. With `irrelevant`, the node also has a chronic condition, a 5 s
    blip at the fault's onset, and another pod's event. With `overlapping`, a second harmful
    condition starts within 10 s, and either cause is correct. With `coincident`, a harmless
    condition starts with the fault and lasts.
    """
    node = FaultyNode(seed)
    first, second = node.rng.sample(
        [name for name in CONDITIONS if FAULTS[name] != FAULTS[fault]], 2
    )
    if setting == "irrelevant":
        node.start_condition(first)
    node.run(120)
    node.inject(fault)
    if setting == "irrelevant":
        node.pod_event("web/proxy", uses_gpus=False)
        node.start_condition(second)
        node.run(5)
        node.levels[second] = 0.0
    elif setting == "overlapping":
        node.run(node.rng.choice((0, 5, 10)))
        node.inject(first)
    elif setting == "coincident":
        node.start_condition(first)
    node.run(120)
    return node, {FAULTS[fault], FAULTS[first if setting == "overlapping" else fault]}
