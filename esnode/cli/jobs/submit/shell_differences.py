"""Says at a submission how the job will differ from the same command in the caller's shell.

Apart from the directory, these are heuristics on the command and its own scripts.
They only add notes.
"""

import os
import re
import stat
from collections.abc import Iterator, Sequence

from cluster.base import system
from esnode.base.inputs.errors import shortened
from esnode.cli.jobs.submit.command_files import launch_code, script_texts
from esnode.cli.jobs.submit.sbatch import ignored_note
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.gpu_options import without_comments
from esnode.jobs.model.own_port import PORT_VARIABLE
from esnode.jobs.model.several_nodes import is_node_count_unknown
from esnode.jobs.model.spec import JobSpec
from esnode.views.text.text import one_line

LINE_CHARACTERS_MAX = 2000
"""Bounds the time of the patterns on a script with embedded data."""
_LONG_STRING = re.compile(r"(?ms)(?P<start>^[ \t]*r?)?(?P<quote>\"{3}|'{3}).*?(?:(?P=quote)|\Z)")
"""A string in triple quotes. Only one that begins its line has a `start`."""
_NEEDS_TERMINAL = re.compile(
    r"((ba|da|z|k|c|tc|fi)?sh|i?python[\d.]*|R|julia|node|tmux|screen)( +(-[il]+|--login))*"
    r"|(vim?|nvim|nano|emacs|less|h?top|nvtop|nvitop|watch|gdb|cuda-gdb|ollama +run)( .*)?"
)
START = r"(?:^|[;&|(]|\b(?:then|do|exec|nohup|time|run) )[ \t]*(?:\w+=\S* +)*(?:[\w./~-]*/)?"
"""Matches the text before a program's name in a shell script."""
_REST = r"(?:[^\n;|&]|\\\n)*"
_PROMPTS = (
    START + r"(read +-\w*[ps]|(?:huggingface-cli|hf auth|wandb) login *$)",
    r"(?<![\w.])(input\(|getpass\(|getpass\.getpass\(|breakpoint\(\)|i?pdb\.set_trace\(\))",
    r"(/dev/tty\b|-m +i?pdb\b)",
    r"\b((?:docker|podman) +run" + _REST + r"? -(?:it|ti))\b",
)
_PRIVILEGED = (START + r"(sudo|su|pkexec|doas) ",)
_USES_SSH = (START + r"(ssh|scp|sftp|git +(?:push|pull|fetch)) ", r"\b(git@[\w.-]+):")
_FIXED_PORTS = (
    r"""(--(?:[a-z]+[_-])*port[= ]+[1-9]\d{3,4})\b""",
    r"""\b(MASTER_PORT(?:["']\] *= *|=)["']?[1-9]\d{3,4})\b""",
    r"""((?:tcp://|--rdzv[_-]endpoint[= ]+|--bind[= ]+)(?:localhost|[\d.]+):[1-9]\d{3,4})\b""",
    r"\b(\w*PORT(?:=|:-)[1-9]\d{3,4})\b(?<!MASTER_PORT:-\d{5})",
    r"\b(port *= *[1-9]\d{3,4})\b",
    r"\b(?:docker|podman) +run" + _REST + r"? ((?:-p|--publish)[= ]*[\d.:]*\d:\d+)",
    r"\b(http\.server(?: +[1-9]\d*)?)(?! +[\"$0])(?: |$)",
    START + r"(vllm +serve|llama-server|ollama +serve|uvicorn|gunicorn|mlflow +(?:ui|server)"
    r"|text-generation-launcher|tritonserver|ray +start +--head)\b(?!" + _REST + r"(?:port|:\$))",
    r"-m +(sglang\.launch_server|vllm\.entrypoints\S*)(?!" + _REST + "--port)",
    r"(--rdzv[_-]backend[= ]+c10d)(?![\s\S]*(?:endpoint|standalone))",
)
_LAUNCHERS = (START + r"(deepspeed|accelerate +launch) (?!" + _REST + r"port)",)
"""The agent gives these a port on the command line, but not inside a script."""
_UNWRAPPED_APPTAINER = (
    r"\b((?:module +(?:load|add)|ml)\b[^\n;]*\b(?i:apptainer|singularity))\b",
    r"(/(?:apptainer|singularity)) +(?:exec|run)\b",
)


def directory_note(spec: JobSpec) -> str:
    """Say that the job's files do not go to the caller's directory, if so."""
    if spec.workdir or container_command(spec.command):
        return ""
    return (
        "the job runs in a private directory on its node; `esnode job show` prints the path. "
        "To choose a directory, add `--workdir DIR`."
    )


def shell_differences(spec: JobSpec) -> Iterator[str]:
    """Yield a note for each difference. The job must have been built from this process."""
    texts = script_texts(spec.command)
    if note := ignored_note(texts, spec):
        yield note
    lines = without_comments("\n".join(map(_without_docstrings, texts))).splitlines()
    scripts = "\n".join(line[:LINE_CHARACTERS_MAX] for line in lines)
    words = [os.path.basename(spec.command[0]), *spec.command[1:]]
    line = " ".join(words)[:LINE_CHARACTERS_MAX]
    text = f"{line}\n{scripts}"
    if not spec.is_interactive:
        yield from _without_terminal(spec, line, text)
    if path := next((word for word in words if re.search(r"(^|=)/dev/fd/\d\d", word)), ""):
        yield f"{path} exists only in your shell. Write the data to a file, and pass that."
    if os.geteuid() != 0 and (code := _find(_PRIVILEGED, text)):
        yield f"`{code}` will fail, because a job cannot gain privileges."
    if "SSH_AUTH_SOCK" in os.environ and (code := _find(_USES_SSH, text)):
        yield f"`{code}` cannot use your ssh-agent in a job. It needs a key without a passphrase."
    caller = caller_process(dict(spec.environment))
    if caller.uses_outside_session:
        yield (
            "the job uses a tmux or screen session that it does not start. Its windows run "
            "outside the job, without the job's GPUs or limits."
        )
    # The parts of a training on several nodes need a fixed port.
    is_alone = not caller.has_several_nodes
    if not is_alone and is_node_count_unknown(launch_code(spec.command), dict(spec.environment)):
        yield (
            "the training may span several nodes, so its launcher keeps its usual port, which "
            f"another job may hold. On one node, give the launcher the port ${PORT_VARIABLE}."
        )
    if is_alone and (code := _find(_LAUNCHERS, scripts)):
        option = "--master_port" if code == "deepspeed" else "--main_process_port"
        yield (
            f"`{code}` uses port 29500, which another job on the node may hold. In the script, "
            f'add {option} "$MASTER_PORT".'
        )
    if is_alone and not line.startswith("jupyter") and (code := _find(_FIXED_PORTS, text)):
        is_launcher = re.search("(?i)master.port|main.process|rdzv|tcp:", text)
        yield (
            f"`{code}` means a fixed port, which another job on the node may hold. Each job has a "
            f"free port in ${'MASTER_PORT' if is_launcher else PORT_VARIABLE}."
        )
    if "_VISIBLE_DEVICES=" in scripts and (code := _find(_UNWRAPPED_APPTAINER, scripts)):
        yield (
            f"after `{code}`, a container gets all of the job's GPUs. To choose among them, set "
            "APPTAINERENV_CUDA_VISIBLE_DEVICES and SINGULARITYENV_CUDA_VISIBLE_DEVICES."
        )


def _without_docstrings(text: str) -> str:
    """A docstring often shows a command, such as a launch on two nodes, that does not run."""
    return _LONG_STRING.sub(lambda match: match[0] if match["start"] is None else "", text)


def _without_terminal(spec: JobSpec, line: str, text: str) -> Iterator[str]:
    """Yield the notes that do not apply to an interactive job."""
    is_container = container_command(spec.command) is not None
    if _has_input():
        yield "a job gets no standard input. To read a file, write `-- sh -c 'COMMAND < FILE'`."
    elif _NEEDS_TERMINAL.fullmatch(line):
        yield f"`{shortened(line)}` needs a terminal, which this job lacks. Add --interactive."
    elif not is_container and (code := _find(_PROMPTS, text)):
        yield f"`{code}` needs a keyboard, which this job lacks. If it runs, add --interactive."


def _find(patterns: Sequence[str], text: str) -> str:
    matches = (re.search(pattern, text, re.MULTILINE) for pattern in patterns)
    return next((quoted(match[1]) for match in matches if match), "")


def quoted(code: str) -> str:
    """Shorten a piece of shell code to one line for a message."""
    return one_line(shortened(" ".join(code.split())))


def _has_input() -> bool:
    """Whether unread data waits on standard input, from a file or a pipe."""
    import termios  # imported late: Windows lacks it

    try:
        mode = os.fstat(0).st_mode
        is_redirected = stat.S_ISREG(mode) or stat.S_ISFIFO(mode)
        count = bytearray(4)
        if is_redirected:
            system.ioctl(0, termios.FIONREAD, count)
        return any(count)
    except OSError:
        return False
