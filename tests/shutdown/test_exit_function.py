"""kiel in an ``atexit`` function."""

import sys

from tests.support import process


def output_of(program):
    return process.run([sys.executable, "-c", "import atexit; " + program]).split()


def test_exit_function_can_be_the_first_to_use_shut_down():
    assert output_of("import kiel; atexit.register(lambda: print(kiel.shut_down.__name__))") == [b"shut_down"]


def test_exit_function_can_be_the_first_to_import_kiel():
    assert output_of("atexit.register(lambda: print(__import__('kiel').Producer.__name__))") == [b"Producer"]
