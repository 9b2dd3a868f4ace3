"""Describes the running Python build. An unoptimized interpreter favors the clients that are written in C."""

import json
import pathlib
import platform
import sys
import sysconfig

WARNING = (
    "Warning: this Python was not configured with --enable-optimizations, which inflates the CPU time of Python code."
    " Publish figures from an optimized build, such as conda-forge's."
)


def _is_configured(option: str) -> bool:
    return option in (sysconfig.get_config_var("CONFIG_ARGS") or "")


def is_optimized() -> bool:
    return _is_configured("--enable-optimizations")


def _conda_channels() -> list[str]:
    packages = pathlib.Path(sys.base_prefix).glob("conda-meta/python-[0-9]*.json")
    # A package's URL ends with CHANNEL/PLATFORM/FILE.
    return [json.loads(package.read_bytes())["url"].split("/")[-3] for package in packages]


def describe() -> str:
    """Return, for example, "conda-forge, GCC 15.3.0, PGO, LTO"."""
    parts = _conda_channels() + [platform.python_compiler().strip(), "PGO" if is_optimized() else "no PGO"]
    return ", ".join(parts + ["LTO"] if _is_configured("--with-lto") else parts)
