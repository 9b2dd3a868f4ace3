"""The release workflow's tag check, and the links that a package index shows."""

import pathlib
import re
import runpy
import shutil
import subprocess
import sys
from unittest import mock

import pytest

import kiel
from tests.support.cache import ROOT

CHECKOUT = pathlib.Path(ROOT)
REPOSITORY = "https://git.example.com/kiel/blob/v1"
MANUAL = "https://docs.example.com/en/v1"
README = """\
![Dashboard](docs/dashboard.png)
[API](docs/api.rst), [retries](docs/processing.rst#retries), [upgrading](CHANGELOG.md#upgrading),
[shop](examples/shop/), [screenshot](docs/dashboard.png), [Tornado](https://www.tornadoweb.org)
"""


def check_tag(tag):
    return subprocess.run([CHECKOUT / ".ci/check_tag", tag], capture_output=True, text=True)


def test_tag_of_the_current_version_is_accepted():
    assert check_tag("v" + kiel.__version__).returncode == 0


@pytest.mark.parametrize("tag", ["v0.9.3", kiel.__version__, "v%src1" % kiel.__version__, "v*"])
def test_other_tag_is_rejected(tag):
    done = check_tag(tag)
    assert done.returncode == 1
    assert "The tag is %s, but kiel.__version__ is %s." % (tag, kiel.__version__) in done.stderr


@pytest.fixture
def metadata(monkeypatch, tmp_path):
    """A function that returns the arguments of setup() for a README and the two addresses."""
    shutil.copy(CHECKOUT / "setup.py", tmp_path)
    (tmp_path / "kiel").mkdir()
    shutil.copy(CHECKOUT / "kiel/__init__.py", tmp_path / "kiel")

    def run(repository, manual, readme=README):
        (tmp_path / "README.md").write_text(readme, encoding="utf-8")
        # GitHub sets the variable of an undefined setting to the empty string.
        monkeypatch.setenv("KIEL_URL", repository)
        monkeypatch.setenv("KIEL_DOCS_URL", manual)
        setuptools = mock.Mock()
        monkeypatch.setitem(sys.modules, "setuptools", setuptools)
        runpy.run_path(str(tmp_path / "setup.py"))
        return setuptools.setup.call_args.kwargs

    return run


def links(package):
    return re.findall(r"\]\(([^)]+)\)", package["long_description"])


@pytest.mark.parametrize("slash", ["", "/"])
def test_pages_link_to_the_hosted_manual_and_other_files_to_the_repository(metadata, slash):
    package = metadata(REPOSITORY + slash, MANUAL + slash)
    assert links(package) == [
        MANUAL + "/api.html",
        MANUAL + "/processing.html#retries",
        REPOSITORY + "/CHANGELOG.md#upgrading",
        REPOSITORY + "/examples/shop/",
        REPOSITORY + "/docs/dashboard.png",
        "https://www.tornadoweb.org",
    ]
    assert package["project_urls"] == {"Documentation": MANUAL + "/index.html", "Changes": REPOSITORY + "/CHANGELOG.md"}


def test_pages_link_to_their_source_without_a_hosted_manual(metadata):
    package = metadata(REPOSITORY, "")
    assert links(package)[:2] == [REPOSITORY + "/docs/api.rst", REPOSITORY + "/docs/processing.rst#retries"]
    assert package["project_urls"]["Documentation"] == REPOSITORY + "/docs/index.rst"


def test_only_pages_are_linked_without_a_repository(metadata):
    package = metadata("", MANUAL)
    assert links(package) == [MANUAL + "/api.html", MANUAL + "/processing.html#retries", "https://www.tornadoweb.org"]
    assert package["project_urls"] == {"Documentation": MANUAL + "/index.html"}


def test_links_become_text_without_any_address(metadata):
    package = metadata("", "")
    assert package["long_description"] == (
        "API, retries, upgrading,\nshop, screenshot, [Tornado](https://www.tornadoweb.org)\n"
    )
    assert package["project_urls"] == {}


def test_readme_links_only_to_pages_that_the_manual_has(metadata):
    package = metadata(REPOSITORY, MANUAL, (CHECKOUT / "README.md").read_text(encoding="utf-8"))
    linked = {link.partition("#")[0] for link in links(package) if link.startswith((MANUAL, REPOSITORY + "/docs/"))}
    pages = {"%s/%s.html" % (MANUAL, path.stem) for path in CHECKOUT.glob("docs/*.rst")}
    assert linked and linked <= pages
