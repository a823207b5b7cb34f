"""Reads the `#SBATCH` lines of a script, and finds the submission that asks for the same.

esnode applies none of these lines. A job that would succeed wrongly without them is refused: one
that lacks its GPUs, or an array's index. Only the lines decide, never the rest of the script.
"""

import contextlib
import os
import re
import shlex
import sys
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise, takewhile

from esnode.base.inputs.errors import shortened, shortened_list
from esnode.base.text import counted
from esnode.cli.jobs.submit.caller_directory import LINE_SHELL, shell_scripts
from esnode.cli.jobs.submit.run_scripts import commands_with_scripts
from esnode.cli.jobs.submit.submit_options import SubmitOptions
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.spec import JobSpec
from esnode.views.text.text import one_line

_DIRECTIVE = re.compile(r"(?m)^#SBATCH[ \t]+([^#\n]*)")
_OPTION = re.compile(r"(?:^|\s)(--[\w-]+|-\w)(?:[= ]*([^\s-]\S*))?")
_GPU_RESOURCE = re.compile(r"(?:^|,)(?:gres[:/])?gpu(?:[:=]([^,]*))?(?:,|$)")
_INDEX_RANGE = re.compile(r"([0-9]{1,9})(?:-([0-9]{1,9})(?::([1-9][0-9]{0,8}))?)?")
_HEADER_CHARACTERS_MAX = 65_536
_SHOWN_MAX = 12
_AT_MOST_MAX = 100
_INDEX_VARIABLE = "SLURM_ARRAY_TASK_ID"
_SETS_INDEX = re.compile(rf"{_INDEX_VARIABLE}=\S")
_DIRECTORY_VARIABLE = "SLURM_SUBMIT_DIR"
"""Without it, `cd $SLURM_SUBMIT_DIR` enters the home folder. `SLURM_JOB_ID` must stay unset,
because libraries would then expect Slurm."""
_ARRAY_OPTIONS = ("--array", "-a")
SLURM_ADVICE = {
    **dict.fromkeys(
        _ARRAY_OPTIONS,
        "For an array, write one command on each line of a file, and use --each FILE. "
        "--at-most N replaces %N.",
    ),
    **dict.fromkeys(
        ("--dependency", "-d"), "Use --after JOB for afterok, and --after-any JOB for afterany."
    ),
}
"""For the options whose values cannot be translated."""
_GPU_COUNTS = ("--gpus", "-G", "--gpus-per-node", "--gpus-per-socket", "--gpus-per-task")
_GPU_RESOURCES = ("--gres", "--tres-per-task")
_TASK_COUNTS = ("--ntasks-per-node", "--ntasks", "-n")
_EQUIVALENTS = {
    **dict.fromkeys((*_GPU_COUNTS, *_GPU_RESOURCES), "--gpus"),
    **dict.fromkeys(("--time", "-t"), "--time"),
    **dict.fromkeys(("--cpus-per-task", "-c"), "--cpus"),
    **dict.fromkeys(("--job-name", "-J"), "--name"),
    **dict.fromkeys(("--output", "-o"), "--log"),
    **dict.fromkeys(("--chdir", "-D"), "--workdir"),
    "--mem": "--mem",
}
_GIVEN_AS = {
    "--gpus": "gpus",
    "--time": "time_limit",
    "--cpus": "cpus",
    "--name": "name",
    "--log": "log_path",
    "--workdir": "workdir",
    "--mem": "memory",
    "--at-most": "at_most",
}
"""The key of each option in `SubmitOptions`."""


def refuse_unmet_requests(spec: JobSpec, given: SubmitOptions, job_file: str | None) -> None:
    """Exit with a usage error if the job lacks the GPUs or the index that its scripts ask for."""
    for path, has_index in _started_scripts(spec):
        requests = _requests(_header(path))
        gpus_count = int(_equivalents(requests).get("--gpus", 0))
        lacks_gpus = gpus_count > 0 and not spec.gpu_count and given["gpus"] is None
        lacks_index = bool(_array_of(requests)) and not has_index
        if not (lacks_gpus or lacks_index):
            continue
        missing = [counted(gpus_count, "GPU")] if lacks_gpus else []
        missing += ["an array"] if lacks_index else []
        # A job file and the file of a sweep already have their commands.
        is_sweep = given.get("is_sweep", False)
        has_command = (is_sweep or job_file is not None) and not lacks_index
        typed = _typed_options(None if has_command else job_file)
        command = _submission(
            requests,
            given,
            typed if has_command else _without_each(typed),
            () if has_command else spec.command,
            is_array=lacks_index,
        )
        alternatives = ["To run it on the CPU, add --gpus 0."] if lacks_gpus else []
        if lacks_index and is_sweep:
            alternatives.append(
                "That command runs the whole array for this line. To run one task on each line, "
                f"begin each line with 'export {_INDEX_VARIABLE}=INDEX;', and add "
                f'--env {_DIRECTORY_VARIABLE}="$PWD".'
            )
        elif lacks_index:
            alternatives.append(
                f"To run one task, add --env {_INDEX_VARIABLE}=INDEX "
                f'--env {_DIRECTORY_VARIABLE}="$PWD".'
            )
        message = (
            f"{os.path.basename(path)} asks for {' and '.join(missing)} in its #SBATCH lines, "
            f"which esnode does not apply. Use `{command}`. {' '.join(alternatives)}"
        )
        fail(one_line(message), code=EXIT_USAGE)


def command_for_script(file: str, given: SubmitOptions) -> str:
    """Return the submission of a script, with the options of its `#SBATCH` lines and the user's."""
    command = ["python" if file.endswith(".py") else "bash", file]
    requests = _requests(_header(file))
    typed = _typed_options(file)
    if "--gpus" not in _equivalents(requests) and given["gpus"] is None:
        typed = ["--gpus", "1", *typed]
    return _submission(requests, given, typed, command, is_array=bool(_array_of(requests)))


def ignored_note(scripts: Iterable[str], spec: JobSpec) -> str | None:
    """Name the lines for which the job has no option of its own; None if there are none."""
    met = {
        "--name": spec.name,
        "--gpus": spec.gpu_count,
        "--time": spec.time_limit_seconds,
        "--cpus": spec.cpu_count,
        "--mem": spec.memory_bytes,
        "--log": spec.log_copy_path,
    }

    def is_met(name: str) -> bool:
        return (
            _has_index(spec)
            if name in _ARRAY_OPTIONS
            else bool(met.get(_EQUIVALENTS.get(name, "")))
        )

    all_lines = [line for text in scripts for line in _directives(text)]
    lines = [line for line in all_lines if not all(map(is_met, _requests([line])))]
    lacks_directory = bool(all_lines) and _DIRECTORY_VARIABLE not in dict(spec.environment)
    sentences = []
    if lines:
        listed = shortened_list([shortened(line) for line in lines], _SHOWN_MAX, is_literal=True)
        sentences.append(f"#SBATCH lines are ignored: {listed}.")
    requests = {name: value for name, value in _requests(lines).items() if not is_met(name)}
    if options := _equivalents(requests):
        sentences.append(f"The options for them are `{shlex.join(_words(options))}`.")
    sentences += dict.fromkeys(SLURM_ADVICE[name] for name in requests if name in SLURM_ADVICE)
    if lacks_directory:
        sentences.append(
            f"Slurm's variables are not set. If the script uses {_DIRECTORY_VARIABLE}, add "
            f'`--env {_DIRECTORY_VARIABLE}="$PWD"`.'
        )
    return " ".join(sentences) or None


def _directives(text: str) -> list[str]:
    """Return the text after each `#SBATCH`."""
    return [line.strip() for line in _DIRECTIVE.findall(text) if line.strip()]


def _header(path: str) -> list[str]:
    """Return the lines that Slurm would read: those before the first command. Source: sbatch(1)."""
    text = ""
    if os.path.isfile(path):  # opening a pipe would block
        with contextlib.suppress(OSError), open(path, errors="replace") as file:
            text = file.read(_HEADER_CHARACTERS_MAX)
    comments = takewhile(lambda line: line.strip()[:1] in ("", "#"), text.splitlines())
    return _directives("\n".join(comments))


def _requests(lines: Iterable[str]) -> dict[str, str]:
    """Return the value of each of Slurm's options."""
    return {name: text.strip("\"'") for name, text in _OPTION.findall(" ".join(lines))}


def _equivalents(requests: Mapping[str, str]) -> dict[str, str]:
    """Return the options of `job submit` that ask for the same."""
    options = {}
    for name, value in requests.items():
        option = _EQUIVALENTS.get(name)
        if option == "--gpus" and value:
            if (count := _gpus_count(name, value, requests)) is not None:
                options[option] = str(count)
        elif option and value:
            options[option] = _translated(option, value)
    return options


def _gpus_count(name: str, value: str, requests: Mapping[str, str]) -> int | None:
    """Return None for another resource than GPUs. A value is `[MODEL:]COUNT`, or only a model."""
    if name in _GPU_RESOURCES:
        if not (match := _GPU_RESOURCE.search(value)):
            return None
        value = match[1] or ""
    count = _number(re.split("[:=]", value.partition(",")[0])[-1])
    if name.endswith("-per-task"):
        count *= _number(next((requests[one] for one in _TASK_COUNTS if one in requests), ""))
    return count


def _number(text: str) -> int:
    return int(text) if re.fullmatch("[0-9]{1,9}", text) else 1


def _translated(option: str, value: str) -> str:
    if option == "--time" and value.isdecimal():
        return f"{value}m"
    if option == "--time" and re.fullmatch(r"\d+:\d+", value):
        return f"{value.replace(':', 'm')}s"
    if option == "--log":  # each run of an array is a job, so these all stand for the job's ID
        return re.sub(r"%\d*[AJja](?:[_.-]%\d*a)?", "%j", value)
    if option == "--mem" and value.isdecimal():
        return f"{value}MiB"
    return value


def _array_of(requests: Mapping[str, str]) -> list[range]:
    """Return the indexes of `--array=0-15:4,20%2`; none if Slurm would refuse the value."""
    parts = _array_text(requests).partition("%")[0].split(",")
    matches = [match for part in parts if (match := _INDEX_RANGE.fullmatch(part))]
    ranges = [range(int(one[1]), int(one[2] or one[1]) + 1, int(one[3] or 1)) for one in matches]
    return ranges if len(ranges) == len(parts) and all(ranges) else []


def _array_text(requests: Mapping[str, str]) -> str:
    return next((requests[name] for name in _ARRAY_OPTIONS if name in requests), "")


def _has_index(spec: JobSpec) -> bool:
    is_in_command = any(map(_SETS_INDEX.search, spec.command))
    return is_in_command or bool(dict(spec.environment).get(_INDEX_VARIABLE))


def _started_scripts(spec: JobSpec) -> list[tuple[str, bool]]:
    """Return each script that the command runs, and whether the script gets an array's index.

    An assignment reaches only its own command, so `INDEX=1 source env.sh && bash train.sh` and
    `INDEX=1; bash train.sh` give the script none.
    """
    if container_command(spec.command):
        return []
    codes = shell_scripts(spec.command)
    is_exported = bool(dict(spec.environment).get(_INDEX_VARIABLE)) or any(
        _SETS_INDEX.search(word) for word in spec.command if word not in codes
    )
    scripts = []
    # In a private directory, only absolute names refer to existing files.
    with contextlib.suppress(OSError), contextlib.chdir(spec.workdir or "/"):
        for words, script in commands_with_scripts(spec.command):
            is_exported = is_exported or _exports_index(words)
            if script:
                scripts.append((script, is_exported or any(map(_SETS_INDEX.search, words))))
    return scripts


def _exports_index(words: Sequence[str]) -> bool:
    if words[0] == "set":
        return "allexport" in words or any(re.fullmatch(r"-\w*a\w*", word) for word in words)
    # The words of `INDEX=$(cat n) bash train.sh` end at the bracket, so the script seems separate.
    # The same happens if the bracket is in a later assignment, as in `INDEX=1 OUT=$(date) bash`.
    if words[-1].endswith("$") and any(map(_SETS_INDEX.search, words)):
        return True
    is_export = "export" in words or "declare" in words
    return is_export and any(word == _INDEX_VARIABLE or _SETS_INDEX.match(word) for word in words)


def _submission(
    requests: Mapping[str, str],
    given: SubmitOptions,
    typed: Sequence[str],
    command: Sequence[str],
    *,
    is_array: bool,
) -> str:
    """Return a shell's command with the user's options, and those that the script adds to them."""
    options = _equivalents(requests)
    variables = {_DIRECTORY_VARIABLE: os.getcwd()} if requests else {}
    indexes = _array_of(requests) if is_array else []
    if indexes:
        variables |= {
            "SLURM_ARRAY_TASK_COUNT": str(sum(map(len, indexes))),
            "SLURM_ARRAY_TASK_MIN": str(min(part[0] for part in indexes)),
            "SLURM_ARRAY_TASK_MAX": str(max(part[-1] for part in indexes)),
        }
        if 0 < _number(_array_text(requests).partition("%")[2] or "0") <= _AT_MOST_MAX:
            options["--at-most"] = _array_text(requests).partition("%")[2]
    typed_values: Mapping[str, object] = given
    words = _words(
        {one: options[one] for one in options if typed_values.get(_GIVEN_AS[one]) is None}
    )
    typed_variables = {text.partition("=")[0] for text in given.get("env", ())}
    for name, value in variables.items():
        words += [] if name in typed_variables else ["--env", f"{name}={value}"]
    start = shlex.join(["esnode", *_typed_before_job(), "job", "submit", *words, *typed])
    if indexes:
        return f"{_print_lines(indexes, command)} | {start} --each -"
    return f"{start} -- {shlex.join(command)}" if command else start


def _print_lines(indexes: Sequence[range], command: Sequence[str]) -> str:
    """Return a shell's command that prints a line of `--each` for each index."""
    assignment, line = f"{_INDEX_VARIABLE}=%s", shlex.join(command)
    if tuple(command[:-1]) == LINE_SHELL:  # the user's own line of `--each`
        assignment, line = f"export {assignment};", command[-1]
    line = line.replace("\\", "\\\\").replace("%", "%%")
    template = shlex.quote(f"{assignment} {line}\\n")
    return f"printf {template} {' '.join(map(_print_indexes, indexes))}"


def _print_indexes(part: range) -> str:
    if len(part) == 1:
        return str(part.start)
    step = "" if part.step == 1 else f"{part.step} "
    return f"$(seq {part.start} {step}{part[-1]})"


def _words(options: Mapping[str, str]) -> list[str]:
    return [word for pair in options.items() for word in pair]


def _without_each(typed: Sequence[str]) -> list[str]:
    return [
        word
        for before, word in pairwise(("", *typed))
        if "--each" not in (before, word.partition("=")[0])
    ]


def _typed_before_job() -> list[str]:
    """Return the user's global options, which may select the agent."""
    return sys.argv[1 : sys.argv.index("job")] if "job" in sys.argv else []


def _typed_options(file: str | None) -> list[str]:
    """Return the user's words between `submit` and the command, other than `file`."""
    words = sys.argv[sys.argv.index("submit") + 1 :] if "submit" in sys.argv else []
    return [word for word in takewhile(lambda word: word != "--", words) if word != file]
