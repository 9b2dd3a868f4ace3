"""Runs one suite and prints its result as JSON: ``python -m benchmarks.suites NAME PORT [--smoke]``."""

import importlib
import json
import sys

if __name__ == "__main__":
    suite = importlib.import_module("benchmarks.suites." + sys.argv[1])
    rows = suite.measure(int(sys.argv[2]), "--smoke" in sys.argv)
    print(json.dumps({"title": suite.TITLE, "description": suite.DESCRIPTION, "rows": rows}))
