"""Recognizes model servers by their arguments. Other arguments may be secret and are not shown."""

from collections.abc import Sequence
from itertools import pairwise

_ENGINES = {
    "vllm": "vllm",
    "sglang": "sglang",
    "text-generation-launcher": "tgi",
    "llama-server": "llama.cpp",
    "tritonserver": "triton",
}
"""The kind of model server, by the name of its program or module."""


def option_of(argv: Sequence[str], *names: str) -> str | None:
    """Return the value of the first of the options that is present."""
    for name in names:
        for word, following in pairwise([*argv, ""]):
            if word.startswith(f"{name}="):
                return word.partition("=")[2]
            if word == name and following and not following.startswith("-"):
                return following
    return None


def engine_of(argv: Sequence[str]) -> str | None:
    """Return the kind of model server, started as a program or with `python -m`."""
    # Drop the directory and everything from the first dot: "vllm.entrypoints.api_server" is "vllm".
    programs = (word.rpartition("/")[2].partition(".")[0] for word in argv[:4])
    return next((_ENGINES[program] for program in programs if program in _ENGINES), None)


def weights_of(argv: Sequence[str]) -> str | None:
    """Return the path or repository of the model's weights."""
    engine_options = {"vllm": ("serve",), "llama.cpp": ("-m", "-hf")}.get(engine_of(argv) or "", ())
    return option_of(
        argv, "--model", "--model-path", "--model-id", "--model-repository", *engine_options
    )


def model_of(argv: Sequence[str]) -> str | None:
    """Return the name of the served model."""
    return option_of(argv, "--served-model-name") or weights_of(argv)
