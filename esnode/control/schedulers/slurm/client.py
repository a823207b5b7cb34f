"""Runs Slurm's commands, without a shell and with a deadline."""

import os
import re
import secrets
from collections.abc import Mapping

import msgspec
import trio

from esnode.base.thread_pools import thread_pool
from esnode.control.schedulers.model import SchedulerError, SchedulerTimeout
from esnode.control.schedulers.slurm.records import JobRecord, SluidJobRecord, expand

COMMAND_SECONDS = 15.0
_INHERITED = ("PATH", "LD_LIBRARY_PATH", "SLURM_CONF", "SLURM_CONF_SERVER")
"""Variables such as SQUEUE_USERS would hide jobs, and the agent's own may hold secrets."""
_ABSENT = ("", "(null)", "N/A")
_DENIED = ("Invalid user id", "permission denied")
_RATE_LIMIT_ADVICE = (
    "; with SlurmctldParameters=rl_enable, all agents of one UID share a rate limit: run them as "
    "root, or raise rl_refill_rate"
)
_SLUID_RELEASE = (25, 11)
"""The first release in which `squeue --Format=SLUID` is known to exist."""
_CHECK_SECONDS = 120.0


class SlurmClient:
    """Runs Slurm's commands and parses their output. Methods raise `SchedulerError`."""

    def __init__(self, bin_path: str | None, environment: Mapping[str, str]) -> None:
        self._bin_path = bin_path or ""
        self._environment = {name: environment[name] for name in _INHERITED if name in environment}
        self._environment["SLURM_TIME_FORMAT"] = "%s"
        self._rate_limit_advice = "" if os.geteuid() == 0 else _RATE_LIMIT_ADVICE
        self._job_type: type[JobRecord] | None = None

    async def run(self, program: str, *arguments: str) -> str:
        """Return a command's output."""
        try:
            with trio.fail_after(COMMAND_SECONDS):
                process = await trio.run_process(
                    [os.path.join(self._bin_path, program), *arguments],
                    env=self._environment,
                    capture_stdout=True,
                    capture_stderr=True,
                    check=False,
                    deliver_cancel=_kill,
                )
        except trio.TooSlowError:
            raise SchedulerTimeout(
                f"{program} timed out after {COMMAND_SECONDS:g} s{self._rate_limit_advice}"
            ) from None
        except OSError as error:
            raise SchedulerError(
                f"cannot run {program}: {error.strerror}; check slurm_bin_path"
            ) from None
        if process.returncode:
            message = (process.stderr or process.stdout).decode(errors="replace").strip()
            message = message.rpartition("\n")[2][:200] or f"exit code {process.returncode}"
            if any(text in message for text in _DENIED):
                message += "; run the agent as root or give its user AdminLevel=Admin"
            raise SchedulerError(f"{program} failed: {message}")
        return process.stdout.decode(errors="replace")

    async def rows[Row: msgspec.Struct](
        self, kind: type[Row], program: str, *arguments: str
    ) -> list[Row]:
        """Run squeue or sinfo. The separator is random, so no job name can contain it."""
        separator = f"|{secrets.token_hex(8)}|"
        columns = ",".join(f"{name}:{separator}" for name in kind.__struct_encode_fields__)
        output = await self.run(program, "--noheader", f"--Format={columns}", *arguments)
        try:
            return await trio.to_thread.run_sync(
                _parse_rows,
                kind,
                output,
                separator,
                abandon_on_cancel=True,
                limiter=thread_pool(__name__),
            )
        except (ValueError, msgspec.ValidationError) as error:
            raise SchedulerError(f"cannot parse the output of {program}: {error}") from None

    async def jobs(self, *arguments: str) -> list[JobRecord]:
        """Run squeue, with the fields that this release has."""
        if self._job_type is None:
            version = re.search(r"(\d+)\.(\d+)", await self.run("squeue", "--version"))
            has_sluid = version is not None and (int(version[1]), int(version[2])) >= _SLUID_RELEASE
            self._job_type = SluidJobRecord if has_sluid else JobRecord
        return await self.rows(self._job_type, "squeue", *arguments)

    async def job(self, job_id: str) -> JobRecord | None:
        """Fetch one job by its ID or its number; None if Slurm no longer knows it."""
        try:
            rows = await self.jobs("--array", "--states=all", "-j", job_id)
        except SchedulerError as error:
            if "Invalid job id" not in str(error):  # the exit code is 1 for every error
                raise
            return None
        matches = (row for row in rows if job_id in (row.id, row.number))
        return min(matches, key=lambda row: row.is_pending, default=None)

    async def local_job_numbers(self, node: str) -> set[str]:
        """Ask this node's step daemons, not slurmctld, for their jobs; empty if that fails."""
        try:
            output = await self.run("scontrol", "listpids", "*", *filter(None, [node]))
        except SchedulerError:  # also if no step is running
            return set()
        # Each line is `PID JOBID STEPID ...`.
        return set(re.findall(r"^-?\d+ +(\d+) ", output, re.MULTILINE))

    async def has_topology(self) -> bool:
        """Whether Slurm places jobs by network topology."""
        config = await self.run("scontrol", "show", "config")
        plugin = re.search(r"^TopologyPlugin *= *(?:topology/)?(\w+)", config, re.MULTILINE)
        if plugin and plugin[1] not in ("none", "default", "flat"):
            return True
        try:  # topology.yaml needs no TopologyPlugin
            topology = await self.run("scontrol", "show", "topology")
        except SchedulerTimeout:
            raise
        except SchedulerError:
            return False
        return "SwitchName=" in topology or "BlockName=" in topology

    async def check_failure(self, program: str) -> str:
        """Run a site's health check; return why it failed, or an empty string."""
        with trio.move_on_after(_CHECK_SECONDS):
            try:
                process = await trio.run_process(
                    [program], env=self._environment, check=False, deliver_cancel=_kill
                )
            except OSError as error:
                return f"cannot be run: {error.strerror}"
            return f"exited with {process.returncode}" if process.returncode else ""
        return f"timed out after {_CHECK_SECONDS:g} s"

    async def excluded_nodes(self, job_id: str) -> list[str]:
        """Fetch a job's ExcNodeList, for which --Format has no field in Slurm 22.05."""
        text = (await self.run("squeue", "--noheader", "--format=%x", "-j", job_id)).strip()
        return [] if text in _ABSENT else expand(text)

    async def has_steps(self, job: JobRecord) -> bool:
        """Whether a step that srun started is running."""
        steps = await self.run("squeue", "--noheader", "--steps", "--format=%i", "-j", job.id)
        return any(step.rpartition(".")[2].isdigit() for step in steps.split())

    async def update(self, **settings: object) -> None:
        """Run `scontrol update`."""
        await self.run("scontrol", "update", *(f"{key}={text}" for key, text in settings.items()))


async def _kill(process: trio.Process) -> None:
    process.kill()


def _parse_rows[Row: msgspec.Struct](kind: type[Row], output: str, separator: str) -> list[Row]:
    names = kind.__struct_encode_fields__
    *cells, rest = output.split(separator)
    if rest.strip() or len(cells) % len(names):
        raise ValueError("unexpected columns")
    rows = []
    for start in range(0, len(cells), len(names)):
        texts = map(str.strip, cells[start : start + len(names)])
        row = {name: text for name, text in zip(names, texts, strict=True) if text not in _ABSENT}
        rows.append(msgspec.convert(row, kind, strict=False))
    return rows
