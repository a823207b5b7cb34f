"""The agent's modules load without the constants that Windows lacks.

`tests/e2e/deploy/test_windows.py` starts the agent under Wine, but runs only before a release.
"""

import subprocess
import sys

SCRIPT = """
import os, signal, sys

ON_WINDOWS = (
    "O_APPEND O_CREAT O_EXCL O_RDONLY O_RDWR O_TRUNC O_WRONLY "
    "SIG_DFL SIG_IGN SIGABRT SIGFPE SIGILL SIGINT SIGSEGV SIGTERM"
).split()

# Libraries choose their code by `sys.platform`, so they are loaded while the constants exist.
import esnode.agent.node

for name in list(sys.modules):
    if name.partition(".")[0] in ("esnode", "cluster"):
        del sys.modules[name]
for module, prefix in (os, "O_"), (signal, "SIG"):
    for name in dir(module):
        if name.startswith(prefix) and name not in ON_WINDOWS:
            delattr(module, name)

import esnode.agent.node
"""


def test_agent_imports_without_posix_flags_and_signals():
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True)

    assert done.returncode == 0, done.stderr
