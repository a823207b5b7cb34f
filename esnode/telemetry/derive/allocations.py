"""Map GPUs to workloads using the kubelet, job mapping files and process cgroups.

A source's last data is retained, with its age, during outages such as a kubelet restart. All
workloads that share a GPU are listed.

An *allocation* ties a device name to a pod or a job. Each source names devices in its own way, and
the patterns below cover those forms. MIG (Multi-Instance GPU) partitions a GPU into instances, and
DRA is Kubernetes' Dynamic Resource Allocation. A job of the kind ``hpc`` comes from a mapping file.

An allocation is not use. On a whole GPU, a pod with a process replaces the allocated pods that have
none: under KAI's GPU sharing, a reservation pod is allocated the GPU, and the user's pod is
allocated nothing. While no pod has a process, the allocated pods hold the GPU. Monitors never do.
"""

import re
from collections.abc import Iterable, Iterator, Mapping

from cluster.base.structs import replace
from esnode.model.readings.gpu import GpuIdentity
from esnode.model.readings.helper_pods import is_monitor
from esnode.model.readings.sample import Reading, Sample
from esnode.model.readings.snapshot import GpuJob, GpuJobs, GpuState
from esnode.model.readings.work import AllocationReading

RETENTION_SECONDS = 900.0
"""Retention of an unavailable source's allocations; after this the pods are probably gone."""

_BY_MINOR = re.compile(r"(?:nvidia|gpu-|card)(\d{1,4})(?:[/-].*)?")
"""`nvidia0/gi1` (GKE), `gpu-0-mig-19-0` (NVIDIA DRA), `gpu-1-128` (AMD DRA), `card1-0` (Intel)."""
_BY_ADDRESS = re.compile(r"([0-9a-f]{4})[:-]([0-9a-f]{2})[:-]([0-9a-f]{2})[.-]([0-7])(?:-.*)?")
"""`0000:c1:00.0` (AMD's device plugin), `0000-3a-00-0-0x0bd5` (Intel DRA)."""
_BY_INDEX = re.compile(r"(\d{1,4})(?:\.\d{1,3})?")
"""A GPU, or one of its MIG instances, by DCGM's numbers."""
_INSTANCE = re.compile(r"\d+\.(\d+)|nvidia\d+/gi(\d+)|MIG-GPU-[0-9a-f-]+/(\d+)/(\d+)")
"""Names with the ID of a MIG GPU instance; the last also has that of a compute instance."""
_OLD_MIG = re.compile(r"MIG-(GPU-[0-9a-f-]+)/\d+/\d+")


def find_gpu(
    device: str, gpus: Iterable[GpuIdentity], parents: Mapping[str, str]
) -> tuple[str | None, str]:
    """Resolve an allocated device name to (GPU UUID, MIG instance UUID).

    `parents` maps MIG instance UUIDs and AMD partition devices to GPU UUIDs.

    The GPU UUID is None if the name cannot be resolved; a GPU UUID in the name is returned without
    a check. The MIG UUID is empty unless the name starts with ``MIG-``.
    """
    device = device.partition("::")[0]  # strip the time-slicing replica suffix
    if old := _OLD_MIG.fullmatch(device):
        return old[1], device
    if device.startswith("MIG-"):
        return parents.get(device), device
    if device in parents:
        return parents[device], ""
    if device.startswith("GPU-"):
        return device, ""
    if by_address := _BY_ADDRESS.fullmatch(device.lower()):
        address = "{}:{}:{}.{}".format(*by_address.groups())
        matches = (gpu.uuid for gpu in gpus if (gpu.pci_bus_id or "").endswith(address))
        return next(matches, None), ""
    if by_minor := _BY_MINOR.fullmatch(device):
        number = int(by_minor[1])
        return next((gpu.uuid for gpu in gpus if gpu.minor_number == number), None), ""
    if by_index := _BY_INDEX.fullmatch(device):
        number = int(by_index[1])
        return next((gpu.uuid for gpu in gpus if gpu.index == number), None), ""
    return None, ""


def _parents(gpus: tuple[GpuState, ...]) -> dict[str, str]:
    """Map AMD partition devices and MIG instance UUIDs to their GPU's UUID."""
    partitions = {
        device: gpu.uuid for gpu in gpus if gpu.reading for device in gpu.reading.partition_devices
    }
    return partitions | {
        compute.uuid: gpu.uuid
        for gpu in gpus
        for instance in (gpu.detail.instances if gpu.detail else None) or ()
        for compute in instance.compute_instances
    }


def _compute_instances(device: str, gpu: GpuState | None) -> list[str]:
    """Return the UUIDs of the MIG instances that a device name gives by their IDs."""
    match = _INSTANCE.fullmatch(device.partition("::")[0])
    if match is None or gpu is None or gpu.detail is None:
        return []

    # The pattern has one group for each spelling of the GPU instance's ID, and only one of them
    # matches.
    dcgm_id, gke_id, legacy_id, compute_id = match.groups()
    gpu_instance = int(dcgm_id or gke_id or legacy_id)
    return [
        compute.uuid
        for instance in gpu.detail.instances or ()
        for compute in instance.compute_instances
        if instance.gpu_instance == gpu_instance
        and (compute_id is None or compute.compute_instance == int(compute_id))
    ]


def derive_gpu_jobs(reading: Reading, gpus: tuple[GpuState, ...], *, now: float) -> GpuJobs:
    """Return the workloads on each GPU, ordered by GPU UUID."""
    known = reading.gpu.value.gpus if reading.gpu else ()
    parents = _parents(gpus)
    allocated: dict[GpuJob, GpuJob] = {}
    unplaced: dict[str, None] = {}
    for sample in (reading.kubelet, reading.job_files):
        for job in _allocated(sample, known, gpus, parents, unplaced, now=now):
            allocated.setdefault(
                replace(job, file_age_seconds=0.0), job
            )  # two files may name one GPU
    known_pods = reading.work.value.pods if reading.work else ()
    pods = {uid: (namespace, name) for uid, namespace, name in known_pods}
    from_processes = [job for job in _jobs_from_processes(gpus, pods) if not is_monitor(job.pod)]
    pod_uids = {job.name: job.job_id for job in from_processes if job.pod}
    jobs = [
        replace(job, pod_uid=pod_uids.get(job.name, ""))
        for job in allocated.values()
        if not _duplicates_process_job(job, from_processes) and not is_monitor(job.pod)
    ]
    running_pods = _running_pods(gpus, jobs, from_processes)
    jobs = [
        job
        for job in jobs
        if not (job.pod and job.uuid in running_pods) or job.name in running_pods[job.uuid]
    ]
    listed_pods = {(job.uuid, job.name) for job in jobs if job.kind == "kubernetes"}
    # Where the processes cannot be matched with pods, the kubelet's list takes precedence.
    unmatched_gpus = {uuid for uuid, _ in listed_pods} - running_pods.keys()
    for job in from_processes:
        is_listed = job.uuid in unmatched_gpus or (job.uuid, job.name) in listed_pods
        if not (job.kind == "kubernetes" and is_listed):
            # A Slurm job that replaces entries of the mapping files takes over their MIG instances.
            mapped = (
                entry.mig_uuid for entry in allocated if _duplicates_process_job(entry, [job])
            )
            instances = dict.fromkeys(filter(None, mapped))
            jobs += [replace(job, mig_uuid=instance) for instance in instances] or [job]
    return GpuJobs(
        jobs=tuple(sorted(jobs, key=lambda job: (job.uuid, job.kind, job.job_id, job.pod))),
        unplaced=tuple(unplaced),
    )


def _running_pods(
    gpus: Iterable[GpuState], allocated: list[GpuJob], from_processes: list[GpuJob]
) -> dict[str, set[str]]:
    """Return the names of the pods with a process, for each whole GPU on which all are known."""
    shared = {job.uuid for job in allocated if job.mig_uuid or job.is_time_sliced}
    running = {}
    for gpu in gpus:
        reading = gpu.reading
        if reading is None or reading.is_mig_enabled or gpu.uuid in shared:
            continue
        pods = [job for job in from_processes if (job.uuid, job.kind) == (gpu.uuid, "kubernetes")]
        is_complete = not reading.unlisted_process_count and all(
            process.owner for process in reading.work_processes
        )
        if pods and is_complete and all(job.pod for job in pods):
            running[gpu.uuid] = {job.name for job in pods}
    return running


def _allocated(
    sample: Sample[AllocationReading] | None,
    gpus: Iterable[GpuIdentity],
    states: Iterable[GpuState],
    parents: Mapping[str, str],
    unplaced: dict[str, None],
    *,
    now: float,
) -> Iterator[GpuJob]:
    """Yield the jobs of one source. Devices that match no GPU are added to `unplaced`."""
    if sample is None or now - sample.taken_at_seconds > RETENTION_SECONDS:
        return
    file_ages = dict(sample.value.file_ages_seconds)
    for allocation in sample.value.allocations:
        uuid, mig_uuid = find_gpu(allocation.device, gpus, parents)
        if uuid is None:
            unplaced[allocation.device] = None
            continue
        job = GpuJob(
            uuid=uuid,
            kind=allocation.kind,
            job_id=allocation.job,
            namespace=allocation.namespace,
            pod=allocation.pod,
            container=allocation.container,
            user=allocation.user,
            mig_uuid=mig_uuid,
            is_time_sliced="::" in allocation.device or "/vgpu" in allocation.device,
            age_seconds=now - sample.taken_at_seconds,
            file_age_seconds=file_ages.get(allocation.device, 0.0),
        )
        state = next((state for state in states if state.uuid == uuid), None)
        for instance in _compute_instances(allocation.device, state) or [mig_uuid]:
            yield replace(job, mig_uuid=instance)


def _jobs_from_processes(
    gpus: Iterable[GpuState], pods: Mapping[str, tuple[str, str]]
) -> Iterator[GpuJob]:
    """Yield the distinct owners of each GPU's processes."""
    for gpu in gpus:
        processes = () if gpu.reading is None else gpu.reading.work_processes
        found = {
            (process.owner.kind, process.owner.name, process.user): process
            for process in processes
            if process.owner is not None
        }
        for kind, name, user in found:
            namespace, pod = pods.get(name, ("", "")) if kind == "kubernetes" else ("", "")
            yield GpuJob(
                uuid=gpu.uuid,
                kind=kind,
                job_id=name,
                namespace=namespace,
                pod=pod,
                user=user,
                age_seconds=gpu.age_seconds or 0.0,
            )


def _duplicates_process_job(job: GpuJob, from_processes: list[GpuJob]) -> bool:
    """Whether a mapping file entry duplicates a process-derived one, which also has the user."""
    return job.kind == "hpc" and any(
        (gpu_job.uuid, gpu_job.job_id) == (job.uuid, job.job_id)
        for gpu_job in from_processes
        if gpu_job.kind == "slurm"
    )
