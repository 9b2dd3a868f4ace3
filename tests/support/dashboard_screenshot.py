"""Regenerates docs/dashboard.png: python -m tests.support.dashboard_screenshot"""

import os
import sys
import time

from tests.support.browser import browser
from tests.support.embedded import ROOT
from tests.support.kafka import free_ports
from tests.support.process import Server

PICTURE = os.path.join(ROOT, "docs", "dashboard.png")
WIDTH = 1400
HEIGHT = 1180

# The chart shows one minute of data.
SECONDS = 65

FLIGHT = {"carrier": "HA", "flight": "51", "dest": "HNL", "dep_delay": "25"}


def main():
    server = Server("dashboard-")
    (port,) = free_ports(1)
    try:
        server.start([sys.executable, os.path.join(ROOT, "examples", "dashboard", "dashboard.py"), "--port", str(port)])
        time.sleep(SECONDS)
        with browser("--hide-scrollbars") as window:
            size = {"width": WIDTH, "height": HEIGHT, "deviceScaleFactor": 1, "mobile": False}
            window.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
            window.get("http://127.0.0.1:%d/" % port)
            for name, text in FLIGHT.items():
                window.execute_script("document.getElementById(arguments[0]).value = arguments[1]", name, text)
            window.find_element("css selector", "form button").click()
            time.sleep(3)
            window.save_screenshot(PICTURE)
    finally:
        server.close()


if __name__ == "__main__":
    main()
