"""Takes pictures of the console on a real cluster: `make pictures`.

For each view and state it writes a contact sheet, STATE-VIEW.png, with a desktop and a phone in both themes.
In the state `secured` a further node has TLS and rights. The single pictures are in the folder `single`.
It fails at the end if axe-core or the browser has complained.
"""

from __future__ import annotations

import argparse
import re
import tempfile
from pathlib import Path

from PIL import Image
from playwright.sync_api import Browser, Page

from tests.console.browser import (
    DESKTOP,
    PHONE,
    barriers,
    cut_off_in_between,
    launched,
    log_in,
    new_page,
    set_theme,
    unlock,
)
from tests.console.cluster import RightsCluster, WebCluster, started
from tests.integration.process_cluster import eventually

VIEWS = """
    overview devices devices?namespace=fleet&device=sim-10
    groups groups?namespace=fleet&name=lamps rollouts?namespace=fleet&name=lamps
    rollouts rollouts?namespace=fleet&name=mtu-1400 rollouts?namespace=fleet&name=firmware-2.6.0
    namespaces namespaces?name=sessions keys keys?namespace=default&key=cart/17 jobs
    keys?namespace=sessions&pattern=*17? nodes nodes?id=3 events shards shards?id=2 plans slow users
"""
GAP = 24
LOADED = "() => !document.querySelector('.loading')"


def make_busy(cluster: WebCluster) -> None:
    """A fleet with a good and a bad rollout, and a cache under load."""
    cluster.background("worker")
    cluster.background("simulate-devices --devices 300 --watching 30 --rate 40")
    cluster.run("namespace create sessions --hashed --shards 4 --budget 1MiB")
    cluster.background("bench -n sessions --rate 100 --put 1 --get 4 --keys 2000 --zipf 1 --seconds 1h")
    last = "device show sim-299 -n fleet"
    eventually(lambda: "reported" in cluster.run(last, None), "the devices exist")
    # Devices that hang on the bad firmware would also fail the good rollout.
    rules = "--canary 10 -n fleet"
    cluster.run(f"rollout start firmware-2.6.0 firmware=2.6.0 --prefix sim-2 --deadline 3s {rules}")
    cluster.run(f"rollout start mtu-1400 net/mtu=1400 --prefix sim-1 --soak 1m --growth 2 {rules}")
    cluster.run("rollout start lamps tz=UTC log/level=warn --prefix sim- --standing --canary 100% -n fleet")
    cluster.run("""put cart/17 '{"user": "ana", "items": [{"sku": "lamp", "count": 2}]}'""")
    cluster.run("put greeting hello --ttl 1h")
    cluster.run("namespace create shop")
    shop = next(shard for shard in cluster.run("shard list") if shard["namespace"] == "shop")
    cluster.run(f"shard split {shop['group']} --at order/5")


def make_degraded(cluster: WebCluster) -> None:
    cluster.nodes[3].kill()


def make_broken(cluster: WebCluster) -> None:
    """No majority."""
    cluster.nodes[2].kill()
    cluster.nodes[3].kill()


def make_gone(cluster: WebCluster) -> None:
    """The node that has served the page is dead."""
    cluster.nodes[1].kill()


STATES = {
    "empty": lambda cluster: None,
    "busy": make_busy,
    "degraded": make_degraded,
    "broken": make_broken,
    "gone": make_gone,
}


def photograph(page: Page, folder: Path, name: str) -> list[str]:
    """Writes the four pictures of what the page shows, and their contact sheet. Returns its barriers."""
    pictures, found = [], [f"{name}: {each}" for each in cut_off_in_between(page)]
    for screen in (PHONE, DESKTOP):
        page.set_viewport_size(screen)
        for theme in ("dark", "light"):
            set_theme(page, theme)
            file = folder / "single" / f"{name}-{screen['width']}-{theme}.png"
            page.wait_for_timeout(150)  # charts follow in the next frames
            page.screenshot(path=file, full_page=not page.get_by_role("dialog").count())
            pictures.append(Image.open(file))
            if (screen, theme) in ((PHONE, "dark"), (DESKTOP, "light")):
                found += [f"{file.stem}: {barrier}" for barrier in barriers(page, screen)]
    dark_phone, phone, dark, light = pictures
    lefts = [0, light.width + GAP, light.width + phone.width + 2 * GAP]
    sheet = Image.new("RGB", (lefts[2] + dark_phone.width, 2 * light.height + GAP), "grey")
    sheet.paste(light, (0, 0))
    sheet.paste(dark, (0, light.height + GAP))
    sheet.paste(phone, (lefts[1], 0))
    sheet.paste(dark_phone, (lefts[2], 0))
    sheet.save(folder / f"{name}.png", compress_level=1)
    print(folder / f"{name}.png", *found, sep="\n  ", flush=True)
    return found


def photograph_cluster(browser: Browser, home: Path, options: argparse.Namespace) -> list[str]:
    """Each view in each state of three nodes. Returns the complaints."""
    page, problems = new_page(browser)
    with page.context, started(WebCluster(home, SLOW_MS="20")) as cluster:
        page.goto(cluster.url(options.views[0]))
        assert not problems, problems
        for state in (state for state in STATES if state in options.states):
            STATES[state](cluster)
            for view in options.views:
                page.goto(cluster.url(view))
                page.wait_for_function(LOADED)
                page.wait_for_timeout(options.wait * 1000 if page.locator(".chart").count() else 0)
                problems += photograph(page, options.out, re.sub(r"\W+", "-", f"{state}-{view}"))
    return problems


def photograph_secured(browser: Browser, home: Path, folder: Path) -> list[str]:
    """The login, the users, dialogs, and what a user with few rights sees. Returns the complaints."""
    page, problems = new_page(browser)

    def take(name: str, view: str = "") -> None:
        if view:
            page.goto(cluster.url(view))
        page.locator("h1").wait_for()
        page.wait_for_function(LOADED)
        problems.extend(photograph(page, folder, f"secured-{name}"))

    with page.context, started(RightsCluster(home)) as cluster:
        cluster.run("namespace create fleet --noevict --replicas 1")
        cluster.run("device set lamp brightness=80 -n fleet")
        cluster.run("put note 'Replace the lamp in hall 2' --ttl 1d -n fleet")
        support = cluster.user("support", "read write -n fleet")
        page.goto(cluster.url("users"))
        page.get_by_label("API token").wait_for()
        take("login")
        log_in(page, cluster.token)
        for view in ("users", "roles", "tokens"):
            take(view, f"users?view={view}")
        page.get_by_role("button", name="Log out").click()
        log_in(page, support)
        for view in ("overview", "nodes", "users"):
            take(f"support-{view}", view)
        page.goto(cluster.url("devices?namespace=fleet&device=lamp"))
        unlock(page)
        page.get_by_role("button", name="Change brightness").click()
        take("setting")
        page.goto(cluster.url("keys?namespace=fleet&key=note"))
        for button in ("Change time to live", "Delete"):
            page.get_by_role("button", name=button).click()
            take(f"key-{button.split()[-1].lower()}")
            page.keyboard.press("Escape")
    return problems


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("views", nargs="*", default=VIEWS.split(), help="such as overview or nodes?id=2")
    parser.add_argument("--states", default="empty,busy,broken", help=f"of {','.join(STATES)},secured")
    parser.add_argument("--wait", type=float, default=3, help="seconds for which charts collect figures")
    parser.add_argument("--out", type=Path, default=Path(".cache/pictures"))
    options = parser.parse_args()
    states = options.states = set(options.states.split(","))
    if unknown := states - {*STATES, "secured"}:
        parser.error(f"no such states: {', '.join(unknown)}")
    problems = []
    with tempfile.TemporaryDirectory() as home, launched() as browser:
        if states & STATES.keys():
            problems += photograph_cluster(browser, Path(home, "open"), options)
        if "secured" in states:
            problems += photograph_secured(browser, Path(home, "secured"), options.out)
    if problems:
        raise SystemExit("\n".join(dict.fromkeys(problems)))


if __name__ == "__main__":
    main()
