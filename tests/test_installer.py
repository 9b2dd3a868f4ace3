"""The Makefile's installer gets its packages from the mirror that pip is configured with."""

import functools
import http.server
import os
import pathlib
import shutil
import subprocess
import sys
import threading
import venv
import zipfile

import pytest

from tests.support import needs
from tests.support.cache import ROOT

pytestmark = pytest.mark.release

WHEEL = {
    "mirrored.py": "",
    "mirrored-1.dist-info/METADATA": "Metadata-Version: 2.1\nName: mirrored\nVersion: 1\n",
    "mirrored-1.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    "mirrored-1.dist-info/RECORD": "",
}


@pytest.fixture
def mirror(tmp_path):
    """The URL of a package index whose only package is "mirrored"."""
    project = tmp_path / "simple/mirrored"
    project.mkdir(parents=True)
    with zipfile.ZipFile(project / "mirrored-1-py3-none-any.whl", "w") as wheel:
        for name, text in WHEEL.items():
            wheel.writestr(name, text)
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=str(tmp_path))
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield "http://127.0.0.1:%d/simple" % server.server_port
        server.shutdown()


@pytest.fixture
def install(tmp_path):
    """A function that installs a package in a new environment, and returns the name of the tool that did so."""
    # Borrowing pip takes several seconds less than installing it.
    site_packages = pathlib.Path(pytest.importorskip("pip").__file__).parents[1]
    venv.create(tmp_path / "env", symlinks=True)
    (packages,) = tmp_path.glob("env/lib/*/site-packages")
    (packages / "pip.pth").write_text(str(site_packages))

    def run(config, package="mirrored", **variables):
        (tmp_path / "pip.conf").write_text(config)
        variables.update(HOME=str(tmp_path), PATH=os.defpath, PIP_CONFIG_FILE=str(tmp_path / "pip.conf"))
        command = [tmp_path / "env/bin/python", os.path.join(ROOT, ".ci/install.py"), package]
        subprocess.run(command, env=variables, cwd=tmp_path, check=True)
        return (packages / "mirrored-1.dist-info/INSTALLER").read_text().strip()

    return run


@pytest.fixture
def uv(install, tmp_path):
    directories = [os.path.dirname(sys.executable), os.path.join(ROOT, ".tools/bin")]
    program = shutil.which("uv", path=os.pathsep.join(directories)) or needs.missing("uv is not installed")
    (tmp_path / "env/bin/uv").symlink_to(program)


def test_uv_uses_the_indexes_of_pips_configuration_file(install, uv, mirror):
    config = f"[global]\nquiet = 1\nindex-url = {mirror}/empty\ntrusted-host = 127.0.0.1 localhost\n"
    config += f"[install]\nextra-index-url =\n  {mirror}/also-empty\n  {mirror}\n"
    assert install(config) == "uv"


def test_environment_variable_overrides_the_configuration_file(install, uv, mirror):
    assert install(f"[install]\nindex-url = {mirror}/empty\n", PIP_INDEX_URL=mirror) == "uv"


def test_pip_installs_if_uv_would_ignore_a_setting(install, uv, mirror, capfd):
    assert install(f"[global]\nindex-url = {mirror}\nprefer-binary = true\n") == "pip"
    assert "because pip's configuration sets prefer-binary." in capfd.readouterr().out


def test_pip_installs_if_the_mirror_lacks_uv(install, mirror):
    assert install(f"[global]\nindex-url = {mirror}\n") == "pip"


def test_missing_package_fails_after_both_tools_have_tried(install, uv, mirror, capfd):
    with pytest.raises(subprocess.CalledProcessError):
        install(f"[global]\nindex-url = {mirror}\n", "absent")
    assert "because uv failed." in capfd.readouterr().out
