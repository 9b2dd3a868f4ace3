"""The routes through which the benchmark controls a service."""

import resource
from collections.abc import Callable

from tornado import web


def add_routes(application: web.Application, pause_billing: Callable[[float], None]) -> None:
    class CpuSeconds(web.RequestHandler):
        def get(self) -> None:
            usage = resource.getrusage(resource.RUSAGE_SELF)
            self.write(repr(usage.ru_utime + usage.ru_stime))

    class Pause(web.RequestHandler):
        def post(self) -> None:
            pause_billing(float(self.get_body_argument("seconds")))

    application.wildcard_router.add_rules([("/cpu", CpuSeconds), ("/pause", Pause)])
