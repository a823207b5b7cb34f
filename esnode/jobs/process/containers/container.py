"""The container of one attempt. All calls block.

An *attempt* is one start of a job. The *client* is the `docker` or `podman` program that the job's
command runs, and the *engine* is the service behind it. A container can outlive its client.

`RECORD_FILE` exists from before the start until the engine has confirmed the container's end, so
a restarted agent still waits for the container. A container is the job's only if it has both the
job's name and the job's label: an image made from it inherits the label.
"""

import contextlib
import re
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from cluster.base.files import replace_file
from esnode.base.clock import monotonic_seconds
from esnode.jobs.hook.esnode_hook.process_environments import EnvironmentReader
from esnode.jobs.hook.esnode_hook.process_roles import ProcessRoles
from esnode.jobs.process import processes
from esnode.jobs.process.adapters import AdapterFailed, StartRefused
from esnode.jobs.process.containers.arguments import AGENT_LABEL, JOB_LABEL
from esnode.jobs.process.containers.client import EngineClient, EngineFailed
from esnode.jobs.process.signal_handlers import JobProcess, flatten, subtree
from esnode.jobs.supervisor.launch_file import Launch

RECORD_FILE = "container.json"
_ENDED_STATES = ("exited", "dead", "stopped")
_SEARCH_SECONDS_MIN = 1.0
_SEARCH_SECONDS_MAX = 15.0
_RETRY_SECONDS = 1.0
_INSPECTED = re.compile(r"/?(\S+) (\w+) (\d{1,9})")
"""Parses the output of `inspect`: name, state and pid, as in ``/train running 4711``."""


class _Record(msgspec.Struct, frozen=True, kw_only=True):
    """The content of `RECORD_FILE`."""

    schema: str = "esnode.job_container/1"
    job: str
    epoch: int
    agent: str
    name: str
    client: EngineClient


class _Listed(NamedTuple):
    id: str
    state: str
    pid: int


class Container:
    """Finds, signals and kills a job's container.

    `prepare` records the container before its start, and `load` finds that record after an agent
    restart. Signals go through the engine, as the job's user. Once the client has exited,
    `why_not_ended` kills what remains, and removes the record when the engine confirms the end.
    """

    def __init__(self, folder: Path, record: _Record) -> None:
        self._path = folder / RECORD_FILE
        self._record = record
        self._client = record.client
        self._environments = EnvironmentReader()
        self._init: tuple[int, int] | None = None
        """Pid and start time of the container's first process, if it is on this machine."""
        self._search_at = 0.0
        """When `tree` may next ask the engine for the first process; the interval doubles."""
        self._search_seconds = _SEARCH_SECONDS_MIN
        self._last_reason = (0.0, "")
        """When `why_not_ended` may next ask the engine, and its last result."""

    @classmethod
    def prepare(cls, folder: Path, launch: Launch, client: Sequence[str], name: str) -> Container:
        """Check the engine, free the name and record the container that is about to start.

        Raises:
            StartRefused: the user cannot use the engine.
            AdapterFailed: the engine does not answer, or still runs an earlier attempt.
            CredentialsError: the record cannot be written.
        """
        environment = launch["environment"]
        untagged = {key: environment[key] for key in environment if not key.startswith("ESNODE_")}
        record = _Record(
            job=launch["job"],
            epoch=launch["epoch"],
            agent=environment["ESNODE_JOB_AGENT"],
            name=name,
            client=msgspec.convert(
                {**launch, "argv": client, "environment": untagged}, EngineClient
            ),
        )
        container = cls(folder, record)
        try:
            container._remove_earlier_attempt()
        except EngineFailed as failed:
            error = StartRefused if failed.is_permanent else AdapterFailed
            raise error(f"the container engine is not available: {failed}") from None
        replace_file(container._path, msgspec.json.encode(record))
        return container

    @classmethod
    def load(cls, folder: Path) -> Container | None:
        """Return the job's unconfirmed container, if any. Raises `AdapterFailed`."""
        path = folder / RECORD_FILE
        try:
            return cls(folder, msgspec.json.decode(path.read_bytes(), type=_Record))
        except FileNotFoundError, NotADirectoryError:
            return None
        except OSError, msgspec.DecodeError:
            advice = "remove the job's container, then this file"
            raise AdapterFailed(f"{path} cannot be read; {advice}") from None

    @property
    def epoch(self) -> int:
        """The epoch of the attempt that started the container."""
        return self._record.epoch

    def tree(self) -> tuple[JobProcess, ...]:
        """Return the container's processes; none if they are not visible on this machine."""
        if self._init is not None and not processes.is_alive(*self._init):
            self._init = None
        if self._init is None and monotonic_seconds() >= self._search_at:
            with contextlib.suppress(EngineFailed):
                self._find()
            self._search_at = monotonic_seconds() + self._search_seconds
            self._search_seconds = min(2 * self._search_seconds, _SEARCH_SECONDS_MAX)
        return () if self._init is None else subtree(self._init[0])

    def send_signal(self, pids: Sequence[int], number: signal.Signals) -> None:
        """Signal some of the container's processes. A failure shows as a missing checkpoint."""
        with contextlib.suppress(EngineFailed):
            if pids and (listed := self._find()):
                self._send(listed, pids, number)

    def stop(self, number: signal.Signals) -> bool:
        """Send the stop signal; return whether a process may react to it.

        The kernel drops a signal that the first process of a container does not handle.
        """
        try:
            listed = self._find()
            if listed is None or listed.state != "running":
                return False
            if self._init is None:
                self._client.run("kill", "--signal", number.name, listed.id)
                return True
            tree = list(flatten(self.tree()))
            savers = ProcessRoles((process.pid for process in tree), self._environments).savers(
                number
            )
            targets = savers or [process.pid for process in tree[:1] if number in process.handled]
            self._send(listed, targets, number)
        except EngineFailed:
            return True  # the container gets its grace period, and is then killed
        return bool(targets)

    def kill(self) -> None:
        """Kill the container; `why_not_ended` tells the result."""
        with contextlib.suppress(EngineFailed):
            self._kill(self._find())

    def why_not_ended(self) -> str:
        """Kill the container after its client has exited; return why its end is unconfirmed."""
        retry_at, reason = self._last_reason
        if reason and monotonic_seconds() < retry_at:
            return reason
        reason = self._end()
        self._last_reason = monotonic_seconds() + _RETRY_SECONDS, reason
        if not reason:
            with contextlib.suppress(OSError):  # the engine is then asked again
                self._path.unlink()
        return reason

    def _end(self) -> str:
        name = self._record.name
        try:
            if self._kill(self._find()) and _is_unfinished(listed := self._find()):
                assert listed is not None
                return f"its container {name} is still {listed.state}"
        except EngineFailed as failed:
            return f"its container {name} may still run; the engine does not answer: {failed}"
        return ""

    def _kill(self, listed: _Listed | None) -> bool:
        """Return whether there was anything to kill."""
        if listed is None or not _is_unfinished(listed):
            return False
        # A created container may have a start request in flight, which only its removal prevents.
        words = ("kill",) if listed.state == "running" else ("rm", "--force")
        with contextlib.suppress(EngineFailed):  # it may just have exited
            self._client.run(*words, listed.id)
        return True

    def _send(self, listed: _Listed, pids: Sequence[int], number: signal.Signals) -> None:
        if listed.pid in pids:
            self._client.run("kill", "--signal", number.name, listed.id)
        inner = [_pid_in_container(pid) for pid in pids if pid != listed.pid]
        if targets := " ".join(filter(None, inner)):
            self._client.run("exec", listed.id, "sh", "-c", f"kill -{number.value} {targets}")

    def _remove_earlier_attempt(self) -> None:
        listed = self._list(f"{JOB_LABEL}={self._record.job}")
        if listed is None:
            return
        if listed.state not in (*_ENDED_STATES, "created"):
            raise AdapterFailed(f"the container of an earlier attempt is still {listed.state}")
        self._client.run("rm", listed.id)

    def _find(self) -> _Listed | None:
        """Ask the engine for the container, and remember its first process."""
        record = self._record
        listed = self._list(f"{JOB_LABEL}={record.job}", f"{AGENT_LABEL}={record.agent}")
        if listed is not None and listed.pid and self._init is None:
            ticks = processes.start_ticks(listed.pid)
            if ticks is not None and self._is_on_this_machine(listed):
                self._init = listed.pid, ticks
                self._search_seconds = _SEARCH_SECONDS_MIN
        return listed

    def _list(self, *labels: str) -> _Listed | None:
        filters = [f"--filter=label={label}" for label in labels]
        for container_id in self._ids(filters):
            template = "--format={{.Name}} {{.State.Status}} {{.State.Pid}}"
            try:
                answer = self._client.run("container", "inspect", template, container_id)
            except EngineFailed:
                if container_id in self._ids(filters):
                    raise
                continue  # --rm has just removed it
            if not (match := _INSPECTED.fullmatch(answer.strip())):
                raise EngineFailed("the client's description of the container cannot be read")
            if match[1] == self._record.name:
                return _Listed(container_id, match[2].lower(), int(match[3]))
        return None

    def _ids(self, filters: Sequence[str]) -> list[str]:
        output = self._client.run("ps", "--all", "--quiet", "--no-trunc", *filters)
        return re.findall(r"(?m)^[0-9a-f]{64}$", output)

    def _is_on_this_machine(self, listed: _Listed) -> bool:
        """The engine's pid may be of another machine, or of another PID namespace."""
        with contextlib.suppress(OSError):
            if listed.id in (processes.PROC / str(listed.pid) / "cgroup").read_text():
                return True
        environment = self._environments.read([listed.pid])[0].get(listed.pid)
        tag = f"ESNODE_JOB_ID={self._record.job}".encode()
        return isinstance(environment, bytes) and tag in environment.split(b"\0")


def _is_unfinished(listed: _Listed | None) -> bool:
    return listed is not None and listed.state not in _ENDED_STATES


def _pid_in_container(pid: int) -> str:
    """Return a process's pid in its own PID namespace; empty if it has exited."""
    try:
        status = (processes.PROC / str(pid) / "status").read_text(errors="replace")
    except OSError:
        return ""
    match = re.search(r"(?m)^NSpid:.*?(\d+)$", status)
    return match[1] if match else ""
