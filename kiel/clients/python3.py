"""What stands in on Python 2.7 for what is written for Python 3."""
from kiel.exc import UsageError


def _stand_in(name):
    def refuse(*_, **__):
        raise UsageError("kiel.%s requires Python 3.8 or later" % name)

    return type(name, (object,), {"__init__": refuse})


Acl = _stand_in("Acl")
Admin = _stand_in("Admin")
Attempt = _stand_in("Attempt")
BlockingProducer = _stand_in("BlockingProducer")
Message = _stand_in("Message")
ProcessingEvent = _stand_in("ProcessingEvent")
ShareConsumer = _stand_in("ShareConsumer")
ShareRecord = _stand_in("ShareRecord")
Table = _stand_in("Table")
current_attempt = _stand_in("current_attempt")
