"""Plans, and the run that applies one.

1. Planning reads the cluster and signs nothing.
2. A plan remembers each record before it is posted. When the plan is applied again, a step whose
   record is in the log is skipped, so no step takes effect twice, even if a response was lost.
3. A step that depends on a snapshot is signed only if no later record conflicts with it.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, cast

from esnode.sdk.base.errors import EsnodeError, TimedOut, translated
from esnode.sdk.base.outcome import Outcome
from esnode.sdk.base.progress import POLL_SECONDS, Check, OnProgress, check_seconds, poll
from esnode.sdk.base.session import Session

if TYPE_CHECKING:  # most plans concern jobs, and their commands should not load the signing code
    from cluster.identity.operator_records import OperatorStatement, SignedRecord
    from cluster.power.ledger.commands import PowerCommand
    from esnode.sdk.base.context import PowerContext
    from esnode.sdk.base.log import VerifiedLog
    from esnode.sdk.base.rollout import Goal, Rollout


@dataclass(frozen=True, kw_only=True, eq=False)
class Plan(ABC):
    """A validated change that `Operator.apply` can carry out."""

    steps: tuple[str, ...]
    """One line for each action. Empty if the cluster is already as requested."""
    warnings: tuple[str, ...] = ()
    """Consequences to review before the plan is applied."""
    log_heads: frozenset[str] = frozenset()
    """The heads of the operator log at planning; empty if the plan did not read the log."""
    _journal: dict[str, Any] = field(default_factory=dict, init=False, repr=False)

    def __str__(self) -> str:
        return "\n".join(
            [*(self.steps or ["nothing to change"]), *(f"! {line}" for line in self.warnings)]
        )

    @abstractmethod
    def _execute(self, run: "Run") -> bool:
        """Carry out the steps; return whether their effect was observed."""


def apply(
    session: Session,
    plan: Plan,
    *,
    timeout_seconds: float,
    on_progress: OnProgress | None = None,
    step_timeout_seconds: float | None = None,
    poll_seconds: float = POLL_SECONDS,
) -> Outcome:
    """Apply a plan, as `Operator.apply` describes."""
    from esnode.client.routes import patient_reads

    previous_callback = session.on_progress
    session.on_progress = on_progress or session.on_progress
    try:
        with patient_reads():
            return Run(session, timeout_seconds, step_timeout_seconds, poll_seconds).execute(plan)
    finally:
        session.on_progress = previous_callback


class Run:
    """One attempt to apply a plan.

    A plan's `_execute` signs its records through `append` and `append_power`, and waits for their
    effect with `wait_for` or `confirm`. Each step has a name. The journal maps that name to the
    step's records or result, and belongs to the plan, so the next attempt can skip what is done.
    """

    def __init__(
        self,
        session: Session,
        timeout_seconds: float,
        step_timeout_seconds: float | None = None,
        poll_seconds: float = POLL_SECONDS,
    ) -> None:
        self.session = session
        self.timeout_seconds = timeout_seconds
        self.step_timeout_seconds = (
            timeout_seconds if step_timeout_seconds is None else step_timeout_seconds
        )
        self.poll_seconds = poll_seconds
        for name in ("timeout_seconds", "step_timeout_seconds", "poll_seconds"):
            check_seconds(name, getattr(self, name))
        self.records: list[str] = []
        self.limit_id: str | None = None
        self.job_id: str | None = None
        self.document: Mapping[str, Any] = {}
        self._journal: dict[str, Any] = {}

    def without_waiting(self) -> "Run":
        """Return a run that continues the same steps, and waits for none of their effects."""
        run = Run(self.session, 0)
        run._journal = self._journal
        return run

    def execute(self, plan: Plan) -> Outcome:
        """Apply a plan. An error carries the outcome so far."""
        self._journal = plan._journal
        try:
            with translated():
                return self._outcome(is_confirmed=plan._execute(self))
        except EsnodeError as error:
            error.outcome = self._outcome(is_confirmed=False)
            raise

    def execute_part(self, plan: Plan) -> bool:
        """Apply a plan as a part of this one; return whether its effect was observed.

        The part keeps its own journal, so its steps may have the same names as another part's.
        """
        part = Run(self.session, self.timeout_seconds, self.step_timeout_seconds, self.poll_seconds)
        try:
            return part.execute(plan).is_confirmed
        finally:
            self.records += part.records

    def _outcome(self, *, is_confirmed: bool) -> Outcome:
        return Outcome(
            is_confirmed=is_confirmed,
            records=tuple(self.records),
            limit_id=self.limit_id,
            job_id=self.job_id,
            document=self.document,
        )

    def once[T](self, step: str, action: Callable[[], T]) -> T:
        """Return the result of an action, which is not repeated once it has succeeded."""
        if step not in self._journal:
            self._journal[step] = action()
        return cast("T", self._journal[step])

    def accepted_record(self, step: str, log: "VerifiedLog") -> "SignedRecord | None":
        """Return the record of a step if an earlier attempt got it into the log."""
        signed: Sequence[SignedRecord] = self._journal.get(step, ())
        present = {record.hash for record in (*log.signed, *log.limit_log.records)}
        return next((record for record in signed if record.hash in present), None)

    def append(
        self,
        step: str,
        statement: "OperatorStatement",
        *,
        by_authority: bool = False,
        is_last: bool = True,
    ) -> None:
        """Sign and post a statement, unless that is done."""
        log = self.session.read_log()
        if self.accepted_record(step, log):
            return
        self.session.note_log_problems(log)
        self.post(
            step, self.session.sign(log, statement, by_authority=by_authority), is_last=is_last
        )

    def append_power(
        self, step: str, command: "PowerCommand", context: "PowerContext", *, is_last: bool = True
    ) -> None:
        """Append a power command that was validated against a snapshot."""
        from cluster.identity.operator_records import OpaqueCommand
        from cluster.power.ledger.commands import encode_power_command
        from esnode.sdk.base.conflicts import rebase

        log = self.session.read_log()
        if self.accepted_record(step, log):
            return
        if (rebased := rebase(command, context, log)) is None:
            line = f"another command has lowered {command.domain_id} further; that budget stays"
            self.session.report("accepted" if is_last else "note", line)
            return
        kind, body = encode_power_command(rebased)
        self.post(
            step, self.session.sign(log, OpaqueCommand(kind=kind, body=body)), is_last=is_last
        )

    def post(
        self,
        step: str,
        records: "Sequence[SignedRecord]",
        *,
        is_last: bool = True,
        limit_id: str | None = None,
    ) -> None:
        """Post the records of a step, whose own record is the last, and report each."""
        from esnode.sdk.base.log import post_records

        self._journal.setdefault(step, []).append(records[-1])
        for record in records:
            (line,) = post_records(self.session.endpoint, [record])
            self.records.append(line)
            if is_last and record is records[-1]:
                self.limit_id = limit_id
                self.session.report("accepted", line, {"limit_id": limit_id} if limit_id else None)
            else:
                self.session.report("signed", line)

    def poll(self, check: Check, seconds: float) -> tuple[bool, str]:
        """Poll with this run's callback and interval."""
        return poll(check, seconds, self.session.on_progress, self.poll_seconds)

    def wait_for(
        self,
        *goals: "Goal",
        failure: str,
        seconds: float | None = None,
        summary: str = "",
        on_poll: Callable[[], object] = lambda: None,
    ) -> "list[Rollout]":
        """Wait until the goals are final, or raise `TimedOut` with the reason at `{}` in `failure`.

        Without `seconds`, this is the wait after the last record, which a timeout of 0 skips.
        """
        from esnode.sdk.base.watch import Watch

        watch = Watch(self.session.endpoint, goals, summary)

        def check() -> tuple[bool, str]:
            on_poll()
            return watch.check()

        if goals and (seconds is not None or self.timeout_seconds):
            is_done, line = self.poll(check, self.timeout_seconds if seconds is None else seconds)
            if not is_done:
                raise TimedOut(failure.replace("{}", line))
        return watch.results

    def confirm(self, check: Check, failure: str, advice: str) -> bool:
        """Wait for the effect of the last record; return False at once if the timeout is 0."""
        if not self.timeout_seconds:
            return False
        is_done, line = self.poll(check, self.timeout_seconds)
        if not is_done:
            raise TimedOut(f"{failure} ({line}); {advice}")
        return True


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class RecordPlan(Plan):
    """One record that is valid whatever else is signed, and whose effect is not awaited."""

    statement: "OperatorStatement"
    by_authority: bool = False

    def _execute(self, run: Run) -> bool:
        run.append("record", self.statement, by_authority=self.by_authority)
        return False
