"""Drives Debian's Chromium through its WebDriver."""

import base64
import contextlib
import http.client
import json
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from support.programs import TIMEOUT_SECONDS, ProgramError, started
from support.waiting import wait_for_line, wait_until

ELEMENT = "element-6066-11e4-a52e-4f735466cecf"
DESKTOP = 1280
PHONE = 375
KEYS = {"tab": "\ue004", "enter": "\ue007", "escape": "\ue00c"}
# The sandbox needs another user than root. No name resolves, so the browser reaches only loopback.
ARGUMENTS = [
    "--headless=new",
    "--no-sandbox",
    "--disable-dev-shm-usage",
    "--disable-gpu",
    "--hide-scrollbars",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]


class Browser:
    def __init__(self, port: int) -> None:
        self.port = port
        self.session = "/session"
        self.root = ""
        options = {"args": ARGUMENTS, "binary": shutil.which("chromium")}
        wanted = {"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "WARNING"}}
        self.session += "/" + self.send("", {"capabilities": {"alwaysMatch": wanted}})["sessionId"]
        self.set_screen(DESKTOP, "light")

    def send(self, path: str, body: object = None, method: str = "POST") -> Any:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_SECONDS)) as driver:
            driver.request(method, self.session + path, json.dumps(body or {}))
            response = driver.getresponse()
            value = json.load(response)["value"]
        if response.status != http.HTTPStatus.OK:
            raise ProgramError(f"chromedriver: {path}: {value['message']}")
        return value

    def devtools(self, command: str, **parameters: object) -> Any:
        return self.send("/goog/cdp/execute", {"cmd": command, "params": parameters})

    def evaluate(self, expression: str, *arguments: object) -> Any:
        return self.send("/execute/sync", {"script": f"return {expression}", "args": arguments})

    def set_screen(self, width: int, scheme: str) -> None:
        self.devtools("Emulation.setDeviceMetricsOverride", width=width, height=600, deviceScaleFactor=1, mobile=False)
        self.devtools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def go(self, url: str) -> None:
        self.send("/url", {"url": url})

    def log_in(self, link: str) -> None:
        self.go(link)
        self.root = self.evaluate("location.href")
        self.wait_until_loaded()

    def open(self, page: str) -> None:
        self.go(self.root + page)
        self.wait_until_loaded()

    def wait_until_loaded(self) -> None:
        is_loaded = "document.documentElement.dataset.live && !!window.user && !document.querySelector('.loading')"
        try:
            wait_until("the page is live", lambda: self.evaluate(is_loaded))
        except AssertionError as error:
            state = self.evaluate("[location.href, document.visibilityState, document.documentElement.dataset.live]")
            raise AssertionError(f"{error}: {state}, console {self.console_errors()}, in: {self.text('body')}") from error

    def texts(self, selector: str) -> list[str]:
        return list(self.evaluate("[...document.querySelectorAll(arguments[0])].map(it => it.innerText)", selector))

    def text(self, selector: str = "main") -> str:
        return " ".join(" ".join(self.texts(selector)).split())

    def wait_for(self, selector: str, *parts: str) -> None:
        try:
            wait_until(f"{selector} has {parts}", lambda: all(part in self.text(selector) for part in parts))
        except AssertionError as error:
            raise AssertionError(f"{error}, in: {self.text('body')}") from error

    def element(self, selector: str) -> str:
        wait_until(f"the page has {selector}", lambda: self.texts(selector))
        return "/element/" + str(self.send("/element", {"using": "css selector", "value": selector})[ELEMENT])

    def use_mouse(self, *actions: dict[str, object]) -> None:
        self.send("/actions", {"actions": [{"type": "pointer", "id": "mouse", "actions": actions}]})

    def point_at(self, selector: str) -> None:
        """Moves the mouse until it is on an element, as a user does before a click."""

        def is_reached() -> bool:
            target = self.evaluate("document.querySelector(arguments[0])", selector)
            if target is None:
                return False
            self.evaluate("arguments[0].scrollIntoView({block: 'nearest'})", target)
            self.use_mouse({"type": "pointerMove", "origin": target, "x": 0, "y": 0, "duration": 0})
            return bool(self.evaluate("arguments[0].matches(':hover')", target))

        wait_until(f"the mouse is on {selector}", is_reached)

    def click(self, selector: str) -> None:
        self.point_at(selector)
        self.send(self.element(selector) + "/click")

    def fill(self, selector: str, text: str) -> None:
        field = self.element(selector)
        self.send(field + "/clear")
        self.send(field + "/value", {"text": text})

    def press(self, *keys: str) -> None:
        strokes = [{"type": kind, "value": KEYS.get(key, key)} for key in keys for kind in ("keyDown", "keyUp")]
        self.send("/actions", {"actions": [{"type": "key", "id": "keyboard", "actions": strokes}]})

    def submit(self, button: str) -> str:
        """Clicks the button of an action, and returns the notice on the next page."""
        before = self.evaluate("location.href")
        self.click(button)
        wait_until("the next page is shown", lambda: self.evaluate("location.href") != before)
        self.wait_until_loaded()
        return self.text("#notice")

    def act(self, verb: str, within: str = "") -> str:
        self.click(f"{within} details[data-verb={verb}] summary")
        return self.submit("details[open] button")

    def offered_actions(self) -> set[str]:
        return set(self.evaluate("[...document.querySelectorAll('[data-verb]')].map(it => it.dataset.verb)"))

    def console_errors(self) -> list[str]:
        return [entry["message"] for entry in self.send("/se/log", {"type": "browser"})]

    def check_console(self) -> None:
        """Fails if there was an error or a warning since the last call."""
        errors = self.console_errors()
        assert not errors, errors

    def save_picture(self, path: Path) -> None:
        size = self.devtools("Page.getLayoutMetrics")["cssContentSize"]
        picture = self.devtools("Page.captureScreenshot", clip=size | {"scale": 1}, captureBeyondViewport=True)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(base64.b64decode(picture["data"]))


@contextlib.contextmanager
def started_browser() -> Iterator[Browser]:
    with tempfile.TemporaryDirectory(prefix="goat-browser-", ignore_cleanup_errors=True) as home:
        log = Path(home) / "chromedriver.log"
        with started("chromedriver", "--port=0", log=log, env={"HOME": home, "TMPDIR": home}):
            browser = Browser(int(wait_for_line(log, r"successfully on port (\d+)")))
            try:
                yield browser
            finally:
                browser.send("", method="DELETE")
