"""Parses Slurm's jobs, nodes, host lists and GRES. No I/O.

Each record's wire names are the fields of `squeue --Format` or `sinfo --Format`.

GRES are Slurm's generic resources, which include GPUs.
"""

import itertools
import re
from collections.abc import Iterator

from msgspec import Struct, field

from esnode.control.schedulers.model import SchedulerError

DRAIN_PREFIX = "esnode: "
HOSTS_MAX = 100_000
_OUT_OF_SERVICE = ("drain", "down", "fail", "reboot", "inval")
_GPUS = re.compile(r"(?:^|,)(?:gres[:/])?gpu(?::([^:,=]+))?[:=](\d+)(?=,|$)")
"""Matches ``gpu:4``, ``gpu:h100:4`` or ``gres/gpu=4``; the groups are model and count."""
_ALLOCATION = re.compile(r"^ +Nodes=(\S+) CPU_IDs=\S* Mem=\S* GRES=(\S*)", re.MULTILINE)
"""Matches a line such as ``Nodes=n1 CPU_IDs=0-7 Mem=0 GRES=gpu:h100:2(IDX:0-1)``."""


class JobRecord(Struct, frozen=True, kw_only=True):
    """A row of squeue."""

    id: str = field(name="JobArrayID")
    """Use this in commands: the number of an array's last task also names the whole array."""
    number: str = field(name="JobID")
    heterogeneous_id: str = field(name="HetJobID", default="")
    name: str = field(name="Name", default="")
    state: str = field(name="State")
    reason: str = field(name="Reason", default="")
    user: str = field(name="UserName", default="")
    uid: int = field(name="UserID")
    partition: str = field(name="Partition", default="")
    qos: str = field(name="QOS", default="")
    account: str = field(name="Account", default="")
    nodes: str = field(name="NodeList", default="")
    required_nodes: str = field(name="ReqNodes", default="")
    cpus_per_node: str = field(name="MinCpus", default="")
    gres_per_node: str = field(name="tres-per-node", default="")
    batch_flag: int = field(name="BatchFlag")
    requeue: int = field(name="Requeue")
    restarts: int = field(name="RestartCnt")
    priority: int = field(name="PriorityLong")
    """0 while the job is held."""
    start_time: str = field(name="StartTime", default="")
    end_time: str = field(name="EndTime", default="")
    comment: str = field(name="Comment", default="")
    admin_comment: str = field(name="admin_comment", default="")

    @property
    def is_pending(self) -> bool:
        """Whether Slurm has confirmed that no process of the job is left."""
        return self.state in ("PENDING", "REQUEUE_HOLD", "REQUEUED")


class SluidJobRecord(JobRecord, frozen=True, kw_only=True):
    """A row of squeue in a release that can name a job's cgroup by its SLUID."""

    sluid: str = field(name="SLUID", default="")


class JobComment(Struct, frozen=True):
    """A short row of squeue, for searching a long queue."""

    id: str = field(name="JobArrayID")
    admin_comment: str = field(name="admin_comment", default="")


class NodeRecord(Struct, frozen=True, kw_only=True):
    """A row of `sinfo --Node`."""

    name: str = field(name="NodeList")
    state: str = field(name="StateComplete")
    reason: str = field(name="Reason", default="")
    weight: int = field(name="Weight")
    cpus: str = field(name="CPUsState")
    """Allocated/idle/other/total."""
    gres: str = field(name="Gres", default="")
    gres_used: str = field(name="GresUsed", default="")

    def has_flag(self, *prefixes: str) -> bool:
        """Whether the state or one of its flags starts with one of the prefixes."""
        return any(flag.startswith(prefixes) for flag in self.state.lower().split("+"))

    @property
    def is_idle(self) -> bool:
        """Whether no job is running or completing."""
        return self.has_flag("idle") and not self.has_flag("completing")

    @property
    def own_drain(self) -> str:
        """The cause of esnode's drain. Another reason or a reboot request takes the drain over."""
        if (
            self.has_flag("drain")
            and not self.has_flag("reboot")
            and self.reason.startswith(DRAIN_PREFIX)
        ):
            return self.reason.removeprefix(DRAIN_PREFIX).partition(":")[0]
        return ""

    @property
    def foreign_drain(self) -> str:
        """Describes how an administrator or Slurm took the node out of service."""
        is_out = self.has_flag(*_OUT_OF_SERVICE)
        return f"{self.state}: {self.reason}" if is_out and not self.own_drain else ""

    def has_room(self, job: JobRecord, gpu_count: int) -> bool:
        """Whether the node is in service, with enough idle CPUs and GPUs of the job's type."""
        flags = (*_OUT_OF_SERVICE, "not_responding", "maint", "future", "unknown")
        model = next((model for model, _ in _GPUS.findall(job.gres_per_node)), "")
        cpus = int(job.cpus_per_node) if job.cpus_per_node.isdigit() else 1
        return (
            not self.has_flag(*flags)
            and int(self.cpus.split("/")[1]) >= cpus
            and count_gpus(self.gres, model) - count_gpus(self.gres_used, model) >= gpu_count
        )


def count_gpus(gres: str, model: str = "") -> int:
    """Count the GPUs in text such as ``gpu:h100:4(S:0-1),shard:8``."""
    plain = re.sub(r":?\([^)]*\)", "", gres)
    return sum(int(count) for found, count in _GPUS.findall(plain) if model in ("", found))


def allocated_gpus(details: str, node: str) -> tuple[int, ...] | None:
    """Return a job's GPU indices on a node from `scontrol --details show job`; None if unknown.

    A job's name or comment can imitate the allocation line, so two matches mean unknown.
    """
    try:
        (gres,) = (gres for hosts, gres in _ALLOCATION.findall(details) if node in expand(hosts))
        ranges = re.findall(r"(?:^|,)gpu(?::[^,]*?)?\(IDX:([\d,-]+)\)", gres)
        return tuple(map(int, _limited(index for text in ranges for index in _numbers(text))))
    except ValueError, SchedulerError:
        return None


def expand(hostlist: str) -> list[str]:
    """Expand a host list such as ``r[1-2]n[01-04,07],login``."""
    hosts: list[str] = []
    for pattern in re.findall(r"(?:\[[\d,-]+\]|[^,])+", hostlist):
        names = [""]
        # The split alternates between literal text and the ranges between brackets.
        for position, part in enumerate(re.split(r"\[([\d,-]+)\]", pattern)):
            endings = _limited(_numbers(part)) if position % 2 else [part]
            names = _limited(
                map("".join, itertools.product(names, endings)), HOSTS_MAX - len(hosts)
            )
        hosts += names
    return hosts


def _numbers(ranges: str) -> Iterator[str]:
    """Yield the numbers of ranges such as ``01-04,07``, with their leading zeros."""
    for text in ranges.split(","):
        first, _, last = text.partition("-")
        for number in range(int(first), int(last or first) + 1):
            yield str(number).zfill(len(first))


def _limited(items: Iterator[str], limit: int = HOSTS_MAX) -> list[str]:
    taken = list(itertools.islice(items, limit + 1))
    if len(taken) > limit:
        raise SchedulerError(f"a host list has more than {HOSTS_MAX} hosts")
    return taken
