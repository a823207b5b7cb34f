"""Selects the caller's environment variables that a job gets.

A spec is stored on disk and sent to other nodes, so secrets are left out unless they are asked for.

The job gets the variables on the list below, and those that the command's own scripts seem to read.
"""

import os
import re
from collections.abc import Collection, Sequence
from fnmatch import fnmatchcase
from typing import NamedTuple

from esnode.cli.job._command_files import script_texts
from esnode.cli.job._secrets import is_secret
from esnode.workloads._model.container_command import container_command, is_client_variable
from esnode.workloads._model.gpu_options import GPU_VARIABLES
from esnode.workloads._model.program import PATH
from esnode.workloads._model.spec_values import RESERVED, RESERVED_PREFIX
from esnode.workloads._process.ports import assigned_variables

_PASSED = (
    # Which programs and libraries run
    "PYTHON*", "VIRTUAL_ENV", "CONDA_*", "MAMBA_*", "PYENV_*", "UV_*", "PIP_*", "PIXI_*",
    "LD_LIBRARY_PATH", "LD_PRELOAD", "LIBRARY_PATH", "CPATH", "CC", "CXX", "JAVA_HOME", "JULIA_*",
    "R_LIBS*", "DOCKER_*", "CONTAINER_*", "CONTAINERS_*", "APPTAINER*", "SINGULARITY*",
    "ENROOT_*", "SHELL", "PKG_CONFIG_PATH", "CMAKE_*",
    # Environment modules: BASH_ENV defines the `module` command in a script
    "BASH_ENV", "MODULEPATH*", "MODULESHOME", "MODULES_*", "LOADEDMODULES", "_LMFILES_", "LMOD_*",
    "__LMOD_*", "__MODULES_*", "_ModuleTable*",
    # Caches, locale and network
    "XDG_*_HOME", "TMPDIR", "LANG", "LC_*", "TZ", "*_PROXY", "*_proxy", "SSL_CERT_*",
    "*_CA_BUNDLE", "AWS_*",
    # GPU runtimes and communication
    "CUDA_*", "CUDNN_*", "CUBLAS_*", "NVIDIA_TF32_OVERRIDE", "NVTE_*", "NCCL_*", "GLOO_*", "UCX_*",
    "OMPI_MCA_*", "FI_*", "ROCM_*", "HSA_*", "MIOPEN_*", "OMP_*", "MKL_*", "OPENBLAS_*",
    # Frameworks, servers and trackers
    "TORCH*", "PYTORCH_*", "TRITON_*", "HF_*", "HUGGING*", "TRANSFORMERS_*", "TOKENIZERS_*",
    "ACCELERATE_*", "DS_*", "PL_*", "TF_*", "XLA_*", "JAX_*", "KERAS_*", "RAY_*", "HYDRA_*",
    "VLLM_*", "SGLANG_*", "OLLAMA_*", "LLAMA_*", "GGML_*", "WANDB_*", "MLFLOW_*", "COMET_*",
    "NEPTUNE_*", "CLEARML_*", "NGC_*", "KAGGLE_*", "OPENAI_*",
)  # fmt: skip
_SET_BY_AGENT = (
    *RESERVED, "HIP_VISIBLE_DEVICES", "ZE_AFFINITY_MASK", "HOME", "USER", "LOGNAME", "PWD", "TERM",
    "OLDPWD", "SHLVL", "_",
)  # fmt: skip
_INTERACTIVE_ONLY = ("PYTHONSTARTUP", "PYTHONINSPECT", "CONDA_PROMPT_MODIFIER")
_OF_THIS_LOGIN = (
    "SSH_*", "DISPLAY", "WAYLAND_DISPLAY", "XAUTHORITY", "DBUS_*", "XDG_RUNTIME_DIR",
    "XDG_SESSION_*", "XDG_SEAT*", "XDG_VTNR", "TMUX*", "STY", "WINDOW*", "GPG_TTY", "HOSTNAME",
    "LINES", "COLUMNS", "VSCODE_*", "SUDO_*", "SLURM_*", "SCREENDIR",
)  # fmt: skip
"""These describe the caller's login or machine, and would mislead a program elsewhere."""
_IRRELEVANT = (
    "ESNODE_*", "XDG_*", "*TERM*", "*COLOR*", "LESS*", "*PAGER", "*EDITOR", "VISUAL", "BROWSER",
    "HIST*", "PS[0-4]", "PROMPT*", "*_PROMPT", "MAIL", "MOTD_*", "MANPATH", "INFOPATH", "LANGUAGE",
    "GNOME_*", "KDE_*", "GTK*", "QT_*", "GDM*", "VTE_*", "DESKTOP_*", "SESSION_*", "XMODIFIERS",
    "SYSTEMD_*", "INVOCATION_ID", "JOURNAL_STREAM", "DEBUGINFOD_*", "SELINUX_*", "USERNAME", "ZSH*",
    "NVM_*", "GIT_ASKPASS", "_CE_*", "_CONDA_*", "BASH_FUNC_*module*", "BASH_FUNC_ml%%",
    "BASH_FUNC_which%%", "which_declare",
)  # fmt: skip
"""Settings of the shell, the terminal and the desktop, whose absence deserves no note."""
_VARIABLE_USE = re.compile(
    r"""\$[{(]?(\w+)|["']([A-Z][A-Z0-9_]+)["']|(?:environ\[|environ\.get\(|getenv\()["'](\w+)["']"""
)
"""Matches a variable that a script may read: ``$NAME``, ``"NAME"`` or ``environ["name"]``."""
_SEARCH_PATHS = ("PATH", "PYTHONPATH", "LD_LIBRARY_PATH")


class CallerEnvironment(NamedTuple):
    """The variables that a job gets, and the names of the secrets that it may miss."""

    passed: dict[str, str]
    secrets: list[str]
    named_by_script: list[str]
    """The variables that are passed and that a script names. The user is told about these, because
    one of them may be a secret that was not recognized.
    """


def caller_environment(
    command: Sequence[str], *, takes_all: bool = False, keeps_ports: bool = False
) -> CallerEnvironment:
    """Select the caller's environment variables that a command gets.

    A variable is passed if it is on the built-in list, if the command's own scripts or Makefile
    may read it, or if a container option asks for it. A secret is withheld and only named in the
    result, unless a container option asks for it. `takes_all` extends the list to
    `whole_environment`. Inside a job, the ports that the agent gave that job are left out, unless
    `keeps_ports`.
    """
    container = container_command(command)
    asked_for = {"XDG_RUNTIME_DIR", *container.values("-e", "--env")} if container else set()
    names_in_scripts = _names_in_scripts(command)
    ports = assigned_variables(os.environ)
    further = {*whole_environment(), *ports} if takes_all else set()
    selected = CallerEnvironment({"PATH": _absolute(os.environ.get("PATH") or PATH)}, [], [])
    left_out = (*_SET_BY_AGENT, *_INTERACTIVE_ONLY, *(() if keeps_ports else ports), "PATH")
    for name, value in sorted(os.environ.items()):
        if name in left_out or name.startswith(RESERVED_PREFIX):
            continue
        is_listed = is_client_variable(name) if container else _is_listed(name)
        is_listed = is_listed or name in further
        if (
            not (is_listed or name in names_in_scripts or name in asked_for)
            or not name.isidentifier()
        ):
            continue
        if name not in asked_for and is_secret(name, value):
            selected.secrets.append(name)
        else:
            selected.passed[name] = _absolute(value) if name in _SEARCH_PATHS else value
            if name in names_in_scripts and name not in asked_for:
                selected.named_by_script.append(name)
    return selected


def whole_environment() -> dict[str, str]:
    """Return the variables of an interactive job: all that mean the same on another node."""
    of_a_job = (*GPU_VARIABLES, "*ENV_*_VISIBLE_DEVICES", "ESNODE_JOB_*", "JOB_*_FOR_ESNODE")
    ports = assigned_variables(os.environ)
    left_out = (*_SET_BY_AGENT, *_OF_THIS_LOGIN, *of_a_job, *ports, "TMPDIR")  # the spec has TMPDIR
    return {
        name: value
        for name, value in os.environ.items()
        if name == "TERM" or not _matches(name, left_out)
    }


def left_out_variables(command: Sequence[str], passed: Collection[str]) -> list[str]:
    """Name the caller's variables that a job lacks and may miss, apart from the named secrets."""
    known = {*passed, *caller_environment(command).secrets, *_INTERACTIVE_ONLY}
    names = (name for name in whole_environment() if name not in known)
    return sorted(
        re.sub(r"BASH_FUNC_(.+)%%", r"function \1", name)
        for name in names
        if not _matches(name, _IRRELEVANT)
    )


def _is_listed(name: str) -> bool:
    return _matches(name, _PASSED)


def _matches(name: str, patterns: Sequence[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def _names_in_scripts(command: Sequence[str]) -> set[str]:
    """Return the variables that the command's own scripts or Makefile may read."""
    texts = script_texts(command)
    return {"".join(match) for text in texts for match in _VARIABLE_USE.findall(text)}


def _absolute(search_path: str) -> str:
    """Make a search path's entries absolute, because the job may run in another directory."""
    # Inside a job, PATH begins with wrappers that are made for that job's GPUs.
    wrappers = f"/jobs/{os.environ.get('ESNODE_JOB_ID')}/bin"
    folders = (one for one in search_path.split(os.pathsep) if one and not one.endswith(wrappers))
    return os.pathsep.join(dict.fromkeys(map(os.path.abspath, folders)))
