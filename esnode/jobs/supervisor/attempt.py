"""The life of one attempt of a job, as a state machine without I/O.

An *attempt* is one start of a job by the agent; the supervisor may restart the job's *command*
within it. `advance` maps a state and an event to the next state, and to the *effects* that the
supervisor then performs. Each step has at most one timer, which the effect that enters the step
starts. An event that cannot apply to a step, such as a repeated signal, changes nothing.

Invariant: an attempt ends only when no process remains.
"""

from enum import Enum, StrEnum, auto
from typing import Literal, NamedTuple

Phase = Literal["starting", "running", "waiting", "stopping", "ended"]
"""The step as the state file names it. Agents of every release read these words."""


class Step(Enum):
    """Where an attempt is."""

    NEW = auto()
    AWAITING_CLIENT = auto()
    """An interactive job starts only once its terminal is connected."""
    STARTING = auto()
    """The command's process exists, but has not run its program yet."""
    RUNNING = auto()
    LINGERING = auto()
    """The command has exited. Processes that are ending anyway get a moment to do so."""
    STOPPING = auto()
    """The processes have had the stop signal, and the grace period runs."""
    KILLING = auto()
    SETTLING = auto()
    """No process remains, but a shutdown may yet turn out to have caused the exit."""
    BACKING_OFF = auto()
    """No process remains, and the command will be restarted."""
    ENDED = auto()


class Reason(StrEnum):
    """Why the command ends, as the state file names it."""

    NONE = ""
    EXITED = "exited"
    STOPPED = "stopped"
    KILLED = "killed"
    FENCED = "fenced"
    """A later epoch of the job has taken over."""
    REFUSED = "refused"
    """The command could not be started."""


class Command(Enum):
    """What has become of the command's last start."""

    NOT_EXITED = auto()
    FINISHED = auto()
    TO_RESTART = auto()
    RESTART_REFUSED = auto()
    """The restart policy calls for a restart, but the agent has stopped the job since the exit."""


class Event(Enum):
    """What the supervisor observes."""

    TERMINAL_OPENED = auto()
    START = auto()
    """Nothing delays the first start of the command any longer."""
    START_FAILED = auto()
    """No process could be created."""
    EXECUTED = auto()
    EXEC_FAILED = auto()
    COMMAND_FINISHED = auto()
    COMMAND_WANTS_RESTART = auto()
    """The command has exited, and the restart policy calls for a restart."""
    ALL_EXITED = auto()
    STOP = auto()
    """The system shuts down, a user sends SIGTERM, or an interactive job loses its client."""
    AGENT_STOP = auto()
    TIME_UP = auto()
    KILL = auto()
    FENCE = auto()
    TIMER = auto()
    """The timer of the present step is due."""


class Effect(Enum):
    """What the supervisor does."""

    PERSIST = auto()
    START_COMMAND = auto()
    LINGER = auto()
    SEND_STOP_SIGNAL = auto()
    KILL = auto()
    SETTLE = auto()
    SETTLE_NOW = auto()
    BACK_OFF = auto()
    RECORD_END = auto()


class Attempt(NamedTuple):
    """The state of an attempt."""

    step: Step = Step.NEW
    reason: Reason = Reason.NONE
    command: Command = Command.NOT_EXITED
    is_time_up: bool = False

    @property
    def phase(self) -> Phase:
        """The phase for the state file."""
        if self.step is Step.ENDED:
            return "ended"
        if self.step in (Step.AWAITING_CLIENT, Step.BACKING_OFF):
            return "waiting"
        if self.step in (Step.NEW, Step.STARTING) or self.reason is Reason.REFUSED:
            return "starting"
        return "running" if self.reason in (Reason.NONE, Reason.EXITED) else "stopping"


Transition = tuple[Attempt, tuple[Effect, ...]]

STEPS_WITH_PROCESSES = (Step.STARTING, Step.RUNNING, Step.LINGERING, Step.STOPPING, Step.KILLING)


def advance(state: Attempt, event: Event) -> Transition:
    """Return the next state, and the effects in their order."""
    if state.step is Step.ENDED:
        return state, ()
    match event:
        case Event.TERMINAL_OPENED if state.step is Step.NEW:
            return state._replace(step=Step.AWAITING_CLIENT), (Effect.PERSIST,)
        case Event.START if state.step in (Step.NEW, Step.AWAITING_CLIENT):
            return _start()
        case Event.START_FAILED if state.step in (Step.NEW, Step.STARTING):
            return _end(state, Reason.REFUSED)
        case Event.EXECUTED if state.step in STEPS_WITH_PROCESSES:
            step = Step.RUNNING if state.step is Step.STARTING else state.step
            return state._replace(step=step), (Effect.PERSIST,)
        case Event.EXEC_FAILED if state.step in STEPS_WITH_PROCESSES:
            return state._replace(reason=Reason.REFUSED), ()
        case Event.COMMAND_FINISHED:
            return _command_exited(state, Command.FINISHED)
        case Event.COMMAND_WANTS_RESTART:
            return _command_exited(state, Command.TO_RESTART)
        case Event.ALL_EXITED:
            return _all_exited(state)
        case Event.STOP:
            return _stop(state)
        case Event.AGENT_STOP:
            return _agent_stop(state)
        case Event.TIME_UP if state.command is not Command.FINISHED:
            return _stop(state._replace(is_time_up=True))
        case Event.KILL if state.step is Step.SETTLING:  # nothing is left to kill
            return state, (Effect.SETTLE_NOW,)
        case Event.KILL:
            return _kill(state, Reason.KILLED)
        case Event.FENCE:
            return _kill(state, Reason.FENCED)
        case Event.TIMER:
            return _timer(state)
        case _:
            return state, ()


def _start() -> Transition:
    return Attempt(step=Step.STARTING), (Effect.START_COMMAND,)


def _end(state: Attempt, reason: Reason) -> Transition:
    return state._replace(step=Step.ENDED, reason=reason), (Effect.RECORD_END,)


def _command_exited(state: Attempt, command: Command) -> Transition:
    if state.step not in STEPS_WITH_PROCESSES or state.command is not Command.NOT_EXITED:
        return state, ()
    state = state._replace(command=command, reason=state.reason or Reason.EXITED)
    if state.step in (Step.STOPPING, Step.KILLING):
        return state, ()
    return state._replace(step=Step.LINGERING), (Effect.LINGER,)


def _all_exited(state: Attempt) -> Transition:
    if state.step not in STEPS_WITH_PROCESSES or state.command is Command.NOT_EXITED:
        return state, ()
    if state.reason is Reason.EXITED:
        return state._replace(step=Step.SETTLING), (Effect.SETTLE,)
    return _end(state, state.reason)


def _stop(state: Attempt) -> Transition:
    if state.reason in (Reason.KILLED, Reason.FENCED):
        return state, ()
    if state.step not in STEPS_WITH_PROCESSES:
        return _end(state, Reason.STOPPED)
    state = state._replace(reason=Reason.STOPPED)
    if state.step in (Step.STOPPING, Step.KILLING):
        return state, ()
    return state._replace(step=Step.STOPPING), (Effect.PERSIST, Effect.SEND_STOP_SIGNAL)


def _agent_stop(state: Attempt) -> Transition:
    """After the command's own exit, the agent's stop comes too late to change the result."""
    if state.reason is not Reason.EXITED or state.command is Command.NOT_EXITED:
        return _stop(state)
    if state.command is Command.TO_RESTART:
        return state._replace(command=Command.RESTART_REFUSED), ()
    return state, ()


def _kill(state: Attempt, reason: Reason) -> Transition:
    if state.reason in (Reason.KILLED, Reason.FENCED):
        return state, ()
    if state.step not in STEPS_WITH_PROCESSES:
        return _end(state, reason)
    return state._replace(step=Step.KILLING, reason=reason), (Effect.KILL,)


def _timer(state: Attempt) -> Transition:
    match state.step:
        case Step.LINGERING:
            return state._replace(step=Step.STOPPING), (Effect.SEND_STOP_SIGNAL,)
        case Step.STOPPING | Step.KILLING:
            reason = Reason.KILLED if state.reason is Reason.STOPPED else state.reason
            return state._replace(step=Step.KILLING, reason=reason), (Effect.KILL,)
        case Step.SETTLING if state.command is Command.TO_RESTART:
            waiting = state._replace(step=Step.BACKING_OFF, command=Command.NOT_EXITED)
            return waiting, (Effect.BACK_OFF,)
        case Step.SETTLING:
            is_stopped = state.command is Command.RESTART_REFUSED
            return _end(state, Reason.STOPPED if is_stopped else Reason.EXITED)
        case Step.BACKING_OFF:
            return _start()
        case _:
            return state, ()
