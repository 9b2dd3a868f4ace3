"""kiel in an ``atexit`` function."""

import sys

from tests.support import process

# Before Python 3.14, an annotation in Tornado happens to import the module that cannot be imported at exit.
PREAMBLE = """
import atexit, concurrent.futures, sys
import tornado.iostream, tornado.tcpclient

if sys.modules.pop("concurrent.futures.thread", None):
    vars(concurrent.futures).pop("ThreadPoolExecutor", None)
"""


def output_of(program):
    return process.run([sys.executable, "-c", PREAMBLE + program]).split()


def test_exit_function_can_be_the_first_to_use_shut_down():
    assert output_of("import kiel; atexit.register(lambda: print(kiel.shut_down.__name__))") == [b"shut_down"]


def test_exit_function_can_be_the_first_to_import_kiel():
    assert output_of("atexit.register(lambda: print(__import__('kiel').Producer.__name__))") == [b"Producer"]
