"""Finds the scripts and configuration files that a command names. These are heuristics.

Relative names are looked up in the current directory. A container's files are not here.
"""

import contextlib
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, pairwise

from esnode.cli.jobs.submit.caller_directory import local_references, shell_scripts
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.gpu_options import without_comments
from esnode.jobs.model.script_arguments import code_with_arguments
from esnode.jobs.process.runnable import local_scripts

_SCRIPT_NAME = re.compile(r"(?i)\.(py|sh|bash|sbatch|slurm|R|jl)$|makefile$|justfile$")
_OTHER_LANGUAGES = (".py", ".R", ".r", ".jl")
_GOES_ON = re.compile(r"[;\n]|\|\||\|.*&&|(?<![&<>|])&(?![&>])")
"""The operators after which a shell runs the next command whatever the last one's result. A pipe
hides the failure of its first program from a later `&&`."""
_INPUT_NAME = re.compile(
    r"(?i)\.(py|sh|bash|R|jl|js|pl|ipynb|ya?ml|toml|json|jsonnet|ini|cfg|conf|gin|env)$"
)
_BEFORE_AN_OUTPUT = re.compile(
    r">|tee|-o|(.*[_.-])?(out|output|save|log|results?|report)([_-]?(file|path|json|to))?"
)
_WORD = re.compile(r""">|[^\s\0"'`=,@;&|<>()]+""")
_SCRIPT_CHARACTERS_MAX = 1_000_000
_SCRIPTS_MAX = 16
_NAMES_MAX = 100
"""Of one script. Each name costs a lookup in each of its folders."""
_FOLDERS_MAX = 4
_INNER_SCRIPT = re.compile(r"(?<![\w./-])/?([\w.][\w./-]{0,200}\.(?:sh|py))\b")
"""Matches a relative path, also after `$(dirname $0)/`. Installed software's scripts stay out."""


def script_texts(command: Sequence[str]) -> list[str]:
    """Return the command's own scripts and Makefile, and the scripts that those name."""
    if container_command(command):
        return []
    return [*shell_scripts(command), *_read_scripts(command).values()]


def shell_code(command: Sequence[str], *, with_unused: bool = False) -> dict[str, str]:
    """Return the command's shell scripts by path. The command line itself has the path ""."""
    if container_command(command):
        return {}
    texts = {"": "\n".join(shell_scripts(command)) or " ".join(command)}
    texts |= _read_scripts(command, with_unused=with_unused)
    return {path: text for path, text in texts.items() if not path.endswith(_OTHER_LANGUAGES)}


def launch_code(command: Sequence[str]) -> str:
    """Return the command line and its shell scripts as one text, with their arguments filled in."""
    scripts = {path: without_comments(text) for path, text in shell_code(command).items() if path}
    return without_comments(code_with_arguments(command, scripts))


def may_ignore_failure(command: Sequence[str], scripts: Sequence[str]) -> bool:
    """Whether the command runs a shell script, or shell code that goes on after a failure.

    What a script contains does not count: `set -e` has too many exceptions.
    """
    return (
        any(path for path in shell_code(command))
        or not all(path.endswith(_OTHER_LANGUAGES) for path in scripts)
        or any(map(_GOES_ON.search, shell_scripts(command)))
    )


def input_files(command: Sequence[str]) -> list[str]:
    """Return the absolute paths of the scripts and configuration files, the main script first."""
    # A used recipe may import a file that only an unused recipe names.
    paths = [*local_scripts(command, os.curdir), *_read_scripts(command, with_unused=True)]
    paths += _input_names([part for word in command for part in word.lstrip("@").split("=")])
    for script, text in shell_code(command, with_unused=True).items():
        words = _WORD.findall(without_comments(text))
        paths += _possible_paths(_input_names(words), script, words)
    return _existing_files(paths)


def included_files(command: Sequence[str]) -> list[str]:
    """Return the absolute paths of the arguments such as `@args.txt`, which are inputs.

    Only the command's own arguments count. In shell code, `curl -d @result` names an output.
    """
    return _existing_files(word[1:] for word in command if word.startswith("@"))


def _possible_paths(names: Iterable[str], script: str, words: Sequence[str]) -> Iterator[str]:
    """Yield each name as it is in each folder that the script with these words may be in."""
    entered = [word for before, word in pairwise(words) if before == "cd"]
    folders = (os.curdir, os.path.dirname(script), *entered[:_FOLDERS_MAX])
    for name in islice((name for name in names if "\0" not in name), _NAMES_MAX):
        yield os.path.expanduser(name)
        relative = re.sub(r"^(\$[\w{}]+)?/", "", name)  # as in `$HERE/config.yaml`
        yield from (os.path.join(os.path.expanduser(folder), relative) for folder in folders)


def _existing_files(paths: Iterable[str]) -> list[str]:
    return list(filter(os.path.isfile, dict.fromkeys(map(os.path.abspath, paths))))


def _input_names(words: Sequence[str]) -> Iterator[str]:
    for before, word in pairwise(("", *words)):
        if _INPUT_NAME.search(word) and not _BEFORE_AN_OUTPUT.fullmatch(before):
            yield word


def _read_scripts(command: Sequence[str], *, with_unused: bool = False) -> dict[str, str]:
    """Return the text of each script file, by path; of a Makefile, only the used recipes."""
    paths = [*local_references(command), *(word for word in command if os.path.isabs(word))]
    texts: dict[str, str] = {}
    while paths and len(texts) < _SCRIPTS_MAX:
        path = os.path.normpath(paths.pop(0))
        if path in texts or not _SCRIPT_NAME.search(path) or not os.path.isfile(path):
            continue
        with contextlib.suppress(OSError), open(path, errors="replace") as file:
            text = file.read(_SCRIPT_CHARACTERS_MAX)
            if path.lower().endswith("makefile") and not with_unused:
                from esnode.cli.jobs.submit.makefiles import used_part  # few commands need it

                text = used_part(text, "\n".join((" ".join(command), *texts.values())))
            texts[path] = text
            if not path.endswith(".py"):
                names = dict.fromkeys(_INNER_SCRIPT.findall(without_comments(texts[path])))
                folders = (os.curdir, os.path.dirname(path))
                paths += [os.path.join(folder, name) for name in names for folder in folders]
    return texts
