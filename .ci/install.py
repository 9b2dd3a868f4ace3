"""Installs packages into the virtual environment that runs this script. The arguments are those of ``pip install``.

uv is several times faster than pip, but ignores pip's configuration. This script passes the common settings on to uv.
It uses pip if there is any other setting, or if uv is unavailable or fails.
"""

import ast
import os
import subprocess
import sys
from pathlib import Path

PIP = [sys.executable, "-m", "pip"]
PIP_INSTALL = [*PIP, "install", "--quiet", "--no-compile", "--disable-pip-version-check"]
UV = Path(sys.executable).with_name("uv")
# {pip's setting: uv's environment variable}. On a command line, other users could read the password in a URL.
UV_VARIABLES = {
    "index-url": "UV_INDEX_URL",
    "extra-index-url": "UV_EXTRA_INDEX_URL",
    "find-links": "UV_FIND_LINKS",
    "trusted-host": "UV_INSECURE_HOST",
    "cert": "SSL_CERT_FILE",
    "timeout": "UV_HTTP_TIMEOUT",
    "default-timeout": "UV_HTTP_TIMEOUT",
}
LIST_SEPARATORS = {"extra-index-url": " ", "find-links": ",", "trusted-host": " "}
# These affect neither which packages are installed nor where they come from.
IGNORED_SETTINGS = {
    "break-system-packages",
    "cache-dir",
    "compile",
    "config-file",
    "disable-pip-version-check",
    "no-cache-dir",
    "progress-bar",
    "quiet",
    "require-virtualenv",
    "retries",
    "root-user-action",
}


def pip_settings() -> dict[str, str]:
    """Return the settings of ``pip install``, from pip's configuration files and environment variables."""
    # A configured "quiet" would hide the list.
    output = subprocess.check_output([*PIP, "config", "list"], env=dict(os.environ, PIP_QUIET="0"), text=True)
    settings = {}
    for section in "global.", "install.", ":env:.":
        for line in output.splitlines():
            if line.startswith(section):
                name, _, value = line.removeprefix(section).partition("=")
                settings[name] = ast.literal_eval(value)
    return {name: value for name, value in settings.items() if value and name not in IGNORED_SETTINGS}


def uv_environment(settings: dict[str, str]) -> dict[str, str]:
    environment = dict(os.environ)
    for name, value in settings.items():
        if name in LIST_SEPARATORS:
            value = LIST_SEPARATORS[name].join(value.split())
        environment[UV_VARIABLES[name]] = value
    return environment


def install_with_uv(arguments: list[str]) -> str | None:
    """Return None after a successful installation, or else the reason to use pip."""
    settings = pip_settings()
    unsupported = sorted(settings.keys() - UV_VARIABLES.keys())
    if unsupported:
        return "pip's configuration sets " + ", ".join(unsupported)
    if not UV.exists():
        versions = Path(__file__).with_name("tools.txt")
        # A uv package elsewhere on Python's path does not provide this environment's program.
        options = ["--ignore-installed", "--only-binary", "uv", "--constraint", str(versions)]
        if subprocess.call([*PIP_INSTALL, *options, "uv"]):
            return "uv could not be installed"
    # Without --reinstall-package, uv would not compile a changed extension.
    command = [str(UV), "pip", "install", "--quiet", "--python", sys.executable, "--reinstall-package", "kiel"]
    if subprocess.call(command + arguments, env=uv_environment(settings)):
        return "uv failed"
    return None


def main(arguments: list[str]) -> int:
    reason = install_with_uv(arguments)
    if reason is None:
        return 0
    print(f"Installing with pip, which takes longer, because {reason}.", flush=True)
    return subprocess.call(PIP_INSTALL + arguments)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
