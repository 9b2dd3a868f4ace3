"""The quotations, links and paths in the documentation and the source's comments refer to things that exist."""

import pathlib
import re

import pytest

from tests.docs import blocks

pytestmark = pytest.mark.slow

ROOT = pathlib.Path(blocks.ROOT)
PACKAGE_READMES = sorted((ROOT / "kiel").rglob("README.md"))
CONTRIBUTOR_PAGES = [ROOT / "DESIGN.md", ROOT / "CONTRIBUTING.md", ROOT / "kiel/INFERENCES.md", *PACKAGE_READMES]
UPGRADE_PAGES = [ROOT / "UPGRADING.md", ROOT / "docs/earlier_upgrade_steps.md"]

# A file's name with any of its folders, or a folder in backticks
PATH = re.compile(r"(?<![\w*/.-])[\w.][\w./-]*\.(?:py|pyi|pyx|rst|md)\b(?!\.\w)|(?<=`)\w[\w/]*/(?=`)")
LINK = re.compile(r"\]\((?!https:)([^)#]*)#?([^)]*)\)")
# An example of an application's file, and the output of a release build
OTHER_PATHS = {"shop.py", "dist"}


def package_source() -> str:
    source = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "kiel").rglob("*.py"))
    return re.sub(r'"\n\s*"', "", source)  # join adjacent string literals


def test_troubleshooting_quotes_real_messages():
    page = blocks.page("docs/troubleshooting.rst")
    prose = re.sub(r"``.*?``", "", " ".join(re.sub(blocks.RST, "", page).split()))
    quotes = re.findall(r'"(.+?)"', prose)
    source = package_source()
    assert quotes
    assert [quote for quote in quotes if quote not in source] == []


def test_readme_links_exist_and_include_the_manual():
    links = {ROOT / link for link in re.findall(r"\]\((?!https:)([^)#]+)", blocks.page("README.md"))}
    assert [link for link in links if not link.exists()] == []
    assert ROOT / "docs/index.rst" in links


def test_pages_that_the_source_and_changelog_name_exist():
    source = package_source() + blocks.page("CHANGELOG.md")
    pages = re.findall(r"docs/(\w+)\.rst", source) + re.findall(r":doc:`(?:[^`<]*<)?(\w+)>?`", source)
    assert pages
    assert [page for page in pages if not (ROOT / "docs" / (page + ".rst")).exists()] == []


def test_front_page_lists_at_most_45_pages():
    contents = blocks.page("docs/index.rst").partition(".. toctree::")[2]
    assert 0 < len(re.findall(r"(?m)^   \w", contents)) <= 45


@pytest.fixture(scope="module")
def known_paths() -> set[str]:
    """Every way to name a file or folder. Comments omit leading folders, so each ending of a path counts."""
    paths = list(ROOT.iterdir())
    for folder in ".ci", "benchmarks", "docs", "examples", "kiel", "tests":
        paths += (ROOT / folder).rglob("*")
    known = set()
    for path in paths:
        parts = path.relative_to(ROOT).parts
        known.update("/".join(parts[start:]) for start in range(len(parts)))
    return known | OTHER_PATHS


def unknown_paths(text: str, known: set[str]) -> list[str]:
    return [path for path in PATH.findall(LINK.sub("]", text)) if path.rstrip("/") not in known]


def anchors(page: pathlib.Path) -> set[str]:
    headings = re.findall(r"(?m)^#+ (.+)", page.read_text(encoding="utf-8"))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_paths_in_the_source_and_the_contributor_pages_exist(known_paths):
    sources = [path for path in (ROOT / "kiel").rglob("*") if path.suffix in (".py", ".pyi", ".pyx")]
    missing = []
    for source in sources + CONTRIBUTOR_PAGES:
        for path in unknown_paths(source.read_text(encoding="utf-8"), known_paths):
            missing.append(f"{source.relative_to(ROOT)}: {path}")
    assert missing == []


def test_stale_paths_are_found_in_comments_docstrings_and_markdown(known_paths):
    text = """
        # See moved.py. Unlike sender.py, producing/sender.py or docs/api.rst, ``cluster/sender.py`` is wrong.
        `coordination/skips/` exists, `coordination/gone/` does not, and `*_interface.py` is a pattern.
    """
    assert unknown_paths(text, known_paths) == ["moved.py", "cluster/sender.py", "coordination/gone/"]


def test_links_in_the_contributor_and_upgrade_pages_lead_to_existing_files_and_headings():
    broken = []
    for page in CONTRIBUTOR_PAGES + UPGRADE_PAGES:
        for path, anchor in LINK.findall(page.read_text(encoding="utf-8")):
            target = page.parent / path if path else page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page.relative_to(ROOT)}: {path}#{anchor}")
    assert broken == []


def test_design_page_links_to_every_package_readme():
    linked = {ROOT / path for path, _ in LINK.findall(blocks.page("DESIGN.md"))}
    assert PACKAGE_READMES
    assert [readme for readme in PACKAGE_READMES if readme not in linked] == []
