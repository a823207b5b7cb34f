"""Corrects the options by which a command would choose GPUs that its job was not given. No I/O.

A command line that was written for a whole machine names GPUs by the machine's numbers. In a job,
such an option is taken to mean only how many of the job's GPUs to use.

Sources: DeepSpeed's `launcher/runner.py`, Accelerate's `commands/launch.py`, and enroot's manual.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

UUIDS_VARIABLE = "ESNODE_JOB_GPU_UUIDS"
"""Names the job's GPUs in a form that also holds outside the job."""
GPU_VARIABLES = (
    "CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES",
    "ZE_AFFINITY_MASK", "ZE_ENABLE_PCI_ID_DEVICE_ORDER", "ZE_FLAT_DEVICE_HIERARCHY", UUIDS_VARIABLE,
)  # fmt: skip
"""The variables that keep a job on its GPUs."""
_SELECTING_VARIABLE = r"(?:CUDA|ROCR|HIP)_VISIBLE_DEVICES"
_ASSIGNMENT = re.compile(
    rf"((?:--env=|APPTAINERENV_|SINGULARITYENV_)?({_SELECTING_VARIABLE})=)((?:\d|GPU-)[\w,-]*)"
)
"""Matches a word such as `CUDA_VISIBLE_DEVICES=2,3` or `--env=HIP_VISIBLE_DEVICES=0`.

The groups are the text up to the value, the variable's name, and the list of GPUs.
"""
_UNSETS = re.compile(rf"(?:-u|--unset) {_SELECTING_VARIABLE}")
_DEEPSPEED_COUNTS = ("--num_gpus", "--num_accelerators")
_ACCELERATE_IDS = ("--gpu_ids", "--gpu-ids")
_DEEPSPEED_SWITCHES = (
    "--module", "--no_python", "--no_local_rank", "--no_ssh", "--no_ssh_check", "--force_multi",
    "--save_pid", "--elastic_training", "--bind_cores_to_rank", "-q", "--quiet",
)  # fmt: skip
_SAME_COMMAND = r"(?:[^\n;|&]|\\\n)*?"
"""Matches further text of one shell command, including continued lines."""
_CHOICES_IN_SCRIPTS = (
    # An assignment of anything but an empty value, -1, or a part of the job's own variables.
    # Trying `environ[` from inside each word would take quadratic time on embedded data.
    rf"""(?:(?<!\w)\w*\[["'])?{_SELECTING_VARIABLE}(?:["']\] *= *(?!=)|=)"""
    rf"""(?:(?=["']?\d)|(?![^\n;]*(?:_VISIBLE_DEVICES|{UUIDS_VARIABLE})))"""
    r"""["']?[\w$][^\s;]*""",
    rf"(?:\bunset|\benv +-u) +{_SELECTING_VARIABLE}",
    rf"\bdeepspeed {_SAME_COMMAND}--(?:num_gpus|num_accelerators|include|exclude)\b",
    r"--gpu[_-]ids[= ]+\d[\d,]*",
    rf"\benroot +start\b(?!{_SAME_COMMAND}_VISIBLE_DEVICES)",
)
_CONTAINER_REQUEST = re.compile(
    r"(?:--gpus[= ]|nvidia\.com/gpu=|NVIDIA_VISIBLE_DEVICES=)"
    r"""[ "'\\]*(?:device=["'\\]*)?(?:all\b|\d[\d,]*|\$\{?CUDA_VISIBLE_DEVICES\}?)"""
)
"""Matches a request for all GPUs, for a number of them, or for GPUs by their indexes."""
_CONTAINER_RUN = re.compile(
    r"\b(?:docker|podman) +(?:container +)?(?:run|create)\b(?:\\\n|[^\n;|&])*"
)
_COMPOSE = re.compile(rf"\b((?:docker|podman)[ -]+compose){_SAME_COMMAND}\s(?:up|run)\b")


class Choice(NamedTuple):
    """An option that chooses GPUs, at `command[start:stop]`."""

    start: int
    stop: int
    gpus_count: int | None
    """None if the option does not say how many GPUs it leaves."""
    prefix: str
    """What precedes the list of GPUs in the corrected option."""
    variable: str = "CUDA_VISIBLE_DEVICES"


def on_own_gpus(command: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """Return the command, with the GPUs of the job's variables in every option that chooses any."""
    words = list(command)
    for choice in sorted(_choices(command), reverse=True):
        # HIP also reads CUDA's variable, and counts within the GPUs that ROCr shows.
        own = environment.get(choice.variable) or environment.get("HIP_VISIBLE_DEVICES")
        gpus = own.split(",") if own else []
        if choice.gpus_count is None or choice.gpus_count > len(gpus):
            continue  # `uncorrectable_choice` has refused it, and the user insisted
        # `--include` for all of the job's GPUs is what DeepSpeed does anyway, so it is dropped.
        is_default = choice.prefix.startswith("--include") and choice.gpus_count == len(gpus)
        corrected = choice.prefix + ",".join(gpus[: choice.gpus_count])
        words[choice.start : choice.stop] = [corrected] if choice.prefix and not is_default else []
    start = after(words, "accelerate", "launch")
    if start is not None and not any(word.startswith(_ACCELERATE_IDS) for word in words):
        words.insert(start, "--gpu_ids=all")  # or its configuration file would choose the GPUs
    if (start := after(words, "enroot", "start")) is not None:  # enroot clears the environment
        names = (name for name in GPU_VARIABLES if name in environment)
        words[start:start] = [word for name in names for word in ("--env", name)]
    return words


def uncorrectable_choice(command: Sequence[str], gpus_count: int) -> str:
    """Say which option would take GPUs beyond the job's; empty if none would."""
    for choice in _choices(command):
        option = " ".join(command[choice.start : choice.stop])
        if choice.gpus_count is None:
            return f"`{option}` would override the job's GPUs. Remove it, and use --gpus N"
        if choice.gpus_count > gpus_count:
            return (
                f"`{option}` would use GPUs that the job was not given: it has {gpus_count}. "
                f"Remove it, or submit with --gpus {choice.gpus_count}"
            )
    return ""


def choice_in_script(text: str) -> str:
    """Return the code by which a script seems to choose its own GPUs; empty if there is none."""
    code = without_comments(text)
    matches = (re.search(pattern, code) for pattern in _CHOICES_IN_SCRIPTS)
    return next((" ".join(match[0].replace("\\\n", "").split()) for match in matches if match), "")


def container_choice_in_script(text: str) -> str:
    """Return the words by which a script's container may get other GPUs; empty if there is none.

    The container engine runs outside the job, so it counts all of the node's GPUs.
    """
    code = without_comments(text)
    if UUIDS_VARIABLE not in code and (match := _COMPOSE.search(code)):
        return match[1]  # its GPUs are in a file, which no wrapper translates
    for command in _CONTAINER_RUN.findall(code):
        if UUIDS_VARIABLE not in command and (match := _CONTAINER_REQUEST.search(command)):
            return re.sub(r"""["'\\]""", "", match[0])
    return ""


def without_comments(text: str) -> str:
    """Remove the lines of a script that are only a comment."""
    return "\n".join(line for line in text.splitlines() if not line.lstrip().startswith("#"))


def _choices(command: Sequence[str]) -> Iterator[Choice]:
    """Yield each place where the command selects GPUs: in a variable, or a launcher's option."""
    for position, word in enumerate(command):
        if match := _ASSIGNMENT.fullmatch(word):
            yield Choice(position, position + 1, _count(match[3]), match[1], match[2])
        elif _UNSETS.fullmatch(" ".join(command[position : position + 2])):
            yield Choice(position, position + 2, None, "")
    if (start := after(command, "deepspeed")) is not None:
        yield from _deepspeed_choices(command, start)
    if (start := after(command, "accelerate", "launch")) is not None:
        for position in range(start, len(command)):
            name, value, stop = _option_at(command, position)
            if name.endswith(".py"):
                # The words after the script's name are the script's own options.
                break
            if name in _ACCELERATE_IDS and value != "all":
                yield Choice(position, stop, _count(value), f"{name}=")


def _deepspeed_choices(command: Sequence[str], position: int) -> Iterator[Choice]:
    """Yield DeepSpeed's options that select GPUs, starting at the word at `position`.

    With any of these options, DeepSpeed ignores `CUDA_VISIBLE_DEVICES` or refuses to start.
    """
    prefix = "--include=localhost:"
    while position < len(command) and command[position].startswith("-"):
        if command[position] in _DEEPSPEED_SWITCHES:
            position += 1
            continue
        name, value, stop = _option_at(command, position)
        if name in _DEEPSPEED_COUNTS and value.isdecimal() and len(value) < 6:
            yield Choice(position, stop, int(value), prefix)
        elif name in ("-i", "--include", "-e", "--exclude"):
            # Only an include list for one host, such as `localhost:0,1`, gives a count.
            slots = re.fullmatch(r"[^:@]+:([\d,]+)", value) if "i" in name[:3] else None
            yield Choice(position, stop, _count(slots[1]) if slots else None, prefix)
        elif (name, value) == ("--num_nodes", "1"):
            yield Choice(position, stop, 0, "")
        position = stop


def _option_at(command: Sequence[str], position: int) -> tuple[str, str, int]:
    """Return the name and value of an option that takes one, and the position after it."""
    name, has_value, value = command[position].partition("=")
    if has_value:
        return name, value, position + 1
    return name, "".join(command[position + 1 : position + 2]), position + 2


def after(command: Sequence[str], program: str, *verb: str) -> int | None:
    """Return where a program's arguments begin, even behind a wrapper such as `uv run`."""
    found = None
    for position, word in enumerate(command):
        start = position + 1 + len(verb)
        if word.endswith(".py"):  # the rest are the arguments of a script
            break
        if word.rpartition("/")[2] == program and tuple(command[position + 1 : start]) == verb:
            found = start  # the last one: `conda run -n deepspeed deepspeed`
    return found


def _count(gpus: str) -> int:
    return len([gpu for gpu in gpus.split(",") if gpu])
