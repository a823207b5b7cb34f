"""Action executor: connects the guardrails to the audit log, state file and kill switch.

A controller describes an action in a *proposal*. If the guardrails allow it, the controller gets a
*ticket*, acts, and closes the ticket with the result. A *lease* is a temporary change, which the
executor reverts when it expires.

Invariant: an action is authorized only after its audit record and the guardrails' state are
durable, so no crash can hide an action or reset a rate limit. Pause files are checked twice a
second and again before each action.
"""

import contextlib
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextvars import ContextVar
from functools import partial
from pathlib import Path

import structlog
import trio

from cluster.base.files import CredentialsError
from cluster.base.structs import dataclass
from esnode.base.beat import next_snapshot
from esnode.base.state_file import (
    NewerStateFile,
    read_document,
    set_aside_damaged,
    write_document,
)
from esnode.base.timer import sleep_aligned
from esnode.control.audit import AuditFailed, AuditJournal
from esnode.control.audit.entries import entry_after, entry_before, entry_dry_run, entry_note
from esnode.control.audit.files import FOLDER
from esnode.control.guardrails.leases import Lease, LeaseKind, Leases
from esnode.control.guardrails.rules import (
    EVERYTHING,
    SETTLING_SECONDS,
    Guardrails,
    GuardrailState,
    Pause,
)
from esnode.control.guardrails.state_store import (
    SCHEMA,
    InvalidGuardrailState,
    decode_guardrail_state,
    encode_guardrail_state,
)
from esnode.control.guardrails.types import (
    ActionResult,
    DryRun,
    Execute,
    Feature,
    Mode,
    Proposal,
    Skip,
    Ticket,
    Verdict,
)
from esnode.control.kill_switch import end_pause, make_pause, pauses_while_unreadable, read_pauses

log = structlog.get_logger("esnode.acting")


STATE_FILE = "memory.json"
POLL_SECONDS = 0.5
IDLE_POLL_SECONDS = 2.0
"""Poll interval while no controller is in enforce mode."""
STEP_SECONDS = 2.0
"""A larger jump in clock offsets between polls means a clock step or a suspend."""
RETRY_SECONDS = 10.0
"""The pause before a failed revert is tried again."""
DISK_SECONDS = 3.0
"""Timeout per file operation, so that a hung disk blocks neither cooling nor shutdown."""

_scopes: ContextVar[tuple[object, ...]] = ContextVar("ticket_scopes", default=())
"""The `closing_tickets` blocks around the current task."""

Restore = Callable[[Lease], Awaitable[bool]]
"""Reverts a leased change and returns whether it succeeded."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Clocks:
    """Clocks that are compared to detect a clock step or a suspend."""

    boottime: Callable[[], float]
    monotonic: Callable[[], float]
    unix: Callable[[], float]


class ActionExecutor:
    """Authorizes and audits this node's automatic actions. Does no I/O before `run`.

    `guardrails` makes the decisions and `leases` lists the temporary changes; both do no I/O. This
    class adds the files: the audit log, the state file and the pause files. Controllers call
    `authorize` before an action, and report its result afterwards. Operators call `pause`, `resume`
    and `undo`. All disk I/O runs in one thread at a time, under a timeout.
    """

    def __init__(
        self,
        features: tuple[Feature, ...],
        modes: Mapping[str, Mode],
        state_folder: Path,
        *,
        clocks: Clocks,
        notify: Callable[[str], None],
        restores: Mapping[LeaseKind, Restore] | None = None,
        settling_seconds: float = SETTLING_SECONDS,
        freeze: Callable[[], Pause | None] = lambda: None,
    ) -> None:
        """`notify` receives each alarm. `freeze` returns the freeze of the node's rack."""
        self._freeze = freeze
        self.folder = state_folder / FOLDER
        self._features = features
        self._modes = modes
        self._clocks = clocks
        self._settling_seconds = settling_seconds
        self.guardrails = self._make_guardrails(GuardrailState())
        self.leases = Leases()
        self.error = "the control state has not been loaded yet"
        """An error that blocks all actions; otherwise empty."""
        self._is_file_newer = False
        """The state file is from a newer esnode, and is never overwritten."""
        self._open_tickets: dict[str, tuple[Ticket, tuple[object, ...]]] = {}
        """Each open ticket with the `closing_tickets` blocks that were around it, by ID."""
        self._audit = AuditJournal(self.folder, clocks.unix)
        self._notify = notify
        self.restores = dict(restores or {})
        self._memory_pauses: dict[str, Pause] = {}
        """In-memory pauses whose file could not be created. They last until resumed."""
        self._retry_at: dict[str, float] = {}
        """Next retry time for each lease that could not be reverted."""
        self._limiter = trio.CapacityLimiter(1)
        self._status_sections: dict[str, Callable[[], object]] = {}

    @property
    def status_sections(self) -> dict[str, Callable[[], object]]:
        """Providers of extra status fields, by JSON key."""
        return self._status_sections

    @status_sections.setter
    def status_sections(self, value: dict[str, Callable[[], object]]) -> None:
        self._status_sections = value

    @property
    def now(self) -> float:
        """Current time on the guardrails' clock."""
        return self._clocks.boottime()

    def why_cannot_act(self, feature: str) -> str:
        """Return why a controller cannot act, or "" if it can."""
        if self.error:
            return self.error
        mode = self.guardrails.mode(feature) if feature in self.guardrails.features else Mode.OFF
        if mode is not Mode.ENFORCE:
            return f"control_{feature} is {mode.value}"
        pause = self.guardrails.pause_of(feature)
        return "" if pause is None else f"{feature} is paused: {pause.reason or 'no reason given'}"

    def _make_guardrails(self, memory: GuardrailState) -> Guardrails:
        return Guardrails(
            self._features,
            self._modes,
            now=self.now,
            memory=memory,
            settling_seconds=self._settling_seconds,
            freeze=self._freeze,
        )

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Restore state, then watch the kill switch, clocks and leases until cancelled."""
        await self._restore_state()
        async with trio.open_nursery() as nursery:
            await nursery.start(self._watch_signal)
            task_status.started()
            await self._watch()

    def start_problem(self) -> str:
        """Say why no controller may act, if the guardrails' state could not be loaded."""
        return f"No automatic action can run: {self.error}" if self._is_file_newer else ""

    async def _restore_state(self) -> None:
        """Load the state file and the pauses, and audit the actions that a restart interrupted."""
        while True:
            try:
                state, leases, read_error = await self._in_thread(self._read_memory)
                break
            except NewerStateFile:
                self._is_file_newer = True
                self.error = (
                    f"{self.folder / STATE_FILE} needs a newer esnode; upgrade, or move the file "
                    "and restart the agent"
                )
                self._alarm(f"no automatic actions: {self.error}")
                return
            except TimeoutError:  # retry: starting without the file would lose active leases
                await trio.lowlevel.checkpoint()
        self.guardrails = self._make_guardrails(state)
        self.leases = Leases(leases)
        self.error = ""
        await self.reload_pauses()
        if read_error:
            # The rate limits and leases are lost, so an operator must decide whether to go on.
            reason = (
                f"{STATE_FILE} cannot be read ({read_error}); review the audit log before resuming"
            )
            await self.pause(EVERYTHING, reason=reason, by="agent")
            self._alarm(reason)
        for ticket, target in self.guardrails.interrupted:
            message = f"{ticket} was in progress when the agent stopped; its result is unknown"
            await self.audit_event(
                message, id=ticket, target=target, result=ActionResult.UNKNOWN.value
            )
        await self._persist()
        log.info(
            "control_modes",
            **{name: self.guardrails.mode(name).value for name in self.guardrails.features},
        )

    def _read_memory(self) -> tuple[GuardrailState, tuple[Lease, ...], str]:
        """Return the stored state, the leases and an error. A damaged file is set aside."""
        path = self.folder / STATE_FILE
        now = self.now
        unix = self._clocks.unix()
        try:
            document = read_document(path, SCHEMA, InvalidGuardrailState)
            if document is None:
                return GuardrailState(), (), ""
            saved = document.get("saved_at_unix_seconds")
            elapsed = unix - saved if isinstance(saved, int | float) else 0.0
            state, leases = decode_guardrail_state(document, now=now, elapsed_seconds=elapsed)
            return state, leases, ""
        except NewerStateFile:
            raise
        except (OSError, ValueError, ArithmeticError, RecursionError) as error:
            set_aside_damaged(path)
            # Continue from a number above every earlier ticket ID.
            return GuardrailState(last_number=int(unix)), (), str(error)

    async def _watch(self) -> None:
        """Poll the clocks, the pause files and the leases until cancelled."""
        previous_offsets = self._clock_offsets()
        while True:
            may_act = any(
                self.guardrails.mode(name) is Mode.ENFORCE for name in self.guardrails.features
            )
            if may_act:
                await sleep_aligned(POLL_SECONDS)  # bounds the delay before a pause takes effect
            else:
                await next_snapshot(IDLE_POLL_SECONDS)
            offsets = self._clock_offsets()
            if any(
                abs(offset - previous) > STEP_SECONDS
                for offset, previous in zip(offsets, previous_offsets, strict=True)
            ):
                self.guardrails.restart_settling(self.now)
                await self.audit_event(
                    "clock step or system suspend detected: new actions are delayed"
                )
            previous_offsets = offsets
            await self.reload_pauses()
            for lease in self.leases.expired(self.now):
                if self.now >= self._retry_at.get(lease.id, 0.0):
                    await self._revert(lease)

    def _clock_offsets(self) -> tuple[float, float]:
        """Return two clock differences: a suspend moves the first, a clock step the second."""
        boottime = self._clocks.boottime()
        return boottime - self._clocks.monotonic(), self._clocks.unix() - boottime

    async def _watch_signal(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        with trio.open_signal_receiver(signal.SIGUSR2) as received:
            task_status.started()
            async for _ in received:
                await self.pause(EVERYTHING, reason="SIGUSR2", by="a signal")

    async def reload_pauses(self) -> None:
        """Reload the pause files and audit any changes."""
        try:
            found = await self._in_thread(read_pauses, self.folder)
        except TimeoutError as timeout:
            found = pauses_while_unreadable(self.folder, timeout)
        pauses = {**self._memory_pauses, **found}
        before = self.guardrails.state.pauses
        self.guardrails.state.pauses = pauses
        for name in pauses.keys() - before.keys():
            pause = pauses[name]
            await self.audit_event(
                f"paused: {name or 'everything'}", by=pause.by, reason=pause.reason
            )
        for name in before.keys() - pauses.keys():
            await self.audit_event(f"resumed: {name or 'everything'}")

    async def pause(self, feature: str, *, reason: str, by: str) -> str:
        """Pause a controller or `EVERYTHING`. Return an error message, or "" on success."""
        pause = Pause(reason=reason, by=by, at_unix_seconds=self._clocks.unix())
        error = await self._change_pause(make_pause, feature, pause)
        if error:
            self._memory_pauses[feature] = pause
        await self.reload_pauses()
        return error

    async def resume(self, feature: str, *, by: str) -> str:
        """Resume a controller or `EVERYTHING`. Return an error message, or "" on success."""
        names = [feature] if feature else [EVERYTHING, *self.guardrails.features]
        error = ""
        for name in names:
            self._memory_pauses.pop(name, None)
            error = await self._change_pause(end_pause, name) or error
        await self.reload_pauses()
        if not error:
            self.guardrails.resume(feature)
            await self.audit_event(f"{by} resumed {feature or 'everything'}", by=by)
            await self._persist()
        return error

    async def undo(self, lease_id: str | None, *, by: str) -> tuple[Lease, ...]:
        """Revert one lease, or all if None. Return those that could not be reverted."""
        ended = self.leases.end(lease_id, self.now)
        for lease in ended:
            await self.audit_event(f"{by} is reverting {lease.description}", id=lease.id, by=by)
            await self._revert(lease)
        ended_ids = {lease.id for lease in ended}
        return tuple(lease for lease in self.leases.all if lease.id in ended_ids)

    async def authorize(self, proposal: Proposal) -> Verdict:
        """Evaluate a proposal. `Execute` means that it is audited; then call `record_result`."""
        if self.error:
            return Skip(reason="settling", line=self.error)
        if self.guardrails.mode(proposal.feature) is Mode.ENFORCE:
            await self.reload_pauses()  # a pause file that was just created must stop this action
        verdict = self.guardrails.evaluate(proposal, self.now)
        match verdict:
            case Skip(alarm=alarm) if alarm:
                self._alarm(alarm)
                await self.audit_event(alarm, feature=proposal.feature)
                await self._persist()
            case DryRun():
                with self._ignoring_audit_failure():
                    await self._write_audit_entry(entry_dry_run(proposal, verdict))
            case Execute(ticket=ticket):
                return await self._commit_ticket(ticket, verdict)
            case _:
                pass
        return verdict

    async def _commit_ticket(self, ticket: Ticket, verdict: Execute) -> Verdict:
        """Make the audit record and the state durable; if either fails, cancel the ticket."""
        try:
            await self._write_audit_entry(entry_before(ticket, by="agent"))
        except AuditFailed as error:
            self.guardrails.cancel(ticket)
            return Skip(reason="no-audit", line=f"action skipped: {error}")
        if not await self._persist():
            self.guardrails.cancel(ticket)
            await self.audit_event(
                f"{ticket.id} was skipped: {STATE_FILE} cannot be written", id=ticket.id
            )
            return Skip(
                reason="no-audit", line=f"action skipped: cannot write {self.folder / STATE_FILE}"
            )
        self._open_tickets[ticket.id] = ticket, _scopes.get()
        return verdict

    @contextlib.asynccontextmanager
    async def closing_tickets(self) -> AsyncIterator[None]:
        """After an exception, close the tickets that this block and its tasks left open.

        An open ticket blocks further actions on its target. Cancellation closes none: the next
        agent reports those actions as interrupted.
        """
        scope = object()
        token = _scopes.set((*_scopes.get(), scope))
        try:
            yield
        except Exception:
            for ticket, scopes in list(self._open_tickets.values()):
                if scope in scopes:
                    await self.record_result(
                        ticket, ActionResult.UNKNOWN, read_back="the controller failed"
                    )
            raise
        finally:
            _scopes.reset(token)

    async def record_result(
        self,
        ticket: Ticket,
        result: ActionResult,
        *,
        read_back: str = "",
        effect: str = "",
        has_effect: bool | None = None,
    ) -> None:
        """Record an action's result. Call once, when the effect is observed or times out."""
        now = self.now
        self._open_tickets.pop(ticket.id, None)
        alarm = self.guardrails.record_result(ticket, result, has_effect=has_effect, now=now)
        fields = entry_after(
            ticket,
            result,
            read_back=read_back,
            effect=effect,
            has_effect=has_effect,
            latency_seconds=now - ticket.at_seconds,
        )
        with self._ignoring_audit_failure():
            await self._write_audit_entry(fields)
        if alarm:
            self._alarm(alarm)
            await self.audit_event(alarm, feature=ticket.proposal.feature)
        await self._persist()

    async def start_lease(self, lease: Lease) -> bool:
        """Persist a lease before making its change. On False, do not make the change."""
        self.leases.add(lease)
        if await self._persist():
            return True
        self.leases.remove(lease.id)
        return False

    async def renew_lease(self, lease_id: str, until_seconds: float) -> None:
        """Extend a lease."""
        self.leases.renew(lease_id, until_seconds)
        await self._persist()

    async def end_lease(self, lease_id: str, reason: str) -> None:
        """Revert a lease now. It stays active until the revert succeeds."""
        for lease in self.leases.end(lease_id, self.now):
            await self.audit_event(f"{lease.id} ends: {reason}", id=lease.id, target=lease.target)
            await self._revert(lease)

    async def _revert(self, lease: Lease) -> None:
        """Restore a lease's original value. After a failure the lease stays, and is retried."""
        restore = self.restores.get(lease.kind)
        if restore is None or not await restore(lease):
            self._retry_at[lease.id] = self.now + RETRY_SECONDS
            return
        self._retry_at.pop(lease.id, None)
        self.leases.remove(lease.id)
        await self.audit_event(
            f"reverted {lease.revert_description}", id=lease.id, target=lease.target
        )
        await self._persist()

    async def _persist(self) -> bool:
        """Write the state file, and return whether it is durable."""
        if self._is_file_newer:
            return False
        document = encode_guardrail_state(self.guardrails.state, self.leases.all, self.now)
        document["pauses"] = {}  # stored as separate files
        document["saved_at_unix_seconds"] = self._clocks.unix()
        try:
            await self._in_thread(write_document, self.folder / STATE_FILE, document)
        except (CredentialsError, OSError) as error:
            log.warning("control_memory_not_written", detail=str(error))
            return False
        return True

    async def audit_event(self, message: str, **fields: object) -> None:
        """Audit an event that is not an action."""
        log.info("control", line=message)
        with self._ignoring_audit_failure():
            await self._write_audit_entry(entry_note(message, **fields))

    @contextlib.contextmanager
    def _ignoring_audit_failure(self) -> Iterator[None]:
        """Log and suppress audit write failures."""
        try:
            yield
        except AuditFailed as error:
            log.warning("control_audit_not_written", detail=str(error))

    def _alarm(self, message: str) -> None:
        log.warning("control_alarm", line=message)
        self._notify(message)

    async def _change_pause(self, change: Callable[..., str], *arguments: object) -> str:
        try:
            return await self._in_thread(change, self.folder, *arguments)
        except TimeoutError as timeout:
            return f"{self.folder}: {timeout}"

    async def _write_audit_entry(self, fields: Mapping[str, object]) -> None:
        try:
            await self._in_thread(self._audit.add, fields)
        except TimeoutError as timeout:
            raise AuditFailed(f"{self.folder}: cannot write the audit log: {timeout}") from None

    async def _in_thread[T](self, call: Callable[..., T], *arguments: object) -> T:
        """Run disk I/O serially, shielded from cancellation. Raises TimeoutError if it hangs."""
        with trio.CancelScope(deadline=trio.current_time() + DISK_SECONDS, shield=True):
            return await trio.to_thread.run_sync(
                partial(call, *arguments), limiter=self._limiter, abandon_on_cancel=True
            )
        raise TimeoutError(f"disk I/O timed out after {DISK_SECONDS:g} s")
