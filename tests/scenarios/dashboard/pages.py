"""Uses the dashboard of a cluster of processes in Chromium: each page and action, each role, a failover, and markup in every field.

With `--pictures DIR`, it saves a screenshot of each page.
"""

import contextlib
import http.client
import itertools
import json
import re
import statistics
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from urllib.parse import quote, urlencode, urlsplit

import pytest
from support.browser import DESKTOP, PHONE, Browser, started_browser
from support.cluster import Cluster, process_cluster
from support.dashboard import dashboard_of, log_in_as_admin
from support.programs import expect
from support.waiting import wait_until

pytestmark = pytest.mark.requires("chromium", "chromedriver")

LISTS = ["", "stacks", "services", "nodes", "jobs", "volumes", "routes", "events", "audit"]
DETAILS = ["stack?name=shop", "service?name=shop-web", "service?name=report", "node?name=w1", "?lose=w1"]
MARKUP = "\"'></pre></title><img src=x onerror=alert(1) class=injected>"
STACK = "com.docker.stack.namespace"
IN_SHOP = f"--label={STACK}=shop"
SERVER = "echo listening on 8080; exec sleep 9999"
ROUNDS = 5
# Sets `shownAt` when an element gets a text that matches.
WATCH = """(window.shownAt = 0, window.watcher?.disconnect(), window.watcher = new MutationObserver(() => {
    if (RegExp(arguments[1]).test(document.querySelector(arguments[0])?.textContent)) window.shownAt ||= Date.now();
})).observe(document.body, {subtree: true, childList: true, characterData: true})"""
# Sets `hasUpdate` when live.js has received a page with a text, whether it shows that page or not.
LISTEN = "source.addEventListener('message', event => window.hasUpdate ||= event.data.includes(arguments[0]))"


@dataclass
class Scene:
    cluster: Cluster
    browser: Browser
    pictures: Path | None

    def create(self, name: str, script: str, *options: object) -> None:
        self.cluster.create_process_service(name, script, *options)

    def create_web(self) -> None:
        """Creates the service shop-web with two revisions."""
        self.create("shop-web", SERVER, IN_SHOP, "--replicas=4", "--cpu=0.2", "--memory=256m", "--env=PASSWORD=hunter2")
        self.cluster.goatctl("service", "update", "shop-web", "--env=COLOUR=green", "--monitor=0", "-m", "new colour")

    def create_queue(self) -> None:
        self.create("shop-queue", SERVER, IN_SHOP, "--replicas=2", "--memory=1g")

    def create_report(self) -> None:
        self.create("report", "echo sent", "--mode=replicated-job", "--schedule=0 3 1 1 *", "--detach")
        self.cluster.goatctl("job", "run", "report")

    def create_all(self) -> None:
        """Creates the services that `DETAILS` names."""
        self.create_web()
        self.create_queue()
        self.create_report()

    def wait_until_nothing_needs_attention(self) -> None:
        def is_healthy() -> bool:
            problems = self.browser.text("#problems")
            if re.search("disk of m. is slow", problems):
                # Other tests share the disk, and a manager measures it again only when it writes.
                self.cluster.goatctl("node", "label", "w3", f"operator/written={time.time_ns()}")
            return "Nothing needs attention" in problems

        try:
            wait_until("nothing needs attention", is_healthy)
        except AssertionError as error:
            raise AssertionError(f"{error}: {self.browser.text('#problems')}") from error

    def look_at(self, pages: list[str], label: str) -> None:
        """Each page has a heading, fits a phone, contains no element from a text, and causes no error."""
        browser = self.browser
        for page in pages:
            browser.open(page)
            assert browser.text("h1") and not browser.texts(".injected"), page
            for width, scheme in [(PHONE, "dark"), (DESKTOP, "light")]:
                browser.set_screen(width, scheme)
                assert browser.evaluate("document.documentElement.scrollWidth") <= width, f"{page} is too wide"
                if self.pictures:
                    name = "".join(letter if letter.isalnum() else "-" for letter in page[:24]) or "overview"
                    browser.save_picture(self.pictures / f"{label}-{name}-{width}.png")
        browser.check_console()

    def request(self, url: str, headers: dict[str, str], form: dict[str, str] | None = None) -> tuple[int, str]:
        """Returns the status and the headers of the answer."""
        parts = urlsplit(url)
        with contextlib.closing(http.client.HTTPConnection(parts.netloc)) as connection:
            connection.request("POST" if form else "GET", f"{parts.path}?{parts.query}", urlencode(form or {}), headers)
            response = connection.getresponse()
            return response.status, str(response.headers)

    def shown_at(self) -> int:
        return int(wait_until("the page shows the change", lambda: self.browser.evaluate("window.shownAt")))


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with process_cluster(programs) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with started_browser() as browser:
        yield browser


@pytest.fixture
def scene(cluster: Cluster, browser: Browser, pictures: Path | None) -> Iterator[Scene]:
    """The shared cluster, whole and without services, and its overview in the browser."""
    cluster.repair()
    cluster.remove_services()
    log_in_as_admin(browser, cluster)
    yield Scene(cluster, browser, pictures)
    browser.go("about:blank")
    browser.check_console()


def time_ms(entry: dict[str, str]) -> int:
    return round(datetime.fromisoformat(entry["at"]).timestamp() * 1000)


def test_empty_pages_say_what_to_do(scene: Scene) -> None:
    scene.wait_until_nothing_needs_attention()
    scene.look_at([*LISTS, "service?name=none", "node?name=none"], "empty")
    for page in ["stacks", "services", "jobs", "routes"]:
        scene.browser.open(page)
        (command,) = scene.browser.texts(".empty code")
        scene.cluster.goatctl(*itertools.takewhile(str.islower, command.split(" --")[0].split()[1:]), "--help")


def test_only_the_browser_that_had_the_link_gets_in(scene: Scene) -> None:
    link = scene.cluster.testcluster("ui").strip()
    root = scene.browser.root
    (cookie,) = scene.browser.send("/cookie", method="GET")
    own = {"Cookie": f"{cookie['name']}={cookie['value']}"}
    assert [scene.request(link, {})[0] for _ in range(2)] == [303, 403]
    status, headers = scene.request(root, own)
    assert status == http.HTTPStatus.OK
    expect(headers, "content-security-policy: default-src 'none'; script-src 'self'")
    heal = {"verb": "heal"}
    for url, wrong, form in [
        (root, {}, None),
        (root, {"Cookie": f"{cookie['name']}={'0' * 32}"}, None),
        (root, own | {"Host": "rebound.example"}, None),
        (root + "live", own | {"Origin": "http://other.example"}, None),
        (root + "action", own, heal),
        (root + "action", own | {"Origin": "http://127.0.0.1:1"}, heal),
    ]:
        assert scene.request(url, wrong, form)[0] == http.HTTPStatus.FORBIDDEN, (url, wrong)


def test_healthy_pages_show_the_cluster(scene: Scene) -> None:
    browser = scene.browser
    scene.create_all()
    browser.wait_for("#totals", "6 of 6 Tasks running")
    scene.wait_until_nothing_needs_attention()
    scene.look_at(LISTS + DETAILS, "healthy")
    browser.wait_for("#what-if", "The cluster survives", "shop-web")
    browser.wait_for("#managers", "leader", "follower", "term", "lag 0")
    browser.wait_for("#nodes", "shop-web.4", "shop-queue.2")
    browser.open("service?name=shop-web")
    browser.wait_for("#logs", "listening on 8080")
    browser.wait_for("#tasks", "%", "iB")
    browser.wait_for("#revision-2", "new colour", "COLOUR=green")
    for page, parts in {
        "stacks": ["shop healthy 2 6 of 6"],
        "jobs": ["report complete"],
        "events?kind=service": ["shop-queue"],
        "audit?action=job": ["job run report done"],
    }.items():
        browser.open(page)
        browser.wait_for("main", *parts)


def test_filters_are_in_the_url(scene: Scene) -> None:
    browser = scene.browser
    scene.create_web()
    scene.create_queue()
    browser.open("services")
    browser.fill("#filters input", "queue")
    browser.submit("#filters button")
    expect(browser.evaluate("location.search"), "q=queue")
    assert browser.texts("td[data-label=Service]") == ["shop-queue"]


def test_a_service_is_scaled_by_keyboard(scene: Scene) -> None:
    browser = scene.browser
    scene.create_queue()
    browser.open("service?name=shop-queue")
    browser.press("tab", "enter", "tab", "tab", "enter", "tab", "3")
    expect(browser.text("details[open]"), "goatctl service scale shop-queue 3")
    # An update of the page keeps the form, its text and the focus.
    scene.cluster.goatctl("service", "scale", "shop-queue", "1")
    browser.wait_for("#rollout", "1 of 1")
    browser.press("enter")
    browser.wait_for("#rollout", "3 of 3")


def test_no_update_moves_what_the_mouse_is_about_to_click(scene: Scene) -> None:
    browser, link = scene.browser, "#manager-m1 a.what-if"
    scene.wait_until_nothing_needs_attention()
    browser.evaluate(LISTEN, "runs 0 of 1")
    browser.point_at(link)
    browser.use_mouse({"type": "pointerDown", "button": 0})
    # The list of problems above the link becomes longer.
    scene.create("huge", "true", "--detach", "--memory=999g")
    wait_until("the browser has the update", lambda: browser.evaluate("window.hasUpdate"))
    browser.use_mouse({"type": "pointerUp", "button": 0})
    browser.wait_for("#what-if", "What if m1 fails?")
    # A mouse that rests holds no update for long.
    browser.wait_for("#totals", "0 of 1 Services healthy")
    browser.point_at(link)
    scene.cluster.goatctl("service", "rm", "huge")
    browser.wait_for("#totals", "0 of 0 Services healthy")


def test_each_action_does_what_its_line_says(scene: Scene) -> None:
    browser, cluster = scene.browser, scene.cluster
    scene.create_web()
    browser.open("service?name=shop-web")
    expect(browser.act("rollback", "#revision-1"), "Accepted: goatctl service rollback shop-web --to 1")
    browser.wait_for("#revision-3", "back to 1", "complete")
    expect(browser.act("restart"), "Accepted: goatctl service restart shop-web")
    browser.wait_for("#revision-4", "complete")
    cluster.goatctl("service", "update", "shop-web", "--canary=1", "--env=COLOUR=red", "--detach")
    browser.wait_for("main > .heading", "canary")
    scene.look_at(["service?name=shop-web"], "canary")
    expect(browser.act("promote"), "Accepted: goatctl service resume shop-web")
    browser.wait_for("#revision-5", "complete")

    browser.open("node?name=w2")
    expect(browser.act("drain"), "Accepted: goatctl node drain w2")
    browser.wait_for("main > .heading", "drained")
    expect(browser.act("activate"), "Accepted: goatctl node activate w2")
    browser.wait_for("main > .heading", "ready")

    follower = next(name for name in ("m1", "m2") if name != cluster.read("status")["leader"])
    cluster.goatctl("manager", "demote", follower, "--force")
    browser.open("")
    expect(browser.act("promote-manager"), f"Accepted: goatctl manager promote {follower}")
    browser.wait_for(f"#manager-{follower}", "follower")


def test_a_role_is_offered_and_allowed_only_its_actions(scene: Scene) -> None:
    browser, cluster = scene.browser, scene.cluster
    scene.create_web()
    scene.create("other", "exec sleep 9999")
    cluster.goatctl("service", "restart", "other", "--monitor=0")
    forms = [(verb, "other") for verb in ("scale", "restart", "rollback", "promote")]
    forms += [("drain", "w1"), ("activate", "w1"), ("promote-manager", "m1")]
    cluster.issue_client("vera", "--role=viewer")
    cluster.issue_client("dora", "--role=deployer", "--stack=shop")
    for client, offered in [("vera", set()), ("dora", {"scale", "restart", "rollback"})]:
        with dashboard_of(cluster, client) as link:
            browser.log_in(link)
            for page in ["", "node?name=w1", "service?name=other", "service?name=shop-web"]:
                browser.open(page)
                assert browser.offered_actions() == (offered if "shop" in page else set()), (client, page)
            assert ("hunter2" in browser.text()) == (client == "dora")
            expect(browser.text("#logs"), "Your role does not include")
            # A form that the page did not offer.
            post = "fetch('action', {method: 'POST', body: new URLSearchParams(arguments[0])}).then(it => it.text())"
            for verb, name in forms:
                expect(browser.evaluate(post, {"verb": verb, "name": name, "number": 1}), "Failed:", "permission denied")
            expect(browser.evaluate(post, {"verb": "kill", "name": "m1"}), "this is not a test cluster")
            browser.open("audit")
            assert browser.texts("td[data-label=Outcome]") == ["denied"] * len(forms), browser.text()
            browser.go("about:blank")
    browser.check_console()


def test_markup_stays_text(scene: Scene) -> None:
    browser, cluster = scene.browser, scene.cluster
    scene.create_report()
    fields = [f"--env=A={MARKUP}", f"--label={STACK}={MARKUP}", f"--label=a={MARKUP}"]
    scene.create("marked", f'echo "$A"; exec sleep 9999 # {MARKUP}', *fields)
    cluster.goatctl("service", "update", "marked", f"--env=B={MARKUP}", "-m", MARKUP, "--monitor=0")
    cluster.goatctl("service", "create", "-d", "--name=absent", "--driver=process", "--", f"/{MARKUP}")
    scene.create("nowhere", "true", "--detach", f"--constraint=zone=={MARKUP}")
    cluster.goatctl("job", "run", "report", "-m", MARKUP)
    cluster.goatctl("node", "label", "w1", f"operator/note={MARKUP}")
    cluster.refusal(*cluster.issue_client("mark", "--role=viewer"), "secret", "rm", MARKUP)
    text = quote(MARKUP, safe="")
    pages = ["stacks", "services", "node?name=w1", "events", "audit", f"stack?name={text}", f"service?name={text}"]
    pages += [f"service?name={name}" for name in ("marked", "absent", "nowhere", "report")]
    for page in [*pages, f"node?name={text}", f"?lose={text}"]:
        browser.open(page)
        browser.wait_for("main", "<img src=x onerror=alert(1) class=injected>")
    browser.open("service?name=marked")
    for part in ["#logs", "#revision-2 p", "#revision-2 ins", "#spec"]:
        browser.wait_for(part, MARKUP)
    scene.look_at([*pages, *(f"{page}?q={text}&target={text}&notice={text}" for page in LISTS)], "markup")
    cluster.goatctl("node", "label", "w1", "operator/note-")


def test_a_change_appears_without_a_reload(scene: Scene) -> None:
    scene.create_queue()
    scene.browser.open("service?name=shop-queue")
    delays = []
    for replicas in range(4, 4 + ROUNDS):
        scene.browser.evaluate(WATCH, "#rollout", f" of {replicas}")
        scene.cluster.goatctl("service", "scale", "shop-queue", replicas, "--detach")
        delays.append(scene.shown_at() - time_ms(scene.cluster.read("audit", "--tail=1")[0]))
    print(f"from a change to the screen: median {statistics.median(delays)} ms, longest {max(delays)} ms")


def test_the_page_follows_failovers(scene: Scene) -> None:
    browser, cluster = scene.browser, scene.cluster
    scene.create("ledger", SERVER, "--replicas=7")
    cluster.goatctl("service", "scale", "ledger", 8)
    browser.open("")
    delays = []
    for _ in range(ROUNDS):
        browser.wait_for("#totals", "3 of 3 Managers up")
        leader = cluster.read("status")["leader"]
        browser.evaluate(WATCH, "#leader", f"^(?!{leader})m. leads")
        cluster.testcluster("kill", leader)
        shown_at = scene.shown_at()
        events = [json.loads(line) for line in cluster.goatctl("-o", "json", "events").splitlines()]
        delays.append(shown_at - time_ms([event for event in events if event["kind"] == "leader"][-1]))
        browser.wait_for("#problems", f"Manager {leader} does not answer")
        cluster.testcluster("start", leader)
    print(f"from a new leader to the screen: median {statistics.median(delays)} ms, longest {max(delays)} ms")
    browser.open("audit?target=ledger")
    expect(browser.text(), "service create", "from 7 to 8")


def test_buttons_break_and_heal_the_cluster(scene: Scene) -> None:
    browser, cluster = scene.browser, scene.cluster
    scene.create_all()
    browser.open("")
    browser.wait_for("#totals", "3 of 3 Managers up")
    leader = cluster.read("status")["leader"]
    expect(browser.submit(f"#manager-{leader} [data-verb=cut]"), f"Accepted: testcluster isolate {leader}")
    wait_until("another leads", lambda: browser.text("#leader") not in (f"{leader} leads", "no leader"))
    expect(browser.submit(f"#manager-{leader} [data-verb=heal]"), "Accepted: testcluster heal")
    browser.wait_for(f"#manager-{leader}", "lag 0")
    scene.create("shop-mail", "echo no such host >&2; exit 3", "--detach", IN_SHOP)
    scene.create("shop-search", "true", "--detach", "--memory=999g", IN_SHOP)
    browser.submit("#node-w1 [data-verb=kill-machine]")
    browser.submit("#manager-m1 [data-verb=kill]")
    browser.wait_for("#problems", "Manager m1 does not answer", "Node w1 is down", "shop-search runs 0 of 1")
    scene.look_at([*LISTS, *DETAILS, "service?name=shop-mail", "service?name=shop-search"], "failing")
    browser.wait_for("#pending", "memory")

    browser.open("")
    browser.submit("#manager-m2 [data-verb=kill]")
    browser.wait_for("#banners", "No manager leads")
    scene.look_at(["", "services"], "leaderless")
    expect(browser.text(), "shop-web")
    browser.open("")
    for member in ["#manager-m1", "#manager-m2", "#node-w1"]:
        expect(browser.submit(f"{member} [data-verb=start]"), "Accepted")
    browser.wait_for("#totals", "3 of 3 Managers up", "3 of 3 Nodes ready")
    browser.check_console()
