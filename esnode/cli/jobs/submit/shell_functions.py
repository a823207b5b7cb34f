"""Warns of commands that are functions of an interactive shell, and so do not exist in a job.

A script usually continues after such a command has failed, and then runs in the wrong environment.
"""

import contextlib
import os
import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from esnode.cli.jobs.submit.command_files import shell_code
from esnode.cli.jobs.submit.shell_differences import LINE_CHARACTERS_MAX, START, quoted
from esnode.jobs.model.gpu_options import without_comments
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.variable_names import with_real_names


class _Function(NamedTuple):
    call: str
    definition: str
    """Matches the code by which a script defines the function itself."""
    remedy: str


_FUNCTIONS = (
    _Function(
        "conda +activate",
        r"conda\.sh|shell\.\w+\W+hook|(conda|forge)\w*/bin/activate|source +activate",
        'eval "$(conda shell.bash hook)"',
    ),
    _Function("mamba +activate", r"mamba\.sh|shell +hook", 'eval "$(mamba shell hook -s bash)"'),
    _Function(
        "micromamba +activate", r"mamba\.sh|shell +hook", 'eval "$(micromamba shell hook -s bash)"'
    ),
    _Function("pyenv +(?:activate|shell)", "pyenv +init", 'eval "$(pyenv init -)"'),
    _Function("workon", r"virtualenvwrapper\w*\.sh", "source virtualenvwrapper.sh"),
    _Function("nvm +use", r"nvm\.sh", "source ~/.nvm/nvm.sh"),
    _Function(
        "spack +(?:load|env +activate)(?! +--sh)",
        r"setup-env\.sh",
        'source "$SPACK_ROOT/share/spack/setup-env.sh"',
    ),
)
_IS_INTERACTIVE = re.compile(r"\b(ba|z)sh +(-\w+ +){0,3}-[a-z]*i[a-z]*\b")
_READS_BASHRC = re.compile(r"\.bashrc\b|\.bash_profile\b|\bbash +(-[a-z]*l[a-z]*|--login)\b")
_RETURNS_EARLY = re.compile(r'case "?\$-"? in|(\$-|\$\{?PS1).{0,80}\breturn\b')
"""Debian's and Ubuntu's `.bashrc` do nothing in a shell that is not interactive."""
_BASHRC_CHARACTERS_MAX = 100_000


def missing_functions(spec: JobSpec) -> Iterator[str]:
    """Yield a warning for each function that the job calls without defining it."""
    scripts: dict[str, str] = {}
    with contextlib.suppress(OSError), contextlib.chdir(spec.workdir or os.curdir):
        scripts = shell_code(spec.command)
    shebangs = [text.partition("\n")[0] for text in scripts.values() if text.startswith("#!")]
    code = "\n".join((" ".join(spec.command), *shebangs, *map(without_comments, scripts.values())))
    if _IS_INTERACTIVE.search(code):
        return
    if _READS_BASHRC.search(code):
        code += "\n" + _bashrc_of_a_script()
    variables = with_real_names(dict(spec.environment))
    for function in _FUNCTIONS:
        if f"BASH_FUNC_{function.call.partition(' ')[0]}%%" in variables:
            continue  # the user has exported it
        if not re.search(function.definition, code) and (call := _first_call(function, scripts)):
            yield (
                f"{call} needs a function of your interactive shell, so the job may run in the "
                f"wrong environment. Put `{function.remedy}` before it. That line needs bash."
            )


def _first_call(function: _Function, scripts: Mapping[str, str]) -> str:
    """Quote the first call, with its place; empty if there is none."""
    pattern = re.compile(rf"{START}({function.call}\b[^;&|#]*)")
    for path, text in scripts.items():
        for number, line in enumerate(text.split("\n"), start=1):
            if match := pattern.search(without_comments(line[:LINE_CHARACTERS_MAX])):
                return f"`{quoted(match[1])}`" + (f" ({path}, line {number})" if path else "")
    return ""


def _bashrc_of_a_script() -> str:
    """Return the part of the user's `.bashrc` that runs in a script."""
    try:
        with open(os.path.expanduser("~/.bashrc"), errors="replace") as file:
            text = without_comments(file.read(_BASHRC_CHARACTERS_MAX))
    except OSError:
        return ""
    return _RETURNS_EARLY.split(text, maxsplit=1)[0]
