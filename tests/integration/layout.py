"""What the web page cuts off at the browser's present width."""

from __future__ import annotations

from bench.browser import Browser

_CUT_OFF = """{
    const scope = document.querySelector('dialog[open]') ?? document.body;
    const isCutOff = (one) => {
        const box = one.getBoundingClientRect();
        if (!box.width || one.closest('.unseen, .frame, select, figure svg')) return false;
        const scrolls = !one.matches('input, textarea, progress') && getComputedStyle(one).overflowX !== 'visible';
        const card = one.parentElement.closest('.card')?.getBoundingClientRect();
        return box.left < -1 || box.right > (card?.right ?? innerWidth) + 1 || (scrolls && one.scrollWidth > one.clientWidth + 1);
    };
    [scope, ...scope.querySelectorAll('*')].filter(isCutOff).slice(0, 3).map((one) => one.outerHTML.slice(0, 200))
}"""


def cut_off(browser: Browser, width: int, height: int = 800, scheme: str = "light") -> list[str]:
    """Resize, and return the first elements that leave the window or their card, or scroll sideways."""
    browser.resize(width, height, scheme)
    browser.wait(f"innerWidth === {width}")
    # The page gets its resize event before the next frame.
    browser.evaluate("new Promise((done) => requestAnimationFrame(() => setTimeout(done)))")
    return list(browser.evaluate(_CUT_OFF))
