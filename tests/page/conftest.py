"""Fixtures for a browser, and for pages that must log no errors."""

import os
import shutil
from itertools import cycle
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from tests.tools.nodes import ProcessCluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

#: Where to save screenshots for inspection.
PICTURES = os.environ.get("PICTURES")

#: The path of a Firefox to use instead of Chromium.
FIREFOX = os.environ.get("FIREFOX")

#: Two projectors, a small window, the same at 200 %, and two phones.
SIZES = ((1920, 1080), (1024, 768), (1280, 720), (640, 360), (390, 844), (320, 568))

#: Waits until the page has been drawn again.
DRAWN = """() => new Promise((drawn) =>
    requestAnimationFrame(() => requestAnimationFrame(drawn)))"""

#: Finds text that overlaps other text or a node. Dialogs and popovers may cover
#: anything.
_TOUCHING = """() => {
    const seenOf = (one, { left, right, top, bottom }) => {
        for (let host = one; host; host = host.parentElement) {
            if (getComputedStyle(host).overflowX === "visible") continue;
            const edge = host.getBoundingClientRect();
            [left, right] = [Math.max(left, edge.left), Math.min(right, edge.right)];
        }
        return { left, right, top, bottom };
    };
    const page = document.querySelector("dialog[open]") ?? document.body;
    const seen = [...page.querySelectorAll("*")].filter((one) =>
        [...one.childNodes].some((node) => node.data?.trim())
        && one.checkVisibility({ visibilityProperty: true })
        && !one.closest("[popover], .skip"));
    const nodes = [...page.querySelectorAll(".node")];
    const boxes = nodes.map((one) => [one, one.getBoundingClientRect()]);
    boxes.push(...seen.flatMap((one) => {
        const range = document.createRange();
        range.selectNodeContents(one);
        return [...range.getClientRects()].map((box) => [one, seenOf(one, box)]);
    }).filter(([, box]) => box.right - box.left > 2));
    return boxes.filter(([one, a], place) => boxes.slice(place + 1).some(([other, b]) =>
        !one.contains(other) && !other.contains(one)
        && a.left < b.right - 2 && b.left < a.right - 2
        && a.top < b.bottom - 5 && b.top < a.bottom - 5))
        .map(([one]) => one.textContent);
}"""


#: Finds the smallest font size on the stage, which is meant for projectors.
_SMALLEST = """() => Math.min(...[...document.querySelectorAll(".stage *")]
    .filter((one) => one.checkVisibility() && one.innerText)
    .map((one) => parseFloat(getComputedStyle(one).fontSize)), 99)"""


def check_no_text_overlaps(page: Any) -> None:
    """Check that no text overlaps."""
    page.evaluate(DRAWN)
    assert page.evaluate(_TOUCHING) == []


def check_appearance(page: Any, name: str) -> None:
    """Check that the page looks right at all sizes, and in light and dark mode."""
    from axe_playwright_python.sync_playwright import Axe

    # The schemes differ only in colours, so each size needs just one of them.
    for (width, height), scheme in zip(SIZES, cycle(("light", "dark"))):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": height})
        page.evaluate(DRAWN)
        where = name, width, scheme
        if PICTURES:
            file = Path(PICTURES, f"{name}-{width}-{scheme}.png")
            page.screenshot(path=file, full_page=True)
        assert page.evaluate("document.body.parentNode.scrollWidth") <= width, where
        assert page.evaluate(_TOUCHING) == [], where
        assert page.evaluate(_SMALLEST) >= 16, where
        # The widest in light mode and the narrowest in dark mode cover every case.
        if (width, scheme) in ((SIZES[0][0], "light"), (SIZES[-1][0], "dark")):
            for fault in Axe().run(page).response["violations"]:
                pytest.fail(f"{where}: {fault['id']} {fault['nodes'][0]['html']}")


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    """Start a browser per file, as Playwright's event loop excludes any other."""
    try:
        import axe_playwright_python  # noqa: F401
        from playwright.sync_api import sync_playwright
    except ImportError:
        pytest.skip("to test the page in a browser: pip install hraftd[dev]")
    path = FIREFOX or os.environ.get("CHROMIUM") or shutil.which("chromium")
    if path is None:
        pytest.skip("to test the page in a browser: apt-get install chromium")
    with sync_playwright() as playwright:
        if FIREFOX:
            # This channel drives an unmodified Firefox, through WebDriver BiDi.
            launched = playwright.firefox.launch(
                channel="moz-firefox", executable_path=path
            )
        else:
            launched = playwright.chromium.launch(executable_path=path)
        yield launched
        launched.close()


@pytest.fixture
def new_page(browser: Any) -> Iterator[Callable[..., Any]]:
    """Open tabs, which must not write to the console or contact other sites."""
    contexts, complaints = [], []

    def open_tab(
        url: str, answer: Callable[..., object] | None = None, **options: Any
    ) -> Any:
        context = browser.new_context(**options)
        contexts.append(context)
        page = context.new_page()
        page.set_default_timeout(60_000)
        page.on("console", lambda said: complaints.append(said.text))
        page.on("pageerror", lambda error: complaints.append(str(error)))
        page.on("dialog", lambda dialog: complaints.append(dialog.message))
        if answer is not None:
            page.route("**", answer)
        page.goto(url)
        origin = "/".join(url.split("/")[:3])
        page.on(
            "request",
            lambda asked: asked.url.startswith(origin) or complaints.append(asked.url),
        )
        page.complaints = complaints
        return page

    yield open_tab
    for context in contexts:
        context.close()
    assert complaints == []


@pytest.fixture(scope="module")
def processes(
    browser: Any, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ProcessCluster]:
    """End all nodes after the last test."""
    processes = ProcessCluster(tmp_path_factory.mktemp("page"))
    try:
        yield processes
    finally:
        processes.end()
