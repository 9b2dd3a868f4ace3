import os
import sys

EXTENSIONS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "_ext")
sys.path.insert(0, EXTENSIONS)

import kiel  # noqa: E402

project = "kiel"
copyright = "kiel's authors"
version = release = kiel.__version__
extensions = ["myst_parser", "sphinx.ext.autodoc", "code_tables", "command_reference", "settings_table", "signatures"]
html_theme = "furo"
html_static_path = ["_static"]
html_css_files = ["manual.css"]
highlight_language = "none"  # blocks without a language are commands or output
html_search_scorer = os.path.join(EXTENSIONS, "search_scorer.js")
smartquotes = False  # quoted values and messages must survive copying
exclude_patterns = ["_build"]
toc_object_entries_show_parents = "hide"  # "process()" fits the sidebar; "ManagedConsumer.process()" does not
