"""What the tests of the fleet's pages do in a page."""

from contextlib import contextmanager

MARKUP = "<img src=x onerror=alert(1)>'\"&"


def row(page, table, text):
    return page.get_by_role("table", name=table).get_by_role("row").filter(has_text=text)


def press(page, name):
    page.get_by_role("button", name=name, exact=True).press("Enter")


def search(page, text):
    page.get_by_label("or its beginning").fill(text)
    page.keyboard.press("Enter")


@contextmanager
def held_call(page, method):
    """The block ends when the page has called the method. That call waits until its route is continued."""
    routes = []

    def hold(route):
        routes.append(route)
        page.evaluate("window.isHeld = true")

    page.evaluate("window.isHeld = false")
    page.route(f"**/*.{method}", hold, times=1)
    yield routes
    page.wait_for_function("() => window.isHeld")


def confirm(page, action):
    """Presses a button, and then the one of the same name in its dialog."""
    press(page, action)
    page.get_by_role("dialog").get_by_role("button", name=action, exact=True).click()
