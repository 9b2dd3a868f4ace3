"""The routes through which the benchmark controls a service. Python 2.7 runs this too."""

import resource

from tornado import web

if False:  # Python 2.7 has no typing module.
    from typing import Callable  # noqa: F401


def add_routes(application, pause_billing):
    # type: (web.Application, Callable[[float], None]) -> None
    class CpuSeconds(web.RequestHandler):
        def get(self):
            # type: () -> None
            usage = resource.getrusage(resource.RUSAGE_SELF)
            self.write(repr(usage.ru_utime + usage.ru_stime))

    class Pause(web.RequestHandler):
        def post(self):
            # type: () -> None
            pause_billing(float(self.get_body_argument("seconds")))

    application.wildcard_router.add_rules([("/cpu", CpuSeconds), ("/pause", Pause)])
