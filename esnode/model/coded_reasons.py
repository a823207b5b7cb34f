"""Why a job waits, is slow or has ended, or why a GPU takes no job: a code with typed fields.

A coded reason travels beside the full text. Programs branch on the code. A caller who may not see
names gets the code's wording in place of that text, which can name anything.
"""

from collections.abc import Mapping
from typing import NamedTuple

from esnode.model.codes import Code
from esnode.model.hidden_names import HIDDEN

FieldValue = int | str
_PUBLIC_STRINGS = ("gpus", "cause")
"""The string fields that hold no name of a user or a job. Numbers never do."""


class WhyCode(Code):
    """The `why_code` or `reason_code` of a job or a GPU. Each meaning is the code's wording."""

    EXITED = "exited", "ended with code {exit_code}"
    SIGNALLED = "signalled", "ended by signal {signal}"
    OUT_OF_MEMORY = "out-of-memory", "the kernel killed a process: out of memory"
    TRAINING_KILLED = "training-killed", "a training was killed before it had finished"
    START_REFUSED = "start-refused", "cannot start"
    NOT_STARTED = "not-started", "not started"
    CANCELLED = "cancelled", "cancelled"
    STOPPED = "stopped", "stopped"
    INTERRUPTED = "interrupted", "interrupted"
    TIME_LIMIT = "time-limit", "time limit reached"
    GPU_SHARE = "gpu-share", "stopped for using more than its share of a GPU's memory"

    NEEDS_GPUS = "needs-gpus", "needs {needed} of the node's {total} GPUs, which has {free} free"
    NEEDS_CPUS = "needs-cpus", "waits for free CPUs"
    NEEDS_MEMORY = "needs-memory", "waits for free memory"
    NEEDS_POWER = "needs-power", "waits for power within the node's bound"
    NEEDS_NODE = "needs-node", "waits for a node that can start it"
    AWAITS_TURN = "awaits-turn", "waiting for its turn"
    AWAITS_JOBS = "awaits-jobs", "waits for other jobs to end"
    AWAITS_RETRY = "awaits-retry", "waits to try again"
    AWAITS_PREEMPTION = "awaits-preemption", "waits to preempt other jobs"
    AWAITS_PEERS = "awaits-peers", "checking other nodes before it starts"
    AWAITS_BACKUP = "awaits-backup", "waits until another node has a copy of the job"
    AWAITS_OWNERSHIP = "awaits-ownership", "the node has no confirmation that it still owns the job"
    AWAITS_REPLACEMENT = "awaits-replacement", "is a copy that is to replace another job"
    AWAITS_FOLDER = "awaits-folder", "one of its folders is not responding"
    AWAITS_MIGRATION = "awaits-migration", "is being moved to another node"
    AWAITS_SAVE = "awaits-save", "waiting for the job to save its progress"
    AWAITS_RESULT = "awaits-result", "the command has exited; its result follows within 2 s"
    NEEDS_UPGRADE = "needs-upgrade", "sets a field that its node's agent does not support"
    NOT_PERSISTED = "not-persisted", "the node cannot persist the job's start"
    USER_LIMIT = "user-limit", "its user holds as many GPUs as the limit allows"
    SWEEP_LIMIT = "sweep-limit", "as many jobs of its sweep run as `--at-most` allows"
    NODE_CLOSED = "node-closed", "the node starts no job now"
    NODE_UNREACHABLE = "node-unreachable", "its node does not answer"

    HAS_PROBLEM = "has-problem", "has a problem; `esnode job show` gives its user the details"
    GPU_LOST = "gpu-lost", "GPU {gpus} does not answer; the job may be stuck"
    GPU_FAULTY = "gpu-faulty", "GPU {gpus} has a fault; the job may be stuck"
    GPU_SHARED = "gpu-shared", "shares its GPU with other jobs: {other_count}"

    GPU_RESERVED = "gpu-reserved", "reserved for {job}"
    GPU_EXCLUDED = "gpu-excluded", "the GPU is drained, faulty or too hot"
    GPU_UNUSABLE = "gpu-unusable", "the GPU {cause}"


LIMIT_CODES = (WhyCode.TIME_LIMIT, WhyCode.GPU_SHARE)
"""A job that was stopped for one of these has not done its work, and no user asked for the stop."""
_WORDINGS = {code.value: code.meaning for code in WhyCode}


class Why(NamedTuple):
    """A coded reason. A newer agent can send a code or a field that is unknown here."""

    code: str
    fields: tuple[tuple[str, FieldValue], ...] = ()

    @classmethod
    def of(cls, code: WhyCode, **fields: FieldValue) -> Why:
        """Return a reason with the fields that its wording names."""
        return cls(code.value, tuple(fields.items()))

    @property
    def text(self) -> str:
        """The code's wording; empty if the code is unknown, or lacks a field."""
        try:
            return _WORDINGS[self.code].format_map(dict(self.fields))
        except KeyError:
            return ""


class Wait(NamedTuple):
    """Why a job waits: the full text, which can hold names, and the code that stands for it."""

    text: str
    why: Why


def coded_waits[Key](code: WhyCode, texts: Mapping[Key, str]) -> dict[Key, Wait]:
    """Give the same code to the reasons of several jobs."""
    why = Why.of(code)
    return {key: Wait(text, why) for key, text in texts.items()}


def without_names(code: str, fields: Mapping[str, object]) -> Why:
    """Return a reason whose names are hidden, without the fields that are unknown here."""
    wording = _WORDINGS.get(code, "")
    return Why(
        code,
        tuple(
            (key, value if _is_public(key, value) else HIDDEN)  # type: ignore[misc]
            for key, value in fields.items()
            if f"{{{key}}}" in wording
        ),
    )


def _is_public(key: str, value: object) -> bool:
    return isinstance(value, int) or key in _PUBLIC_STRINGS
