"""The one list of faults that make a GPU unusable, for health, placement and scheduler drains."""

import re
from collections.abc import Callable, Iterable, Iterator

from cluster.base.structs import dataclass, replace
from cluster.status.conditions import KIND_TRAITS, Condition, ConditionKind, KindTraits
from esnode.model.readings.events import GpuFault
from esnode.model.readings.ignoring.entries import entry_of
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.telemetry.events.remedies import FAULT_REMEDIES, Remedy
from esnode.telemetry.events.xids import explain_action
from esnode.telemetry.memory_repairs import is_flag_unfounded

_MISMATCH = "LIB_RM_VERSION_MISMATCH"
"""NVML's name for the error, which the driver's reasons quote."""
_VERSIONS = re.compile(r"library [\w.]+, module [\w.]+")
FABRIC_GRACE_SECONDS = 90.0
"""Time for Fabric Manager to register the GPUs after a boot."""
FABRIC_START_SECONDS_MAX = 1200.0
"""Time for its unit to start. The unit first waits for the network, which takes minutes with an
unplugged port, and NVIDIA allows the start itself 720 s.
"""
_ADD_IN_CARD = re.compile(r"PCIe|\bNVL\b", re.IGNORECASE)
"""Matches the names of the PCIe models that have as many NVLinks as a board's GPUs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuProblem:
    """A condition, and the GPUs that it affects."""

    condition: Condition
    gpus: tuple[str, ...]
    reason: str
    """A short form of the condition's message."""
    is_confirmed: bool = True
    """False while the state may still pass. It then raises no alert and starts no drain."""
    is_from_event: bool = False
    """Only an event shows the fault, so an operator can resolve it."""

    @property
    def traits(self) -> KindTraits:
        """The effects of the condition."""
        return KIND_TRAITS[self.condition.kind]


def gpu_problems(snapshot: Snapshot) -> list[GpuProblem]:
    """Return the problems that have an effect: those that `ignore_conditions` does not cover."""
    return [
        problem
        for problem in detected_problems(snapshot)
        if not snapshot.ignored.covers(problem.condition.kind, problem.condition.subject)
    ]


def detected_problems(snapshot: Snapshot) -> list[GpuProblem]:
    """Return every known reason why a GPU cannot work, the most specific first."""
    return [
        *_gpu_faults(snapshot),
        *_by_subject(snapshot, ConditionKind.DRIVER_MISMATCH, _driver_mismatch),
        *_by_subject(snapshot, ConditionKind.FABRIC_NOT_READY, _fabric_problems),
    ]


def _by_subject(
    snapshot: Snapshot,
    kind: ConditionKind,
    detect: Callable[[Snapshot, list[GpuState]], Iterator[GpuProblem]],
) -> Iterator[GpuProblem]:
    """Detect a problem of several GPUs, separately for each GPU that has an entry of its own."""
    groups = snapshot.ignored.split_gpus(kind, (gpu.uuid for gpu in snapshot.gpus))
    # A driver that cannot be opened lists no GPU.
    for subject, uuids in (groups or {"": []}).items():
        for problem in detect(snapshot, [gpu for gpu in snapshot.gpus if gpu.uuid in uuids]):
            yield replace(problem, condition=replace(problem.condition, subject=subject))


def faulty_gpus(snapshot: Snapshot) -> set[str]:
    """Return the UUIDs of the GPUs with a confirmed problem."""
    return {
        gpu for problem in gpu_problems(snapshot) if problem.is_confirmed for gpu in problem.gpus
    }


def _gpu_faults(snapshot: Snapshot) -> Iterator[GpuProblem]:
    """Yield the GPUs that need a reset, reboot or repair."""
    faults = {fault.gpu: fault for fault in with_pending_recovery(snapshot.faults, snapshot.gpus)}
    # A fault that the GPU's present state shows cannot be resolved by an operator.
    state_reasons = {
        fault.gpu: f"the driver asks for a {'reboot' if fault.is_lost else 'reset'}"
        for fault in with_pending_recovery((), snapshot.gpus)
    }
    for gpu in snapshot.gpus:
        problem, remedy = _memory_fault(gpu, snapshot)
        if problem:
            reason = state_reasons[gpu.uuid] = "; ".join(filter(None, (problem, remedy)))
            faults[gpu.uuid] = GpuFault(
                gpu=gpu.uuid, line=f"GPU {gpu.uuid}: {reason}", symptom=f"GPU {gpu.uuid}: {problem}"
            )
    indices = {gpu.uuid: str(gpu.index) for gpu in snapshot.gpus if gpu.index is not None}
    for uuid, fault in faults.items():
        # Use indices, because schedulers show only the start of a reason.
        name = indices.get(uuid, uuid)
        message = fault.line.replace(uuid, name)
        condition = Condition.of(ConditionKind.GPU_FAULT, message, uuid)
        yield GpuProblem(
            condition=replace(
                condition,
                symptom=fault.symptom.replace(uuid, name),
                ignore_entries=_entries_of_fault(uuid, snapshot),
            ),
            gpus=(uuid,),
            reason=state_reasons.get(uuid, message.removeprefix(f"GPU {name}: ")),
            is_from_event=uuid not in state_reasons,
        )


def _entries_of_fault(uuid: str, snapshot: Snapshot) -> tuple[str, ...]:
    """Return the entries that ignore a GPU's fault, and the other alarms that it raises now."""
    kinds: list[str] = [ConditionKind.GPU_FAULT]
    if snapshot.health.has(ConditionKind.GPU_ECC, uuid):
        kinds.append(ConditionKind.GPU_ECC)
    if any(source.target == uuid and source.state == "failed" for source in snapshot.sources):
        kinds.append(ConditionKind.FAILED_SOURCE)
    return tuple(entry_of(kind, uuid) for kind in kinds)


def _memory_fault(gpu: GpuState, snapshot: Snapshot) -> tuple[str, str]:
    """Return the problem of a GPU's memory and its remedy; each is empty if there is none."""
    if gpu.reading is None:
        return "", ""
    if gpu.reading.is_remap_failed:
        return "memory row remapping failed", ""
    if gpu.detail and gpu.detail.is_memory_unrepairable and not is_flag_unfounded(gpu, snapshot):
        return "unrepairable memory", "replace the GPU"
    has_errors = gpu.has_new_ecc_errors or any(
        count.errors_total
        for count in gpu.reading.ecc
        if (count.error, count.scope) == ("uncorrected", "volatile")
    )
    if gpu.reading.is_remap_pending and has_errors:
        return "uncorrected memory errors", "reset required"
    return "", ""


def _driver_mismatch(snapshot: Snapshot, gpus: list[GpuState]) -> Iterator[GpuProblem]:
    """Find a mismatch, whether the agent's session predates it or cannot open because of it."""
    reasons = [source.reason for source in snapshot.sources if source.collector == "gpu"]
    if snapshot.gpu_inventory:
        reasons += [absence.reason for absence in snapshot.gpu_inventory.absent]
    mismatch = next((reason for reason in reasons if _MISMATCH in reason), None)
    if mismatch is None:
        return
    message = "New processes cannot use the GPUs: the NVIDIA driver is half upgraded"
    if versions := _VERSIONS.search(mismatch):
        message += f" ({versions[0]})"
    yield GpuProblem(
        condition=Condition.of(ConditionKind.DRIVER_MISMATCH, message),
        gpus=tuple(gpu.uuid for gpu in gpus),
        reason="the driver is half upgraded",
    )


def _fabric_problems(snapshot: Snapshot, candidates: list[GpuState]) -> Iterator[GpuProblem]:
    """Yield what keeps CUDA from starting on GPUs that are connected through NVSwitches.

    NVML reports a GPU's registration with the fabric only from Hopper on. For an A100, the state
    of Fabric Manager's unit is all that is known. A stopped or absent unit proves nothing, because
    Fabric Manager may run in a container or on a virtual machine's host. A GPU that has registered
    can start CUDA, so a failed unit is then only a warning, which `part_health` raises.
    """
    uuids = {gpu.uuid for gpu in candidates}
    gpus = [gpu for gpu in gpus_on_local_switches(snapshot) if gpu.uuid in uuids]
    state = snapshot.units.fabric_manager if gpus and snapshot.units else None
    if state == "failed":
        blocked = [
            gpu for gpu in gpus if not is_registered(gpu) and not _is_detail_awaited(gpu, snapshot)
        ]
        if blocked:
            yield _fabric_manager_problem(blocked, "has failed", is_confirmed=True)
        return
    yield from _unregistered_gpus(snapshot, candidates)
    # A GPU's own registration is more recent than the list of units.
    waiting = [gpu for gpu in gpus if gpu.detail is None or gpu.detail.fabric is None]
    if state == "starting" and waiting:
        # systemd never times out a unit that still waits for the units before it.
        start = snapshot.fabric_manager_start
        seconds = snapshot.taken_at_seconds - start.began_at_seconds if start else 0.0
        is_overdue = seconds >= FABRIC_START_SECONDS_MAX
        text = "has not finished starting" if is_overdue else "is starting"
        yield _fabric_manager_problem(waiting, text, is_confirmed=is_overdue)


def gpus_on_local_switches(snapshot: Snapshot) -> list[GpuState]:
    """Return the GPUs that depend on this host's Fabric Manager. MIG uses no NVLink."""
    inventory = snapshot.gpu_inventory
    if inventory is None or not inventory.has_nvswitches or inventory.is_nvlink_disabled:
        return []
    return [
        gpu
        for gpu in snapshot.gpus
        if not (gpu.reading and gpu.reading.is_mig_enabled) and not _is_off_board(gpu, snapshot)
    ]


def _is_off_board(gpu: GpuState, snapshot: Snapshot) -> bool:
    """Whether a GPU is known to be a card beside the board with the NVSwitches.

    Links do not name their peers until the fabric is up, so the model decides: a card is sold as a
    PCIe model, or has fewer links than the board's GPUs.
    """
    if gpu.reading is None:
        return False
    identity = gpu.reading.identity
    if identity.vendor != "nvidia" or _ADD_IN_CARD.search(identity.name):
        return True
    return gpu.detail is not None and any(
        other.reading.identity.name != identity.name
        and len(other.detail.links) > len(gpu.detail.links)
        for other in snapshot.gpus
        if other.reading and other.detail
    )


def is_registered(gpu: GpuState) -> bool:
    """Whether the GPU itself reports that it has joined its NVLink fabric."""
    return bool(gpu.detail and gpu.detail.fabric and gpu.detail.fabric.is_ready)


def _is_detail_awaited(gpu: GpuState, snapshot: Snapshot) -> bool:
    """Whether the GPU's registration is about to be read for the first time."""
    states = {one.target: one.state for one in snapshot.sources if one.collector == "gpu_detail"}
    if gpu.uuid in states:
        return states[gpu.uuid] == "pending"
    return gpu.detail is None and states.get("") in ("ok", "pending")


def _fabric_manager_problem(gpus: list[GpuState], state: str, *, is_confirmed: bool) -> GpuProblem:
    reason = f"Fabric Manager {state}"
    condition = Condition.of(ConditionKind.FABRIC_NOT_READY, f"{reason}, and CUDA needs it")
    return GpuProblem(
        condition=condition.with_remedy("see `systemctl status nvidia-fabricmanager`"),
        gpus=tuple(gpu.uuid for gpu in gpus),
        reason=reason,
        is_confirmed=is_confirmed,
    )


def _unregistered_gpus(snapshot: Snapshot, candidates: list[GpuState]) -> Iterator[GpuProblem]:
    """Yield one problem for the GPUs that are overdue, and one for those with time left."""
    groups: dict[bool, list[GpuState]] = {}
    states: dict[str, str] = {}
    for gpu in candidates:
        fabric = gpu.unready_fabric
        if fabric is None or (gpu.reading and gpu.reading.is_mig_enabled):  # MIG uses no NVLink
            continue
        if snapshot.gpu_inventory and snapshot.gpu_inventory.is_nvlink_disabled:
            continue
        # A registration that completed and still left the fabric unready has failed.
        has_failed = fabric.state == "completed"
        is_confirmed = has_failed or _is_registration_overdue(gpu, snapshot)
        groups.setdefault(is_confirmed, []).append(gpu)
        states[gpu.uuid] = (
            f"failed with {fabric.status}" if has_failed else f"is {fabric.state.replace('_', ' ')}"
        )
    for is_confirmed, gpus in groups.items():
        state = states[gpus[0].uuid]
        names = ",".join(str(gpu.index) for gpu in gpus)
        message = f"CUDA cannot start on GPU {names}: NVLink fabric registration {state}"
        condition = Condition.of(ConditionKind.FABRIC_NOT_READY, message)
        yield GpuProblem(
            condition=condition.with_remedy("check Fabric Manager"),
            gpus=tuple(gpu.uuid for gpu in gpus),
            reason=f"registration with Fabric Manager {state}",
            is_confirmed=is_confirmed,
        )


def _is_registration_overdue(gpu: GpuState, snapshot: Snapshot) -> bool:
    """The grace period begins once Fabric Manager's unit has started, also without NVSwitches.

    A GPU that was overdue before that start gains no time, or a restart would end a real alarm.
    """
    seconds = gpu.unready_fabric_seconds
    start = snapshot.fabric_manager_start
    if start is not None and seconds < FABRIC_START_SECONDS_MAX:
        seconds_before_start = seconds - (snapshot.taken_at_seconds - start.began_at_seconds)
        if seconds_before_start >= FABRIC_GRACE_SECONDS:
            return True
        if start.ended_at_seconds is None:
            return False
        seconds = min(seconds, snapshot.taken_at_seconds - start.ended_at_seconds)
    return seconds >= FABRIC_GRACE_SECONDS


def with_pending_recovery(
    faults: tuple[GpuFault, ...], gpus: Iterable[GpuState]
) -> tuple[GpuFault, ...]:
    """Add a fault for each GPU that awaits a reset or a reboot, unless an event reported one."""
    for gpu in gpus:
        action = gpu.reading.recovery_action if gpu.reading else None
        if not action or any(fault.gpu == gpu.uuid for fault in faults):
            continue
        if (meaning := explain_action(action)).remedy in FAULT_REMEDIES:
            symptom = f"GPU {gpu.uuid}: {meaning.name}"
            line = f"{symptom}; {meaning.advice_for(gpu.uuid)}"
            is_lost = meaning.remedy is Remedy.REBOOT_NODE
            faults += (GpuFault(gpu=gpu.uuid, line=line, is_lost=is_lost, symptom=symptom),)
    return faults
