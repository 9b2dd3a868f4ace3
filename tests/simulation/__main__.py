"""The code is in another module, because the workers of --jobs cannot import a package's ``__main__``."""

import sys

from tests.simulation.command_line import main

sys.exit(main())
