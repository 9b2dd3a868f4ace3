"""The doctor as it is asked on a command line, on the test's own IOLoop."""
from tornado import gen

from kiel import cli
from kiel.cli import options, report
from kiel.cli.doctor import examine_cluster


@gen.coroutine
def doctor(addresses, *arguments):
    """(the document, the text) that the doctor has on these addresses."""
    chosen = cli.parser().parse_args(("doctor", "--brokers", ",".join(addresses)) + arguments)
    options.complete(chosen)
    shown = []
    document = yield examine_cluster(options.addresses_of(chosen), options.settings_of(chosen), shown.append)
    return (document, "".join(shown) + report.conclusion(document))
