"""The Windows zip under Wine, which shows imports, sockets and paths, but not Windows itself."""

import io
import os
import shutil
import socket
import subprocess
import threading
import zipfile
from contextlib import contextmanager, suppress

from tests.support.fakes.nvml_library.library import SOURCES
from tests.support.harness.agent.agents import REPOSITORY, clean_environment, esnode_command
from tests.support.harness.machines.systemd_hosts import run
from tests.support.harness.third_party.peer_processes import find_program

PROGRAMS = REPOSITORY / "tests/support/programs"


class Windows:
    def __init__(self, folder):
        self.folder, self.bundle = folder, folder / "Program Files/esnode"
        self.esnode, self.python = self.bundle / "bin/esnode.exe", self.bundle / "python/python.exe"
        self.environment = {
            "PATH": os.environ["PATH"],
            "LANG": "C.UTF-8",
            "WINEPREFIX": str(folder / "prefix"),
            "WINEPATH": windows_path(self.bundle / "bin"),
            "WINEDEBUG": "-all",
            "WINEDLLOVERRIDES": "mscoree,mshtml=;winedbg.exe=d",
        }

    def run(self, *words, code=0, **environment):
        """Return standard output and standard error."""
        done = subprocess.run(
            ["wine", *map(str, words)], cwd=self.folder, env=self.environment | environment,
            input="", capture_output=True, encoding="utf-8", timeout=600, check=False,
        )  # fmt: skip
        errors = "".join(
            line for line in done.stderr.splitlines(True) if not line.startswith("wine: ")
        )
        assert code in (None, done.returncode), f"{words}\n{done.stdout[-3000:]}{errors[-3000:]}"
        assert "Traceback" not in errors, errors
        return done.stdout + errors

    def install_nvml(self):
        """Install the stand-in NVML library where NVIDIA's driver puts its own."""
        headers = self.folder / "headers"
        (headers / "sys").mkdir(parents=True)
        for name in ("dlfcn.h", "poll.h", "sys/inotify.h"):
            (headers / name).touch()
        run(
            find_program("x86_64-w64-mingw32-gcc"), "-shared", "-static", "-I", headers,
            "-include", SOURCES / "mingw.h", *SOURCES.glob("*.c"), "-lpthread",
            "-o", self.folder / "prefix/drive_c/windows/system32/nvml.dll",
        )  # fmt: skip

    @contextmanager
    def ssh_to(self, state_dir):
        """Put an ssh.exe on the PATH that runs the relay beside a Linux agent, without a login."""
        launcher = self.esnode.read_bytes()
        with zipfile.ZipFile(script := io.BytesIO(), "w") as archive:
            archive.write(PROGRAMS / "ssh_over_tcp.py", "__main__.py")
        ssh = launcher[: launcher.rindex(b"PK\x03\x04")] + script.getvalue()
        (self.bundle / "bin/ssh.exe").write_bytes(ssh)
        command = esnode_command(f"--state-dir={state_dir}", "cluster", "kubernetes", "relay")
        relays = []

        def serve():
            with suppress(OSError):
                while True:
                    with listener.accept()[0] as peer:
                        environment = clean_environment(self.folder)
                        relays.append(
                            subprocess.Popen(command, stdin=peer, stdout=peer, env=environment)
                        )

        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.environment["RELAY_PORT"] = str(listener.getsockname()[1])
            (thread := threading.Thread(target=serve)).start()
            try:
                yield relays
            finally:
                listener.shutdown(socket.SHUT_RDWR)
                thread.join()
                for relay in relays:
                    relay.kill()
                    relay.wait()


def windows_path(path):
    return "Z:" + str(path).replace("/", "\\")


@contextmanager
def windows_with(archive, folder):
    find_program("wine")
    windows = Windows(folder)
    with zipfile.ZipFile(archive) as content:
        content.extractall(windows.bundle.parent)
    _work_around_wine(windows.python.parent)
    (folder / "prefix").mkdir()
    # Wine's services would otherwise inherit the pipes of the first command, and keep them open.
    quietly = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL, "timeout": 600}
    subprocess.run(["wineserver", "-p"], env=windows.environment, check=True, **quietly)
    try:
        command = ["wine", "winecfg", "-v", "win10"]
        subprocess.run(command, env=windows.environment, check=True, **quietly)
        yield windows
    finally:
        run("wineserver", "-k", env=windows.environment, code=None)  # only this prefix's server


def _work_around_wine(python):
    """Work around Wine 8, which crashes in WMI queries, and lacks ProcessPrng and a
    socket ioctl.
    """
    (python / "DLLs/_wmi.pyd").unlink()
    exports = python / "prng.def"
    exports.write_text(
        "LIBRARY bcryptprimitives.dll\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n"
    )
    linker = find_program("x86_64-w64-mingw32-ld")
    run(linker, "--shared", "-e", "0", "-o", python / "bcryptprimitives.dll", exports)
    shutil.copy(PROGRAMS / "wine_sitecustomize.py", python / "Lib/site-packages/sitecustomize.py")
