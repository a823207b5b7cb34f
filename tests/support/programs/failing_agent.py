"""Runs an agent in which chosen methods raise an exception.

Usage: `python -m tests.support.programs.failing_agent MODULE:CLASS.METHOD,... PYTHON -m esnode ...`

The methods raise for as long as the file `failing` exists in the working directory.
"""

import pkgutil
import sys
from pathlib import Path

from esnode.cli import main


def inject_failure(name):
    owner, _, attribute = name.rpartition(".")
    original = pkgutil.resolve_name(name)

    def failing(*arguments, **keywords):
        if Path("failing").exists():
            raise RuntimeError("injected")
        return original(*arguments, **keywords)

    setattr(pkgutil.resolve_name(owner), attribute, failing)


if __name__ == "__main__":
    for method in sys.argv[1].split(","):
        inject_failure(method)
    sys.argv = ["esnode", *sys.argv[5:]]
    main()
