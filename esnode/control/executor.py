"""The rules of actuators with their edges: the audit, what is remembered, and the kill switch.

Its own file because here, and nowhere else, a verdict becomes leave to act: the line in the audit
is on disk first, and where that fails nothing is done. Pauses are files, `PAUSED` for everything
and `PAUSED.FEATURE` for one: a person may touch one, commands make and remove them with the agent
up or down, and they outlive everything. They are looked at twice a second, and again before
each deed. It must not know what any action does.
"""

import contextlib
import json
import signal
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import TypeVar

import structlog
import trio

from cluster.base.files import IdentityUnusable, replace_file
from cluster.base.structs import dataclass
from esnode.control.audit import AuditFailed, AuditJournal
from esnode.control.audit.entries import entry_after, entry_before, entry_note, entry_would
from esnode.control.audit.files import FOLDER
from esnode.control.guardrails.leases import Lease, LeaseKind, Leases
from esnode.control.guardrails.rules import EVERYTHING, SETTLING_SECONDS, Memory, Pause, Rules
from esnode.control.guardrails.state_store import BadMemory, decode_memory, encode_memory
from esnode.control.guardrails.types import (
    Do,
    Feature,
    Mode,
    Proposal,
    Result,
    Skip,
    Ticket,
    Verdict,
    Would,
)
from esnode.control.kill_switch import end_pause, make_pause, pause_unread, read_pauses
from esnode.runtime.timer import sleep_to_beat

log = structlog.get_logger("esnode.acting")

T = TypeVar("T")

MEMORY = "memory.json"
LOOK_SECONDS = 0.5
IDLE_LOOK_SECONDS = 2.0
"""While nothing here may act: a pause is shown a little later, and stops nothing."""
STEP_SECONDS = 2.0
"""More than that between two clocks in half a second is a step, or a sleep."""
RETRY_SECONDS = 10.0
DISK_SECONDS = 3.0
"""For one file. A silent disk keeps neither thermal care nor the agent's end waiting."""

Restore = Callable[[Lease], Awaitable[bool]]
"""Puts back what a lease changed; whether it is as it was."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Clocks:
    """What is needed to see that one of them stepped, or that the machine slept."""

    boottime: Callable[[], float]
    monotonic: Callable[[], float]
    unix: Callable[[], float]


class Acting:
    """The rules of one node. Nothing is opened or written before `run`."""

    def __init__(
        self,
        features: tuple[Feature, ...],
        modes: Mapping[str, Mode],
        state_folder: Path,
        *,
        clocks: Clocks,
        tell: Callable[[str], None],
        restores: Mapping[LeaseKind, Restore] | None = None,
        settling_seconds: float = SETTLING_SECONDS,
    ) -> None:
        """Prepare. `tell` is called with each alarm, in one line."""
        self.folder = state_folder / FOLDER
        self._features, self._modes = features, modes
        self._clocks = clocks
        self._settling_seconds = settling_seconds
        self.rules = self._rules(Memory())
        self.leases = Leases()
        self.trouble = "the rules have not been read yet"
        """Why nothing is done, whatever the rules say; empty while all is well."""
        self._audit = AuditJournal(self.folder, clocks.unix)
        self._tell = tell
        self.restores = dict(restores or {})
        """What puts back each kind of lease."""
        self._held: dict[str, Pause] = {}
        """Pauses whose file could not be made: they hold until somebody ends them."""
        self._retry_at: dict[str, float] = {}
        """When a lease that could not be put back is tried again."""
        self._limiter = trio.CapacityLimiter(1)
        self.more: dict[str, Callable[[], object]] = {}
        """What else is shown of what this node does by itself, by its name in the document."""

    @property
    def now(self) -> float:
        """On the clock of the rules."""
        return self._clocks.boottime()

    def rules_line(self, feature: str) -> str:
        """Why a feature is not to act now, in one line; empty where it is."""
        if self.trouble:
            return self.trouble
        mode = self.rules.mode(feature) if feature in self.rules.features else Mode.OFF
        if mode is not Mode.ENFORCE:
            return f"control_{feature} is {mode.value}"
        pause = self.rules.pause_of(feature)
        return "" if pause is None else f"{feature} is paused: {pause.reason or 'no reason given'}"

    def _rules(self, memory: Memory) -> Rules:
        return Rules(
            self._features,
            self._modes,
            now=self.now,
            memory=memory,
            settling_seconds=self._settling_seconds,
        )

    # -- running ----------------------------------------------------------------------------------

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Read what was kept, then watch the switch, the clocks and the leases, until cancelled."""
        await self._begin()
        async with trio.open_nursery() as nursery:
            await nursery.start(self._watch_signal)
            task_status.started()
            await self._watch()

    async def _begin(self) -> None:
        while True:
            try:
                memory, leases, bad = await self._in_thread(self._read_memory)
                break
            except TimeoutError:  # it says what is lent out: going on without would lose that
                await trio.lowlevel.checkpoint()
        self.rules = self._rules(memory)
        self.leases = Leases(leases)
        self.trouble = ""
        await self.look()
        if bad:
            reason = f"{MEMORY} cannot be read ({bad}); look at the audit before you resume"
            await self.pause(EVERYTHING, reason=reason, by="agent")
            self._alarm(reason)
        for ticket, target in self.rules.interrupted:
            line = f"{ticket} was being done when the agent ended: how it went is unknown"
            await self.note(line, id=ticket, target=target, result=Result.UNKNOWN.value)
        await self._keep()
        log.info(
            "control_modes", **{name: self.rules.mode(name).value for name in self.rules.features}
        )

    def _read_memory(self) -> tuple[Memory, tuple[Lease, ...], str]:
        path = self.folder / MEMORY
        now, unix = self.now, self._clocks.unix()
        try:
            document = json.loads(path.read_bytes())
            if not isinstance(document, dict):
                raise BadMemory("it is no object")
            saved = document.get("saved_at_unix_seconds")
            elapsed = unix - saved if isinstance(saved, int | float) else 0.0
            return *decode_memory(document, now=now, elapsed_seconds=elapsed), ""
        except FileNotFoundError:
            return Memory(), (), ""
        except (OSError, ValueError, ArithmeticError, RecursionError) as error:
            with contextlib.suppress(OSError):
                path.replace(path.with_name(f"{MEMORY}.unreadable"))
            # Ids go on where no older one can be.
            return Memory(last_number=int(unix)), (), str(error)

    async def _watch(self) -> None:
        ahead = self._offsets()
        while True:
            may_act = any(self.rules.mode(name) is Mode.ENFORCE for name in self.rules.features)
            if may_act:
                await trio.sleep(LOOK_SECONDS)  # no longer: a pause counts from here on
            else:
                await sleep_to_beat(IDLE_LOOK_SECONDS)
            offsets = self._offsets()
            if any(abs(a - b) > STEP_SECONDS for a, b in zip(offsets, ahead, strict=True)):
                self.rules.unsettle(self.now)
                await self.note(
                    "the clock stepped or the machine slept: nothing is begun for a while"
                )
            ahead = offsets
            await self.look()
            for lease in self.leases.expired(self.now):
                if self.now >= self._retry_at.get(lease.id, 0.0):
                    await self._put_back(lease)

    def _offsets(self) -> tuple[float, float]:
        boottime = self._clocks.boottime()
        return boottime - self._clocks.monotonic(), self._clocks.unix() - boottime

    async def _watch_signal(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        with trio.open_signal_receiver(signal.SIGUSR2) as received:
            task_status.started()
            async for _ in received:
                await self.pause(EVERYTHING, reason="SIGUSR2", by="a signal")

    # -- the switch -------------------------------------------------------------------------------

    async def look(self) -> None:
        """See which pauses there are now."""
        try:
            found = await self._in_thread(read_pauses, self.folder)
        except TimeoutError as silent:
            found = pause_unread(self.folder, silent)
        pauses = {**self._held, **found}
        before, self.rules.memory.pauses = self.rules.memory.pauses, pauses
        for name in pauses.keys() - before.keys():
            pause = pauses[name]
            await self.note(f"paused: {name or 'everything'}", by=pause.by, reason=pause.reason)
        for name in before.keys() - pauses.keys():
            await self.note(f"resumed: {name or 'everything'}")

    async def pause(self, feature: str, *, reason: str, by: str) -> str:
        """Stop a feature, or `EVERYTHING`; returns trouble in one line, or nothing."""
        pause = Pause(reason=reason, by=by, at_unix_seconds=self._clocks.unix())
        trouble = await self._change_pause(make_pause, feature, pause)
        if trouble:
            self._held[feature] = pause
        await self.look()
        return trouble

    async def resume(self, feature: str, *, by: str) -> str:
        """Let a feature act again, or `EVERYTHING`; returns trouble in one line, or nothing."""
        names = [feature] if feature else [EVERYTHING, *self.rules.features]
        trouble = ""
        for name in names:
            self._held.pop(name, None)
            trouble = await self._change_pause(end_pause, name) or trouble
        await self.look()
        if not trouble:
            self.rules.resume(feature)
            await self.note(f"an operator resumed {feature or 'everything'}", by=by)
            await self._keep()
        return trouble

    async def undo(self, lease_id: str | None, *, by: str) -> tuple[Lease, ...]:
        """Have one lease, or all (None), put back; returns those still held after it."""
        ended = self.leases.end(lease_id, self.now)
        for lease in ended:
            await self.note(f"an operator undoes {lease.line}", id=lease.id, by=by)
            await self._put_back(lease)
        return tuple(one for one in self.leases.all if one.id in {lease.id for lease in ended})

    # -- acting -----------------------------------------------------------------------------------

    async def judge(self, proposal: Proposal) -> Verdict:
        """Whether this may be done. After `Do` its line is on disk; tell `done` how it went."""
        if self.trouble:
            return Skip(reason="settling", line=self.trouble)
        if self.rules.mode(proposal.feature) is Mode.ENFORCE:
            await self.look()
        verdict = self.rules.judge(proposal, self.now)
        match verdict:
            case Skip(alarm=alarm) if alarm:
                self._alarm(alarm)
                await self.note(alarm, feature=proposal.feature)
                await self._keep()
            case Would():
                with self._telling():
                    await self._write_line(entry_would(proposal, verdict))
            case Do(ticket=ticket):
                return await self._write_before(ticket, verdict)
            case _:
                pass
        return verdict

    async def _write_before(self, ticket: Ticket, verdict: Do) -> Verdict:
        try:
            await self._write_line(entry_before(ticket, by="agent"))
        except AuditFailed as error:
            self.rules.cancel(ticket)
            return Skip(reason="no-audit", line=f"not done: {error}")
        if not await self._keep():
            self.rules.cancel(ticket)
            await self.note(f"{ticket.id} was not done: {MEMORY} cannot be written", id=ticket.id)
            return Skip(reason="no-audit", line=f"not done: {self.folder / MEMORY} is not written")
        return verdict

    async def done(
        self,
        ticket: Ticket,
        result: Result,
        *,
        read_back: str = "",
        effect: str = "",
        has_effect: bool | None = None,
    ) -> None:
        """How it went, once: when the effect has been seen, or there is no more waiting for it."""
        now = self.now
        alarm = self.rules.done(ticket, result, has_effect=has_effect, now=now)
        fields = entry_after(
            ticket,
            result,
            read_back=read_back,
            effect=effect,
            has_effect=has_effect,
            latency_seconds=now - ticket.at_seconds,
        )
        with self._telling():
            await self._write_line(fields)
        if alarm:
            self._alarm(alarm)
            await self.note(alarm, feature=ticket.proposal.feature)
        await self._keep()

    async def lend(self, lease: Lease) -> bool:
        """Keep a lease, before its change is made; False where it could not be kept: do not."""
        self.leases.take(lease)
        if await self._keep():
            return True
        self.leases.put_back(lease.id)
        return False

    async def renew(self, lease_id: str, until_seconds: float) -> None:
        """Hold a lease for longer."""
        self.leases.renew(lease_id, until_seconds)
        await self._keep()

    async def end(self, lease_id: str, why: str) -> None:
        """Put back at once what is not wanted any more; it stays held until it is."""
        for lease in self.leases.end(lease_id, self.now):
            await self.note(f"{lease.id} ends: {why}", id=lease.id, target=lease.target)
            await self._put_back(lease)

    async def _put_back(self, lease: Lease) -> None:
        restore = self.restores.get(lease.kind)
        if restore is None or not await restore(lease):
            self._retry_at[lease.id] = self.now + RETRY_SECONDS
            return  # it stays
        self._retry_at.pop(lease.id, None)
        self.leases.put_back(lease.id)
        await self.note(f"put back {lease.line_after}", id=lease.id, target=lease.target)
        await self._keep()

    # -- disks ------------------------------------------------------------------------------------

    async def _keep(self) -> bool:
        document = encode_memory(self.rules.memory, self.leases.all, self.now)
        document["pauses"] = {}  # they are files
        document["saved_at_unix_seconds"] = self._clocks.unix()
        content = json.dumps(document).encode()
        try:
            await self._in_thread(self._replace_memory, content)
        except (IdentityUnusable, OSError) as error:
            log.warning("control_memory_not_written", detail=str(error))
            return False
        return True

    def _replace_memory(self, content: bytes) -> None:
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(self.folder / MEMORY, content)

    async def note(self, line: str, **fields: object) -> None:
        """Put into the audit what is no action, and follows from one."""
        log.info("control", line=line)
        with self._telling():
            await self._write_line(entry_note(line, **fields))

    @contextlib.contextmanager
    def _telling(self) -> Iterator[None]:
        """A line that does not go to disk is told, and stops nothing that is done already."""
        try:
            yield
        except AuditFailed as error:
            log.warning("control_audit_not_written", detail=str(error))

    def _alarm(self, line: str) -> None:
        log.warning("control_alarm", line=line)
        self._tell(line)

    async def _change_pause(self, change: Callable[..., str], *arguments: object) -> str:
        try:
            return await self._in_thread(change, self.folder, *arguments)
        except TimeoutError as silent:
            return f"{self.folder}: {silent}"

    async def _write_line(self, fields: Mapping[str, object]) -> None:
        try:
            await self._in_thread(self._audit.add, fields)
        except TimeoutError as silent:
            raise AuditFailed(f"{self.folder}: the audit cannot be written: {silent}") from None

    async def _in_thread(self, call: Callable[..., T], *arguments: object) -> T:
        """One after the other, not cut off by the agent's end; TimeoutError for a silent disk."""
        with trio.CancelScope(deadline=trio.current_time() + DISK_SECONDS, shield=True):
            return await trio.to_thread.run_sync(
                partial(call, *arguments), limiter=self._limiter, abandon_on_cancel=True
            )
        raise TimeoutError(f"the disk has not answered for {DISK_SECONDS:g} s")
