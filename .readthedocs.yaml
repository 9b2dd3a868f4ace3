version: 2

build:
  os: ubuntu-24.04
  tools:
    python: "latest"

# The Settings and API pages are generated from the installed package.
python:
  install:
    - method: pip
      path: .
      extra_requirements: [docs]

sphinx:
  configuration: docs/conf.py
  fail_on_warning: true
