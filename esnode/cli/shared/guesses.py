"""Points users of kubectl, Slurm and Docker from a command or option to esnode's own.

Words that esnode's own help contains need no entry: `command_search` finds them.
"""

import re
from collections.abc import Sequence

import click

_LISTINGS = "`esnode nodes`, `esnode racks`, `esnode gpus` or `esnode jobs`"
_DESCRIBE = "`esnode nodes NODE` or `esnode job show JOB`"
_DRAIN = "`esnode cluster drain NODE`, which also migrates its jobs"
_UNDRAIN = "`esnode cluster undrain NODE`"
_CREATE = "`esnode power budget set`, or `esnode power create` for custom slots"
_MODE = "`esnode config set power_control=observe` or `=enforce` on each node, then restart it"
_SHELL = "`esnode job submit --gpus 1 --interactive`"
_SUBMIT = "`esnode job submit`, as in `esnode job submit --gpus 1 [-i] -- python train.py`"
_EXEC = "`esnode job exec JOB`"
_TIME = "`esnode job time +2h JOB`"
_CHAIN = "`--after JOB` or `--after-any JOB`"
_NOTIFY = "`esnode job submit --notify`"
_LOG_FILE = "`--log FILE`, which gets both output and errors"
_CONTAINER = "the container's own command: `esnode job submit --gpus 1 -- docker run ... IMAGE`"
_ENDED = "`esnode jobs --me --all`"
_SHOW = "`esnode job show JOB`"
_FIELDS = "`--wide`, or `--json` with jq"
_LOSS = "A running job without a checkpoint loses its work"
_HOLD = (
    "`esnode job stop JOB`, and later `esnode job resume JOB`, only for a job that is queued or "
    f"checkpoints. {_LOSS}"
)
_SIGNAL = "`esnode job exec JOB -- kill -s SIGNAL PID`; `esnode job show JOB` has the PID"
_FOR_USERS = {
    **dict.fromkeys(("extend", "prolong", "renew", "timelimit", "walltime", "time"), _TIME),
    **dict.fromkeys(("wait", "swait"), "`esnode job wait JOB`"),
    **dict.fromkeys(("notify", "mail"), _NOTIFY),
    **dict.fromkeys(("inspect", "seff", "sstat"), _SHOW),
    **dict.fromkeys(
        ("cp", "copy", "sbcast"),
        "cp or scp: `esnode job show JOB` names the job's node and directory",
    ),
    **dict.fromkeys(("hold", "suspend"), _HOLD),
    **dict.fromkeys(("code", "vscode"), f"{_EXEC} as SSH's ProxyCommand; see the user guide"),
    **dict.fromkeys(
        ("port", "port-forward"), "`ssh -L PORT:localhost:PORT NODE`; see `esnode jobs`"
    ),
    **dict.fromkeys(("images", "pull", "build"), _CONTAINER),
    **dict.fromkeys(("sprio", "squeue", "qstat"), "`esnode jobs`"),
    **dict.fromkeys(("sacctmgr", "qos"), "`esnode job limits`"),
    "prune": "`esnode job cancel --delete-files JOB`, which also ends a running job, and deletes "
    "its logs and private directory",
    **dict.fromkeys(("shell", "bash", "interactive", "salloc", "alloc", "reserve"), _SHELL),
    **dict.fromkeys(
        ("attach", "sattach", "exec", "enter", "ssh", "login"),
        f"{_EXEC} for a shell in a running job, or `esnode job logs JOB --follow`",
    ),
    **dict.fromkeys(
        ("jupyter", "notebook"),
        "`esnode job submit --gpus 1 --interactive -- jupyter lab --no-browser`",
    ),
    **dict.fromkeys(("free", "idle", "avail", "available"), "`esnode gpus --free`"),
    **dict.fromkeys(("who", "smi", "nvidia-smi", "gpustat"), "`esnode gpus`"),
    **dict.fromkeys(("usage", "accounting", "stats"), "`esnode report --by user`"),
    **dict.fromkeys(("quota", "quotas", "share", "sshare"), "`esnode job limits`"),
    **dict.fromkeys(("whoami", "me", "mine"), "`esnode jobs --me`"),
    **dict.fromkeys(("renice", "reprioritize"), "`esnode job priority N JOB`"),
    **dict.fromkeys(("tail", "cat"), "`esnode job logs JOB`"),
    **dict.fromkeys(("queue", "ps"), "`esnode jobs`"),
}
"""The guesses of a job's user, after `esnode` and after `esnode job`."""
_ADVICE = {
    "": {
        **_FOR_USERS,
        "limits": "`esnode job limits` for users, or `esnode power limit list` for racks",
        "priority": "`esnode job priority N JOB`",
        "get": _LISTINGS,
        "list": _LISTINGS,
        **dict.fromkeys(("describe", "show"), _DESCRIBE),
        "scontrol": f"{_DESCRIBE}; to change a job, {_TIME}, `job priority`, "
        "`job stop` or `job resume`",
        "partitions": "`esnode nodes`: there is one queue",
        "cluster-info": "`esnode cluster status`",
        "budget": "`esnode power budget set` or `esnode power status`",
        "pods": "`esnode jobs`",
        "sacct": f"{_ENDED} for past jobs, or `esnode report` for their usage",
        "sreport": "`esnode report`",
        "pause": "`esnode control pause` for a node's controllers, or `esnode cluster freeze` "
        "to hold all GPUs at fixed limits",
        "top": "`esnode jobs --watch`, `esnode gpus --watch` or `esnode nodes --watch`",
        "grafana": "`esnode metrics --dashboard`",
        **dict.fromkeys(("sinfo", "members"), "`esnode nodes`"),
        **dict.fromkeys(("up", "start", "serve"), "`esnode agent`"),
        **dict.fromkeys(("web", "ui"), "a browser: every agent serves http://NODE:9100/"),
        **dict.fromkeys(("submit", "sbatch", "srun", "run", "qsub"), _SUBMIT),
        **dict.fromkeys(
            ("cancel", "scancel", "kill", "delete", "rm", "qdel"), "`esnode job cancel JOB`"
        ),
        **dict.fromkeys(("drain", "cordon"), _DRAIN),
        **dict.fromkeys(("undrain", "uncordon"), _UNDRAIN),
    },
    "node": {
        "test": "`esnode power calibrate --self-test`",
        **dict.fromkeys(("list", "ls"), "`esnode nodes`"),
        **dict.fromkeys(("describe", "show"), _DESCRIBE),
        **dict.fromkeys(("drain", "cordon"), _DRAIN),
    },
    "jobs": {
        "-A": "`esnode jobs`, which lists the jobs of all nodes and users",
        **dict.fromkeys(("-j", "--job", "--name"), "`esnode job show JOB`"),
        "--nodelist": "`--node NODE`",
        **dict.fromkeys(("-l", "--long", "--no-trunc"), "`--wide`"),
        **dict.fromkeys(("--format", "-O", "--noheader", "--sort", "-S"), _FIELDS),
        **dict.fromkeys(("-q", "--quiet"), "`esnode jobs --json | jq -r '.jobs[].id'`"),
        **dict.fromkeys(("-f", "--filter", "--states"), "`--state`, `--user`, `--me` or `--node`"),
        **dict.fromkeys(("-p", "--partition"), "`--node NODE`: there is one queue"),
        **dict.fromkeys(("--since", "--starttime"), "`--all`, or `esnode report --since 7d`"),
        **dict.fromkeys(("-i", "--iterate"), "`--watch`"),
        "--start": "`esnode jobs`, whose START column appears once time limits give a time",
        "-n": _SHOW,
    },
    "report": {
        **dict.fromkeys(("-u", "--user"), "`--by user`"),
        **dict.fromkeys(("-A", "--account"), "`--by account`"),
        "--month": "`--since 2026-11-01 --until 2026-12-01`",
    },
    "status": {
        "--cluster": "`esnode cluster status`",
        "--node": "`esnode nodes NODE`",
    },
    "events": {"--cluster": "`esnode cluster events`"},
    "apply": {"--dry-run": "`esnode policy plan FILE`"},
    "policy apply": {"--dry-run": "`esnode policy plan FILE`"},
    "cluster": {
        "top": "`esnode gpus --watch`",
        **dict.fromkeys(("members", "ls", "list"), "`esnode nodes`; `-o wide` adds addresses"),
        "rack": "`esnode racks RACK`",
        "jobs": "`esnode jobs`",
        "remove": "`esnode cluster recover NODE --powered-off` for a dead node, or `esnode cluster "
        "leave` on a running one",
        "forget": "`esnode cluster recover NODE --powered-off`, which also frees the node's name",
        "cordon": _DRAIN,
        "uncordon": _UNDRAIN,
    },
    "job": {
        **_FOR_USERS,
        **dict.fromkeys(("describe", "get", "info"), _SHOW),
        **dict.fromkeys(("run", "create", "batch", "launch"), _SUBMIT),
        **dict.fromkeys(("history", "past", "sacct"), _ENDED),
        **dict.fromkeys(("release", "unhold", "unpause", "continue"), "`esnode job resume JOB`"),
        **dict.fromkeys(
            ("update", "modify", "edit", "set", "alter"), f"{_TIME} or `esnode job priority N JOB`"
        ),
        **dict.fromkeys(
            ("restart", "retry", "rerun", "resubmit"),
            "`esnode job resume --restart JOB`, or `esnode job stop --requeue JOB` while it runs. "
            f"{_LOSS}",
        ),
        **dict.fromkeys(("watch", "follow"), "`esnode job logs JOB -f` or `esnode jobs --watch`"),
        **dict.fromkeys(("shell", "bash"), f"{_EXEC} in a running job, or {_SHELL}"),
        "pause": _HOLD,
        "start": f"`esnode job resume JOB` for a stopped job, or {_SUBMIT}",
        "top": "`esnode jobs --local --watch`",
        "stats": f"{_SHOW} or `esnode jobs --watch`",
        "signal": _SIGNAL,
        "rename": "`esnode job submit --name NAME`: a job keeps its name",
        "requeue": f"`esnode job stop JOB --requeue`. {_LOSS}",
        **dict.fromkeys(
            ("kill", "delete", "rm"),
            "`esnode job cancel JOB`, or `esnode job stop JOB` to resume later from a checkpoint",
        ),
    },
    "job submit": {
        **dict.fromkeys(
            ("--gres", "--gpus-per-node", "--gpus-per-task", "--gpu", "-g"), "`--gpus N`"
        ),
        **dict.fromkeys(("--shell", "--tty", "-I"), "`--interactive`"),
        **dict.fromkeys(("--export", "--env-file"), "`--env NAME` or `--env-all`"),
        **dict.fromkeys(("--afterany", "--afterok", "--depends-on"), _CHAIN),
        **dict.fromkeys(("--mail-type", "--mail-user"), "`--notify`"),
        **dict.fromkeys(("--error", "--out", "--stdout", "--log-file", "--open-mode"), _LOG_FILE),
        **dict.fromkeys(("--memory", "-m", "--mem-per-cpu", "--mem-per-gpu"), "`--mem SIZE`"),
        **dict.fromkeys(("--gpu-mem", "--vram"), "`--gpu-memory SIZE`"),
        **dict.fromkeys(("--cpu", "--cores", "--cpus-per-gpu"), "`--cpus N`"),
        **dict.fromkeys(("--constraint", "-C", "--gpu-type"), "`--gpu-model TEXT`"),
        **dict.fromkeys(
            ("--partition", "-p", "--queue"),
            "`--gpu-model TEXT` or `--node NODE`: there is one queue",
        ),
        **dict.fromkeys(("--qos", "-q", "--nice"), "`--priority 0..9`"),
        **dict.fromkeys(
            ("--ntasks", "-n", "--ntasks-per-node"),
            "`--gpus N` or `--cpus N`, and a launcher such as torchrun: a job is one command",
        ),
        **dict.fromkeys(("--exclude", "-x"), "`--node NODE,...` with the nodes that you accept"),
        **dict.fromkeys(
            (
                "--image",
                "--container-image",
                "--container",
                "-v",
                "--volume",
                "--shm-size",
                "--publish",
            ),
            _CONTAINER,
        ),
        **dict.fromkeys(("--detach", "--rm"), "the command without it: that is the default"),
        **dict.fromkeys(("--timeout", "--time-limit", "--walltime"), "`--time DURATION`"),
        **dict.fromkeys(("--jobid", "--overlap"), _EXEC),
        **dict.fromkeys(("--begin", "-b"), "`sleep 2h && esnode job submit ...`, or at(1)"),
        **dict.fromkeys(("--hold", "-H"), "the command without it, later: a job can start at once"),
        **dict.fromkeys(("--test-only", "--dry-run"), "`esnode gpus --free`, or `esnode job lint`"),
        "--exclusive": "`--gpus N` with all of a node's GPUs; only jobs with --shared share a GPU",
        "--wrap": "`-- sh -c 'COMMAND'`",
        "--parsable": "`--json | jq -r .id`",
        "--requeue": "`--preemptible` or `--checkpoint DIR`",
        "--restart": "`--retries N`",
        "--signal": "`--checkpoint DIR`, which asks the job to save before any stop",
        "-D": "`--workdir DIR`",
        "-W": "`--wait`",
    },
    "job cancel": {
        **dict.fromkeys(("--all", "-a", "-A"), "`esnode job cancel --me` for all your jobs"),
        **dict.fromkeys(("--name", "-n", "-f", "--force"), "`esnode job cancel NAME`"),
        **dict.fromkeys(("--signal", "-s"), _SIGNAL),
    },
    "job stop": {
        **dict.fromkeys(("--all", "-a", "--me"), "each job's name; `esnode jobs --me` lists them"),
        **dict.fromkeys(("--signal", "-s"), _SIGNAL),
        **dict.fromkeys(("-t", "--time"), "the command without it: a job file sets `stop.grace`"),
    },
    "job wait": {
        **dict.fromkeys(("--all", "-a"), "`esnode job wait --me`"),
        **dict.fromkeys(("--timeout", "-t"), "`timeout 1h esnode job wait JOB`"),
    },
    "job exec": {
        **dict.fromkeys(("-e", "--env"), "`esnode job exec JOB -- env NAME=VALUE COMMAND`"),
        **dict.fromkeys(("-w", "--workdir"), "`esnode job exec JOB -- env -C DIR COMMAND`"),
        **dict.fromkeys(("-u", "--user"), "the command without it: it runs as you"),
    },
    **{
        command: dict.fromkeys(
            ("--since", "--until", "-t", "--timestamps"), "`--tail N`: a log's lines have no times"
        )
        for command in ("logs", "job logs")
    },
    "job list": dict.fromkeys(
        ("-A", "--cluster", "wide", "-u", "--user", "--me", "--state", "-t"), "`esnode jobs`"
    ),
    "power": {
        "top": "`esnode power status --watch`",
        **dict.fromkeys(("shadow", "observe", "enforce", "mode"), _MODE),
        **dict.fromkeys(("get", "show"), "`esnode power status`"),
        **dict.fromkeys(("list", "ls"), "`esnode racks`"),
        **dict.fromkeys(("set", "cap"), "`esnode power budget set` or `esnode power limit add`"),
    },
    "power budget": {
        **dict.fromkeys(("get", "show", "list"), "`esnode power status`"),
        "create": _CREATE,
    },
}
"""What to use instead, by command path and rejected word. The path "" is `esnode` itself."""
_FOR_BAD_VALUES = {
    ("job submit", "output"): f"To keep the output in a file, use {_LOG_FILE}.",
    ("job submit", "gpus"): "Give a number, as in `--gpus 2`; `--gpu-model TEXT` chooses a model.",
    ("job priority", "value"): "The priority comes first: `esnode job priority 6 JOB`.",
    ("job show", "job"): "To list jobs, use `esnode jobs`, with `--local` for only this node's.",
    ("jobs", "output"): f"For other columns, use {_FIELDS}.",
}
"""By command path and parameter."""
_SIGNAL_OPTION = re.compile(r"-s\w*|--signal(=.*)?|-(?!9$|15$|KILL$|TERM$)([A-Z]{3,}\d?|\d+)")
"""Names a signal that may not be meant to end the job."""


def with_advice(error: click.UsageError, words: Sequence[str]) -> click.UsageError:
    """Return the error with the right command in place of a guess at a typo, if one is known."""
    # The command's path, without the program's name.
    command_path = list[str]()
    ctx = error.ctx
    while ctx is not None and ctx.parent is not None:
        command_path.insert(0, ctx.command.name or "")
        ctx = ctx.parent
    advice = _ADVICE.get(" ".join(command_path), {})
    message = error.format_message()
    # Click quotes a rejected word, and puts extra arguments in parentheses.
    has_extra = type(error) is click.UsageError and any(f"({word}" in message for word in words)
    if command_path in (["cluster", "drain"], ["cluster", "undrain"]) and has_extra:
        hint = "name several nodes as one host list, such as n2,n3 or 'gpu-[01-04]'"
        return click.UsageError(f"{message}; {hint}", error.ctx)

    parameter = error.param.name if isinstance(error, click.BadParameter) and error.param else ""
    if remedy := _FOR_BAD_VALUES.get((" ".join(command_path), parameter or "")):
        return click.UsageError(f"{message} {remedy}", error.ctx)
    if command_path == ["jobs"] and has_extra:
        return click.UsageError(f"{message}; use {_SHOW}, or see `esnode job --help`", error.ctx)

    if (
        command_path == ["job", "time"]
        and isinstance(error, click.NoSuchOption)
        and error.option_name[1:].isdigit()
    ):
        hint = "to shorten a limit, give the whole run time: `esnode job time 90m JOB`"
        return click.UsageError(f"DURATION cannot be negative; {hint}", error.ctx)
    if command_path in ([], ["job"]) and any(map(_SIGNAL_OPTION.fullmatch, words)):
        advice = {**advice, **dict.fromkeys(("kill", "scancel", "cancel"), _SIGNAL)}

    first_clause, _, _ = message.partition(";")
    for argument in words:
        word, _, _ = argument.partition("=")
        if word in advice and (f"'{word}'" in first_clause or f"({word}" in first_clause):
            kind = _kind_of(word, error.ctx)
            return click.UsageError(f"no {kind} {word!r}; use {advice[word]}", error.ctx)
    return error


def _kind_of(word: str, ctx: click.Context | None) -> str:
    if word.startswith("-"):
        return "option"
    return "command" if ctx is not None and isinstance(ctx.command, click.Group) else "value"
