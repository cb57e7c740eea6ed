"""Take the manual's screenshots: an experiment in the console, and a benchmark report.

Run it with `make screenshots`, on an idle machine. It trains the demo's models, runs a short benchmark, and writes
``docs/images/console.png`` and ``docs/images/report.png``. Needs `chromium` and `chromedriver` on the PATH.
"""

import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.support.wait import WebDriverWait

IMAGES = Path(__file__).resolve().parent.parent / "docs/images"
SYNOD = (sys.executable, "-m", "synod.cli")
PLOTS_ARE_DRAWN = "return [...document.querySelectorAll('.plots .plot')].every((plot) => plot.data)"
BENCHMARK = (  # the first command of the researcher's tutorial
    "bench run --target simulated --protocol multipaxos,epaxos,mencius "
    "--topology wan5 --replicas 5 --rate 20 --seconds 8 --warm-up 3 --repetitions 3"
)


@contextmanager
def open_browser() -> Iterator[webdriver.Chrome]:
    """Start a headless Chromium."""
    browser, driver = shutil.which("chromium"), shutil.which("chromedriver")
    if not (browser and driver):
        sys.exit("chromium and chromedriver must be on the PATH (Debian: apt install chromium chromium-driver)")
    options = webdriver.ChromeOptions()
    options.binary_location = browser
    for argument in ("--headless=new", "--no-sandbox", "--hide-scrollbars", "--window-size=1280,1195"):
        options.add_argument(argument)
    with webdriver.Chrome(options=options, service=webdriver.ChromeService(driver)) as chrome:
        yield chrome


def capture_console(browser: webdriver.Chrome, scratch: Path) -> None:
    """Train the demo's models, and capture the page of their experiment."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = [*SYNOD, "demo", "metadata", "--port", str(port)]
    with subprocess.Popen(command, cwd=scratch, stdout=subprocess.PIPE, text=True) as demo:
        try:
            if not any(line.startswith("Press Ctrl-C") for line in demo.stdout):
                sys.exit("the demo ended before its models were trained")
            browser.get(f"http://127.0.0.1:{port}/experiments")
            browser.set_window_size(1280, 793)
            experiment = browser.find_element(By.CSS_SELECTOR, "a[href^='/experiments/']").get_attribute("href")
            browser.get(f"{experiment}?log=1&smoothing=0.6")  # the run that diverges would flatten the others
            WebDriverWait(browser, 600).until(lambda page: page.execute_script(PLOTS_ARE_DRAWN))
            browser.save_screenshot(IMAGES / "console.png")
        finally:
            demo.terminate()
            demo.communicate()


def capture_report(browser: webdriver.Chrome, scratch: Path) -> None:
    """Run a short benchmark, and capture the first screen of its report."""
    subprocess.run([*SYNOD, *BENCHMARK.split(), "--into", "results"], cwd=scratch, check=True)
    browser.get((scratch / "results/report.html").as_uri())
    browser.set_window_size(1280, 703)
    browser.save_screenshot(IMAGES / "report.png")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, open_browser() as chrome:
        for capture in (capture_console, capture_report):
            capture(chrome, Path(directory))
