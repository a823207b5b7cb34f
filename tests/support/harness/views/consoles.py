"""Drives the console: in this process with Textual's pilot, or on a real terminal with tmux."""

import asyncio
import functools
import shlex
import subprocess
import tempfile
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

from esnode.client import AgentRefused, socket_endpoint
from esnode.views.console.app import Console
from esnode.views.console.backend import Backend
from tests.support.builders import cluster_documents
from tests.support.harness.agent.agents import NotInTime, clean_environment, wait_until


def on_asyncio(test):
    """Run an async test on asyncio, which Textual needs, instead of trio."""

    @functools.wraps(test)
    def run(*arguments, **fixtures):
        asyncio.run(test(*arguments, **fixtures))

    return run


class CannedBackend(Backend):
    """A back end that serves fixed documents or errors, and records commands without
    running them.
    """

    def __init__(self, documents):
        super().__init__(locate=None, control=socket_endpoint(Path("unused")), read_machine=None)
        self.documents, self.commands = documents, []

    def fetch(self, query):
        key = query.node + query.path.partition("?")[0]
        answer = self.documents.get(key, AgentRefused("not served"))
        if isinstance(answer, Exception):
            raise answer
        return answer

    def run(self, arguments):
        self.commands.append(arguments)
        return "done"


def cluster_of(count):
    """A cluster status with racks of ten nodes, in which later nodes draw more."""
    nodes = [
        cluster_documents.node(
            f"n{at:04}", rack=f"r{at // 10 + 1:02}", draw=1000.0 + at, id=f"id{at}", is_asked=not at
        )
        for at in range(count)
    ]
    racks = [cluster_documents.rack(node["rack"], *["alive"] * 10) for node in nodes[::10]]
    asked = {"id": "id0", "name": "n0000", "rack": "r01"}
    return cluster_documents.status_document(*nodes, racks=racks, asked=asked)


class Piloted:
    def __init__(self, pilot):
        self.pilot, self.app = pilot, pilot.app

    @property
    def text(self):
        """Return the text that Textual has rendered, including dialogs."""
        return "\n".join(strip.text for strip in self.app.screen._compositor.render_strips())

    def line(self, containing):
        return next(line for line in self.text.splitlines() if containing in line)

    async def until(self, condition):
        for _ in range(3000):
            if condition():
                return
            await asyncio.sleep(0.02)
        raise NotInTime(f"the screen is:\n{self.text}")

    async def sees(self, *texts):
        await self.until(lambda: all(text in self.text for text in texts))

    async def press(self, *keys):
        for key in keys:
            await self.pilot.press(key)
            await self.until(lambda: self.app.poller.is_loaded)


@asynccontextmanager
async def piloted(backend, size=(160, 50), **options):
    async with Console(backend, **options).run_test(size=size, notifications=True) as pilot:
        console = Piloted(pilot)
        await console.until(lambda: console.app.poller.is_loaded)
        yield console


class Terminal:
    """A pane of a private tmux server."""

    def __init__(self, socket, environment):
        self._command = ["tmux", "-u", "-f", "/dev/null", "-S", socket]
        self._environment = environment

    def tmux(self, *arguments):
        command = [*self._command, *arguments]
        return subprocess.check_output(command, env=self._environment, encoding="utf-8")

    def value(self, name):
        return self.tmux("display-message", "-p", f"#{{{name}}}").strip()

    @property
    def text(self):
        return self.tmux("capture-pane", "-p")

    def press(self, *keys):
        self.tmux("send-keys", *keys)

    def sees(self, *texts, seconds=60):
        try:
            wait_until(lambda: all(map(self.text.__contains__, texts)), seconds=seconds, why="")
        except NotInTime:
            raise NotInTime(f"{texts} not in:\n{self.text}") from None


@contextmanager
def in_terminal(folder, command, size=(160, 50), **environment):
    """Run a command as the child of a shell, which prints its exit status."""
    with tempfile.TemporaryDirectory() as short:
        terminal = Terminal(f"{short}/s", clean_environment(folder, LANG="C.UTF-8", **environment))
        script = f'{shlex.join(command)}; echo "exit status $?"; read _'
        geometry = ("-x", str(size[0]), "-y", str(size[1]))
        terminal.tmux("new-session", "-d", *geometry, "-c", str(folder), "sh", "-c", script)
        try:
            yield terminal
        finally:
            terminal.tmux("kill-server")
