"""Debian's chromium, driven by Playwright, and what the tests check on every page."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Locator, Page, expect, sync_playwright

from tests.integration.browser import chromium

DESKTOP = {"width": 1440, "height": 900}
PHONE = {"width": 390, "height": 844}
WAIT_MS = 40_000
# Hinting would space the letters unevenly in pictures.
FLAGS = ["--disable-gpu", "--font-render-hinting=none"]
TIGHT_WIDTHS = (701, 861, 1200)  # just beyond those at which a layout with more columns begins
# Charts follow a new width in the next frame.
CUT_OFF = """async () => {
    for (const _ of [1, 2]) await new Promise(requestAnimationFrame);
    const cuts = (box) => /hidden|clip/.test(getComputedStyle(box).overflowX);
    return [document.documentElement, ...[...document.querySelectorAll(".card, .card-body")].filter(cuts)]
        .filter((box) => box.scrollWidth > box.clientWidth)
        .map((box) => `${box.scrollWidth - box.clientWidth} too wide: ${box.innerText.slice(0, 60)}`);
}"""
RULES_OF_LOOKS = ["color-contrast", "link-in-text-block", "scrollable-region-focusable", "target-size"]
RUN_AXE = """async (options) => {
    const { violations } = await axe.run({ resultTypes: ["violations"], ...options });
    return violations.flatMap(({ nodes }) => nodes.map((node) => `${node.html} ${node.failureSummary}`));
}"""

expect.set_options(timeout=WAIT_MS)


@contextmanager
def launched() -> Iterator[Browser]:
    assert chromium(), "chromium is not installed"
    # The same engine without the browser's windows opens a page with half the work.
    program = shutil.which("chromium-headless-shell") or chromium()
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=FLAGS)


def new_page(browser: Browser) -> tuple[Page, list[str]]:
    """A page, and a list that collects its errors, CSP violations, missing files and foreign requests."""
    page = browser.new_page(viewport=DESKTOP, reduced_motion="reduce", ignore_https_errors=True)
    page.set_default_timeout(WAIT_MS)
    problems: list[str] = []
    origin = ""

    def on_message(message) -> None:
        # Chromium also logs each failed call, which the console handles.
        is_call = message.text.startswith("Failed to load") and "/holdfast.v1." in message.location["url"]
        if message.type == "error" and not is_call:
            problems.append(f"{message.text} ({message.location['url']})")

    def on_request(request) -> None:
        nonlocal origin
        address = urlsplit(request.url.removeprefix("blob:"))
        if request.is_navigation_request():
            origin = address.netloc
        elif address.netloc != origin:
            problems.append(f"a request to another origin: {request.url}")

    page.on("console", on_message)
    page.on("pageerror", lambda error: problems.append(error.stack or str(error)))
    page.on("request", on_request)
    return page, problems


def set_theme(page: Page, theme: str) -> None:
    page.emulate_media(color_scheme=theme)
    expect(page.locator("html")).to_have_attribute("data-theme", theme)


def first_words(page: Page) -> Locator:
    """What stands at the top of the page."""
    return page.locator("main > :first-child")


def tile(page: Page, label: str) -> Locator:
    """The figure of the tile with this label."""
    return page.locator(".stat", has=page.get_by_text(label, exact=True)).locator(".stat-value")


def log_in(page: Page, token: str) -> None:
    page.get_by_label("API token").fill(token)
    page.keyboard.press("Enter")
    expect(page.get_by_label("API token")).to_be_hidden()


def unlock(page: Page) -> None:
    page.get_by_role("button", name="Read-only").click()
    page.get_by_role("button", name="Unlock for").click()


def barriers(page: Page, screen: dict[str, int]) -> list[str]:
    """What axe-core finds on the page as it is, and what does not fit on the screen.

    The markup is the same on all screens, so a phone gets only the rules that depend on the looks.
    """
    if not page.evaluate("'axe' in window"):
        page.evaluate(Axe().axe_script)
    found = page.evaluate(RUN_AXE, {"runOnly": RULES_OF_LOOKS} if screen == PHONE else {})
    return [*found, *page.evaluate(CUT_OFF)]


def cut_off_in_between(page: Page) -> list[str]:
    """What does not fit at the widths between a phone and a desktop."""
    found = []
    for width in TIGHT_WIDTHS:
        page.set_viewport_size({**DESKTOP, "width": width})
        found += [f"{width} pixels: {each}" for each in page.evaluate(CUT_OFF)]
    return found


def check_accessibility(page: Page) -> None:
    """There are no barriers, dark on a phone and light on a desktop. All fits at other widths too."""
    assert not cut_off_in_between(page)
    for theme, screen in (("dark", PHONE), ("light", DESKTOP)):
        page.set_viewport_size(screen)
        set_theme(page, theme)
        found = barriers(page, screen)
        assert not found, f"{theme}: {found}"
