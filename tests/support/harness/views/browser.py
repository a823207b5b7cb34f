"""Debian's headless Chromium, driven through WebDriver. It can reach only 127.0.0.1."""

import base64
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.harness.agent.agents import slowness, wait_until

needs_chromium = pytest.mark.skipif(
    not (shutil.which("chromium") and shutil.which("chromedriver")),
    reason="needs the Debian packages chromium and chromium-driver",
)
TAB, ENTER = "\ue004", "\ue007"
_ARGUMENTS = (
    "--headless",
    "--no-sandbox",  # the sandbox refuses to run as root
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-component-update",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--hide-scrollbars",
)


class Browser:
    """A browser session with one tab."""

    def __init__(self, client: httpx.Client, session: str) -> None:
        self._client = client
        self._session = session

    def _post(self, path: str, **body: object) -> Any:
        answer = self._client.post(f"/session/{self._session}/{path}", json=body)
        assert answer.status_code == 200, answer.text
        return answer.json()["value"]

    def _devtools(self, command: str, **parameters: object) -> Any:
        return self._post("goog/cdp/execute", cmd=command, params=parameters)

    def open(self, address: str) -> None:
        self._post("url", url=address)

    def evaluate(self, expression: str, *arguments: object) -> Any:
        return self._post("execute/sync", script=f"return {expression}", args=arguments)

    def text(self, selector: str = "body") -> str:
        """The visible text of the first match, with single spaces; empty without a match."""
        script = (
            "(e => e?.checkVisibility() ? e.innerText : '')(document.querySelector(arguments[0]))"
        )
        return " ".join(self.evaluate(script, selector).split())

    def figure(self, name: str) -> str:
        return self.text(f'[data-figure="{name}"]')

    def press(self, key: str) -> None:
        strokes = [{"type": "keyDown", "value": key}, {"type": "keyUp", "value": key}]
        self._post("actions", actions=[{"type": "key", "id": "keyboard", "actions": strokes}])

    def emulate(self, *, width: int, height: int, scheme: str = "light") -> None:
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self._devtools("Emulation.setDeviceMetricsOverride", **size)
        features = [{"name": "prefers-color-scheme", "value": scheme}]
        self._devtools("Emulation.setEmulatedMedia", features=features)

    def emulate_zone(self, name: str) -> None:
        self._devtools("Emulation.setTimezoneOverride", timezoneId=name)

    def errors(self) -> list[str]:
        """The console's warnings and errors since the last call, with policy violations."""
        entries = self._post("se/log", type="browser")
        return [entry["message"] for entry in entries if entry["level"] in ("SEVERE", "WARNING")]

    def screenshot(self) -> bytes:
        """The whole page, as PNG."""
        width, height = self.evaluate("[innerWidth, document.documentElement.scrollHeight]")
        clip = {"x": 0, "y": 0, "width": width, "height": height, "scale": 1}
        shot = self._devtools("Page.captureScreenshot", captureBeyondViewport=True, clip=clip)
        return base64.b64decode(shot["data"])


@contextmanager
def running_browser(folder: Path) -> Iterator[Browser]:
    folder.mkdir(parents=True, exist_ok=True)
    log = folder / "chromedriver.log"
    with log.open("wb") as output:
        driver = subprocess.Popen(
            ["chromedriver", "--port=0"],
            stdout=output,
            stderr=output,
            env={"HOME": str(folder), "PATH": "/usr/bin:/bin"},
        )
    try:
        started = re.compile(r"started successfully on port (\d+)")
        wait_until(lambda: started.search(log.read_text()), seconds=60, why="chromedriver listens")
        address = f"http://127.0.0.1:{started.search(log.read_text())[1]}"
        options = {
            "goog:chromeOptions": {"args": [*_ARGUMENTS, f"--user-data-dir={folder / 'profile'}"]},
            "goog:loggingPrefs": {"browser": "ALL"},
        }
        with httpx.Client(base_url=address, timeout=120 * slowness(), trust_env=False) as client:
            answer = client.post("/session", json={"capabilities": {"alwaysMatch": options}})
            assert answer.status_code == 200, answer.text
            session = answer.json()["value"]["sessionId"]
            try:
                yield Browser(client, session)
            finally:
                client.delete(f"/session/{session}")
    finally:
        driver.terminate()
        driver.wait()
