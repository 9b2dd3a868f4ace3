"""Headless Chromium for tests of web pages."""

import contextlib
import os
import shutil
import tempfile

lazy from selenium import webdriver

from tests.support import kafka, needs

ARGUMENTS = [
    "--headless=new",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]


@contextlib.contextmanager
def browser(*arguments):
    """Yield a Selenium WebDriver for the installed Chromium, with an empty profile that is deleted afterwards."""
    chromium = shutil.which("chromium")
    driver = shutil.which("chromedriver")
    if not (chromium and driver):
        needs.missing("no browser found: install chromium and chromium-driver")
    options = webdriver.ChromeOptions()
    options.binary_location = chromium
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    profile = tempfile.mkdtemp(prefix="kiel-browser-")
    if hasattr(os, "geteuid") and os.geteuid() == 0:
        arguments += ("--no-sandbox",)
    for argument in ARGUMENTS + ["--user-data-dir=" + profile] + list(arguments):
        options.add_argument(argument)
    try:
        # With an explicit driver path, Selenium does not search for a driver or download one.
        service = webdriver.ChromeService(executable_path=driver, port=kafka.free_ports(1)[0])
        window = webdriver.Chrome(options=options, service=service)
        try:
            yield window
        finally:
            window.quit()
    finally:
        shutil.rmtree(profile, ignore_errors=True)


def use_phone(window, height=640):
    """Emulate a screen that is 320 pixels wide."""
    screen = {"width": 320, "height": height, "deviceScaleFactor": 1, "mobile": True}
    window.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)


def fits_phone(window):
    """Whether the page is laid out for the screen of use_phone(), and needs no sideways scrolling."""
    return window.execute_script("return document.documentElement.scrollWidth") == 320


def text_of(window, selector):
    """Return an element's visible text, or an empty string if the page has no such element."""
    return window.execute_script("return document.querySelector(arguments[0])?.innerText ?? ''", selector)


def paste(window, selector, text):
    """Replace a field's text. Like pasting, and unlike setting its value, this obeys maxlength."""
    window.execute_script("const field = document.querySelector(arguments[0]); field.focus(); field.select()", selector)
    window.execute_cdp_cmd("Input.insertText", {"text": text})
