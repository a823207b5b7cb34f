"""Makes NVIDIA's binding read-only: python read_only_nvml.py PYNVML_FILE

Every function of the binding gets its C function from `_nvmlGetFunctionPointer`. The guard replaces
that lookup, and lets only known reads through, so a function that NVIDIA adds later is refused too.

This file is appended to a copy of the binding. That copy also loads in the machine's own Python, so
this file imports only the standard library.
"""

import contextlib
import os
import re
import sys
import time

GUARD_READS = re.compile(
    r"nvml(Init|Shutdown$|ErrorString$|SystemGet|DeviceGet|DeviceIs|DeviceOnSameBoard$"
    r"|DeviceRegisterEvents$|EventSet(Create|Free|Wait)|GpuInstanceGet|ComputeInstanceGet"
    r"|Gpm(Mig)?Sample(Alloc|Free|Get)$|GpmMetricsGet$|GpmQuery)"
)
GUARD_NO_PERMISSION = 4
GUARD_SWITCH = "_nvmlGetFunctionPointer = guard_lookup(_nvmlGetFunctionPointer, GUARD_FOLDER)\n"


def guard_lookup(lookup, folder):
    """Return a lookup whose functions never reach the driver unless they only read.

    It appends its process to `loaded.log` in `folder`, and each refused call to `refused.log`. If
    NVML_TIMES names a file, it appends each read's function, code, wall time and CPU time there.
    """
    times_path = os.environ.get("NVML_TIMES")

    def log(path, line):
        with contextlib.suppress(OSError), open(path, "a") as file:
            print(line, file=file)

    def guarded(name):
        def refuse(*_):
            log(os.path.join(folder, "refused.log"), name)
            return GUARD_NO_PERMISSION

        def timed(*arguments):
            wall, cpu = time.perf_counter(), time.thread_time()
            code = function(*arguments)
            wall, cpu = time.perf_counter() - wall, time.thread_time() - cpu
            log(times_path, f"{name} {code} {wall:.6f} {cpu:.6f}")
            return code

        if not GUARD_READS.match(name):
            return refuse
        function = lookup(name)
        # The binding sets the result type on the function that it gets for the error's text.
        return timed if times_path and name != "nvmlErrorString" else function

    log(os.path.join(folder, "loaded.log"), os.getpid())
    return guarded


def guarded_source(binding):
    """Return the source of the binding with the guard."""
    if GUARD_SWITCH in binding:
        return binding
    with open(__file__, encoding="utf-8") as file:
        guard = file.read().partition("\ndef guarded_source")[0]
    return f"{binding}\n{guard}\nGUARD_FOLDER = os.path.dirname(__file__)\n{GUARD_SWITCH}"


if __name__ == "__main__":
    with open(sys.argv[1], "r+", encoding="utf-8") as file:
        source = guarded_source(file.read())
        file.seek(0)
        file.write(source)
