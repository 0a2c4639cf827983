"""Opens the report of a drill in Chromium."""

from pathlib import Path

import pytest
from support.browser import started_browser
from support.dashboard import open_report_of_drill
from support.programs import expect

pytestmark = pytest.mark.requires("chromium", "chromedriver")


def test_the_report_shows_the_members_and_the_writes(programs: Path, directory: Path) -> None:
    with started_browser() as browser:
        open_report_of_drill(browser, programs, "leader-kill", directory)
        expect(browser.text("body"), "leader-kill", "m1", "w1", "writes")
        browser.check_console()
